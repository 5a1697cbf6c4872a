//! The forwarding tables: an immutable snapshot of routes, peers and sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use ipnet::IpNet;
use weft_crypto::{Opener, PeerName, ReceiverIndex, Sealer};
use weft_forwarding::{
    Avoided, ETHERNET_LEN, Path, PeerGroups, RelayRoute, ShortId, data_plane_mac,
};
use weft_layout::Mac;

use crate::PeerTraffic;
use crate::frame::{Content, Frame};
use crate::hop::{Hop, PeerSlot};
use crate::networks::{Networks, NetworksSpec};
use crate::ranges::{Key, RangeMap};
use crate::tunnel::Tunnel;

/// The destination of the addresses from `start` to `end`, both included. Where ranges overlap, the narrowest one
/// applies. A range is ignored if its ends have different families or are in the wrong order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeHop {
    /// The first address.
    pub start: IpAddr,
    /// The last address.
    pub end: IpAddr,
    /// The destination. A slot or place without a node counts as [`Hop::Unreachable`].
    pub to: Hop,
}

/// A peer to which packets can be sent.
#[derive(Clone, Debug)]
pub struct PeerPath {
    /// The peer's name, which is unique within a snapshot.
    pub name: PeerName,
    /// The key that seals packets for the peer.
    pub sealer: Arc<Sealer>,
    /// The path of sealed packets.
    pub path: Path,
    /// The size limit of the path.
    pub size: PathSize,
    /// The traffic with the peer.
    pub traffic: Arc<PeerTraffic>,
    /// The treatment of its packets on the underlay.
    pub outer: Outer,
}

/// The treatment of packets to a peer on the underlay.
#[derive(Clone, Default, Debug)]
pub struct Outer {
    /// The bits of a packet's byte with DSCP and ECN that its datagram gets on a direct path.
    pub copied_bits: u8,
    /// Whether the packets leave by the uplink, and so count for [`crate::DataplaneConfig::uplink_rate`].
    pub uses_uplink: bool,
    /// Whether the peer reads the compact form of frames.
    pub is_compact: bool,
    /// Whether each datagram must be a message of its own.
    pub loses_batches: bool,
    /// The paths on which its probes get no reply.
    pub avoided: Avoided,
}

/// The maximum length of packets to a peer.
#[derive(Clone, Debug)]
pub struct PathSize {
    /// The longest datagram that is sent to the peer, in bytes of UDP payload. Longer ones are sent in fragments.
    pub limit: usize,
    /// Whether `limit` is the path MTU. While the search for a larger one continues, Pods get no error, because they
    /// would then keep to the smaller size.
    pub known: bool,
    /// Set when a datagram longer than [`weft_forwarding::SURE_DATAGRAM`] is sent, fragmented or not: the path MTU then matters.
    /// The reader clears it.
    pub used: Arc<AtomicBool>,
}

impl PathSize {
    /// Returns whether packets of full size may exceed the limit.
    pub(crate) fn is_limited(&self) -> bool {
        self.limit != usize::MAX
    }

    /// Records that a datagram of `len` bytes is sent. Writes to shared memory only once after each reset of the flag.
    pub fn note(&self, len: usize) {
        if len > weft_forwarding::SURE_DATAGRAM && !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
    }
}

impl Default for PathSize {
    /// Returns a size without a limit.
    fn default() -> Self {
        Self { limit: usize::MAX, known: true, used: Arc::default() }
    }
}

/// A session from which packets are accepted.
#[derive(Clone, Debug)]
pub struct RxSession {
    /// The index that packets of the session carry. It is unique within a snapshot; of duplicates, the first one
    /// counts.
    pub receiver: ReceiverIndex,
    /// The key that opens its packets, with the replay window.
    pub opener: Arc<Opener>,
    /// The peer that seals the packets.
    pub peer: PeerName,
}

