//! The forwarding decision for each frame. It depends only on the frame and the tables.

use std::net::IpAddr;

use weft_forwarding::KernelPath;
use weft_layout::{CHECK_MAC, Mac, ROUTER, ROUTER_MAC, ring_address};

use crate::arp::ArpRequest;
use crate::frame::{Arp, Content, Frame, Malformed, Operation};
use crate::groups::{is_announced, is_igmp, is_mld};
use crate::nd::{Discovery, Solicitation, discovery};
use crate::networks::Flow;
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
    /// Send a copy to every peer with a Pod that may have joined this group, and connect to further ones.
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
    /// Report that the sender has taken this address, which Pods may share, and drop the frame.
    Claim(Mac, IpAddr),
    /// Tell the sender that no node leads to the destination, and drop the frame.
    Refuse,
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
/// frame goes to a gateway: see `route_outside`. A frame with the source address of a peer's Pod came from the mesh, and is
/// never sent back into it.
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
            forward_packet(bytes, frame.destination, source.into(), destination.into(), tables)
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
                    let solicitation =
                        Solicitation { sender_mac: frame.source, sender: source, target };
                    if let Some(hop) = tables.hop(target.into()) {
                        return answer(hop, Action::AnswerNeighbour(solicitation));
                    } else if ROUTER.contains(&target.into()) {
                        return Ok(Action::AnswerNeighbour(solicitation));
                    }
                }
                Some(Discovery::Advertisement { target }) => {
                    check_not_from_peer(target.into(), tables)?;
                    if frame.destination.is_group() && tables.hop(target.into()).is_some() {
                        return Err(DropReason::Gratuitous);
                    } else if frame.destination.is_group() && is_shared(target.into(), tables) {
                        return Ok(Action::Claim(frame.source, target.into()));
                    }
                }
                None => {}
            }
            forward_packet(bytes, frame.destination, source.into(), destination.into(), tables)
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
    let request = ArpRequest { sender_mac: arp.sender_mac, sender: arp.sender, target: arp.target };
    match (arp.operation, hop) {
        // An announcement (RFC 5227). Peers do not need it, because MAC addresses are derived from IP addresses.
        (_, Some(_)) if arp.sender == arp.target => Err(DropReason::Gratuitous),
        (_, None) if arp.sender == arp.target && is_shared(arp.target.into(), tables) => {
            Ok(Action::Claim(frame.source, arp.target.into()))
        }
        (Operation::Request, Some(hop)) => answer(hop, Action::AnswerArp(request)),
        (Operation::Request, None) if ROUTER.contains(&arp.target.into()) => {
            Ok(Action::AnswerArp(request))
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

#[inline(always)]
fn check_not_from_peer(source: IpAddr, tables: &Tables) -> Result<(), DropReason> {
    match tables.hop(ring_address(source)) {
        Some(Hop::Peer(_) | Hop::Awaited(_)) => Err(DropReason::Spoofed),
        None if tables.networks.gateways_to(source).is_some_and(|it| !it.is_shared) => {
            Err(DropReason::Spoofed)
        }
        Some(Hop::Local | Hop::Unreachable) | None => Ok(()),
    }
}

/// Returns whether a Pod of this node may use an outside address.
fn is_shared(address: IpAddr, tables: &Tables) -> bool {
    tables.networks.gateways_to(address).is_some_and(|it| it.is_shared)
}

#[inline(always)]
fn forward_packet(
    frame: &[u8],
    mac: Mac,
    source: IpAddr,
    destination: IpAddr,
    tables: &Tables,
) -> Result<Action, DropReason> {
    if mac.is_group() {
        return forward(mac, Some(destination), tables);
    }
    match tables.hop(destination).or_else(|| route_outside(frame, mac, source, destination, tables))
    {
        None if mac == ROUTER_MAC => Ok(Action::Refuse),
        hop => send(hop),
    }
}

/// Returns the way of a packet to an address outside the mesh. The first of these applies:
///
/// 1. The Pod or host that the sender has chosen as the next hop, unless the sender must take an exit.
/// 2. The gateways of the longest announced prefix.
/// 3. Another gateway to one of the host's own networks, if the packet is sent to the data plane on purpose.
/// 4. The sender's exit.
/// 5. The node from which the other end's packets came.
#[cold]
fn route_outside(
    frame: &[u8],
    mac: Mac,
    source: IpAddr,
    destination: IpAddr,
    tables: &Tables,
) -> Option<Hop> {
    let (networks, flow) = (&tables.networks, Flow::outbound(frame, source, destination));
    networks.note_sent(flow);
    let exit = networks.exit_of(source);
    // A link-local address is one on the bridge.
    let is_on_link = is_link_scoped(destination);
    let chosen = mac.pod_ipv4().filter(|_| exit.is_none() || is_on_link);
    if let Some(hop) = chosen.and_then(|next| tables.hop(next.into())) {
        return Some(hop);
    }
    if let Some(gateways) = networks.gateways_to(destination) {
        return Some(networks.choose(gateways, flow));
    }
    let origin = || networks.origin(flow).filter(|_| mac == ROUTER_MAC).map(Hop::Peer);
    if let Some(gateways) = networks.adjacent(destination).filter(|_| mac == ROUTER_MAC) {
        return networks
            .expected(gateways, flow)
            .or_else(origin)
            .or(Some(networks.choose(gateways, flow)));
    }
    match exit.filter(|_| !is_on_link) {
        // The other end has opened the connection, through an exposed host.
        Some(_) if networks.returns_to(destination) && origin().is_some() => origin(),
        Some(exit) => Some(networks.choose_exit(exit, flow)),
        None => origin(),
    }
}

fn forward(mac: Mac, ip: Option<IpAddr>, tables: &Tables) -> Result<Action, DropReason> {
    if mac.is_group() {
        return Ok(match ip {
            Some(group) if is_announced(group) => Action::Multicast(group),
            Some(_) | None => Action::Flood,
        });
    }
    let by_mac = || tables.hop(mac.pod_ipv4()?.into());
    send(ip.and_then(|ip| tables.hop(ip)).or_else(by_mac))
}

fn send(hop: Option<Hop>) -> Result<Action, DropReason> {
    match hop {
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
/// A source address within the mesh's ranges must belong to that peer, and so must an announced one. Others need a
/// right. So a compromised member cannot send packets from the addresses of others.
pub fn admit(
    bytes: &[u8],
    slot: Option<PeerSlot>,
    tables: &Tables,
) -> Result<Option<Mac>, DropReason> {
    let frame = Frame::parse(bytes)?;
    if frame.destination.is_link_control() {
        return Err(DropReason::LinkControl);
    }
    let sender = || slot.and_then(|slot| tables.peer(slot)).map(|peer| &peer.name);
    let check_source = |source: IpAddr, to: Option<IpAddr>| match tables.hop(ring_address(source)) {
        None if is_link_scoped(source) => Ok(()),
        None => admit_outside(bytes, source, to, slot, tables),
        Some(Hop::Peer(owner)) if Some(owner) == slot => Ok(()),
        // The peer may have tested the path before this node has.
        Some(Hop::Awaited(place)) if tables.awaited(place) == sender() => Ok(()),
        Some(Hop::Local | Hop::Peer(_) | Hop::Awaited(_) | Hop::Unreachable) => {
            Err(DropReason::Spoofed)
        }
    };
    let (source, destination): (IpAddr, IpAddr) = match frame.content {
        Content::Vlan => return Err(DropReason::Vlan),
        Content::Sealed | Content::Other => return Ok(None),
        Content::Arp(Arp { sender, target, .. }) => {
            check_source(sender.into(), None)?;
            return Ok(tables.local_mac(target.into()).filter(|_| !frame.destination.is_group()));
        }
        Content::Ipv4 { source, destination } => {
            check_source(source.into(), Some(destination.into()))?;
            if frame.destination.is_group() && is_igmp(bytes) {
                return Err(DropReason::Membership);
            }
            (source.into(), destination.into())
        }
        Content::Ipv6 { source, destination, hop_limit, icmp } => {
            check_source(source.into(), Some(destination.into()))?;
            if icmp.as_ref().is_some_and(is_mld) {
                return Err(DropReason::Membership);
            }
            match icmp.and_then(|icmp| discovery(&icmp, hop_limit)) {
                Some(Discovery::Router) => return Err(DropReason::RouterDiscovery),
                Some(Discovery::Invalid) => return Err(DropReason::Malformed),
                Some(Discovery::Advertisement { target }) => check_source(target.into(), None)?,
                Some(Discovery::Solicitation { .. }) | None => {}
            }
            (source.into(), destination.into())
        }
    };
    if frame.destination.is_group() {
        return Ok(None);
    }
    match tables.local_mac(destination) {
        None => next_hop(frame.destination, source, destination, tables),
        local => Ok(local),
    }
}

/// Checks that a peer may send from an address outside the mesh, and remembers the way back.
#[cold]
fn admit_outside(
    frame: &[u8],
    source: IpAddr,
    destination: Option<IpAddr>,
    slot: Option<PeerSlot>,
    tables: &Tables,
) -> Result<(), DropReason> {
    let (networks, slot) = (&tables.networks, slot.ok_or(DropReason::Spoofed)?);
    let is_exit = || {
        destination
            .and_then(|pod| networks.exit_of(pod))
            .is_some_and(|it| it.senders.contains(&slot))
    };
    let is_allowed = match (networks.gateways_to(source), networks.adjacent(source)) {
        (Some(gateways), _) => gateways.senders.contains(&slot),
        (None, Some(gateways)) if gateways.senders.contains(&slot) => true,
        (None, Some(gateways)) if gateways.is_shared => false,
        // The announcement of another site must not keep out the host's own LAN.
        (None, _) => tables.accepts_outside_sources(Some(slot)) || is_exit(),
    };
    if !is_allowed {
        return Err(DropReason::Spoofed);
    }
    destination.inspect(|to| networks.note(Flow::inbound(frame, source, *to), slot));
    Ok(())
}

/// Returns the MAC address of the host or Pod that forwards a packet to an address which is not at this bridge. `mac` stays if
/// the sender has chosen a Pod as the next hop.
///
/// A destination outside the mesh that this node does not lead to is refused. Otherwise any member could address its frames to the
/// host, which would forward them.
#[cold]
fn next_hop(
    mac: Mac,
    source: IpAddr,
    destination: IpAddr,
    tables: &Tables,
) -> Result<Option<Mac>, DropReason> {
    if mac.pod_ipv4().and_then(|pod| tables.local_mac(pod.into())) == Some(mac)
        || tables.hop(destination).is_some()
        || is_link_scoped(destination)
    {
        return Ok(None);
    }
    let exit = || {
        tables.local_mac(
            tables.gateway(source.is_ipv6()).filter(|_| tables.networks.is_exit_for(source))?,
        )
    };
    match tables.networks.server_of(destination).or_else(exit) {
        None if !tables.is_pod(mac) => Err(DropReason::NoRoute),
        server => Ok(server),
    }
}

#[cfg(test)]
mod tests;
