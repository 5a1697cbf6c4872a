//! The program `weft`. It joins the command line and the daemon, neither of which knows the other.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use weft_api::check::Check;
use weft_cli::{LaunchFailure, Local};
use weft_config::{Config, HostSettings, PeerAddr, Reread, Sources};
use weft_crypto::{JoinToken, PeerName, Secrets};
use weft_router::daemon::{self, LaunchError};

struct Daemon;

fn failure(error: LaunchError) -> LaunchFailure {
    match error {
        LaunchError::Left => LaunchFailure::Left,
        _ => LaunchFailure::Other(error.to_string()),
    }
}

impl Local for Daemon {
    fn launch(
        &self,
        config: Config,
        secrets: Option<Secrets>,
        sources: Arc<dyn Reread>,
    ) -> Result<(), LaunchFailure> {
        daemon::run(config, secrets, sources).map_err(failure)
    }

    fn launch_declared(
        &self,
        dir: &Path,
        sources: &Sources<'_>,
        on_resolved: &dyn Fn(&Config),
    ) -> Result<(), LaunchFailure> {
        daemon::run_declared(dir, sources, on_resolved).map_err(failure)
    }

    fn enrol<'a>(
        &self,
        config: &'a Config,
        token: &'a JoinToken,
    ) -> LocalBoxFuture<'a, Result<(), String>> {
        Box::pin(async { daemon::enrol(config, token).await.map_err(|error| error.to_string()) })
    }

    fn reset(
        &self,
        data_dir: &Path,
        force: bool,
    ) -> Result<(Option<PeerName>, PeerName, Vec<String>), String> {
        daemon::reset_data_dir(data_dir, force).map_err(|error| error.to_string())
    }

    fn uninstall<'a>(
        &self,
        config: &'a Config,
        keeps_data: bool,
        force: bool,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, String>> {
        Box::pin(daemon::uninstall(config, keeps_data, force))
    }

    fn load_modules(&self) {
        weft_host::bridge_filter::load();
    }

    fn open_sockets(&self) -> std::io::Result<()> {
        weft_netio::opener::serve()
    }

    fn check_host<'a>(&self, host: &'a HostSettings) -> LocalBoxFuture<'a, Vec<Check>> {
        Box::pin(daemon::check_host(host))
    }

    fn check_start<'a>(
        &self,
        config: &'a Config,
        secrets: Option<&'a Secrets>,
        running_port: Option<u16>,
    ) -> LocalBoxFuture<'a, Vec<Check>> {
        Box::pin(daemon::check_start(config, secrets, running_port))
    }

    fn check_peer<'a>(
        &self,
        host: &'a HostSettings,
        peer: &'a PeerAddr,
        secret_file: Option<&'a Path>,
    ) -> LocalBoxFuture<'a, (Vec<Check>, Option<String>)> {
        Box::pin(daemon::check_peer(host, peer, secret_file))
    }
}

fn main() -> ExitCode {
    weft_netio::names::resolve_without_plugins();
    weft_cli::run(std::env::args_os(), &Daemon).into()
}
