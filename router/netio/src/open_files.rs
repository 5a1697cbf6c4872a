//! The limit of open files of this process.

use std::io;

/// Raises the soft limit to `wanted`, as far as the hard limit allows. A higher limit stays.
///
/// # Errors
/// A filter of system calls refuses the change; then nothing has changed.
pub fn raise_limit(wanted: u64) -> io::Result<()> {
    let mut limit = get()?;
    limit.rlim_cur = limit.rlim_cur.max(wanted.min(limit.rlim_max));
    // SAFETY: the kernel reads one `rlimit`, which outlives the call.
    let result = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn get() -> io::Result<libc::rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one `rlimit`, which outlives the call.
    let result = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(limit) }
}
