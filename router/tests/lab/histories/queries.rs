//! A client that asks a host for one name, again and again.

use std::net::{IpAddr, UdpSocket};

use weft_histories::Name;

pub(super) struct Query {
    socket: UdpSocket,
    server: IpAddr,
    question: Vec<u8>,
    /// The addresses in the last answer.
    pub(super) answer: Option<Vec<IpAddr>>,
    /// Whether an answer must have an address.
    pub(super) is_alive: bool,
}

/// Returns a query for the IPv4 addresses of a name.
pub(super) fn question(name: &str) -> Vec<u8> {
    let mut question = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        question.push(u8::try_from(label.len()).expect("a short label"));
        question.extend(label.bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    question
}

impl Query {
    /// Opens a client in the namespace of this thread.
    pub(super) fn open(server: IpAddr, name: Name) -> Self {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
        socket.set_nonblocking(true).expect("a socket option");
        let question = question(&name.to_string());
        Self { socket, server, question, answer: None, is_alive: false }
    }

    pub(super) fn send(&self) {
        // The daemon or its bridge may be gone.
        let _ = self.socket.send_to(&self.question, (self.server, 53));
    }

    /// Reads the waiting answers. Returns whether one said that the name has no address.
    pub(super) fn receive(&mut self) -> bool {
        let (mut buffer, mut was_empty) = ([0; 512], false);
        while let Ok(len) = self.socket.recv(&mut buffer) {
            // Other codes than NOERROR and NXDOMAIN say nothing about the name.
            if matches!(buffer[3] & 0xf, 0 | 3) {
                let (records, count) = (&buffer[self.question.len()..len], usize::from(buffer[7]));
                // All records have the same length, and end with the address.
                let records =
                    records.chunks(records.len().checked_div(count).unwrap_or(1)).take(count);
                self.answer = Some(
                    records.filter_map(|it| Some(IpAddr::from(*it.last_chunk::<4>()?))).collect(),
                );
                was_empty |= count == 0;
            }
        }
        was_empty
    }
}
