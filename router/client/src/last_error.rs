//! The error with which the last daemon has ended. It lies next to the control socket until a start succeeds.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use weft_api::redact::redact;

/// The number of bytes that are shown. The log has the rest of a long list of errors.
const MAX_LEN: u64 = 4096;

fn path(socket: &Path, suffix: &str) -> PathBuf {
    let mut name = socket.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Leaves an error for the clients of a socket, unless another daemon serves them.
///
/// # Errors
/// The socket's directory cannot be written.
pub fn record(socket: &Path, error: &str) -> io::Result<()> {
    if UnixStream::connect(socket).is_ok() {
        return Ok(());
    }
    socket.parent().map_or(Ok(()), fs::create_dir_all)?;
    // systemd may start the daemon every second, and no client must find the file empty.
    let new = path(socket, ".error.new");
    let _ = fs::remove_file(&new);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
    file.write_all(redact(error).as_bytes())?;
    fs::rename(new, path(socket, ".error"))
}

/// Removes the error, if there is one.
pub fn clear(socket: &Path) {
    let _ = fs::remove_file(path(socket, ".error"));
}

/// Returns the error as one line.
pub(crate) fn read(socket: &Path) -> Option<String> {
    let (path, mut bytes) = (path(socket, ".error"), Vec::new());
    path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    File::open(path).ok()?.take(MAX_LEN).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).replace('\n', "; "))
}