/// The contents of a snapshot. Only the order of `peers` matters, because routes refer to their positions.
#[derive(Clone, Default, Debug)]
pub struct TablesSpec {
    /// The destinations of the addresses in `ranges`.
    pub routes: Vec<RangeHop>,
    /// The destinations of the addresses outside `ranges`.
    pub networks: NetworksSpec,
    /// The peers to which packets can be sent.
    pub peers: Vec<PeerPath>,
    /// The nodes for which packets are held back: they are reachable, but have no session with this node yet, or their
    /// path has not been tested. In the second case, they are among `peers` too.
    pub awaited: Vec<PeerName>,
    /// The multicast groups that nodes in `awaited` joined. A packet to a group requests sessions with them.
    pub awaited_groups: Vec<(IpAddr, PeerName)>,
    /// The broadcast and multicast that each peer receives. A peer without an entry receives all of it.
    pub groups: BTreeMap<PeerSlot, PeerGroups>,
    /// The sessions from which packets are accepted. A peer may have several, for an old and a new epoch.
    pub sessions: Vec<RxSession>,
    /// The peers that may send packets only from their own addresses in the mesh.
    pub confined: BTreeSet<PeerSlot>,
    /// The addresses at this host's bridge, with their actual MAC addresses.
    pub local: Vec<(IpAddr, Mac)>,
    /// The MTU of this node. Longer packets from peers are divided.
    pub mtu: Option<u32>,
    /// The addresses of local Pods with a smaller MTU, and that MTU.
    pub narrow: BTreeMap<IpAddr, u32>,
    /// The address ranges of the mesh.
    pub ranges: Vec<IpNet>,
    /// The host's own addresses at the bridge.
    pub gateways: Vec<IpAddr>,
    /// This node. Relayed datagrams with this destination are delivered here.
    pub us: Option<PeerName>,
    /// The routes to nodes without a direct path, whether or not they are among `peers`. They carry datagrams of the
    /// control connection, which exists before any session. A node may have several routes; each carries all datagrams.
    pub relays: Vec<(PeerName, Arc<RelayRoute>)>,
    /// The tunnel through the control connection to each peer that supports it, whatever path its packets take now.
    pub tunnels: Vec<(PeerName, Tunnel)>,
    /// The indices of the interfaces with a default route.
    pub uplinks: Vec<u32>,
    /// Whether this node refuses to relay for others.
    pub is_metered: bool,
}

/// The forwarding tables: an immutable snapshot that workers use.
#[derive(Debug)]
pub struct Tables {
    /// Unique to each snapshot of a process, so that workers notice a change.
    generation: u64,
    v4: RangeMap<u32, Hop>,
    v6: RangeMap<u128, Hop>,
    pub(crate) networks: Networks,
    peers: Vec<PeerPath>,
    slots: BTreeMap<PeerName, PeerSlot>,
    awaited: Vec<PeerName>,
    /// Invariant: sorted.
    awaited_groups: Vec<(IpAddr, PeerName)>,
    /// The peers that have Pods.
    with_pods: Vec<PeerSlot>,
    /// The peers that receive all multicast.
    all_groups: Vec<PeerSlot>,
    /// Invariant: sorted, without duplicates.
    groups: Vec<(IpAddr, PeerSlot)>,
    /// Invariant: sorted by receiver index, without duplicate indices.
    sessions: Vec<Session>,
    confined: BTreeSet<PeerSlot>,
    /// Invariant: sorted by address, without duplicate addresses.
    local: Vec<(IpAddr, Mac)>,
    mtu: u32,
    narrow: BTreeMap<IpAddr, u32>,
    /// The length of the longest frame that all local Pods accept.
    safe_len: usize,
    ranges: Vec<IpNet>,
    gateways: Vec<IpAddr>,
    us: ShortId,
    data_plane_mac: Option<Mac>,
    /// `None` for an id that several peers share.
    short: BTreeMap<ShortId, Option<PeerSlot>>,
    relays: BTreeMap<PeerName, Vec<Arc<RelayRoute>>>,
    tunnels: BTreeMap<PeerName, Tunnel>,
    uplinks: Vec<u32>,
    pub(crate) is_metered: bool,
}

