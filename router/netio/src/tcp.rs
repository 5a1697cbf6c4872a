//! The sending side of a TCP connection.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};

/// The kernel's figures. All values are zero before Linux 4.19, except for the rate.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sending {
    /// The bytes so far, including the repeated ones.
    pub sent: u64,
    /// The bytes that were sent again.
    pub repeated: u64,
    /// The bytes per second that the congestion control allows.
    pub pacing_rate: u64,
}

/// Reads `TCP_INFO`.
///
/// # Errors
/// The descriptor is no TCP socket.
pub fn sending(socket: &impl AsFd) -> io::Result<Sending> {
    // This is `tcp_info` of `linux/tcp.h`, up to `tcpi_bytes_retrans`. That of glibc ends earlier.
    const LEN: libc::socklen_t = 216;
    let (mut info, mut len) = ([0_u64; LEN as usize / 8], LEN);
    let (socket, place) = (socket.as_fd().as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`. Both outlive the call.
    if unsafe { libc::getsockopt(socket, libc::SOL_TCP, libc::TCP_INFO, place, &raw mut len) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Sending { sent: info[25], repeated: info[26], pacing_rate: info[13] })
}

/// Sends bytes. With `ends_buffer`, the kernel begins a new buffer for those that follow.
///
/// # Errors
/// Those of `sendmsg`.
pub fn send(socket: &impl AsFd, parts: &[IoSlice<'_>], ends_buffer: bool) -> io::Result<usize> {
    let flags = libc::MSG_NOSIGNAL | if ends_buffer { libc::MSG_EOR } else { 0 };
    socket2::SockRef::from(socket).send_vectored_with_flags(parts, flags)
}
