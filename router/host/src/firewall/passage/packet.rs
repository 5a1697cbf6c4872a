//! The test packets, and their addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use etherparse::PacketBuilder;
use ipnet::IpNet;
use weft_layout::{CHECK_MAC, Mac};
use weft_netio::tap::VNET_HEADER_LEN;

/// A UDP datagram from the test port.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet {
    pub(super) next_hop: Mac,
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) hop_limit: u8,
    pub(super) token: [u8; 8],
}

impl Packet {
    /// Returns the frame behind a virtio-net header, or `None` if the addresses have different families.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let Self { source, destination, hop_limit, .. } = *self;
        let frame = PacketBuilder::ethernet2(CHECK_MAC.octets(), self.next_hop.octets());
        let packet = match (source.ip(), destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => frame.ipv4(from.octets(), to.octets(), hop_limit),
            (IpAddr::V6(from), IpAddr::V6(to)) => frame.ipv6(from.octets(), to.octets(), hop_limit),
            _ => return None,
        };
        let mut bytes = vec![0; VNET_HEADER_LEN];
        packet.udp(source.port(), destination.port()).write(&mut bytes, &self.token).ok()?;
        Some(bytes)
    }
}

/// Returns two addresses of a range that are not in use on this host, so that no policy applies to them here. They are
/// near the host's own address, so that ICMP errors from a firewall stay on this node. They are not those that the next Pods get,
/// because it takes long to delete the flows of an address.
///
/// The first and the last address are left out: reverse path filters refuse them.
pub(super) fn spare_addresses(
    range: IpNet,
    gateway: Option<IpAddr>,
    local: &BTreeSet<IpAddr>,
) -> Option<[IpAddr; 2]> {
    let number = |address| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    let address = |number| match range {
        IpNet::V4(_) => u32::try_from(number).ok().map(|it| Ipv4Addr::from_bits(it).into()),
        IpNet::V6(_) => Some(IpAddr::V6(Ipv6Addr::from_bits(number))),
    };
    let (first, last) = (number(range.network()), number(range.broadcast()));
    let own = gateway.map_or(last, number);
    // The first grant to a node has at least this size.
    let near = own.saturating_add(((last - first) / 256).min(64) + 1).min(last);
    let candidates = (own.saturating_add(1)..near)
        .rev()
        .chain(near..last)
        .chain((first.saturating_add(1)..own).rev());
    let mut spare = candidates.filter_map(address).filter(|address| !local.contains(address));
    Some([spare.next()?, spare.next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_addresses_belong_neither_to_local_pods_nor_to_the_ends_of_the_range() {
        let at = |last: u8| IpAddr::from([10, 0, 0, last]);
        let spare = |gateway: Option<u8>, local: &[u8]| {
            let local = local.iter().copied().map(at).collect();
            spare_addresses("10.0.0.0/29".parse().unwrap(), gateway.map(at), &local)
        };
        assert_eq!(spare(None, &[5]), Some([at(6), at(4)]));
        assert_eq!(spare(Some(2), &[3]), Some([at(4), at(5)]));
        assert_eq!(spare(Some(5), &[2, 3, 4]), Some([at(6), at(1)]));
        assert_eq!(spare(Some(5), &[1, 2, 3, 4]), None);
        let large = spare_addresses("10.0.0.0/12".parse().unwrap(), Some(at(1)), &[at(64)].into());
        assert_eq!(large, Some([at(65), at(63)]));
    }
}
