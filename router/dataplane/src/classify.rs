//! The forwarding decision for each frame. It depends only on the frame and the tables.

use std::net::IpAddr;

use weft_names::{CHECK_MAC, Mac, ring_address};
use weft_path::KernelPath;

use crate::arp::ArpRequest;
use crate::frame::{Arp, Content, Frame, Malformed, Operation};
use crate::groups::{is_igmp, is_mld, is_tracked};
use crate::nd::{Discovery, Solicitation, discovery};
use crate::{DropReason, Hop, PeerSlot, Tables, kernel_probe};

/// The action for a frame that the bridge sent to the TAP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Seal it and send it to this peer.
    Send(PeerSlot),
    /// Hold it back until there is a session with the node at this place of [`crate::TablesSpec::awaited`].
    Hold(usize),
    /// Send a copy to every peer that has Pods.
    Flood,
    /// Send a copy to every peer with a Pod that joined this group.
    Multicast(IpAddr),
    /// Record the groups that an IGMP or MLD message reports, and drop the message.
    Membership,
    /// Answer an ARP request on the TAP.
    AnswerArp(ArpRequest),
    /// Answer an IPv6 neighbour solicitation on the TAP.
    AnswerNeighbour(Solicitation),
    /// Open the sealed packet in the frame. A peer sent it to probe this path.
    Open(KernelPath),
    /// Return it to the bridge as its own reply. It is a test packet of this node.
    Reflect,
    /// Drop the frame and count it.
    Drop(DropReason),
}

impl From<Malformed> for DropReason {
    fn from(Malformed: Malformed) -> Self {
        DropReason::Malformed
    }
}

/// Decides on an Ethernet frame from the bridge, without its virtio-net header.
///
/// A unicast frame follows the route of its destination IP address. If that address is outside the mesh's ranges, the
/// frame follows the route of the IPv4 address from which its destination MAC address was derived. This allows a Pod to
/// be a gateway. A frame with the source address of a peer's Pod came from the mesh, and is never sent back into it.
pub fn classify(frame: &[u8], tables: &Tables) -> Action {
    decide(frame, tables).unwrap_or_else(Action::Drop)
}

fn decide(bytes: &[u8], tables: &Tables) -> Result<Action, DropReason> {
    let frame = Frame::parse(bytes)?;
    if frame.destination.is_link_control() {
        return Err(DropReason::LinkControl);
    }
    if Some(frame.destination) == tables.data_plane_mac() {
        if frame.source == CHECK_MAC {
            return Ok(Action::Reflect);
        }
        return probed_path(&frame, tables).map(Action::Open).ok_or(DropReason::NoRoute);
    }
    match frame.content {
        Content::Vlan => Err(DropReason::Vlan),
        Content::Arp(arp) => decide_arp(&frame, &arp, tables),
        Content::Ipv4 { source, destination } => {
            check_not_from_peer(source.into(), tables)?;
            if frame.destination.is_group() && is_igmp(bytes) {
                return Ok(Action::Membership);
            }
            forward(frame.destination, Some(destination.into()), tables)
        }
        Content::Ipv6 { source, destination, hop_limit, icmp } => {
            check_not_from_peer(source.into(), tables)?;
            if icmp.as_ref().is_some_and(is_mld) {
                return Ok(Action::Membership);
            }
            match icmp.and_then(|icmp| discovery(&icmp, hop_limit)) {
                Some(Discovery::Router) => return Err(DropReason::RouterDiscovery),
                Some(Discovery::Invalid) => return Err(DropReason::Malformed),
                Some(Discovery::Solicitation { target }) => {
                    if let Some(hop) = tables.hop(target.into()) {
                        let solicitation =
                            Solicitation { sender_mac: frame.source, sender: source, target };
                        return answer(hop, Action::AnswerNeighbour(solicitation));
                    }
                }
                Some(Discovery::Advertisement { target }) => {
                    check_not_from_peer(target.into(), tables)?;
                    if frame.destination.is_group() && tables.hop(target.into()).is_some() {
                        return Err(DropReason::Gratuitous);
                    }
                }
                None => {}
            }
            forward(frame.destination, Some(destination.into()), tables)
        }
        Content::Sealed | Content::Other => forward(frame.destination, None, tables),
    }
}

/// Returns the path that a frame to the data plane probes. The table at the ports keeps Pods from sending such frames.
fn probed_path(frame: &Frame<'_>, tables: &Tables) -> Option<KernelPath> {
    match frame.content {
        Content::Sealed => Some(KernelPath::Vxlan),
        Content::Ipv4 { source, .. } => {
            kernel_probe::path_of_source(source.into(), tables.ranges())
        }
        Content::Ipv6 { source, .. } => {
            kernel_probe::path_of_source(source.into(), tables.ranges())
        }
        Content::Arp(_) | Content::Vlan | Content::Other => None,
    }
}

