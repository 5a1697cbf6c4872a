//! Multicast groups: the IGMP (RFC 3376) and MLD (RFC 3810) reports of Pods, and the queries that ask for them.
//!
//! The bridge's own snooping is off. It would drop neighbour discovery for a Pod until the Pod has answered a query,
//! and a single Pod that joins many groups disables it for all.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};

use weft_forwarding::{ETHERNET_LEN, GroupReports};

use crate::frame::{Content, Frame, Icmp};

/// The IP protocol number of IGMP.
const IGMP: u8 = 2;

/// The message types of IGMP (RFC 3376, section 4) and MLD (RFC 3810, section 5).
mod kind {
    pub(super) const IGMP_V1_REPORT: u8 = 0x12;
    pub(super) const IGMP_V2_REPORT: u8 = 0x16;
    pub(super) const IGMP_V2_LEAVE: u8 = 0x17;
    pub(super) const IGMP_V3_REPORT: u8 = 0x22;
    pub(super) const MLD_QUERY: u8 = 130;
    pub(super) const MLD_V1_REPORT: u8 = 131;
    pub(super) const MLD_V1_DONE: u8 = 132;
    pub(super) const MLD_V2_REPORT: u8 = 143;
}

/// The maximum number of groups that are kept until the engine takes them. The engine cannot use more anyway.
const MAX_REPORTED: usize = 512;

/// The multicast groups of all nodes on the link.
const ALL_HOSTS: IpAddr = IpAddr::V4(Ipv4Addr::new(224, 0, 0, 1));
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The first solicited-node group. These groups end with the last three bytes of an address (RFC 4291, section 2.7.1).
const SOLICITED_NODE: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// Returns whether packets to a group go only to nodes with a Pod that joined it. Packets to other groups go to all
/// connected nodes with Pods. Hosts need not report 224.0.0.0/24 (RFC 4541, section 2.1.2), and never report the group of all
/// nodes. Solicited-node groups are not tracked either, because there would be one for each Pod.
pub fn is_tracked(group: IpAddr) -> bool {
    match group {
        IpAddr::V4(v4) => v4.is_multicast() && !v4.octets().starts_with(&[224, 0, 0]),
        IpAddr::V6(v6) => {
            let solicited_node = v6.to_bits() >> 24 == SOLICITED_NODE.to_bits() >> 24;
            v6.is_multicast() && v6 != ALL_NODES && !solicited_node
        }
    }
}

/// Returns whether other nodes learn that a Pod has joined a group. They then connect to its node when they send to the group.
pub(crate) fn is_announced(group: IpAddr) -> bool {
    is_tracked(group) || group.is_ipv4() && group.is_multicast() && group != ALL_HOSTS
}

/// Returns whether an IPv4 frame contains IGMP.
pub(crate) fn is_igmp(frame: &[u8]) -> bool {
    frame.get(ETHERNET_LEN + 9) == Some(&IGMP)
}

/// Returns whether an ICMPv6 message belongs to MLD.
pub(crate) fn is_mld(icmp: &Icmp<'_>) -> bool {
    use kind::{MLD_QUERY, MLD_V1_DONE, MLD_V1_REPORT, MLD_V2_REPORT};
    matches!(icmp.kind, MLD_QUERY | MLD_V1_REPORT | MLD_V1_DONE | MLD_V2_REPORT)
}

/// Adds the contents of an IGMP or MLD report. Ignores queries and other messages.
fn read(reports: &mut GroupReports, frame: &[u8]) {
    let Ok(parsed) = Frame::parse(frame) else { return };
    match parsed.content {
        Content::Ipv4 { .. } if is_igmp(frame) => {
            let packet = frame.get(ETHERNET_LEN..).unwrap_or_default();
            let header_len = packet.first().map_or(0, |first| usize::from(first & 0x0f) * 4);
            let message = packet.get(header_len..).and_then(<[u8]>::split_first_chunk::<8>);
            let Some((&[kind, _, _, _, group @ ..], records)) = message else { return };
            match kind {
                kind::IGMP_V1_REPORT | kind::IGMP_V2_REPORT => join(reports, group.into()),
                kind::IGMP_V2_LEAVE => reports.left = true,
                kind::IGMP_V3_REPORT => read_records::<4>(reports, [group[2], group[3]], records),
                _ => {}
            }
        }
        Content::Ipv6 { icmp: Some(Icmp { kind, body, .. }), .. } => {
            let Some((&[_, _, a, b], rest)) = body.split_first_chunk() else { return };
            match (kind, rest.first_chunk::<16>()) {
                (kind::MLD_V1_REPORT, Some(group)) => join(reports, (*group).into()),
                (kind::MLD_V1_DONE, _) => reports.left = true,
                (kind::MLD_V2_REPORT, _) => read_records::<16>(reports, [a, b], rest),
                _ => {}
            }
        }
        _ => {}
    }
}

