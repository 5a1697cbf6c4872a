//! Hands `CAP_SYS_ADMIN` to a child process, which only opens sockets in the network namespaces of containers.

use std::process::Command;
use std::sync::Arc;

use caps::{CapSet, Capability};
use weft_api::diagnosis::Diagnosis;
use weft_config::Config;
use weft_netio::opener::Opener;

/// Starts the child if the node may have containers of Docker, and gives up the capability. Call this before any other thread
/// exists, because each has capabilities of its own.
///
/// # Errors
/// The reason why there is no child. Only containers of Docker need it.
pub(super) fn separate(config: &Config) -> Result<Arc<Opener>, Diagnosis> {
    const CAPABILITY: Capability = Capability::CAP_SYS_ADMIN;
    let is_held = caps::has_cap(None, CapSet::Effective, CAPABILITY).unwrap_or(false);
    let opener = if is_held && !config.kubernetes {
        let started = std::env::current_exe().map(Command::new).and_then(|mut command| {
            command.arg("open-sockets").env_clear();
            Opener::start(command)
        });
        started
            .map(Arc::new)
            .map_err(|error| format!("cannot start `weft open-sockets`: {error}").into())
    } else {
        Err(Diagnosis::new("weft has started without CAP_SYS_ADMIN")
            .advise("use the unit from its package"))
    };
    for set in [CapSet::Ambient, CapSet::Inheritable, CapSet::Effective, CapSet::Permitted] {
        if let Err(error) = caps::drop(None, set, CAPABILITY) {
            tracing::warn!(%error, "cannot give up CAP_SYS_ADMIN");
        }
    }
    opener
}
