//! Looks for clear text on the uplinks, and proves after each step that it would find some.

use std::net::UdpSocket;
use std::os::fd::AsRawFd;

use nix::sys::socket::{LinkAddr, recvfrom, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use weft_histories::Fault;
use weft_histories::world::{HOSTS, Host, MACHINE, Network};

use super::flows::Message;
use super::hosts::Hosts;
use super::traffic::Traffic;
use crate::probe::open;

/// The flow number and the port of the control messages, which hosts send in clear text on purpose.
const CONTROL: (u32, u16) = (0, 9);

/// Opens a socket for all frames in the namespace of this thread.
pub(super) fn sniffer() -> Socket {
    const ALL_PROTOCOLS: u16 = 3;
    let protocol = i32::from(ALL_PROTOCOLS.to_be()).into();
    let wire =
        Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol)).expect("a socket");
    setsockopt(&wire, sockopt::RcvBufForce, &(8 << 20)).expect("a socket option");
    wire
}

/// Returns the host that has sent a frame to the switch.
fn sender(from: &LinkAddr) -> Option<Host> {
    const OUTGOING: u8 = 4;
    let index = u32::try_from(from.ifindex()).ok().filter(|_| from.pkttype() != OUTGOING)?;
    nix::net::if_::if_indextoname(index).ok()?.to_str().ok()?.strip_prefix('h')?.parse().ok()
}

impl Traffic {
    pub(super) fn watch_uplinks(&mut self, wire: &Socket) {
        let mut frame = vec![0; 1 << 16];
        while let Ok((len, Some(from))) = recvfrom::<LinkAddr>(wire.as_raw_fd(), &mut frame) {
            let Some(message) = Message::decode(&frame[..len]) else { continue };
            let Some(host) = sender(&from) else { continue };
            if message.flow == CONTROL.0 {
                self.sniffed.insert(host, message.sent);
            } else if let Some(watched) = self.flows.get(&message.flow)
                && watched.secret.get(&host).is_some_and(|since| *since <= message.sent)
            {
                let header = &frame[14..(len - 32).min(62)];
                let header: String = header.iter().map(|byte| format!("{byte:02x}")).collect();
                let detail = format!("{:?} on the uplink of h{host}: {header}", watched.flow);
                self.faults.push((Fault::Readable, detail));
            }
        }
    }
}

impl Hosts {
    /// Sends a control message from each host whose uplink has shown none since the last step.
    pub(super) fn check_sniffer(&self) -> Result<(), String> {
        let (settled, mut unseen) = (self.traffic().settled, HOSTS.to_vec());
        unseen.retain(|host| self.traffic().sniffed.get(host) != Some(&settled));
        let message = Message::request(CONTROL.0, settled).encode();
        let server = (Network::Internet.address(MACHINE, false), CONTROL.1);
        for host in &unseen {
            let send = || UdpSocket::bind("0.0.0.0:0")?.send_to(&message, server);
            let sent = open(&self.lab.namespace(*host)).run(send).expect("the host exists");
            sent.map_err(|error| format!("h{host} cannot send: {error}"))?;
        }
        unseen
            .first()
            .map_or(Ok(()), |host| Err(format!("nothing is seen on the uplink of h{host}")))
    }
}
