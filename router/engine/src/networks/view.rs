//! Decides for each announced prefix where this node sends its packets, and from whom it accepts them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::{DEFAULT_PRIORITY, check_prefix};
use weft_crypto::PeerName;
use weft_desired::networks::NetworkState;
use weft_gossip::{Announcement, Behind, Feature, Reach};
use weft_layout::Mac;

use super::Networks;
use super::extent::guarded_parts;
use super::prefixes::{covers, merged, without_longer};
use super::ranking::{self, Candidate, Gateways, Rank};
use crate::{Mesh, Policy};

/// The maximum number of prefixes in a mesh. Each is a route on every host.
pub(super) const MAX_ROUTED: usize = 16_384;

/// The next hops for addresses outside the mesh. The fields are those of the data plane's tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forwarding {
    /// The groups to which the next three fields refer by their indices.
    pub gateways: Vec<Gateways>,
    /// The announced prefixes. The longest one applies.
    pub routed: BTreeMap<IpNet, usize>,
    /// The announced prefixes in which this host is itself. Pods without a gateway use them, and replies to other gateways.
    pub adjacent: Vec<(IpNet, usize)>,
    /// The addresses of local Pods whose other packets go to an exit on another node, or may.
    pub exit_elsewhere: BTreeMap<IpAddr, usize>,
    /// The prefixes to which this node leads, with the MAC address of the host or of a Pod.
    pub served: Vec<(IpNet, Mac)>,
    /// The addresses of other nodes' Pods that this host masquerades as their exit.
    pub remote_exit_users: BTreeSet<IpAddr>,
    /// The DNS queries that take an exit. The data plane does not need them.
    pub queries: ExitQueries,
}

/// The DNS queries of Pods that take an exit. Their host passes them to the DNS server of the exit's node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExitQueries {
    /// The servers for each address of such a Pod on this node, the best one first. Without any, queries fail.
    pub servers: BTreeMap<IpAddr, Vec<IpAddr>>,
    /// The addresses of the hosts that may pass queries to this one.
    pub clients: BTreeSet<IpAddr>,
}

impl Forwarding {
    /// Adds a group unless it equals the last one, and returns its index.
    pub(super) fn place_of(&mut self, group: Gateways) -> usize {
        if self.gateways.last() != Some(&group) {
            self.gateways.push(group);
        }
        self.gateways.len() - 1
    }
}

/// An announcement, as this node judges it.
#[derive(Debug, Clone)]
pub(super) struct Offer {
    pub(super) node: PeerName,
    pub(super) announcement: Announcement,
    /// Whether packets can get to the node.
    pub(super) is_alive: bool,
    pub(super) refusal: Option<Refusal>,
    pub(super) reach: Reach,
    pub(super) rank: Rank,
}

/// The reason why an announcement is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// No node may announce this prefix.
    Invalid(String),
    /// The node's certificate does not allow it.
    NoRight,
    /// It is this node's, and the mesh lacks the feature level.
    Level,
    /// This host is in that network itself.
    OwnNetwork,
    /// This host has a route of its own to exactly that network.
    OwnRoute,
    /// The mesh has more than [`MAX_ROUTED`] prefixes.
    TooMany,
}

impl Offer {
    pub(super) fn is_usable(&self) -> bool {
        self.refusal.is_none() && !self.announcement.is_down
    }

    /// Returns whether the prefix belongs to a Pod that has ended.
    pub(super) fn lingers(&self) -> bool {
        self.announcement.is_down && matches!(self.announcement.behind, Behind::Pod(_))
    }

    /// Returns whether the node may announce the prefix, even if this host does not follow it.
    pub(super) fn is_allowed(&self) -> bool {
        matches!(self.refusal, None | Some(Refusal::OwnNetwork | Refusal::OwnRoute))
    }

    pub(super) fn candidate(&self) -> Option<Candidate> {
        let translates = matches!(self.announcement.behind, Behind::Host { masquerades: true, .. });
        (!self.announcement.is_down).then_some(Candidate {
            node: self.node,
            rank: self.rank,
            translates,
        })
    }
}

