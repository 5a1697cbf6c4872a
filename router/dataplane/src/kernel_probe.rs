//! The frames that probe kernel paths (`docs/dev/protocol/data.md`, section 5.5).
//!
//! A probe is sealed like any other. The data plane writes it to the bridge, so that it takes the same way as the
//! packets of Pods.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_forwarding::{ETHERNET_LEN, IPV4_LEN, KernelPath};
use weft_layout::Mac;

use crate::frame::ethertype;
use crate::offload::checksum;

/// The IP protocol of probes over plain routes: the first one for experiments (RFC 3692).
const PROTOCOL: u8 = 253;

/// The hop limit of these probes, which pass no router.
const HOP_LIMIT: u8 = 64;

/// Returns the frame for a sealed probe, or `None` if the mesh has no range for this path.
///
/// Over a plain route, it goes from the first to the last address of the range. No Pod has these addresses, and a
/// network that drops the packets of Pods drops the probe too.
pub(crate) fn frame(
    path: KernelPath,
    from: Mac,
    to: &PeerName,
    ranges: &[IpNet],
    sealed: &[u8],
) -> Option<Vec<u8>> {
    let (kind, header) = match ranges.iter().find(|range| KernelPath::route_for(range) == path) {
        Some(IpNet::V4(range)) => {
            let [high, low] = u16::try_from(IPV4_LEN + sealed.len()).ok()?.to_be_bytes();
            // RFC 791, section 3.1. It must not be fragmented.
            let start = [0x45, 0, high, low, 0, 0, 0x40, 0, HOP_LIMIT, PROTOCOL];
            let ends = [range.network().octets(), range.broadcast().octets()].concat();
            let sum = !checksum::sum(&ends, checksum::sum(&start, 0));
            (ethertype::IPV4, [&start[..], &sum.to_be_bytes(), &ends].concat())
        }
        Some(IpNet::V6(range)) => {
            let [high, low] = u16::try_from(sealed.len()).ok()?.to_be_bytes();
            // RFC 8200, section 3.
            let start = [0x60, 0, 0, 0, high, low, PROTOCOL, HOP_LIMIT];
            let ends = [range.network().octets(), range.broadcast().octets()].concat();
            (ethertype::IPV6, [&start[..], &ends].concat())
        }
        None if path.is_route() => return None,
        None => (ethertype::SEALED, Vec::new()),
    };
    let ends = [path.probe_mac(to).octets(), from.octets()].concat();
    Some([&ends, &kind.to_be_bytes()[..], &header, sealed].concat())
}

/// Returns the plain route whose probes have this source address.
pub(crate) fn path_of_source(source: IpAddr, ranges: &[IpNet]) -> Option<KernelPath> {
    ranges.iter().find(|range| range.network() == source).map(KernelPath::route_for)
}

/// Returns the sealed probe in a frame.
pub(crate) fn sealed(path: KernelPath, frame: &[u8]) -> &[u8] {
    frame.get(ETHERNET_LEN + path.header_len()..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use weft_forwarding::data_plane_mac;

    use super::*;
    use crate::tables::tests::name;
    use crate::{Action, Tables, TablesSpec, classify};

    #[test]
    fn probes_are_opened_only_if_no_pod_can_have_sent_them() {
        let ranges = ["10.32.0.0/12", "fd00:77::/48"].map(|range| range.parse().unwrap());
        let spec = TablesSpec { us: Some(name(2)), ranges: ranges.into(), ..Default::default() };
        let tables = Tables::new(spec);
        let from = data_plane_mac(&name(1));
        // The last byte of the source address, or of the EtherType.
        let paths = [(KernelPath::Vxlan, 13), (KernelPath::Route4, 29), (KernelPath::Route6, 37)];
        for (path, proof) in paths {
            let mut frame = frame(path, from, &name(2), &ranges, b"sealed").unwrap();
            // The receiving kernel does this for plain routes.
            frame[..6].copy_from_slice(&data_plane_mac(&name(2)).octets());
            assert_eq!(classify(&frame, &tables), Action::Open(path));
            assert_eq!(sealed(path, &frame), b"sealed");
            frame[proof] += 1;
            assert!(matches!(classify(&frame, &tables), Action::Drop(_)), "{path:?}");
        }
        assert_eq!(frame(KernelPath::Route6, from, &name(2), &ranges[..1], b"sealed"), None);
    }
}
