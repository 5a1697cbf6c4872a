//! The sending side of a TCP connection.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// The kernel's figures. All values are zero before Linux 4.19, except for the rate and the round trip.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sending {
    /// The bytes so far, including the repeated ones.
    pub sent: u64,
    /// The bytes that were sent again.
    pub repeated: u64,
    /// The bytes per second that the congestion control allows.
    pub pacing_rate: u64,
    /// The shortest recent round trip.
    pub round_trip: Duration,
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
    let [_, _, _, _, min_rtt @ ..] = info[18].to_ne_bytes();
    let round_trip = Duration::from_micros(u32::from_ne_bytes(min_rtt).into());
    Ok(Sending { sent: info[25], repeated: info[26], pacing_rate: info[13], round_trip })
}

/// Sends bytes. With `ends_buffer`, the kernel begins a new buffer for those that follow.
///
/// # Errors
/// Those of `sendmsg`.
pub fn send(socket: &impl AsFd, parts: &[IoSlice<'_>], ends_buffer: bool) -> io::Result<usize> {
    let flags = libc::MSG_NOSIGNAL | if ends_buffer { libc::MSG_EOR } else { 0 };
    socket2::SockRef::from(socket).send_vectored_with_flags(parts, flags)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn figures_have_the_sent_bytes_and_the_round_trip_of_the_handshake() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        send(&socket, &[IoSlice::new(b"hello")], true).unwrap();
        let Sending { sent, repeated, round_trip, .. } = sending(&socket).unwrap();
        assert_eq!(sent - repeated, 5);
        assert!((1..u32::MAX.into()).contains(&round_trip.as_micros()), "{round_trip:?}");
    }
}