/// Returns the addresses at which peers have answered. Those that they only claim could keep any packet out of the mesh.
pub(super) fn peer_addresses(mesh: &Mesh) -> impl Iterator<Item = IpNet> {
    let live = |peer| Some(mesh.paths().get(peer)?.live_address()?.ip().to_canonical());
    mesh.links().filter_map(move |(peer, _)| live(peer)).map(IpNet::from)
}

/// The addresses outside the mesh that this host reaches itself.
struct Own {
    /// See [`Networks::own_networks`].
    networks: BTreeSet<IpNet>,
    /// The prefixes that it announces as a gateway, if their routes work.
    prefixes: BTreeSet<IpNet>,
}

/// For each prefix, the MAC address of the host or the local Pod that receives its packets, if one does.
type Receivers = BTreeMap<IpNet, Option<Mac>>;

/// Returns the prefixes that have a receiver, without the longer ones within them.
fn served_pieces(receivers: &Receivers) -> Vec<(IpNet, Mac)> {
    let (prefixes, mut pieces) = (receivers.keys().copied().collect(), Vec::new());
    for (prefix, mac) in receivers.iter().filter_map(|(prefix, mac)| Some((*prefix, (*mac)?))) {
        pieces.extend(without_longer(prefix, &prefixes).into_iter().map(|piece| (piece, mac)));
    }
    pieces
}

impl Networks {
    /// Returns the announcements of a prefix, the best one first.
    pub(super) fn offers_for(&self, prefix: IpNet) -> impl Iterator<Item = &Offer> {
        self.offers.get(&prefix).into_iter().flatten()
    }

    /// Returns a node's report about a prefix.
    pub(super) fn reach(&self, mesh: &Mesh, node: PeerName, prefix: IpNet) -> Reach {
        match node == self.settings.name {
            true => self.reports.get(&prefix).copied().unwrap_or_default(),
            false => mesh.node.reach(node, prefix),
        }
    }

    /// Returns the networks that this host reaches without the mesh, whoever announces them.
    fn own_networks(&self, mesh: &Mesh) -> BTreeSet<IpNet> {
        let translated = self.routes().filter(|it| it.alias.is_some()).map(|it| it.network);
        let direct = self.settings.trusted_subnets.iter().chain(&self.cluster.services).copied();
        mesh.network().networks.iter().copied().chain(direct).chain(translated).collect()
    }

    /// Returns whether a route of the host wins against an announced network.
    fn yields_to_host(
        &self,
        Announcement { prefix, behind, .. }: &Announcement,
        mesh: &Mesh,
    ) -> bool {
        // A LAN's route to another site leads to a gateway, and so into the mesh.
        let leads_to_gateway = |router: IpAddr| {
            let gateways =
                mesh.node.networks().filter(|(_, networks)| !networks.announced.is_empty());
            let mut addresses = gateways.flat_map(|(node, _)| mesh.node.announced_addresses(node));
            self.routes().any(|route| route.network.contains(&router))
                || addresses.any(|address| address.ip() == router)
        };
        // An alias exists only in the mesh, and a gateway needs the others when it fails.
        matches!(behind, Behind::Host { network, .. } if *network == prefix.addr())
            && mesh
                .network()
                .reached
                .get(prefix)
                .is_some_and(|router| !router.is_some_and(leads_to_gateway))
            && self.routes().all(|route| route.prefix() != *prefix)
    }

