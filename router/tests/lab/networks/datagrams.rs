//! Single datagrams, which show what passes in one direction.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::harness::{PATIENCE, eventually};
use crate::probe::open;

/// A socket for both address families.
pub(super) struct Port(UdpSocket, u16);

impl Port {
    pub(super) fn open(namespace: &str, number: u16) -> Self {
        Self::at(namespace, "::", number)
    }

    pub(super) fn at(namespace: &str, address: &str, number: u16) -> Self {
        let bound = open(namespace).run(|| UdpSocket::bind((address, number)));
        let socket = bound.expect("the namespace exists").expect("the port is free");
        socket.set_nonblocking(true).and(socket.set_broadcast(true)).expect("the socket works");
        Self(socket, number)
    }

    /// Sends a datagram to the port with the same number. A guard may refuse it.
    pub(super) fn send(&self, to: &str) {
        let _ = self
            .0
            .send_to(b"x", SocketAddr::new(to.parse::<IpAddr>().expect("an address"), self.1));
    }

    /// Returns the senders of the datagrams since the last call.
    pub(super) fn senders(&self) -> Vec<String> {
        let all = std::iter::from_fn(|| self.0.recv_from(&mut [0]).ok());
        all.map(|(_, from)| from.ip().to_canonical().to_string()).collect()
    }

    /// Sends datagrams until another socket gets any. Returns the senders that it sees.
    #[track_caller]
    pub(super) fn reach(&self, other: &Self, to: &str) -> Vec<String> {
        eventually(&format!("a datagram to {to}"), PATIENCE, || {
            self.send(to);
            let mut senders = other.senders();
            senders.dedup();
            Some(senders).filter(|senders| !senders.is_empty()).ok_or("none".to_owned())
        })
    }
}
