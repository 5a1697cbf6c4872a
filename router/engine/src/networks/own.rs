//! The announcements of this node: its routes, the further addresses of its Pods, and the networks to which it is exposed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tracing::info;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::networks::{LanRoute, RoutesReply, RoutesRequest, overlap};
use weft_desired::network::HostNetwork;
use weft_gossip::limits::MAX_PREFIXES;
use weft_gossip::{Announcement, Behind, Feature, Time};
use weft_layout::Mac;

use super::extent::{reaches, remark_on_extent, unreachable_network};
use super::{Networks, Offer, prefixes, require_level};
use crate::output::{Caller, HeldReply, Output};
use crate::saved::Kind;
use crate::{Mesh, Pods, Policy};

/// The file `networks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedNetworks {
    /// The routes of `weft route add`.
    pub(crate) routes: Vec<LanRoute>,
    /// The shared prefixes that a Pod of this node has taken: its MAC address, and the rank of the announcement.
    claims: BTreeMap<IpNet, ([u8; 6], u32)>,
    /// The announced prefixes of Pods, each with the address that its Pod has or had.
    pub(super) of_pods: BTreeMap<IpNet, IpAddr>,
    /// Whether a Pod of this node is on an isolated network. Releases that would open it then refuse the file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) isolates: bool,
}

impl Networks {
    /// Returns the routes of `weft route add`, and then those of the settings, which win.
    pub(super) fn routes(&self) -> impl Iterator<Item = &LanRoute> {
        self.saved.routes.iter().chain(&self.settings.gateway_to)
    }

    /// Finds out which networks of its routes the host reaches. `has_route` returns whether the host has a working route
    /// to an address, other than a default route. Call this after each change of the paths or the host's routes.
    pub fn follow_routes(&mut self, host: &HostNetwork, mut has_route: impl FnMut(IpAddr) -> bool) {
        let networks = self.routes().map(|route| route.network);
        self.reachable = networks.filter(|it| reaches(*it, host, &mut has_route)).collect();
        self.invalidate();
    }

    /// Returns whether the host reaches a network to which it is the gateway.
    pub(super) fn is_reachable(&self, network: IpNet) -> bool {
        self.reachable.contains(&network) || self.is_for_services(network)
    }

    /// Publishes this node's networks, as far as the mesh's feature level allows.
    pub(super) fn announce(&mut self, mesh: &mut Mesh, pods: &Pods, policy: &Policy, now: Time) {
        let mut announced = BTreeMap::new();
        for port in policy.ports().values() {
            for prefix in &port.prefixes {
                let mut addresses =
                    port.addresses.iter().filter(|it| mesh.node.owner_of(**it).is_some());
                let Some(pod) = addresses.find(|it| it.is_ipv4() == prefix.addr().is_ipv4()) else {
                    continue;
                };
                let claim = self
                    .saved
                    .claims
                    .get(prefix)
                    .filter(|(mac, _)| *mac == port.mac)
                    .map_or(0, |it| it.1);
                let new = Announcement {
                    prefix: *prefix,
                    behind: Behind::Pod(*pod),
                    is_down: false,
                    claim,
                };
                let known = announced.entry(*prefix).or_insert(new);
                *known = std::cmp::max_by_key(new, *known, |it| it.claim);
            }
        }
        let has_address =
            !pods.host_addresses().is_empty() || self.inherits_routes && pods.is_configuring_host();
        for route in self.routes() {
            let behind =
                Behind::Host { network: route.network.addr(), masquerades: !route.keep_addresses };
            let is_down = !self.is_reachable(route.network) || !has_address;
            announced.insert(
                route.prefix(),
                Announcement { prefix: route.prefix(), behind, is_down, claim: 0 },
            );
        }
        self.add_lingering(&mut announced, now);
        let lans = || {
            mesh.network()
                .dialable
                .iter()
                .map(IpNet::trunc)
                .filter(|it| it.prefix_len() < it.max_prefix_len())
        };
        let exposed = pods.exposed_on_purpose().into_iter().flat_map(|to| {
            lans()
                .filter(move |lan| overlap(*lan, to))
                .map(move |lan| std::cmp::max_by_key(lan, to, IpNet::prefix_len))
        });
        self.own = weft_gossip::Networks {
            announced: announced.into_values().collect(),
            exposed: prefixes::merged(exposed),
            node_addresses: None,
        };
        let (mut public, translated) = (self.own.clone(), self.translated());
        for own in public.announced.iter_mut().filter(|it| matches!(it.behind, Behind::Host { .. }))
        {
            own.is_down |= !translated.contains(&own.prefix);
        }
        if self.exits.len() > self.cluster.exits.len() {
            // A reset may have brought them into a new mesh.
            mesh.node.require(Feature::NETWORKS.level, now);
        }
        if !public.announced.is_empty() && !mesh.node.require(Feature::NETWORKS.level, now) {
            public.announced.clear();
        }
        public.node_addresses = self.announced_node_addresses(mesh, now);
        mesh.node.set_networks(&public, now);
    }