    /// Returns all announcements by their prefixes, the best one first.
    pub(super) fn collect_offers(&self, mesh: &Mesh) -> BTreeMap<IpNet, Vec<Offer>> {
        let (us, own_networks) = (self.settings.name, self.own_networks(mesh));
        let mut offers = BTreeMap::<IpNet, Vec<Offer>>::new();
        let mut all: Vec<_> = mesh.node.networks().chain([(us, &self.own)]).collect();
        // Those who announce most lose prefixes first.
        all.sort_by_key(|(node, networks)| (networks.announced.len(), *node));
        let mut count = 0;
        for (node, networks) in all {
            let is_alive = mesh.is_alive(node);
            for announcement in networks.announced.iter().copied() {
                let prefix = announcement.prefix;
                let is_own_route = node == us && matches!(announcement.behind, Behind::Host { .. });
                let refusal = match check_prefix(prefix, &self.settings.ranges) {
                    Err(why) => Some(Refusal::Invalid(why)),
                    Ok(()) if !mesh.node.may_announce(node, prefix) => Some(Refusal::NoRight),
                    Ok(()) if node == us && !mesh.node.uses(Feature::NETWORKS.level) => {
                        Some(Refusal::Level)
                    }
                    Ok(()) if !is_own_route && covers(&own_networks, prefix) => {
                        Some(Refusal::OwnNetwork)
                    }
                    Ok(()) if self.yields_to_host(&announcement, mesh) => Some(Refusal::OwnRoute),
                    Ok(()) => (count >= MAX_ROUTED).then_some(Refusal::TooMany),
                };
                count += usize::from(refusal.is_none());
                let reach = self.reach(mesh, node, prefix);
                let priority = reach.priority.unwrap_or(DEFAULT_PRIORITY);
                offers.entry(prefix).or_default().push(Offer {
                    reach,
                    rank: Rank::new(mesh, node, reach.evidence, priority, announcement.claim),
                    node,
                    announcement,
                    is_alive,
                    refusal,
                });
            }
        }
        for offers in offers.values_mut() {
            // All nodes must agree on the holder of an address that Pods share.
            let rank = |it: &Offer| match it.announcement.behind {
                Behind::Host { .. } => it.rank,
                Behind::Pod(_) => it.rank.everywhere(),
            };
            offers.sort_by_key(|it| (!it.is_usable(), rank(it), it.node));
        }
        offers
    }

    /// Adds the routes of announced prefixes, and of replies to exposed hosts.
    pub(super) fn add_routes(
        &self,
        mesh: &Mesh,
        policy: &Policy,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        let (gateway_to, prefixes) = self.working_routes();
        state.gateway_to = gateway_to;
        let own = Own { networks: self.own_networks(mesh), prefixes };
        let receivers = self.add_followed(mesh, policy, &own, forwarding, state);
        // The host reaches its own networks at their real addresses. Only replies to other gateways are left for an alias.
        let aliases = state.gateway_to.iter().filter_map(|route| route.alias);
        let pieces = aliases.flat_map(|alias| without_longer(alias, &mesh.network().routed));
        state.routes.extend(pieces.map(|piece| (piece, None)));
        self.add_adjacent(mesh, &own, forwarding, state);
        self.add_detours_while_down(&own, state);
        state.served.extend(served_pieces(&receivers));
        let untranslated: BTreeSet<IpNet> = &own.prefixes - &self.translated();
        forwarding
            .served
            .extend(state.served.iter().filter(|(prefix, _)| !covers(&untranslated, *prefix)));
        // The host's connections to Services, among them the daemon's own, need the default route until they are translated.
        let lans = self.routes().map(|it| it.network).filter(|it| !self.is_for_services(*it));
        state.lans.extend(lans.flat_map(|network| guarded_parts(network, mesh.network())));
        // On a kernel path, the data plane would not see from which node a connection came.
        if self.settings.trusted_subnets.is_empty() {
            state.returns = merged(self.exposed_elsewhere(mesh, &own));
        }
    }

