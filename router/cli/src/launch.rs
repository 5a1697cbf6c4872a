//! `weft launch`: collects the configuration, starts logging, and runs the daemon.

use std::io::{self, IsTerminal};
use std::sync::{Arc, OnceLock};

use tracing::Level;
use tracing_subscriber::EnvFilter;
use weft_api::reset::LEFT_MESH;
use weft_api::settings::Draft;
use weft_client::last_error;
use weft_config::{Config, Problems, Reread, Sources};
use weft_crypto::Secrets;
use zeroize::Zeroizing;

use super::args::LaunchArgs;
use super::sandbox::inaccessible_paths;
use super::sources::{read_token, sources};
use super::{Failure, LaunchFailure, Local, unit};

/// A function that changes the level of the log.
type SetLevel = Box<dyn Fn(Level) + Send + Sync>;

/// The command that has launched the daemon.
struct Invocation {
    args: LaunchArgs,
    /// The token of `--join -`.
    token: Option<Zeroizing<String>>,
    logging: OnceLock<SetLevel>,
}

/// Runs the daemon until it is stopped. If it fails, other commands will show its error.
pub(super) fn launch(args: LaunchArgs, local: &dyn Local) -> Result<(), Failure> {
    let is_piped = args.flag("join").is_some_and(|text| text == "-");
    let token = is_piped.then(|| read_token(None)).transpose()?;
    let invocation = Arc::new(Invocation { args, token, logging: OnceLock::new() });
    invocation.run(local).inspect_err(|error| {
        let socket = invocation.with_sources(None, Config::socket);
        // The error may be that the unit cannot write to the directory of this socket.
        for socket in socket.into_iter().chain(unit::default_socket()) {
            let _ = last_error::record(&socket, &error.to_string());
        }
    })
}

impl Invocation {
    fn run(self: &Arc<Self>, local: &dyn Local) -> Result<(), Failure> {
        let on_resolved = |config: &Config| {
            self.set_log_level(config.log_level);
            log_config(config);
        };
        if let Some(dir) = self.args.flag("config_map") {
            let run =
                |sources: &Sources<'_>| local.launch_declared(dir.as_ref(), sources, &on_resolved);
            return self.with_sources(None, run).map_err(failure);
        }
        let ((config, secrets), inaccessible) = self.with_sources(None, resolve)?;
        // The daemon would start with a data directory that it can only read, but could attach no Pod.
        if let Some(problems) = inaccessible {
            return Err(Failure::Failed(problems.to_string()));
        }
        on_resolved(&config);
        local.launch(config, secrets, self.clone()).map_err(failure)
    }

    fn with_sources<T>(&self, draft: Option<&Draft>, read: impl FnOnce(&Sources<'_>) -> T) -> T {
        let flags = |id: &str| match (id, &self.token, draft) {
            ("join", Some(token), _) => Some(token.to_string()),
            ("config", _, Some(draft)) => Some(draft.name.clone()),
            _ => self.args.flag(id),
        };
        read(&Sources { draft: draft.map(|draft| draft.text.as_str()), ..sources(&flags) })
    }

    fn set_log_level(&self, level: Level) {
        self.logging.get_or_init(|| start_logging(level))(level);
    }
}

impl Reread for Invocation {
    fn resolve(&self, draft: Option<&Draft>) -> Result<Resolved, Problems> {
        let (resolved, inaccessible) = self.with_sources(draft, resolve)?;
        inaccessible.map_or(Ok(resolved), Err)
    }

    fn settings(&self) -> Result<Config, Problems> {
        self.with_sources(None, Config::settings)
    }

    fn adopt(&self, config: &Config) {
        self.set_log_level(config.log_level);
        unit::announce(&config.socket);
    }
}

type Resolved = (Config, Option<Secrets>);

/// Returns valid settings, and those of their paths that the sandbox denies. The two have different exit codes.
fn resolve(sources: &Sources<'_>) -> Result<(Resolved, Option<Problems>), Problems> {
    let inaccessible = inaccessible_paths(sources);
    match Config::resolve(sources) {
        Ok(resolved) => {
            Ok((resolved, (!inaccessible.is_empty()).then_some(Problems(inaccessible))))
        }
        Err(problems) => Err(Problems([problems.0, inaccessible].concat())),
    }
}

fn failure(error: LaunchFailure) -> Failure {
    match error {
        // systemd does not restart the daemon after this exit code.
        LaunchFailure::Left => Failure::Usage(LEFT_MESH.to_owned()),
        LaunchFailure::Other(error) => Failure::Failed(error),
    }
}

/// Logs to stderr. Panics are logged too, so that they are not lost in a service's output.
fn start_logging(level: Level) -> SetLevel {
    // The targets of this workspace begin with "weft". Other libraries log only warnings and
    // errors, because their other messages would hide Weft's. quinn's socket would also warn for
    // every packet to an unreachable network, which `weft status` already reports per connection.
    let filter = |level: Level| {
        EnvFilter::new(format!("{},quinn_udp=error,weft={level}", level.min(Level::WARN)))
    };
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(level))
        .with_writer(|| super::output::Log)
        .with_ansi(io::stderr().is_terminal())
        .with_filter_reloading();
    let (handle, subscriber) = (builder.reload_handle(), builder.finish());
    // A test that runs a node in its own process may already have set a subscriber.
    let _ = tracing::subscriber::set_global_default(subscriber);
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tracing::error!(
            place = panic.location().map(tracing::field::display),
            "the daemon panicked, please report this"
        );
        previous(panic);
    }));
    Box::new(move |level| handle.reload(filter(level)).unwrap_or_default())
}

/// Logs the configuration, without the secret, and then its warnings. Only the warnings are above
/// DEBUG, so that a failed launch shows just the reason.
fn log_config(config: &Config) {
    tracing::debug!(version = env!("CARGO_PKG_VERSION"), ?config, "launching");
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
}