    /// Returns the prefixes of the routes whose translations are in the kernel. Only these may attract packets.
    pub(super) fn translated(&self) -> BTreeSet<IpNet> {
        match &self.in_force {
            Some(state) => state.gateway_to.iter().map(LanRoute::prefix).collect(),
            None => {
                self.routes().filter(|_| self.inherits_translations).map(LanRoute::prefix).collect()
            }
        }
    }

    /// Adds and removes routes. The reply follows when they are on disk. `has_route` is as for [`Self::follow_routes`].
    pub fn change_routes(
        &mut self,
        caller: Caller<RoutesReply>,
        request: &RoutesRequest,
        mesh: &mut Mesh,
        mut has_route: impl FnMut(IpAddr) -> bool,
        now: Time,
    ) {
        let routes = self.changed_routes(request, mesh, &mut has_route).and_then(|routes| {
            if request.add.is_empty() {
                Ok(routes)
            } else {
                require_level(&mut mesh.node, now).map(|()| routes)
            }
        });
        self.saved.routes = match routes {
            Ok(routes) => routes,
            Err(body) => return self.outputs.push_back(Output::reply(caller, Err(body))),
        };
        self.saved.of_pods.retain(|prefix, _| !request.remove.contains(prefix));
        info!(added = request.add.len(), removed = request.remove.len(), "routes changed");
        let warnings = request
            .add
            .iter()
            .flat_map(|route| self.remarks(route, mesh, &mut has_route))
            .collect();
        self.follow_routes(mesh.network(), has_route);
        self.save();
        let ready = self.writes.wait(HeldReply::new(caller, RoutesReply { warnings }));
        self.outputs.extend(ready.map(|reply| reply.complete(Ok(()))));
    }

    /// Returns the saved routes after a request.
    fn changed_routes(
        &self,
        request: &RoutesRequest,
        mesh: &Mesh,
        has_route: &mut impl FnMut(IpAddr) -> bool,
    ) -> Result<Vec<LanRoute>, ErrorBody> {
        let refuse = |code, why: String| {
            Err(ErrorBody { code, message: format!("{why}; nothing was changed") })
        };
        let names =
            |route: &LanRoute, prefix: IpNet| route.network == prefix || route.prefix() == prefix;
        let named = request
            .add
            .iter()
            .flat_map(|it| [it.network, it.prefix()])
            .chain(request.remove.iter().copied());
        for prefix in named {
            if self.settings.gateway_to.iter().any(|route| names(route, prefix)) {
                let why = format!(
                    "{prefix} comes from the setting gateway-to: change it there, and restart weft"
                );
                return refuse(ErrorCode::Conflict, why);
            }
        }
        let too_many = || {
            format!("a node can announce {MAX_PREFIXES} prefixes: name fewer and larger networks")
        };
        if request.add.len() > MAX_PREFIXES {
            return refuse(ErrorCode::Invalid, too_many());
        }
        let mut routes = self.saved.routes.clone();
        for prefix in request.remove.iter().filter(|it| !self.lingering.contains_key(it)) {
            if !self.saved.routes.iter().any(|route| names(route, *prefix)) {
                let why = format!(
                    "this node has no route to {prefix}: run the command on the gateway that `weft route list` names"
                );
                return refuse(ErrorCode::NotFound, why);
            }
            routes.retain(|route| !names(route, *prefix));
        }
        for new in &request.add {
            let (network, prefix) = (new.network, new.prefix());
            if let Err(why) = new.check(&self.settings.ranges) {
                return refuse(ErrorCode::Invalid, why);
            }
            if !mesh.node.may_announce(self.settings.name, prefix) {
                let why = format!(
                    "the mesh is locked, and this node may not announce {prefix}: allow it with `{}`",
                    mesh.node.network_command(self.settings.name, prefix)
                );
                return refuse(ErrorCode::Conflict, why);
            }
            if !self.is_for_services(network) && !reaches(network, mesh.network(), has_route) {
                return refuse(ErrorCode::Conflict, unreachable_network(network).to_string());
            }
            routes.retain(|route| route.network != network && route.prefix() != prefix);
            // Each would be translated into the other.
            let lans = mesh.network().networks.iter().copied().chain([network]);
            let mut lans = lans.chain(routes.iter().map(|it| it.network));
            let taken = new.alias.and_then(|alias| lans.find(|lan| overlap(*lan, alias)));
            let taken = taken.or_else(|| {
                routes
                    .iter()
                    .filter_map(|it| it.alias)
                    .find(|it| overlap(*it, network) || overlap(*it, prefix))
            });
            if let Some(taken) = taken {
                return refuse(
                    ErrorCode::Conflict,
                    format!("{new} overlaps {taken} on this node: choose another prefix for --as"),
                );
            }
            routes.push(*new);
        }
        let of_pods =
            self.own.announced.iter().filter(|it| matches!(it.behind, Behind::Pod(_))).count();
        if !request.add.is_empty()
            && routes.len() + self.settings.gateway_to.len() + of_pods > MAX_PREFIXES
        {
            return refuse(ErrorCode::Invalid, too_many());
        }
        Ok(routes)
    }

