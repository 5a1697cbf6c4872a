//! Lets the commands of the systemd unit find the daemon, whichever path its settings give to the control socket.

use std::path::{Path, PathBuf};

use weft_api::path::DEFAULT_SOCKET;
use weft_client::last_error;

/// Returns the default path of the control socket, if this process belongs to the unit that owns its directory.
pub(super) fn default_socket() -> Option<PathBuf> {
    let dir = PathBuf::from(std::env::var_os("RUNTIME_DIRECTORY")?);
    Some(PathBuf::from(DEFAULT_SOCKET)).filter(|socket| socket.parent() == Some(&dir))
}

/// Returns the path of the link to the control socket of the unit's daemon.
pub(super) fn socket_link() -> Option<PathBuf> {
    Some(default_socket()?.with_file_name("unit.link"))
}

/// Notes that the unit's daemon has started with this control socket.
pub(super) fn announce(socket: &Path) {
    let Some((default, link)) = default_socket().zip(socket_link()) else { return };
    last_error::clear(&default);
    // There is none at the first start.
    let _ = std::fs::remove_file(&link);
    let linked =
        std::path::absolute(socket).and_then(|socket| std::os::unix::fs::symlink(socket, link));
    if let Err(error) = linked {
        tracing::warn!(%error, "a reload by systemd will not find this daemon");
    }
}