/// A session, with the slot of its peer.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) rx: RxSession,
    /// `None` while packets cannot be sent to the peer.
    pub(crate) slot: Option<PeerSlot>,
    /// The ingress worker that received the session's last packet, or [`u8::MAX`] before the first packet.
    pub(crate) last_worker: AtomicU8,
}

static GENERATIONS: AtomicU64 = AtomicU64::new(1);

/// Returns the destination of each address in `ranges`, for one address family. `bits` returns an address of this family
/// as a number, and `None` for others.
fn hops<K: Key>(
    routes: &[RangeHop],
    ranges: &[IpNet],
    checked: impl Fn(Hop) -> Hop,
    bits: impl Fn(IpAddr) -> Option<K>,
) -> RangeMap<K, Hop> {
    let bounds = |range: &IpNet| Some((bits(range.network())?, bits(range.broadcast())?));
    let ranges: Vec<_> = ranges.iter().filter_map(bounds).collect();
    // These come first, so that an equally wide route replaces them.
    let mut hops: Vec<_> =
        ranges.iter().map(|(first, last)| (*first, *last, Hop::Unreachable)).collect();
    for route in routes {
        if let (Some(start), Some(end)) = (bits(route.start), bits(route.end)) {
            let inside =
                |(first, last): &(K, K)| (start.max(*first), end.min(*last), checked(route.to));
            hops.extend(ranges.iter().map(inside));
        }
    }
    RangeMap::new(hops)
}