/// Adds group records. Those of IGMPv3 and MLDv2 differ only in the length of an address (RFC 3376, section 4.2.4;
/// RFC 3810, section 5.2.4).
fn read_records<const ADDRESS: usize>(reports: &mut GroupReports, count: [u8; 2], mut rest: &[u8])
where
    IpAddr: From<[u8; ADDRESS]>,
{
    const MODE_IS_INCLUDE: u8 = 1;
    const CHANGE_TO_INCLUDE: u8 = 3;
    const BLOCK_OLD_SOURCES: u8 = 6;
    for _ in 0..u16::from_be_bytes(count) {
        let Some((&[kind, auxiliary, a, b], behind)) = rest.split_first_chunk() else { return };
        let Some((group, behind)) = behind.split_first_chunk::<ADDRESS>() else { return };
        let sources = usize::from(u16::from_be_bytes([a, b]));
        match (kind, sources) {
            // The Pod receives from no source, or from fewer sources than before, which may mean none.
            (MODE_IS_INCLUDE | CHANGE_TO_INCLUDE, 0) | (BLOCK_OLD_SOURCES, _) => {
                reports.left = true;
            }
            _ => join(reports, (*group).into()),
        }
        let skip = sources * ADDRESS + usize::from(auxiliary) * 4;
        rest = behind.get(skip..).unwrap_or_default();
    }
}

fn join(reports: &mut GroupReports, group: IpAddr) {
    if !is_announced(group) {
        return;
    }
    if reports.joined.len() < MAX_REPORTED {
        reports.joined.insert(group);
    } else {
        reports.overflow |= !reports.joined.contains(&group);
    }
}

/// The reports that workers have read and the engine has not taken yet. Its lock is taken only for IGMP and MLD.
#[derive(Default, Debug)]
pub(crate) struct ReportQueue(Mutex<GroupReports>);

impl ReportQueue {
    /// Adds the contents of an IGMP or MLD message. Returns whether this made an empty queue non-empty.
    pub(crate) fn push(&self, frame: &[u8]) -> bool {
        // No code that holds the lock can panic half-way through a change.
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let empty = *reports == GroupReports::default();
        read(&mut reports, frame);
        empty && *reports != GroupReports::default()
    }

    /// Removes and returns all reports.
    pub(crate) fn take(&self) -> GroupReports {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The general queries of IGMPv3 and MLDv2 as Ethernet frames. They ask every Pod to report its groups within one
/// second. Their source addresses belong to no Pod: 0.0.0.0, and the link-local address that is derived from its MAC
/// address.
#[rustfmt::skip]
pub(crate) const QUERIES: [&[u8]; 2] = [
    &[
        0x01, 0x00, 0x5e, 0, 0, 1, 0x0a, 0x58, 0, 0, 0, 0, 0x08, 0x00, // to 224.0.0.1
        0x46, 0xc0, 0, 36, 0, 0, 0, 0, 1, 2, 0x44, 0x13, 0, 0, 0, 0, 224, 0, 0, 1, // IPv4, one hop, IGMP
        0x94, 4, 0, 0, // router alert
        0x11, 10, 0xec, 0x78, 0, 0, 0, 0, 2, 125, 0, 0, // query: 10 tenths of a second, robustness 2, every 125 s
    ],
    &[
        0x33, 0x33, 0, 0, 0, 1, 0x0a, 0x58, 0, 0, 0, 0, 0x86, 0xdd, // to ff02::1
        0x60, 0, 0, 0, 0, 36, 0, 1, // IPv6, hop-by-hop options, one hop
        0xfe, 0x80, 0, 0, 0, 0, 0, 0, 0x08, 0x58, 0, 0xff, 0xfe, 0, 0, 0,
        0xff, 0x02, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1,
        58, 0, 5, 2, 0, 0, 1, 0, // router alert, padding
        130, 0, 0x72, 0x67, 0x03, 0xe8, 0, 0, // query: 1,000 ms
        0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 125, 0, 0,
    ],
];

#[cfg(test)]
mod tests;