fn decide_arp(frame: &Frame<'_>, arp: &Arp, tables: &Tables) -> Result<Action, DropReason> {
    check_not_from_peer(arp.sender.into(), tables)?;
    let hop = tables.hop(arp.target.into());
    match (arp.operation, hop) {
        // An announcement (RFC 5227). Peers do not need it, because MAC addresses are derived from IP addresses.
        (_, Some(_)) if arp.sender == arp.target => Err(DropReason::Gratuitous),
        (Operation::Request, Some(hop)) => {
            let (sender_mac, sender, target) = (arp.sender_mac, arp.sender, arp.target);
            answer(hop, Action::AnswerArp(ArpRequest { sender_mac, sender, target }))
        }
        (Operation::Request, None) | (Operation::Reply, _) => {
            forward(frame.destination, Some(arp.target.into()), tables)
        }
    }
}

/// Allows an answer if the address belongs to a peer, and rejects it otherwise.
fn answer(hop: Hop, answer: Action) -> Result<Action, DropReason> {
    match hop {
        Hop::Peer(_) | Hop::Awaited(_) => Ok(answer),
        Hop::Local => Err(DropReason::Gratuitous),
        Hop::Unreachable => Err(DropReason::Unreachable),
    }
}

fn check_not_from_peer(source: IpAddr, tables: &Tables) -> Result<(), DropReason> {
    match tables.hop(ring_address(source)) {
        Some(Hop::Peer(_) | Hop::Awaited(_)) => Err(DropReason::Spoofed),
        Some(Hop::Local | Hop::Unreachable) | None => Ok(()),
    }
}

fn forward(mac: Mac, ip: Option<IpAddr>, tables: &Tables) -> Result<Action, DropReason> {
    if mac.is_group() {
        return Ok(match ip {
            Some(group) if is_tracked(group) => Action::Multicast(group),
            Some(_) | None => Action::Flood,
        });
    }
    let by_mac = || tables.hop(mac.pod_ipv4()?.into());
    match ip.and_then(|ip| tables.hop(ip)).or_else(by_mac) {
        Some(Hop::Peer(slot)) => Ok(Action::Send(slot)),
        Some(Hop::Awaited(place)) => Ok(Action::Hold(place)),
        Some(Hop::Local) => Err(DropReason::Local),
        Some(Hop::Unreachable) => Err(DropReason::Unreachable),
        None => Err(DropReason::NoRoute),
    }
}

/// Returns whether every Pod needs this source address, although the ring does not assign it.
fn is_link_scoped(source: IpAddr) -> bool {
    source.is_unspecified() || matches!(source, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

/// Checks a frame that the peer in `slot` sealed. Returns the actual MAC address of the destination if it is known
/// here, because it may differ from the one in the frame.
///
/// A source address within the mesh's ranges must belong to that peer, and one outside of them needs a right. So a
/// compromised member cannot send packets from the addresses of others.
pub(crate) fn admit(
    bytes: &[u8],
    slot: Option<PeerSlot>,
    tables: &Tables,
) -> Result<Option<Mac>, DropReason> {
    let frame = Frame::parse(bytes)?;
    if frame.destination.is_link_control() {
        return Err(DropReason::LinkControl);
    }
    let sender = || slot.and_then(|slot| tables.peer(slot)).map(|peer| &peer.name);
    let from_its_owner = |source: IpAddr| match tables.hop(ring_address(source)) {
        None if tables.accepts_outside_sources(slot) || is_link_scoped(source) => Ok(()),
        Some(Hop::Peer(owner)) if Some(owner) == slot => Ok(()),
        // The peer may have tested the path before this node has.
        Some(Hop::Awaited(place)) if tables.awaited(place) == sender() => Ok(()),
        None | Some(Hop::Local | Hop::Peer(_) | Hop::Awaited(_) | Hop::Unreachable) => {
            Err(DropReason::Spoofed)
        }
    };
    let destination: IpAddr = match frame.content {
        Content::Vlan => return Err(DropReason::Vlan),
        Content::Sealed | Content::Other => return Ok(None),
        Content::Arp(Arp { sender, target, .. }) => {
            from_its_owner(sender.into())?;
            target.into()
        }
        Content::Ipv4 { source, destination } => {
            from_its_owner(source.into())?;
            if frame.destination.is_group() && is_igmp(bytes) {
                return Err(DropReason::Membership);
            }
            destination.into()
        }
        Content::Ipv6 { source, destination, hop_limit, icmp } => {
            from_its_owner(source.into())?;
            if icmp.as_ref().is_some_and(is_mld) {
                return Err(DropReason::Membership);
            }
            match icmp.and_then(|icmp| discovery(&icmp, hop_limit)) {
                Some(Discovery::Router) => return Err(DropReason::RouterDiscovery),
                Some(Discovery::Invalid) => return Err(DropReason::Malformed),
                Some(Discovery::Advertisement { target }) => from_its_owner(target.into())?,
                Some(Discovery::Solicitation { .. }) | None => {}
            }
            destination.into()
        }
    };
    let group = frame.destination.is_group();
    Ok(if group { None } else { tables.local_mac(destination) })
}

#[cfg(test)]
mod tests;