impl Tables {
    /// Builds a snapshot. Never fails: contradictions in `spec` are resolved as its fields document.
    pub fn new(spec: TablesSpec) -> Self {
        let TablesSpec {
            routes,
            networks,
            peers,
            awaited,
            mut awaited_groups,
            mut groups,
            sessions,
            confined,
            mut local,
            mtu,
            narrow,
            ranges,
            gateways,
            us,
            relays,
            tunnels,
            uplinks,
            is_metered,
        } = spec;
        let checked = |hop| match hop {
            Hop::Peer(PeerSlot(slot)) if slot >= peers.len() => Hop::Unreachable,
            Hop::Awaited(place) if place >= awaited.len() => Hop::Unreachable,
            Hop::Local | Hop::Peer(_) | Hop::Awaited(_) | Hop::Unreachable => hop,
        };
        awaited_groups.sort_unstable();
        let v4 = hops(&routes, &ranges, checked, |ip| match ip {
            IpAddr::V4(v4) => Some(v4.to_bits()),
            IpAddr::V6(_) => None,
        });
        let v6 = hops(&routes, &ranges, checked, |ip| match ip {
            IpAddr::V4(_) => None,
            IpAddr::V6(v6) => Some(v6.to_bits()),
        });
        let slots: BTreeMap<_, _> =
            peers.iter().enumerate().map(|(slot, peer)| (peer.name, PeerSlot(slot))).collect();
        let (mut with_pods, mut all_groups, mut joined) = (Vec::new(), Vec::new(), Vec::new());
        for slot in (0..peers.len()).map(PeerSlot) {
            match groups.remove(&slot).unwrap_or_default() {
                PeerGroups::NoPods => continue,
                PeerGroups::Joined(groups) => {
                    joined.extend(groups.into_iter().map(|group| (group, slot)));
                }
                PeerGroups::All => all_groups.push(slot),
            }
            with_pods.push(slot);
        }
        joined.sort_unstable();
        joined.dedup();
        let mut short = BTreeMap::new();
        for (name, slot) in &slots {
            let duplicate = short.insert(ShortId::from(name), Some(*slot)).is_some();
            if duplicate {
                short.insert(ShortId::from(name), None);
            }
        }
        let mut sessions: Vec<_> = sessions
            .into_iter()
            .map(|rx| Session {
                slot: slots.get(&rx.peer).copied(),
                last_worker: AtomicU8::new(u8::MAX),
                rx,
            })
            .collect();
        sessions.sort_by_key(|session| session.rx.receiver.0);
        sessions.dedup_by_key(|session| session.rx.receiver.0);
        local.sort_by_key(|(ip, _)| *ip);
        local.dedup_by_key(|(ip, _)| *ip);
        let mtu = mtu.unwrap_or(u16::MAX.into());
        let least = narrow.values().copied().fold(mtu, u32::min);
        let safe_len = ETHERNET_LEN + usize::try_from(least).unwrap_or_default();
        let generation = GENERATIONS.fetch_add(1, Ordering::Relaxed);
        let data_plane_mac = us.as_ref().map(data_plane_mac);
        let us = us.as_ref().map(ShortId::from).unwrap_or_default();
        let mut routes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, route) in relays {
            routes.entry(name).or_default().push(route);
        }
        let tunnels = tunnels.into_iter().collect();
        Self {
            generation,
            v4,
            v6,
            networks: Networks::new(networks, peers.iter().map(|peer| peer.name)),
            peers,
            slots,
            awaited,
            awaited_groups,
            with_pods,
            all_groups,
            groups: joined,
            sessions,
            confined,
            local,
            mtu,
            narrow,
            safe_len,
            ranges,
            gateways,
            us,
            data_plane_mac,
            short,
            relays: routes,
            tunnels,
            uplinks,
            is_metered,
        }
    }

    /// Returns a snapshot without any entries. It drops all frames and packets.
    pub fn empty() -> Self {
        Self::new(TablesSpec::default())
    }

    /// Returns the destination of packets to `ip`, or `None` for addresses outside the mesh's ranges. Addresses in
    /// these ranges that have no route are [`Hop::Unreachable`].
    #[inline]
    pub fn hop(&self, ip: IpAddr) -> Option<Hop> {
        match ip {
            IpAddr::V4(v4) => self.v4.get(v4.to_bits()),
            IpAddr::V6(v6) => self.v6.get(v6.to_bits()),
        }
    }

    /// Returns whether a peer may send packets from addresses outside the mesh's ranges.
    pub(crate) fn accepts_outside_sources(&self, slot: Option<PeerSlot>) -> bool {
        slot.is_some_and(|slot| !self.confined.contains(&slot))
    }

    /// Returns the peers to which packets can be sent.
    pub fn peers(&self) -> &[PeerPath] {
        &self.peers
    }

    /// Returns the peers that have Pods. They receive broadcast.
    pub fn peers_with_pods(&self) -> impl Iterator<Item = &PeerPath> {
        self.with_pods.iter().filter_map(|slot| self.peer(*slot))
    }

    /// Returns the peers that have a Pod in a multicast group.
    pub fn listeners(&self, group: IpAddr) -> impl Iterator<Item = &PeerPath> {
        let start = self.groups.partition_point(|(other, _)| *other < group);
        let from = self.groups.get(start..).unwrap_or_default().iter();
        let joined = from.take_while(move |(other, _)| *other == group).map(|(_, slot)| slot);
        joined.chain(&self.all_groups).filter_map(|slot| self.peer(*slot))
    }

    /// Returns the peer in a slot.
    pub fn peer(&self, slot: PeerSlot) -> Option<&PeerPath> {
        self.peers.get(slot.0)
    }

    pub(crate) fn peer_named(&self, name: &PeerName) -> Option<&PeerPath> {
        self.peer(*self.slots.get(name)?)
    }

    /// Returns a node for which packets are held back.
    pub fn awaited(&self, place: usize) -> Option<&PeerName> {
        self.awaited.get(place)
    }

    /// Returns the nodes without a session that have a Pod in a multicast group.
    pub fn awaited_listeners(&self, group: IpAddr) -> impl Iterator<Item = &PeerName> {
        let start = self.awaited_groups.partition_point(|(other, _)| *other < group);
        let from = self.awaited_groups.get(start..).unwrap_or_default().iter();
        from.take_while(move |(other, _)| *other == group).map(|(_, name)| name)
    }

    /// Returns whether packets to a node can be sent now.
    pub(crate) fn is_connected(&self, name: &PeerName) -> bool {
        self.slots.contains_key(name) && !self.awaited.contains(name)
    }

    /// Returns the peer with this id, unless several peers share it.
    pub(crate) fn peer_short(&self, id: ShortId) -> Option<&PeerPath> {
        self.peer((*self.short.get(&id)?)?)
    }

    /// Returns the host's address at the bridge, IPv6 if `v6` is set and IPv4 otherwise.
    pub(crate) fn gateway(&self, v6: bool) -> Option<IpAddr> {
        self.gateways.iter().copied().find(|ip| ip.is_ipv6() == v6)
    }

    /// Returns the address ranges of the mesh.
    pub(crate) fn ranges(&self) -> &[IpNet] {
        &self.ranges
    }

    /// Returns whether an interface has a default route, and is not the only one.
    pub(crate) fn is_one_of_several_uplinks(&self, interface: u32) -> bool {
        self.uplinks.len() > 1 && self.uplinks.contains(&interface)
    }

    /// Returns the id of this node.
    pub(crate) fn us(&self) -> ShortId {
        self.us
    }

    /// Returns the MAC address at which this node's data plane gets the probes of kernel paths.
    pub(crate) fn data_plane_mac(&self) -> Option<Mac> {
        self.data_plane_mac
    }

    /// Returns the routes to a node that has no direct path.
    pub(crate) fn relays_to(&self, name: &PeerName) -> &[Arc<RelayRoute>] {
        self.relays.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the tunnel through the control connection to a peer.
    pub(crate) fn tunnel_to(&self, name: &PeerName) -> Option<&Tunnel> {
        self.tunnels.get(name)
    }

    /// Returns the session with this receiver index, and its position in [`Tables::sessions`].
    pub(crate) fn session(&self, receiver: ReceiverIndex) -> Option<(usize, &Session)> {
        let place = self.sessions.binary_search_by_key(&receiver.0, |s| s.rx.receiver.0).ok()?;
        Some((place, self.sessions.get(place)?))
    }

    pub(crate) fn sessions(&self) -> &[Session] {
        &self.sessions
    }

    /// Returns the actual MAC address of a local IP address.
    pub(crate) fn local_mac(&self, ip: IpAddr) -> Option<Mac> {
        let place = self.local.binary_search_by_key(&ip, |(ip, _)| *ip).ok()?;
        self.local.get(place).map(|(_, mac)| *mac)
    }

    /// Returns whether a local Pod has this MAC address. This searches all of them.
    pub(crate) fn is_pod(&self, mac: Mac) -> bool {
        self.local.iter().any(|(ip, it)| *it == mac && !self.gateways.contains(ip))
    }

    /// Returns the MTU of a frame's local receiver, if the frame exceeds it.
    #[inline]
    pub(crate) fn exceeded_mtu(&self, frame: &[u8]) -> Option<usize> {
        if frame.len() <= self.safe_len {
            return None;
        }
        let parsed = Frame::parse(frame).ok()?;
        let own = match parsed.content {
            _ if parsed.destination.is_group() => return Some(self.safe_len - ETHERNET_LEN),
            Content::Ipv4 { destination, .. } => self.narrow.get(&destination.into()),
            Content::Ipv6 { destination, .. } => self.narrow.get(&destination.into()),
            _ => None,
        };
        let mtu = usize::try_from(*own.unwrap_or(&self.mtu)).ok()?;
        (frame.len() > ETHERNET_LEN + mtu).then_some(mtu)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }
}

#[cfg(test)]
pub(crate) mod tests;
