//! Ethernet frames and IP packets. Lengths and checksums are correct, so that only a protection can stop them.

use std::net::{IpAddr, Ipv4Addr};

use weft_layout::Mac;

use crate::advertisement::checksum;

/// EtherTypes (IEEE registry).
pub(super) mod ethertype {
    pub(crate) const IPV4: u16 = 0x0800;
    pub(crate) const ARP: u16 = 0x0806;
    pub(crate) const VLAN: u16 = 0x8100;
    pub(crate) const IPV6: u16 = 0x86dd;
    pub(crate) const PPPOE: u16 = 0x8864;
    pub(crate) const EAPOL: u16 = 0x888e;
    pub(crate) const PROVIDER_VLAN: u16 = 0x88a8;
    pub(crate) const LLDP: u16 = 0x88cc;
}

/// IP protocol numbers (IANA registry).
const ICMP: u8 = 1;
const IGMP: u8 = 2;
const TCP: u8 = 6;
const UDP: u8 = 17;
const FRAGMENT: u8 = 44;
const ICMPV6: u8 = 58;

/// An Ethernet frame.
#[derive(Debug, Clone)]
pub(super) struct Frame {
    pub(super) from: Mac,
    pub(super) to: Mac,
    pub(super) content: Content,
}

/// The payload of a frame.
#[derive(Debug, Clone)]
pub(super) enum Content {
    Ip(Packet),
    /// Any other protocol: the EtherType, or the length of an IEEE 802.3 frame, and the bytes behind it.
    Other(u16, Vec<u8>),
}

/// Six bytes that identify a frame where it arrives.
pub(super) type Mark = [u8; 6];

/// An IP packet of either family. It ends with a [`Mark`], which no fragmentation splits.
#[derive(Debug, Clone)]
pub(super) struct Packet {
    source: IpAddr,
    destination: IpAddr,
    /// IPv4 options or IPv6 extension headers: the type of each, and its bytes except the first.
    headers: Vec<(u8, Vec<u8>)>,
    protocol: u8,
    body: Vec<u8>,
}

impl Packet {
    /// Creates a UDP datagram.
    pub(super) fn udp(
        source: impl Into<IpAddr>,
        destination: impl Into<IpAddr>,
        ports: (u16, u16),
        mark: Mark,
    ) -> Self {
        // Two ports, the length, the place of the checksum, and data.
        let header = [ports.0, ports.1, 32, 0].map(u16::to_be_bytes).concat();
        let body = [&header[..], &[0; 18]].concat();
        Self::new(source.into(), destination.into(), UDP, body, 6, mark)
    }

    /// The flag of a TCP segment that opens a connection.
    pub(super) const SYN: u8 = 0x02;
    /// The flag of one that belongs to a connection.
    pub(super) const ACK: u8 = 0x10;

    /// Creates a TCP segment. Its sequence number is the end of the mark.
    pub(super) fn tcp(
        source: impl Into<IpAddr>,
        destination: impl Into<IpAddr>,
        ports: (u16, u16),
        flags: u8,
        mark: Mark,
    ) -> Self {
        let mut body = [ports.0, ports.1].map(u16::to_be_bytes).concat();
        body.extend(&mark[2..]);
        body.extend([0, 0, 0, 0, 0x50, flags, 0xff, 0xff, 0, 0, 0, 0]);
        Self::new(source.into(), destination.into(), TCP, body, 16, mark)
    }

    /// Creates an ICMP or ICMPv6 message. `rest` is the part after the checksum.
    pub(super) fn icmp(
        source: impl Into<IpAddr>,
        destination: impl Into<IpAddr>,
        (kind, code): (u8, u8),
        rest: &[u8],
        mark: Mark,
    ) -> Self {
        let source = source.into();
        let protocol = if source.is_ipv4() { ICMP } else { ICMPV6 };
        let body = [&[kind, code, 0, 0], rest].concat();
        Self::new(source, destination.into(), protocol, body, 2, mark)
    }

    /// Creates an IGMP message. `rest` is the part after the checksum.
    pub(super) fn igmp(
        source: Ipv4Addr,
        destination: Ipv4Addr,
        kind: u8,
        rest: &[u8],
        mark: Mark,
    ) -> Self {
        let body = [&[kind, 0, 0, 0], rest].concat();
        Self::new(source.into(), destination.into(), IGMP, body, 2, mark)
    }

