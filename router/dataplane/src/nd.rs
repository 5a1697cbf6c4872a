//! IPv6 neighbour discovery (RFC 4861): a parser for its messages, and the replies to solicitations.

use std::net::Ipv6Addr;

use weft_forwarding::{ETHERNET_LEN, IPV6_LEN};
use weft_layout::{Mac, mac_for, ring_address};

use crate::frame::{ICMPV6, Icmp, ethertype, part};

/// ICMPv6 types of neighbour discovery (RFC 4861 section 4).
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;

/// The hop limit that every discovery message must have. It proves that no router forwarded the message.
const HOP_LIMIT: u8 = 255;
/// The flags "solicited" and "override" of an advertisement. They are in the byte after the checksum.
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
/// The option with the target's link-layer address: its type, and its length in units of 8 bytes.
const TARGET_LINK_LAYER: [u8; 2] = [2, 1];
/// The length of an advertisement with that option, in bytes.
const ADVERTISEMENT_LEN: usize = 32;
/// The length of the frame with a reply, in bytes.
pub(crate) const REPLY_LEN: usize = ETHERNET_LEN + IPV6_LEN + ADVERTISEMENT_LEN;

/// The multicast group of all nodes on the link, and its MAC address.
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: Mac = Mac::new([0x33, 0x33, 0, 0, 0, 1]);

/// A discovery message, reduced to the fields that forwarding needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Discovery {
    /// A router solicitation, a router advertisement or a redirect.
    Router,
    /// A request for the MAC address of the target.
    Solicitation { target: Ipv6Addr },
    /// A statement of the target's MAC address.
    Advertisement { target: Ipv6Addr },
    /// A message that its receiver must ignore: it has a wrong hop limit or code, or it is truncated or fragmented (RFC
    /// 6980).
    Invalid,
}

/// Parses a discovery message. Returns `None` for other ICMPv6 messages.
pub(crate) fn discovery(icmp: &Icmp<'_>, hop_limit: u8) -> Option<Discovery> {
    let wrap: fn(Ipv6Addr) -> Discovery = match icmp.kind {
        ROUTER_SOLICITATION | ROUTER_ADVERTISEMENT | REDIRECT => return Some(Discovery::Router),
        NEIGHBOUR_SOLICITATION => |target| Discovery::Solicitation { target },
        NEIGHBOUR_ADVERTISEMENT => |target| Discovery::Advertisement { target },
        _ => return None,
    };
    if hop_limit != HOP_LIMIT || icmp.code != 0 || icmp.fragment {
        return Some(Discovery::Invalid);
    }
    // The target follows four bytes that are flags or reserved.
    let target = part::<16>(icmp.body, 4).map(Ipv6Addr::from);
    Some(target.map_or(Discovery::Invalid, wrap))
}

/// A request of a local Pod for the MAC address of a remote Pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Solicitation {
    /// The MAC address of the Pod that sent the request.
    pub sender_mac: Mac,
    /// The IP address of that Pod. It is unspecified if the Pod checks whether the target is in use (RFC 4862).
    pub sender: Ipv6Addr,
    /// The IP address whose MAC address is requested.
    pub target: Ipv6Addr,
}

impl Solicitation {
    /// Returns the frame with the reply: the target has the MAC address derived from its IP address. The reply goes to
    /// the sender of the request, or to all nodes of the link if the sender has no address yet (RFC 4861 section
    /// 7.2.4).
    pub fn reply(&self) -> [u8; REPLY_LEN] {
        let mac = mac_for(ring_address(self.target.into()));
        let (to_mac, to, flags) = if self.sender.is_unspecified() {
            (ALL_NODES_MAC, ALL_NODES, OVERRIDE)
        } else {
            (self.sender_mac, self.sender, SOLICITED | OVERRIDE)
        };
        let mut message = [0; ADVERTISEMENT_LEN];
        let parts: [&[u8]; 5] = [
            &[NEIGHBOUR_ADVERTISEMENT, 0, 0, 0],
            &[flags, 0, 0, 0],
            &self.target.octets(),
            &TARGET_LINK_LAYER,
            &mac.octets(),
        ];
        fill(&mut message, &parts);
        let sum = checksum(self.target, to, &message).to_be_bytes();
        [message[2], message[3]] = sum;

        let mut frame = [0; REPLY_LEN];
        let parts: [&[u8]; 8] = [
            &to_mac.octets(),
            &mac.octets(),
            &ethertype::IPV6.to_be_bytes(),
            // Version 6, no traffic class, no flow label, then the length of the payload.
            &[0x60, 0, 0, 0, 0, ADVERTISEMENT_LEN.to_le_bytes()[0]],
            &[ICMPV6, HOP_LIMIT],
            &self.target.octets(),
            &to.octets(),
            &message,
        ];
        fill(&mut frame, &parts);
        frame
    }
}

