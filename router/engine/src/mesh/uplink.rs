//! This node's place on the underlay: its addresses, its uplinks, and whether bytes cost money there.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::PeerName;
use weft_desired::network::{Egress, HostNetwork, is_public};
use weft_forwarding::{Metered, Path};
use weft_gossip::{Node, Time};

use super::Mesh;

/// The maximum number of addresses of a peer that are tried.
const MAX_TRIED: usize = 10;

/// The maximum number of a peer's own addresses that are dialled.
const MAX_GUESSED: usize = 2;

/// The host's network, and what follows from it for the addresses of peers.
#[derive(Debug, Default)]
pub(crate) struct Underlay {
    pub(crate) host: HostNetwork,
    /// The first 96 bits of the IPv6 addresses at which a NAT64 offers the IPv4 Internet (RFC 6052), and the peer
    /// that has shown them.
    nat64: Option<(u128, PeerName)>,
}

impl Underlay {
    /// Returns the addresses at which a peer may be reached: those at which other nodes see it, and those of its
    /// interfaces that this host can reach.
    pub(crate) fn addresses_of(
        &self,
        node: &Node,
        us: PeerName,
        peer: PeerName,
    ) -> BTreeSet<SocketAddr> {
        let mut all = self.likely_addresses_of(node, peer);
        let shares_nat =
            node.topology().sightings(us).any(|own| all.iter().any(|it| it.ip() == own.ip()));
        // Many sites use the same private addresses.
        let is_useful = |ip: IpAddr| {
            !self.host.has_address(ip)
                && !self.host.would_leak(ip)
                && (shares_nat || is_public(ip) || self.host.is_on_link(ip))
        };
        all.extend(node.announced_addresses(peer).iter().filter(|it| is_useful(it.ip())));
        all.into_iter().map(|address| self.translated(address)).take(MAX_TRIED).collect()
    }

    /// Returns the addresses of a peer that are compared with the one in use. An unused address may be on a spare uplink.
    pub(super) fn rivals_of(&self, node: &Node, peer: PeerName) -> Vec<SocketAddr> {
        let is_near = |address: &SocketAddr| {
            self.host.is_on_link(address.ip()) && !self.host.has_address(address.ip())
        };
        let near = node.announced_addresses(peer).iter().copied().filter(is_near);
        self.dialled_addresses_of(node, peer).into_iter().chain(near).collect()
    }

    /// Returns the addresses at which a peer is dialled. A dial takes long, so the others are left to probes.
    pub(super) fn dialled_addresses_of(&self, node: &Node, peer: PeerName) -> BTreeSet<SocketAddr> {
        self.likely_addresses_of(node, peer)
            .into_iter()
            .map(|address| self.translated(address))
            .collect()
    }

    /// Returns the addresses at which an unreachable peer is dialled.
    pub(super) fn last_addresses_of(&self, node: &Node, peer: PeerName) -> BTreeSet<SocketAddr> {
        let seen = node.topology().last_address_of(peer).into_iter().collect();
        let all = self.complete(node, peer, seen, MAX_GUESSED).into_iter();
        all.map(|address| self.translated(address)).collect()
    }

    /// Returns the addresses at which others see a peer, or that its operator has named.
    pub(super) fn likely_addresses_of(&self, node: &Node, peer: PeerName) -> BTreeSet<SocketAddr> {
        let seen = node.topology().addresses_of(peer);
        let guesses = if seen.is_empty() { 0 } else { MAX_GUESSED };
        self.complete(node, peer, seen, guesses)
    }

    /// Adds the named addresses to those at which a peer was seen. If none of the latter has a family that works here, also
    /// adds up to `guesses` of the peer's own addresses, even private ones.
    fn complete(
        &self,
        node: &Node,
        peer: PeerName,
        mut all: BTreeSet<SocketAddr>,
        guesses: usize,
    ) -> BTreeSet<SocketAddr> {
        let is_routed = |it: &SocketAddr| self.host.has_uplink_for(self.translated(*it).ip());
        // A default route may lead nowhere. So IPv6 is in doubt while all neighbours see this node over IPv4, and vice versa.
        let is_doubted = |it: &SocketAddr| {
            let mut own = node.topology().sightings(node.name()).peekable();
            own.peek().is_some() && own.all(|own| own.is_ipv4() != it.is_ipv4())
        };
        if !all.iter().any(|it| is_routed(it) && !is_doubted(it)) {
            let mut own = node.announced_addresses(peer).to_vec();
            own.retain(|it| is_routed(it) && !self.host.has_address(it.ip()));
            // If the peer was seen in the doubted family, more addresses of that family would not help.
            let is_seen = all.iter().any(is_routed);
            all.extend(own.into_iter().filter(|it| !is_seen || !is_doubted(it)).take(guesses));
        }
        let used = node.topology().link(node.name(), peer).map(|link| link.address);
        all.retain(|address| Some(*address) == used || !self.host.would_leak(address.ip()));
        all.extend(
            node.named_addresses(peer)
                .into_iter()
                .filter(|named| !self.host.has_address(named.ip())),
        );
        all
    }

    pub(crate) fn translated(&self, address: SocketAddr) -> SocketAddr {
        match (address.ip(), self.nat64) {
            (IpAddr::V4(ip), Some((prefix, _))) if !self.host.has_ipv4() => {
                (Ipv6Addr::from_bits(prefix | u128::from(ip.to_bits())), address.port()).into()
            }
            _ => address,
        }
    }

