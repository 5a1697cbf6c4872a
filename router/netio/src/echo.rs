//! One ICMP echo from this host.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

/// The length of the header: type, code, checksum, identifier and sequence number.
const HEADER: usize = 8;

/// Sends an echo request, and returns the time until the reply; `None` if there is none in time.
///
/// # Errors
/// The kernel cannot send the request, for example because it has no route.
pub fn echo(address: IpAddr, timeout: Duration) -> io::Result<Option<Duration>> {
    let (domain, protocol, request, reply) = match address {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, 8, 0),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, 128, 129),
    };
    let mut has_ip_header = address.is_ipv4();
    let socket = match Socket::new(domain, Type::RAW, Some(protocol)) {
        // Most systems let every user send echo requests, but nothing else.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            has_ip_header = false;
            Socket::new(domain, Type::DGRAM, Some(protocol))?
        }
        socket => socket?,
    };
    let payload = RandomState::new().hash_one(address).to_ne_bytes();
    let mut packet = [&[request, 0, 0, 0, 0, 0, 0, 1][..], &payload].concat();
    // For IPv6, the kernel replaces it.
    packet.splice(2..4, checksum(&packet));
    let start = Instant::now();
    socket.send_to(&packet, &SocketAddr::new(address, 0).into())?;
    let mut buffer = [0; 512];
    while let Some(left) = timeout.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        socket.set_read_timeout(Some(left))?;
        let length = match (&socket).read(&mut buffer) {
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        };
        let received = buffer.get(..length).unwrap_or_default();
        // The socket also receives the packets of others.
        if icmp(received, has_ip_header).is_some_and(|icmp| {
            icmp.first() == Some(&reply) && icmp.get(HEADER..) == Some(&payload[..])
        }) {
            return Ok(Some(start.elapsed()));
        }
    }
    Ok(None)
}

/// Returns the checksum (RFC 1071) of a message with an even length.
fn checksum(message: &[u8]) -> [u8; 2] {
    let add = |sum: u16, word: &[u8; 2]| {
        let (sum, carries) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carries)
    };
    (!message.as_chunks().0.iter().fold(0, add)).to_be_bytes()
}

/// Returns the ICMP message in what a socket received.
fn icmp(received: &[u8], has_ip_header: bool) -> Option<&[u8]> {
    let start = if has_ip_header { usize::from(received.first()? & 0xf) * 4 } else { 0 };
    received.get(start..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn own_host_answers() {
        for address in ["127.0.0.1", "::1"] {
            let answer = echo(address.parse().unwrap(), Duration::from_secs(10));
            assert!(answer.unwrap().is_some(), "{address}");
        }
    }
}
