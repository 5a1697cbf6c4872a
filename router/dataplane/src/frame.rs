//! A parser for Ethernet frames that reads only the fields that forwarding needs.

use std::net::{Ipv4Addr, Ipv6Addr};

use weft_forwarding::{ETHERNET_LEN, IPV6_LEN, SEAL_OVERHEAD};
use weft_layout::Mac;
use weft_netio::tap::VNET_HEADER_LEN;

/// The length of the longest frame with its virtio-net header. An IP packet can have 65,535 bytes.
pub(crate) const MAX_FRAME: usize = VNET_HEADER_LEN + ETHERNET_LEN + 65_535;
/// The length of the longest frame after sealing.
pub(crate) const MAX_SEALED: usize = SEAL_OVERHEAD + MAX_FRAME;
/// The IP protocol number of ICMPv6.
pub(crate) const ICMPV6: u8 = 58;

/// EtherTypes, from the IEEE registry.
pub(crate) mod ethertype {
    pub(crate) const IPV4: u16 = 0x0800;
    pub(crate) const ARP: u16 = 0x0806;
    pub(crate) const VLAN: u16 = 0x8100;
    pub(crate) const IPV6: u16 = 0x86dd;
    pub(crate) const PROVIDER_VLAN: u16 = 0x88a8;
    /// A sealed packet that the kernel carries between two nodes: the EtherType for local experiments (IEEE 802).
    pub(crate) const SEALED: u16 = 0x88b5;
    /// The EtherType of stacked VLANs before IEEE 802.1ad. Kernels still accept it.
    pub(crate) const OLD_PROVIDER_VLAN: u16 = 0x9100;
}

/// The maximum number of IPv6 extension headers that are read. Only attacks use more than a few.
const MAX_EXTENSIONS: usize = 8;

/// The error for a frame that is truncated, or whose headers contradict each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Malformed;

/// A parsed frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) destination: Mac,
    pub(crate) source: Mac,
    pub(crate) content: Content<'a>,
}

/// The payload of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Content<'a> {
    Ipv4 {
        source: Ipv4Addr,
        destination: Ipv4Addr,
    },
    Ipv6 {
        source: Ipv6Addr,
        destination: Ipv6Addr,
        hop_limit: u8,
        icmp: Option<Icmp<'a>>,
    },
    Arp(Arp),
    /// A sealed packet between two nodes.
    Sealed,
    Vlan,
    Other,
}

/// An ICMPv6 message in a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Icmp<'a> {
    pub(crate) kind: u8,
    pub(crate) code: u8,
    /// The message after the checksum field.
    pub(crate) body: &'a [u8],
    /// Whether the message is in the first fragment of a fragmented packet.
    pub(crate) fragment: bool,
}

impl<'a> Frame<'a> {
    /// Parses a frame.
    pub(crate) fn parse(frame: &'a [u8]) -> Result<Self, Malformed> {
        let (destination, rest) = frame.split_first_chunk::<6>().ok_or(Malformed)?;
        let (source, rest) = rest.split_first_chunk::<6>().ok_or(Malformed)?;
        let (kind, payload) = rest.split_first_chunk::<2>().ok_or(Malformed)?;
        let content = match u16::from_be_bytes(*kind) {
            ethertype::IPV4 => ipv4(payload)?,
            ethertype::IPV6 => ipv6(payload)?,
            ethertype::SEALED => Content::Sealed,
            ethertype::ARP => Content::Arp(Arp::parse(payload).ok_or(Malformed)?),
            ethertype::VLAN | ethertype::PROVIDER_VLAN | ethertype::OLD_PROVIDER_VLAN => {
                Content::Vlan
            }
            _ => Content::Other,
        };
        Ok(Self { destination: Mac::new(*destination), source: Mac::new(*source), content })
    }
}

/// Swaps the addresses and ports of a UDP packet without options, which leaves its checksums valid.
pub(crate) fn reflect(frame: &mut [u8]) -> Result<(), Malformed> {
    // The start and the length of each pair.
    let pairs = match Frame::parse(frame)?.content {
        Content::Ipv4 { .. } => [(0, 12), (ETHERNET_LEN + 12, 8), (ETHERNET_LEN + 20, 4)],
        Content::Ipv6 { .. } => [(0, 12), (ETHERNET_LEN + 8, 32), (ETHERNET_LEN + IPV6_LEN, 4)],
        _ => return Err(Malformed),
    };
    for (start, len) in pairs {
        frame.get_mut(start..start + len).ok_or(Malformed)?.rotate_left(len / 2);
    }
    Ok(())
}

