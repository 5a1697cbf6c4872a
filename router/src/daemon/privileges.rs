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
    // A program that root starts gets the whole bounding set. Changing that set needs CAP_SETPCAP, which the systemd
    // unit lacks. With no_new_privs, a child gets no more than its parent has.
    if caps::drop(None, CapSet::Bounding, CAPABILITY).is_err()
        && let Err(error) = nix::sys::prctl::set_no_new_privs()
    {
        tracing::warn!(%error, "cannot keep CAP_SYS_ADMIN from child processes");
    }
    opener
}
