//! The packets of a trace. Each carries a number, by which rules recognise it after any translation.

use std::net::IpAddr;

use etherparse::{IpNumber, PacketBuilder};
use weft_api::publish::PortProtocol;
use weft_api::trace::Tuple;
use weft_layout::Mac;

use crate::netfilter::netlink::ip_from;

/// Bytes 14 and 15 from the start of the transport header of all test packets over TCP and UDP: the window, or the end
/// of the data. Such packets do not count as traffic of Pods.
pub(crate) const SIGNATURE: u16 = u16::from_be_bytes(*b"st");

/// The first packet of a connection, or its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// Its protocol and ends.
    pub tuple: Tuple,
    /// Its number: the even token of the trace, plus one for the reply.
    pub number: u32,
}

/// Returns the number of a protocol, and the offset of [`Probe::number`] in its header: the sequence number, the data,
/// or the initiate tag.
pub(crate) fn layout(protocol: PortProtocol) -> (u8, usize) {
    match protocol {
        PortProtocol::Tcp => (6, 4),
        PortProtocol::Udp => (17, 8),
        PortProtocol::Sctp => (132, 16),
    }
}

/// Returns the data of a UDP probe.
pub(crate) fn datagram(number: u32) -> [u8; 8] {
    let [a, b, c, d] = number.to_be_bytes();
    [a, b, c, d, b't', b'e', b's', b't']
}

/// Reads the tuple from the headers of a packet without extension headers.
pub(crate) fn tuple_of(network: &[u8], transport: &[u8]) -> Option<Tuple> {
    let (number, source, destination) = match network.first()? >> 4 {
        4 => (network.get(9)?, network.get(12..16)?, network.get(16..20)?),
        6 => (network.get(6)?, network.get(8..24)?, network.get(24..40)?),
        _ => return None,
    };
    let all = [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp];
    let &[a, b, c, d] = transport.first_chunk()?;
    Some(Tuple {
        protocol: all.into_iter().find(|protocol| layout(*protocol).0 == *number)?,
        source: (ip_from(source)?, u16::from_be_bytes([a, b])).into(),
        destination: (ip_from(destination)?, u16::from_be_bytes([c, d])).into(),
    })
}

impl Probe {
    pub(super) fn read(network: &[u8], transport: &[u8]) -> Option<Self> {
        let tuple = tuple_of(network, transport)?;
        let number = transport.get(layout(tuple.protocol).1..)?.first_chunk()?;
        Some(Self { tuple, number: u32::from_be_bytes(*number) })
    }

    /// Returns whether it is the reply.
    pub fn is_reply(self) -> bool {
        self.number & 1 == 1
    }

    /// Returns the Ethernet frame, or `None` if the addresses have different families.
    pub fn frame(self, from: Mac, to: Mac) -> Option<Vec<u8>> {
        const HOP_LIMIT: u8 = 64;
        let Tuple { protocol, source, destination } = self.tuple;
        let frame = PacketBuilder::ethernet2(from.octets(), to.octets());
        let packet = match (source.ip(), destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => frame.ipv4(from.octets(), to.octets(), HOP_LIMIT),
            (IpAddr::V6(from), IpAddr::V6(to)) => frame.ipv6(from.octets(), to.octets(), HOP_LIMIT),
            _ => return None,
        };
        let (from, to, mut bytes) = (source.port(), destination.port(), Vec::new());
        let written = match protocol {
            PortProtocol::Udp => packet.udp(from, to).write(&mut bytes, &datagram(self.number)),
            PortProtocol::Sctp => packet.write(&mut bytes, IpNumber::SCTP, &self.sctp()),
            PortProtocol::Tcp => {
                let segment = packet.tcp(from, to, self.number, SIGNATURE).syn();
                let segment = if self.is_reply() { segment.ack(self.number) } else { segment };
                segment.write(&mut bytes, &[])
            }
        };
        written.ok().map(|()| bytes)
    }

    /// Returns an SCTP packet with the chunk INIT or INIT ACK (RFC 9260, 3.3.2).
    fn sctp(self) -> Vec<u8> {
        let (tag, kind) = if self.is_reply() { (self.number - 1, 2) } else { (0, 1) };
        let ports =
            u32::from(self.tuple.source.port()) << 16 | u32::from(self.tuple.destination.port());
        let (window, streams) = (0x1_0000, 0x1_0001);
        let encode = |checksum: u32| {
            let words = [ports, tag, checksum, kind << 24 | 20, self.number, window, streams, 0];
            words.map(u32::to_be_bytes).concat()
        };
        encode(crc32c(&encode(0)).swap_bytes())
    }
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

#[cfg(test)]
mod tests {
    use weft_layout::CHECK_MAC;

    use super::*;

    #[test]
    fn probes_are_recognised_unless_they_are_truncated() {
        for protocol in [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp] {
            for (ends, header) in [(["10.0.0.1:1", "10.0.0.2:2"], 20), (["[::1]:1", "[::2]:2"], 40)]
            {
                let [source, destination] = ends.map(|end| end.parse().unwrap());
                let probe = Probe { tuple: Tuple { protocol, source, destination }, number: 77 };
                let frame = probe.frame(CHECK_MAC, CHECK_MAC).unwrap();
                let (network, transport) = frame[14..].split_at(header);
                assert_eq!(Probe::read(network, transport), Some(probe));
                assert_eq!(Probe::read(network, &transport[..7]), None);
                assert_eq!(Probe::read(&network[..header - 1], transport), None);
            }
        }
    }
}