    /// Returns the consequences of a new route that its operator may not expect.
    fn remarks(
        &self,
        route: &LanRoute,
        mesh: &Mesh,
        has_route: &mut impl FnMut(IpAddr) -> bool,
    ) -> Vec<String> {
        let (prefix, host) = (route.prefix(), mesh.network());
        let mut remarks = Vec::from_iter(remark_on_extent(route.network, host, has_route));
        let others = self.offers.iter().filter(|(other, _)| overlap(**other, prefix));
        let others =
            others.flat_map(|(other, offers)| offers.iter().map(move |offer| (*other, offer.node)));
        if let Some((other, node)) = others
            .filter(|(_, node)| {
                *node != self.settings.name
                    && self.offers_for(prefix).all(|it| it.node != self.settings.name)
            })
            .max_by_key(|(other, _)| *other == prefix)
        {
            let node = mesh.label(node);
            remarks.push(if other == prefix {
                format!("{node} announces {prefix} too, so the two back each other up: if it is at another site, repeat this with --as")
            } else {
                format!("{prefix} overlaps {other} of {node}: the longer prefix wins")
            });
        }
        if host.uplink_networks.iter().any(|uplink| overlap(*uplink, prefix)) {
            remarks.push(format!(
                "{prefix} overlaps the network of this node's uplink: nodes go on reaching each other outside the mesh"
            ));
        }
        remarks
    }

    /// Handles the news that a Pod has taken an address that others may use too, as keepalived does.
    pub fn handle_claim(&mut self, pod: Mac, address: IpAddr, policy: &Policy) {
        let port = policy.ports().values().find(|port| port.mac == pod.octets());
        let allowed = |prefix: &IpNet| port.is_some_and(|port| port.prefixes.contains(prefix));
        let Some(prefix) = prefixes::around(address.into()).find(allowed) else { return };
        let others = self.offers_for(prefix).filter(|it| it.node != self.settings.name);
        let highest = others.map(|offer| offer.announcement.claim).max().unwrap_or(0);
        let own = self.saved.claims.get(&prefix).copied();
        if own.is_some_and(|(mac, claim)| mac == pod.octets() && claim > highest) {
            return;
        }
        info!(%prefix, %pod, "a Pod has taken a shared address");
        self.saved.claims.retain(|prefix, _| self.offers.contains_key(prefix));
        self.saved.claims.insert(prefix, (pod.octets(), highest.saturating_add(1)));
        self.save();
        self.invalidate();
    }

    pub(super) fn save(&mut self) {
        let token = self.writes.start();
        self.outputs.push_back(Output::save_json(Kind::Networks, token, &self.saved));
    }

    /// Handles the completion of all writes up to this token.
    pub(crate) fn handle_saved(&mut self, token: u64) {
        self.outputs
            .extend(self.writes.finish(token).into_iter().map(|reply| reply.complete(Ok(()))));
    }

    /// Handles a failed write. It is retried, and the change is in force meanwhile.
    pub(crate) fn handle_save_failed(&mut self, body: &ErrorBody) {
        self.outputs.extend(
            self.writes.fail(u64::MAX).into_iter().map(|reply| reply.complete(Err(body.clone()))),
        );
    }

    /// Returns the routes that work, and their prefixes.
    pub(super) fn working_routes(&self) -> (Vec<LanRoute>, BTreeSet<IpNet>) {
        let is_up = |route: &&LanRoute| {
            let own = self.offers_for(route.prefix()).find(|it| it.node == self.settings.name);
            own.is_some_and(Offer::is_usable)
        };
        let routes: BTreeMap<_, _> =
            self.routes().filter(is_up).map(|route| (route.prefix(), *route)).collect();
        (routes.values().copied().collect(), routes.into_keys().collect())
    }
}
