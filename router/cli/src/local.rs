//! The work that some commands do in their own process, because no daemon runs or none is involved.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use weft_api::check::Check;
use weft_config::{Config, HostSettings, PeerAddr, Reread, Sources};
use weft_crypto::{JoinToken, PeerName, Secrets};

/// The code of the daemon, which the program links and this crate does not know. Errors are text for the operator.
pub trait Local {
    /// Runs the daemon until it is stopped.
    fn launch(
        &self,
        config: Config,
        secrets: Option<Secrets>,
        sources: Arc<dyn Reread>,
    ) -> Result<(), LaunchFailure>;

    /// Does the same with the settings of the ConfigMap in a directory. Calls `on_resolved` before each start.
    fn launch_declared(
        &self,
        dir: &Path,
        sources: &Sources<'_>,
        on_resolved: &dyn Fn(&Config),
    ) -> Result<(), LaunchFailure>;

    /// Redeems a join token for a daemon that is started later with `config`.
    fn enrol<'a>(
        &self,
        config: &'a Config,
        token: &'a JoinToken,
    ) -> LocalBoxFuture<'a, Result<(), String>>;

    /// Replaces the node of a data directory by a new one. Returns the name of the former node, if it could be read,
    /// the new name, and notes for the operator.
    fn reset(
        &self,
        data_dir: &Path,
        force: bool,
    ) -> Result<(Option<PeerName>, PeerName, Vec<String>), String>;

    /// Removes interfaces, rules and state of a daemon that has ended. Returns what it has removed.
    fn uninstall<'a>(
        &self,
        config: &'a Config,
        keeps_data: bool,
        force: bool,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, String>>;

    /// Loads the kernel modules, which the daemon's sandbox forbids.
    fn load_modules(&self);

    /// Works as the daemon's child process, which opens sockets in the network namespaces of containers.
    fn open_sockets(&self) -> std::io::Result<()>;

    /// Checks whether this host can run Weft. Changes nothing.
    fn check_host<'a>(&self, host: &'a HostSettings) -> LocalBoxFuture<'a, Vec<Check>>;

    /// Makes the checks with which a start begins. Changes nothing. `running_port` is that of a running daemon.
    fn check_start<'a>(
        &self,
        config: &'a Config,
        secrets: Option<&'a Secrets>,
        running_port: Option<u16>,
    ) -> LocalBoxFuture<'a, Vec<Check>>;

    /// Checks whether a peer answers this host. Also returns its full name if it does.
    fn check_peer<'a>(
        &self,
        host: &'a HostSettings,
        peer: &'a PeerAddr,
        secret_file: Option<&'a Path>,
    ) -> LocalBoxFuture<'a, (Vec<Check>, Option<String>)>;
}

/// The reason why the daemon ended without being stopped.
#[derive(Debug)]
pub enum LaunchFailure {
    /// The host has left its mesh, so another start would not help.
    Left,
    /// Any other error.
    Other(String),
}
