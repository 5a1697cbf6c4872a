//! The errors of `weft launch` and `weft join`. Each text is one line with the cause and its fixes.

use weft_api::diagnosis::Diagnosis;
use weft_host::HostError;

use super::links::EndpointError;
use super::store::StoreError;

/// The daemon could not start, or failed while it stopped.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The runtime or a thread could not be started.
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
    /// A problem that this crate has diagnosed, with its fixes.
    #[error(transparent)]
    Diagnosed(#[from] Diagnosis),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The saved state does not match the configuration, or is invalid.
    #[error("{0}")]
    Restore(#[from] weft_gossip::RestoreError),
    /// The node was reset, and its new identity cannot become a member by itself.
    #[error("{}", weft_api::reset::LEFT_MESH)]
    Left,
    /// The QUIC endpoint cannot be created.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The host's network cannot be configured.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The TAP cannot be created.
    #[error(transparent)]
    Tap(#[from] weft_netio::tap::TapError),
    /// The data plane did not start.
    #[error("cannot start the data plane: {0}")]
    Dataplane(std::io::Error),
    /// SIGTERM arrived while this daemon waited for the previous one to end.
    #[error("stopped while standing by: nothing was started")]
    StoodBy,
    /// The signal handlers cannot be installed.
    #[error("cannot wait for signals: {0}")]
    Signal(std::io::Error),
}