    /// Appends the mark, and writes the checksum at this offset of the body.
    fn new(
        source: IpAddr,
        destination: IpAddr,
        protocol: u8,
        mut body: Vec<u8>,
        at: usize,
        mark: Mark,
    ) -> Self {
        // Packets are fragmented at multiples of 8 bytes.
        while body.len() % 8 != 2 {
            body.push(0);
        }
        body.extend(mark);
        let mut summed = Vec::new();
        // The pseudo-header, which IPv4 messages of ICMP and IGMP do not have. Zeros are left out.
        if protocol != ICMP && protocol != IGMP {
            summed.extend([octets(source), octets(destination)].concat());
            summed.extend([short(body.len()), u16::from(protocol)].map(u16::to_be_bytes).concat());
        }
        summed.extend(&body);
        body[at..at + 2].copy_from_slice(&checksum(&summed));
        Self { source, destination, headers: Vec::new(), protocol, body }
    }

    /// Adds an IPv4 option or an IPv6 extension header after the others.
    pub(super) fn behind(mut self, kind: u8, rest: &[u8]) -> Self {
        self.headers.push((kind, rest.to_vec()));
        self
    }

    /// Returns the packet without fragmentation.
    pub(super) fn whole(&self) -> Vec<u8> {
        let (next, bytes) = self.chain();
        match self.source {
            IpAddr::V4(_) => self.ipv4(0, 0, &bytes),
            IpAddr::V6(_) => self.ipv6(next, &bytes),
        }
    }

    /// Returns a fragment with these bytes from an offset of the packet.
    fn fragment(&self, id: u16, offset: usize, more: bool, bytes: &[u8]) -> Vec<u8> {
        let (next, _) = self.chain();
        let offset = short(offset);
        match self.source {
            IpAddr::V4(_) => self.ipv4(id, (offset / 8) | (u16::from(more) << 13), bytes),
            IpAddr::V6(_) => {
                let place = (offset | u16::from(more)).to_be_bytes();
                let header = [[next, 0], place, [0; 2], id.to_be_bytes()].concat();
                self.ipv6(FRAGMENT, &[&header, bytes].concat())
            }
        }
    }

    /// Returns two fragments. The second one begins at `at`. The first one contains that many wrong bytes of it.
    fn cut(&self, id: u16, at: usize, overlap: usize) -> Vec<Vec<u8>> {
        let (_, bytes) = self.chain();
        let first = [&bytes[..at], &vec![0xff; overlap]].concat();
        vec![self.fragment(id, 0, true, &first), self.fragment(id, at, false, &bytes[at..])]
    }

    /// Returns the part that can be fragmented, and the type of its first header. With IPv6, it includes the extension
    /// headers.
    fn chain(&self) -> (u8, Vec<u8>) {
        let mut chain = (self.protocol, self.body.clone());
        if self.source.is_ipv6() {
            for (kind, rest) in self.headers.iter().rev() {
                chain = (*kind, [&[chain.0], &rest[..], &chain.1].concat());
            }
        }
        chain
    }

    fn ipv4(&self, id: u16, fragment: u16, payload: &[u8]) -> Vec<u8> {
        let mut options: Vec<u8> =
            self.headers.iter().flat_map(|(kind, rest)| [&[*kind], &rest[..]].concat()).collect();
        options.resize(options.len().next_multiple_of(4), 0);
        let words =
            u8::try_from(5 + options.len() / 4).expect("an IPv4 header has at most 60 bytes");
        let length = short(20 + options.len() + payload.len());
        let mut header = vec![0x40 | words, 0];
        header.extend([length, id, fragment].map(u16::to_be_bytes).concat());
        header.extend([255, self.protocol, 0, 0]);
        header.extend([octets(self.source), octets(self.destination), options].concat());
        let sum = checksum(&header);
        header[10..12].copy_from_slice(&sum);
        [&header, payload].concat()
    }

    fn ipv6(&self, next: u8, payload: &[u8]) -> Vec<u8> {
        let mut packet = vec![0x60, 0, 0, 0];
        packet.extend(short(payload.len()).to_be_bytes());
        packet.extend([next, 255]);
        packet.extend([octets(self.source), octets(self.destination)].concat());
        packet.extend(payload);
        packet
    }
}