    /// Learns the prefix of a NAT64, if a peer replies at an IPv6 address that ends with one of its IPv4 addresses.
    /// The prefix decides where all peers are dialled, so it takes a right to replace that of another peer.
    pub(crate) fn learn_nat64(&mut self, node: &Node, peer: PeerName, address: SocketAddr) {
        let IpAddr::V6(ip) = address.ip() else { return };
        let [.., a, b, c, d] = ip.octets();
        let is_taken = self.nat64.is_some_and(|(_, other)| other != peer);
        if is_taken && !node.may_claim(peer, [a, b, c, d].into()) {
            return;
        }
        let announced = node.announced_addresses(peer).iter().copied();
        if announced
            .chain(node.topology().sightings(peer))
            .any(|it| it.ip() == IpAddr::from([a, b, c, d]))
        {
            self.nat64 = Some((ip.to_bits() >> 32 << 32, peer));
        }
    }
}

impl Mesh {
    /// Handles the host's addresses and uplinks. Call [`Mesh::follow_routes`] afterwards.
    pub fn handle_network(&mut self, host: HostNetwork) {
        if host.lans != self.network().lans {
            self.neighbourhood.handle_reachable_changed();
        }
        self.paths.underlay.host = host;
        self.tables_changed = true;
        self.invalidate_streams();
    }

    /// Returns the host's addresses and uplinks.
    pub fn network(&self) -> &HostNetwork {
        &self.paths.underlay.host
    }

    /// Adapts the direct paths to the host's routes, and announces this node's addresses. Call this after each change of the paths
    /// or the routes.
    pub fn follow_routes(
        &mut self,
        mut egress: impl FnMut(IpAddr, &HostNetwork) -> Option<Egress>,
        now: Time,
    ) {
        self.paths.follow_routes(&mut egress, &self.avoided_by_name(), now);
        let is_metered = match &self.settings.metered {
            Metered::Never => false,
            Metered::Always => true,
            Metered::On(names) => self.uplinks().iter().any(|name| names.contains(name)),
        };
        let addresses =
            self.network().dialable.iter().map(|net| (net.addr(), self.settings.port).into());
        self.node.set_uplink(addresses.collect(), &self.settings.announce, is_metered, now);
    }

    /// Returns the named addresses, and the one at which most nodes see this one beyond a NAT.
    pub(crate) fn outside_addresses(&self) -> Vec<SocketAddr> {
        let translated = self
            .node
            .observed()
            .into_iter()
            .filter(|(seen, _)| !self.network().has_address(seen.ip()));
        let best = translated.max_by_key(|(seen, nodes)| (*nodes, is_public(seen.ip())));
        // Only a forwarded port admits a stranger, and that is usually the node's own.
        let seen = best.map(|(seen, _)| SocketAddr::new(seen.ip(), self.settings.port));
        let named = &self.settings.announce;
        named.iter().copied().chain(seen.filter(|seen| !named.contains(seen))).collect()
    }

    /// Returns a warning if the nodes beyond a NAT or on the Internet see this one only at other addresses than the named ones.
    pub(super) fn announce_warning(&self) -> Option<Diagnosis> {
        let (named, first) = (&self.settings.announce, self.settings.announce.first()?);
        let mut seen =
            BTreeSet::from_iter(self.node.observed().into_keys().map(|address| address.ip()));
        if named.iter().any(|own| seen.contains(&own.ip()) || self.network().has_address(own.ip()))
        {
            return None;
        }
        seen.retain(|ip| {
            ip.is_ipv4() == first.is_ipv4() && (is_public(*ip) || !self.network().has_address(*ip))
        });
        (!seen.is_empty()).then(|| {
            let seen = few(seen.iter().map(IpAddr::to_string));
            Diagnosis::new(format!(
                "the setting announce names {}, but other nodes see this one at {seen}",
                first.ip()
            ))
            .advise("correct the setting")
            .advise("name both addresses, if this host has both")
        })
    }

    /// Returns the interfaces that carry packets to peers outside of the host's own networks. Without such peers, it is the one
    /// with the best default route.
    pub fn uplinks(&self) -> Vec<String> {
        let distant = self.peers.iter().filter(|(peer, _)| self.uses_uplink(*peer));
        let mut used: BTreeSet<u32> =
            distant.filter_map(|(peer, _)| self.paths.get(peer)?.interface()).collect();
        used.extend(self.network().uplinks.first().filter(|_| used.is_empty()));
        used.iter().filter_map(|index| self.network().names.get(index).cloned()).collect()
    }

    /// Returns whether packets to a peer pass a router.
    pub fn uses_uplink(&self, peer: PeerName) -> bool {
        let first = match self.paths.for_data(peer) {
            Some((Path::Relay(route), _)) => route.first,
            _ => peer,
        };
        let paths = self.paths.get(first);
        let address =
            paths.and_then(|it| it.direct_address().or(it.stream().map(|(it, _)| it.remote)));
        address.is_none_or(|address| !self.network().is_on_link(address.ip()))
    }

    /// Returns whether this node or another one pays for the bytes that the two exchange.
    pub(crate) fn is_metered_to(&self, peer: PeerName) -> bool {
        peer != self.settings.name
            && (self.is_metered() || self.node.is_metered(peer))
            && !self.is_lan_neighbour(peer)
    }

    /// Returns whether this node's uplink is metered.
    pub fn is_metered(&self) -> bool {
        self.node.is_metered(self.settings.name)
    }
}
