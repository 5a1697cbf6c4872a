//! `weft launch`: collects the configuration, starts logging, and runs the daemon.

use std::io::{self, IsTerminal};
use std::sync::Once;

use tracing::Level;
use tracing_subscriber::EnvFilter;
use weft_api::reset::LEFT_MESH;
use weft_config::{Config, Problems};

use super::args::LaunchArgs;
use super::sandbox::inaccessible_paths;
use super::sources::{read_token, sources};
use super::{Failure, LaunchFailure, Local};

/// Runs the daemon until it is stopped.
pub(super) fn launch(args: &LaunchArgs, local: &dyn Local) -> Result<(), Failure> {
    let is_piped = args.flag("join").is_some_and(|text| text == "-");
    let token = is_piped.then(|| read_token(None)).transpose()?;
    let flags = |id: &str| match &token {
        Some(token) if id == "join" => Some(token.to_string()),
        _ => args.flag(id),
    };
    if let Some(dir) = args.flag("config_map") {
        let logging = Once::new();
        let on_resolved = |config: &Config| {
            logging.call_once(|| start_logging(config.log_level));
            log_config(config);
        };
        return local
            .launch_declared(dir.as_ref(), &sources(&flags), &on_resolved)
            .map_err(failure);
    }
    let inaccessible = inaccessible_paths(&sources(&flags));
    let (config, secrets) = Config::resolve(&sources(&flags))
        .map_err(|problems| Problems([problems.0, inaccessible.clone()].concat()))?;
    // The daemon would start with a data directory that it can only read, but could attach no Pod.
    if !inaccessible.is_empty() {
        return Err(Failure::Failed(Problems(inaccessible).to_string()));
    }
    start_logging(config.log_level);
    log_config(&config);
    local.launch(config, secrets).map_err(failure)
}

fn failure(error: LaunchFailure) -> Failure {
    match error {
        // systemd does not restart the daemon after this exit code.
        LaunchFailure::Left => Failure::Usage(LEFT_MESH.to_owned()),
        LaunchFailure::Other(error) => Failure::Failed(error),
    }
}

/// Logs to stderr. Panics are logged too, so that they are not lost in a service's output.
fn start_logging(level: Level) {
    // The targets of this workspace begin with "weft". Other libraries log only warnings and
    // errors, because their other messages would hide Weft's. quinn's socket would also warn for
    // every packet to an unreachable network, which `weft status` already reports per connection.
    let others = level.min(Level::WARN);
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(format!("{others},quinn_udp=error,weft={level}")))
        .with_writer(|| super::output::Log)
        .with_ansi(io::stderr().is_terminal())
        .finish();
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
}

/// Logs the configuration, without the secret, and then its warnings. Only the warnings are above
/// DEBUG, so that a failed launch shows just the reason.
fn log_config(config: &Config) {
    tracing::debug!(version = env!("CARGO_PKG_VERSION"), ?config, "launching");
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
}