fn ipv4(packet: &[u8]) -> Result<Content<'_>, Malformed> {
    // RFC 791 section 3.1: the version and header length come first, the addresses are at 12 and 16.
    let header = packet.first_chunk::<20>().ok_or(Malformed)?;
    if header[0] >> 4 != 4 || header[0] & 0x0f < 5 {
        return Err(Malformed);
    }
    Ok(Content::Ipv4 {
        source: Ipv4Addr::from(part(header, 12).ok_or(Malformed)?),
        destination: Ipv4Addr::from(part(header, 16).ok_or(Malformed)?),
    })
}

fn ipv6(packet: &[u8]) -> Result<Content<'_>, Malformed> {
    // RFC 8200 section 3.
    let (header, payload) = packet.split_first_chunk::<IPV6_LEN>().ok_or(Malformed)?;
    if header[0] >> 4 != 6 {
        return Err(Malformed);
    }
    Ok(Content::Ipv6 {
        source: Ipv6Addr::from(part(header, 8).ok_or(Malformed)?),
        destination: Ipv6Addr::from(part(header, 24).ok_or(Malformed)?),
        hop_limit: header[7],
        icmp: icmp(header[6], payload)?,
    })
}

/// Finds the ICMPv6 message behind any extension headers, because a receiver finds it there too (RFC 7113). Returns
/// `None` for later fragments, which have no ICMPv6 header: the first fragment decides.
fn icmp(mut next: u8, mut rest: &[u8]) -> Result<Option<Icmp<'_>>, Malformed> {
    let mut fragment = false;
    for _ in 0..=MAX_EXTENSIONS {
        // RFC 8200 section 4; RFC 4302 for the authentication header.
        let len = match next {
            ICMPV6 => {
                let (head, body) = rest.split_first_chunk::<4>().ok_or(Malformed)?;
                return Ok(Some(Icmp { kind: head[0], code: head[1], body, fragment }));
            }
            0 | 43 | 60 => (usize::from(*rest.get(1).ok_or(Malformed)?) + 1) * 8,
            51 => (usize::from(*rest.get(1).ok_or(Malformed)?) + 2) * 4,
            44 => {
                let offset: [u8; 2] = part(rest, 2).ok_or(Malformed)?;
                if u16::from_be_bytes(offset) >> 3 != 0 {
                    return Ok(None);
                }
                fragment = true;
                8
            }
            _ => return Ok(None),
        };
        next = *rest.first().ok_or(Malformed)?;
        rest = rest.get(len..).ok_or(Malformed)?;
    }
    Err(Malformed)
}

/// Returns the `N` bytes at offset `at`.
pub(crate) fn part<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Writes `value` at offset `at`.
pub(crate) fn put<const N: usize>(bytes: &mut [u8], at: usize, value: [u8; N]) -> Option<()> {
    bytes.get_mut(at..)?.first_chunk_mut().map(|place| *place = value)
}

/// The length of an ARP packet for IPv4 over Ethernet, in bytes.
pub(crate) const ARP_LEN: usize = 28;

/// The hardware type Ethernet, the protocol type IPv4, and the lengths of their addresses.
pub(crate) const ARP_FORM: [u8; 6] = [0, 1, 8, 0, 6, 4];
pub(crate) const ARP_REQUEST: u16 = 1;
pub(crate) const ARP_REPLY: u16 = 2;

/// An ARP packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Arp {
    pub(crate) operation: Operation,
    pub(crate) sender_mac: Mac,
    pub(crate) sender: Ipv4Addr,
    pub(crate) target: Ipv4Addr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    Request,
    Reply,
}

impl Arp {
    /// Parses the payload of an ARP frame. Returns `None` unless it is a request or reply for IPv4 over Ethernet.
    pub(crate) fn parse(packet: &[u8]) -> Option<Self> {
        let packet = packet.first_chunk::<ARP_LEN>()?;
        if !packet.starts_with(&ARP_FORM) {
            return None;
        }
        let operation = match u16::from_be_bytes(part(packet, 6)?) {
            ARP_REQUEST => Operation::Request,
            ARP_REPLY => Operation::Reply,
            _ => return None,
        };
        Some(Self {
            operation,
            sender_mac: Mac::new(part(packet, 8)?),
            sender: Ipv4Addr::from(part::<4>(packet, 14)?),
            target: Ipv4Addr::from(part::<4>(packet, 24)?),
        })
    }
}
