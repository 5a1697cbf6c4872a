//! The daemon that `weft launch` starts.
//!
//! | module | content |
//! |---|---|
//! | `start` | starts a node from its configuration |
//! | `restore` | reads the saved state for it |
//! | `run` | the event loop, which owns all state, and the shutdown |
//! | `components` | the components of a running node, and the execution of the engine's outputs |
//! | `links` | QUIC control connections |
//! | `tables` | creates the data plane's forwarding tables from the engine's state |
//! | `arrivals` | keeps the gateways of flows through a restart |
//! | `underlay` | connects the engine's paths with the host's routing |
//! | `dns` | the DNS server for the names of Pods and nodes |
//! | `store` | the data directory |
//! | `control_socket`, `api` | the control socket; its requests, and the status port |
//! | `traces` | the traces in which this node takes part |
//! | `check` | the checks of `weft check` |
//! | `metrics` | the metrics that `/metrics` exports |
//! | `traffic` | the traffic with each peer, that of each Pod, and the last hour |
//! | `machine` | the number of this start, and the machine on which the data directory is used |
//! | `clock`, `random` | the time and the seeds for the state machines |
//! | `preflight` | the conditions of a start, also for `weft check` and a reload |
//! | `reload`, `signals` | watches and checks the configuration file; SIGHUP and SIGTERM |
//! | `privileges` | the child process that keeps `CAP_SYS_ADMIN` |
//! | `enrol` | redeems a join token for a daemon that is started later |
//! | `reset` | `weft reset` without a running daemon |
//! | `inheritance` | the policies and exits that a reset keeps |
//! | `uninstall` | `weft uninstall` |
//! | `pod` | the daemon as a Pod of the DaemonSet |
//! | `declared` | starts it with the cluster's ConfigMap, or with its last good settings |
//! | `proof` | tells the probes and the next Pod of a rollout whether it works |
//! | `takeover` | opens the data directory, and checks what it can while another daemon uses it |
//! | `predecessor` | waits until an earlier daemon releases its lock, port or TAP |

mod api;
mod arrivals;
mod check;
mod clock;
mod components;
mod control_socket;
mod declared;
mod dns;
mod docker;
mod enrol;
mod error;
mod flows;
mod inheritance;
pub mod links;
mod machine;
mod metrics;
mod permits;
mod pod;
mod predecessor;
mod preflight;
mod privileges;
mod proof;
mod random;
mod reload;
mod reset;
mod restore;
mod run;
mod settings;
mod signals;
mod start;
mod store;
mod tables;
mod takeover;
mod traces;
mod traffic;
mod underlay;
mod uninstall;

pub use check::{check_host, check_peer};
pub use declared::run_declared;
pub use enrol::enrol;
pub use error::LaunchError;
pub use preflight::check_start;
pub use reset::reset_data_dir;
#[doc(hidden)]
pub use store::SyncJournal;
pub use uninstall::uninstall;

use std::sync::Arc;

use nix::sys::resource::{Resource::RLIMIT_NOFILE, getrlimit, setrlimit};
use reload::Reloader;
use run::ExitReason;
use weft_config::{Config, Pairs, Reread, read_secrets};
use weft_crypto::Secrets;
use weft_gossip::Trust;
use weft_gossip::ipam::Init;

/// Runs the daemon until SIGTERM or SIGINT. After a reset, it starts a new node with the same configuration. A
/// reload reads the settings from `sources` again.
///
/// # Errors
///
/// [`LaunchError`] if the daemon cannot start. Then it leaves no bridge, TAP or socket behind.
pub fn run(
    config: Config,
    secrets: Option<Secrets>,
    sources: Arc<dyn Reread>,
) -> Result<(), LaunchError> {
    signals::hold_hangups().map_err(LaunchError::Signal)?;
    run_node(config, secrets, Some(sources), None).map(drop)
}

/// Does the same with settings that may come from a ConfigMap. Returns the Node's labels if these have come to select others.
fn run_node(
    mut config: Config,
    mut secrets: Option<Secrets>,
    sources: Option<Arc<dyn Reread>>,
    origin: Option<declared::Origin>,
) -> Result<Option<Pairs>, LaunchError> {
    weft_netio::heap::release_large_buffers();
    let raise = |(soft, hard): (u64, u64)| {
        setrlimit(RLIMIT_NOFILE, soft.max(weft_server_limits::OPEN_FILES.min(hard)), hard)
    };
    if let Err(error) = getrlimit(RLIMIT_NOFILE).and_then(raise) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let opener = privileges::separate(&config);
    let (mut is_provisional, mut was_copy) = (false, None);
    // The settings before a reload, and the error that made it return to them.
    let (mut previous, mut reload_error) = (None, None);
    let mut stops = None;
    loop {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            // The runtime serves the control connections and the API. Workers of the data plane have their
            // own threads. The event loop has the main thread, so long computations do not stop the connections. A
            // second worker would mostly cost wake-ups.
            .worker_threads(1)
            .thread_name("weft-control")
            .enable_all()
            .build()
            .map_err(LaunchError::Runtime)?;
        let started = runtime.block_on(start::start(
            config.clone(),
            secrets.clone(),
            was_copy.take(),
            opener.clone(),
        ));
        let reason = started.and_then(|mut running| {
            running.parts.engine.set_provisional(is_provisional);
            running.proof.origin.clone_from(&origin);
            previous = None;
            if let Some(sources) = &sources {
                sources.adopt(&config);
                running.parts.reloader =
                    Reloader::new(sources.clone(), config.clone(), reload_error.take());
            }
            running.run_until_stopped(&runtime, &mut stops, |trust| {
                may_rejoin(&config, secrets.as_ref(), trust)
            })
        });
        // This ends all tasks and closes their sockets.
        drop(runtime);
        match reason {
            Err(error) => {
                let Some(launch) = previous.take() else { return Err(error) };
                tracing::warn!(%error, "the reload has failed: returning to the previous settings");
                (config, secrets) = launch;
                reload_error = Some(error.to_string());
            }
            Ok(ExitReason::Stopped) => return Ok(None),
            Ok(ExitReason::Relabelled(labels)) => return Ok(Some(labels)),
            Ok(ExitReason::Reload { launch, was_provisional }) => {
                previous = Some((config, secrets));
                (config, secrets) = *launch;
                is_provisional = was_provisional;
            }
            Ok(ExitReason::Reset { copy_warning, was_connected }) => {
                tracing::info!("restarting with a new identity");
                // On Kubernetes, the deletion of the Node removes it from the mesh.
                is_provisional = copy_warning.is_none() && secrets.is_some() && !config.kubernetes;
                was_copy = copy_warning;
                // The ring lives on with the other nodes, so there must be no second one.
                if was_connected && config.ipalloc_init == Init::Founder {
                    config.ipalloc_init = Init::Auto;
                }
            }
        }
        // The operator may have reloaded other secrets since. If the file is invalid now, use the secrets of the
        // launch.
        if let Some(Ok((reloaded, _))) = config.secret_file.as_deref().map(read_secrets) {
            secrets = Some(reloaded);
        }
    }
}

/// Returns whether a new identity can become a member of the mesh with this trust: by its secret, or by an unused token.
fn may_rejoin(config: &Config, secrets: Option<&Secrets>, trust: &Trust) -> bool {
    let Some(secrets) = secrets else {
        return config.join.as_ref().is_some_and(|token| !enrol::was_admitted_by(trust, token));
    };
    let mut authorities = secrets.iter().map(|secret| secret.authority().key());
    !trust.is_locked() || authorities.any(|key| trust.authorities.contains(&key))
}