/// Writes the parts one after the other into `room`.
fn fill(room: &mut [u8], parts: &[&[u8]]) {
    for (place, byte) in room.iter_mut().zip(parts.iter().copied().flatten()) {
        *place = *byte;
    }
}

/// Returns the ICMPv6 checksum (RFC 4443 section 2.3) over the pseudo-header and the message, whose checksum field is
/// zero.
fn checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8; ADVERTISEMENT_LEN]) -> u16 {
    let rest = [0, ADVERTISEMENT_LEN.to_le_bytes()[0], 0, ICMPV6];
    let parts = [&source.octets()[..], &destination.octets(), &rest, message];
    !parts.into_iter().fold(0, |sum, part| crate::offload::checksum::sum(part, sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A short Python script built both frames from RFC 4861 and computed their checksums.
    #[test]
    fn reply_has_the_format_of_rfc_4861() {
        let solicitation = Solicitation {
            sender_mac: Mac::new([0x0a, 0x58, 10, 32, 0, 1]),
            sender: "fd00::1".parse().unwrap(),
            target: "fd00::8000:1".parse().unwrap(),
        };
        let expected = [
            0x0a, 0x58, 0x0a, 0x20, 0x00, 0x01, 0x0a, 0x58, 0x7d, 0xe2, 0xd4, 0x4b, 0x86, 0xdd,
            0x60, 0x00, 0x00, 0x00, 0x00, 0x20, 0x3a, 0xff, 0xfd, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x80, 0x00, 0x00, 0x01, 0xfd, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x01, 0x88, 0x00,
            0xc2, 0x16, 0x60, 0x00, 0x00, 0x00, 0xfd, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x80, 0x00, 0x00, 0x01, 0x02, 0x01, 0x0a, 0x58, 0x7d, 0xe2,
            0xd4, 0x4b,
        ];
        assert_eq!(solicitation.reply(), expected);
        // The reply to a Pod that checks whether the address is in use goes to all nodes, without the flag "solicited".
        let expected = [
            0x33, 0x33, 0x00, 0x00, 0x00, 0x01, 0x0a, 0x58, 0x7d, 0xe2, 0xd4, 0x4b, 0x86, 0xdd,
            0x60, 0x00, 0x00, 0x00, 0x00, 0x20, 0x3a, 0xff, 0xfd, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x80, 0x00, 0x00, 0x01, 0xff, 0x02, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x01, 0x88, 0x00,
            0x00, 0x15, 0x20, 0x00, 0x00, 0x00, 0xfd, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x80, 0x00, 0x00, 0x01, 0x02, 0x01, 0x0a, 0x58, 0x7d, 0xe2,
            0xd4, 0x4b,
        ];
        assert_eq!(
            Solicitation { sender: Ipv6Addr::UNSPECIFIED, ..solicitation }.reply(),
            expected
        );
    }

    #[test]
    fn messages_that_receivers_must_ignore_are_invalid() {
        let body = [0; 20];
        let good = Icmp { kind: NEIGHBOUR_SOLICITATION, code: 0, body: &body, fragment: false };
        let target = Ipv6Addr::UNSPECIFIED;
        assert_eq!(discovery(&good, 255), Some(Discovery::Solicitation { target }));
        assert_eq!(discovery(&good, 254), Some(Discovery::Invalid));
        assert_eq!(discovery(&Icmp { code: 1, ..good }, 255), Some(Discovery::Invalid));
        assert_eq!(discovery(&Icmp { fragment: true, ..good }, 255), Some(Discovery::Invalid));
        assert_eq!(discovery(&Icmp { body: &body[..19], ..good }, 255), Some(Discovery::Invalid));
        // Router messages are reported as such even if they are invalid. An echo request is not a discovery message.
        assert_eq!(discovery(&Icmp { kind: 134, body: &[], ..good }, 1), Some(Discovery::Router));
        assert_eq!(discovery(&Icmp { kind: 128, ..good }, 255), None);
    }
}