    /// Adds the routes of the announcements that this node follows. Returns who receives their packets on this node.
    fn add_followed(
        &self,
        mesh: &Mesh,
        policy: &Policy,
        own: &Own,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) -> Receivers {
        let us = self.settings.name;
        // The host reaches these without the mesh.
        let mut unrouted: BTreeSet<IpNet> = &own.networks | &own.prefixes;
        unrouted.extend(peer_addresses(mesh));
        let is_followed = |offers: &&Vec<Offer>| offers.iter().any(|it| it.refusal.is_none());
        let mut followed: Vec<_> =
            self.offers.iter().filter(|(_, offers)| is_followed(offers)).collect();
        // Longer routes of the host win too, so they are cut out of the announced prefixes.
        let holes =
            if followed.is_empty() { BTreeSet::new() } else { &unrouted | &mesh.network().routed };
        // Holes can cut equal pieces out of two prefixes. The longer prefix must come last.
        followed.sort_by_key(|(prefix, _)| prefix.prefix_len());
        let mut receivers = Receivers::new();
        receivers.extend(self.own.exposed.iter().map(|lan| (*lan, state.host)));
        for (prefix, offers) in followed {
            receivers.insert(*prefix, state.host.filter(|_| own.prefixes.contains(prefix)));
            if unrouted.contains(prefix) {
                continue;
            }
            let allowed = || offers.iter().filter(|it| it.refusal.is_none());
            let best = allowed().next().filter(|it| it.is_usable());
            let own_pod = allowed().find_map(|offer| match offer.announcement.behind {
                Behind::Pod(pod) if offer.node == us && offer.is_usable() => {
                    Some((pod, policy.mac_of(pod)?))
                }
                _ => None,
            });
            let local = own_pod.filter(|_| best.is_some_and(|best| best.node == us));
            match (own_pod, local) {
                (_, Some((_, mac))) => drop(receivers.insert(*prefix, Some(mac))),
                // Another node may reach this one, but not the best.
                (Some((_, mac)), None) => forwarding.served.push((*prefix, mac)),
                (None, None) => {}
            }
            let candidates: Vec<_> = allowed().filter_map(Offer::candidate).collect();
            let all = allowed().map(|it| it.node).collect();
            let place = forwarding.place_of(ranking::group(mesh, &candidates, all));
            for piece in without_longer(*prefix, &holes) {
                forwarding.routed.insert(piece, place);
                state.routes.insert(piece, local.map(|(pod, _)| pod));
            }
        }
        receivers
    }

    /// Adds the other gateways of the prefixes that this host reaches itself.
    fn add_adjacent(
        &self,
        mesh: &Mesh,
        own: &Own,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        let us = self.settings.name;
        for (prefix, offers) in &self.offers {
            let has_route = offers.iter().any(|offer| offer.refusal == Some(Refusal::OwnRoute));
            if !has_route && !own.prefixes.contains(prefix) && !covers(&own.networks, *prefix) {
                continue;
            }
            let allowed = || offers.iter().filter(|it| it.is_allowed());
            let mut candidates: Vec<_> = allowed().filter_map(Offer::candidate).collect();
            candidates.sort_by_key(|it| (it.rank, it.node));
            let group =
                ranking::group_of_others(mesh, &candidates, allowed().map(|it| it.node).collect());
            if own.prefixes.contains(prefix) && group.all.len() > 1 {
                let is_replaced = candidates.first().is_some_and(|it| it.node != us);
                state
                    .detours
                    .get_or_insert_default()
                    .prefixes
                    .extend(is_replaced.then_some(*prefix));
            }
            if !group.all.is_empty() {
                let place = forwarding.place_of(group);
                forwarding.adjacent.push((*prefix, place));
                let is_near = has_route || covers(&mesh.network().networks, *prefix);
                state.lans.extend(is_near.then_some(*prefix));
            }
        }
    }

    /// Adds the networks of this gateway that are down, and that another one announces too.
    fn add_detours_while_down(&self, own: &Own, state: &mut NetworkState) {
        let us = self.settings.name;
        // Connections that begin while the network is down must stay with the other gateway afterwards.
        let is_shared =
            |it: &IpNet| self.offers_for(*it).any(|it| it.node != us && it.is_allowed());
        let down = self.routes().map(|it| it.prefix()).filter(|it| !own.prefixes.contains(it));
        for prefix in down.filter(is_shared) {
            state.detours.get_or_insert_default().prefixes.push(prefix);
        }
    }

    /// Returns the networks to which hosts are exposed, and that this host does not reach itself.
    fn exposed_elsewhere(&self, mesh: &Mesh, own: &Own) -> impl Iterator<Item = IpNet> {
        let may_forward =
            move |node| mesh.node.rights_of(node).is_some_and(|it| it.outside_sources);
        let exposed = mesh
            .node
            .networks()
            .filter(move |(node, _)| may_forward(*node))
            .flat_map(|(_, it)| &it.exposed);
        let is_foreign = move |lan: &IpNet| {
            !covers(&own.networks, *lan) && check_prefix(*lan, &self.settings.ranges).is_ok()
        };
        exposed.copied().filter(is_foreign)
    }
}