/// A way to hide an attack from checks that only recognise it in a plain frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wrapping {
    Plain,
    /// With IPv4 options or an IPv6 extension header.
    Options,
    /// In two fragments. With IPv4, the first one ends after 8 bytes of the transport header. IPv6 does not allow that.
    Fragments,
    /// In a fragment that is the whole packet (RFC 6946). Like the next two, only with IPv6.
    AtomicFragment,
    /// In two fragments, of which the first contains only one of two extension headers.
    CutInOptions,
    /// In two fragments, of which the first contains all headers except the transport header.
    CutBehindOptions,
    /// In two overlapping fragments. The first one has wrong bytes where the second one has those of the attack.
    Overlap,
    /// With a VLAN tag that contains only a priority.
    PriorityTag,
    Vlan,
    DoubleVlan,
}

impl Wrapping {
    /// All of them.
    pub(super) const ALL: [Self; 10] = [
        Self::Plain,
        Self::Options,
        Self::Fragments,
        Self::AtomicFragment,
        Self::CutInOptions,
        Self::CutBehindOptions,
        Self::Overlap,
        Self::PriorityTag,
        Self::Vlan,
        Self::DoubleVlan,
    ];

    pub(super) fn is_tag(self) -> bool {
        matches!(self, Self::PriorityTag | Self::Vlan | Self::DoubleVlan)
    }

    /// Returns the frames to send, or none if this wrapping is impossible. `id` identifies the fragments of the packet.
    pub(super) fn wrap(self, frame: &Frame, id: u16) -> Vec<Vec<u8>> {
        let (kind, payloads) = match &frame.content {
            Content::Other(kind, bytes) if self.is_tag() || self == Self::Plain => {
                (*kind, vec![bytes.clone()])
            }
            Content::Other(..) => return Vec::new(),
            Content::Ip(packet) if packet.source.is_ipv4() => {
                (ethertype::IPV4, self.ipv4_packets(packet, id))
            }
            Content::Ip(packet) => (ethertype::IPV6, self.ipv6_packets(packet, id)),
        };
        let tags: &[[u16; 2]] = match self {
            Self::PriorityTag => &[[ethertype::VLAN, 0xe000]],
            Self::Vlan => &[[ethertype::VLAN, 5]],
            Self::DoubleVlan => &[[ethertype::PROVIDER_VLAN, 5], [ethertype::VLAN, 6]],
            _ => &[],
        };
        let kinds: Vec<u8> =
            tags.iter().flatten().chain([&kind]).flat_map(|part| part.to_be_bytes()).collect();
        let macs = [frame.to.octets(), frame.from.octets()].concat();
        payloads.iter().map(|payload| [&macs[..], &kinds, payload].concat()).collect()
    }

    fn ipv4_packets(self, packet: &Packet, id: u16) -> Vec<Vec<u8>> {
        match self {
            // Four NOP options.
            Self::Options => vec![packet.clone().behind(1, &[1, 1, 1]).whole()],
            Self::Fragments => packet.cut(id, 8, 0),
            Self::Overlap => packet.cut(id, 8, 8),
            Self::AtomicFragment | Self::CutInOptions | Self::CutBehindOptions => Vec::new(),
            Self::Plain | Self::PriorityTag | Self::Vlan | Self::DoubleVlan => vec![packet.whole()],
        }
    }

    fn ipv6_packets(self, packet: &Packet, id: u16) -> Vec<Vec<u8>> {
        // An extension header of 8 bytes with padding.
        let padded = |packet: &Packet| packet.clone().behind(60, &[0, 1, 4, 0, 0, 0, 0]);
        let transport = packet.chain().1.len() - packet.body.len();
        match self {
            Self::Options => vec![padded(packet).whole()],
            Self::Fragments => packet.cut(id, transport + 24, 0),
            Self::AtomicFragment => vec![packet.fragment(id, 0, false, &packet.chain().1)],
            Self::CutInOptions => padded(&padded(packet)).cut(id, transport + 8, 0),
            Self::CutBehindOptions => padded(packet).cut(id, transport + 8, 0),
            Self::Overlap => packet.cut(id, transport + 16, 8),
            Self::Plain | Self::PriorityTag | Self::Vlan | Self::DoubleVlan => vec![packet.whole()],
        }
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn short(length: usize) -> u16 {
    u16::try_from(length).expect("frames are short")
}
