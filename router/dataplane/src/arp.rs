//! ARP (RFC 826) for IPv4 over Ethernet.

use std::net::Ipv4Addr;

use weft_forwarding::ETHERNET_LEN;
use weft_layout::{Mac, mac_for};

use crate::frame::{ARP_FORM, ARP_LEN, ARP_REPLY, ethertype};

/// The length of the frame with a reply, in bytes.
pub(crate) const REPLY_LEN: usize = ETHERNET_LEN + ARP_LEN;

/// A request of a local Pod for the MAC address of a remote Pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArpRequest {
    /// The MAC address of the Pod that sent the request. The reply goes there.
    pub sender_mac: Mac,
    /// The IP address of that Pod. It is unspecified if the Pod only checks whether the target is in use (RFC 5227).
    pub sender: Ipv4Addr,
    /// The IP address whose MAC address is requested.
    pub target: Ipv4Addr,
}

impl ArpRequest {
    /// Returns the frame with the reply: the target has the MAC address derived from its IP address.
    pub fn reply(&self) -> [u8; REPLY_LEN] {
        let mac = mac_for(self.target.into());
        let mut frame = [0; REPLY_LEN];
        let parts: [&[u8]; 9] = [
            &self.sender_mac.octets(),
            &mac.octets(),
            &ethertype::ARP.to_be_bytes(),
            &ARP_FORM,
            &ARP_REPLY.to_be_bytes(),
            &mac.octets(),
            &self.target.octets(),
            &self.sender_mac.octets(),
            &self.sender.octets(),
        ];
        for (place, byte) in frame.iter_mut().zip(parts.into_iter().flatten()) {
            *place = *byte;
        }
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Arp, Operation};

    #[test]
    fn reply_has_the_format_of_rfc_826() {
        let request = ArpRequest {
            sender_mac: Mac::new([0x0a, 0x58, 10, 32, 0, 1]),
            sender: Ipv4Addr::new(10, 32, 0, 1),
            target: Ipv4Addr::new(10, 40, 0, 2),
        };
        let expected = [
            0x0a, 0x58, 10, 32, 0, 1, // to the sender of the request
            0x0a, 0x58, 10, 40, 0, 2, // from the target's own MAC
            0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 2, // ARP, Ethernet, IPv4, lengths, reply
            0x0a, 0x58, 10, 40, 0, 2, 10, 40, 0, 2, // sender
            0x0a, 0x58, 10, 32, 0, 1, 10, 32, 0, 1, // target
        ];
        assert_eq!(request.reply(), expected);
        let read = Arp::parse(&expected[ETHERNET_LEN..]).unwrap();
        assert_eq!(
            (read.operation, read.sender, read.target),
            (Operation::Reply, request.target, request.sender)
        );
    }

    #[test]
    fn only_requests_and_replies_for_ipv4_over_ethernet_are_parsed() {
        let reply = ArpRequest {
            sender_mac: Mac::new([2; 6]),
            sender: Ipv4Addr::LOCALHOST,
            target: Ipv4Addr::LOCALHOST,
        }
        .reply();
        let packet = &reply[ETHERNET_LEN..];
        assert!(Arp::parse(packet).is_some());
        assert_eq!(Arp::parse(&packet[..ARP_LEN - 1]), None);
        // Hardware type, protocol type, lengths, operation.
        for at in 0..8 {
            let mut other = packet.to_vec();
            other[at] ^= 0x10;
            assert_eq!(Arp::parse(&other), None, "byte {at}");
        }
    }
}
