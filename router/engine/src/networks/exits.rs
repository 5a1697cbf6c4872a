//! Exits: the traffic of some Pods to the Internet leaves through certain nodes.
//!
//! An exit is a shared object, like a policy. So it stays in force when its nodes are gone, and its Pods never fall back to
//! the uplink of their own node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::{Exit, check_prefix};
use weft_crypto::PeerName;
use weft_desired::evidence::internet;
use weft_desired::network::is_public;
use weft_desired::networks::NetworkState;
use weft_policy::Pod;

use super::exit_objects::MAX_EXTRAS;
use super::ranking::{Candidate, Rank, group_of_others};
use super::view::{Forwarding, peer_addresses};
use super::{Networks, prefixes};
use crate::{Mesh, Policy};

/// The destinations that never leave a link: link-local, multicast and broadcast addresses.
const ON_LINK: [&str; 4] = ["169.254.0.0/16", "224.0.0.0/3", "fe80::/10", "ff00::/8"];

/// The other destinations that are not public (RFC 1918, RFC 6598, RFC 4193).
const PRIVATE: [&str; 5] =
    ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];

impl Networks {
    /// Returns the name of the exit that a Pod takes: the first one that selects it.
    pub(crate) fn exit_of(&self, pod: &Pod) -> Option<(&String, &Exit)> {
        self.exits.iter().find(|(_, exit)| {
            exit.namespace.as_ref().is_none_or(|it| *it == pod.namespace)
                && exit.labels.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
        })
    }

    /// Returns the nodes of an exit, in the operator's order.
    pub(super) fn nodes_of(&self, exit: &str) -> &[PeerName] {
        self.exit_nodes.get(exit).map_or(&[], Vec::as_slice)
    }

    /// Returns whether this node is one of any exit.
    pub(super) fn is_exit(&self) -> bool {
        self.exit_nodes.values().flatten().any(|node| *node == self.settings.name)
    }

    /// Returns the nodes of an exit for the family of an address, the best one first.
    pub(super) fn ranked_nodes(&self, exit: &str, family: IpAddr, mesh: &Mesh) -> Vec<Candidate> {
        let candidate = |(priority, &node)| {
            let evidence = self.reach(mesh, node, internet(family)).evidence;
            Candidate {
                node,
                rank: Rank::new(mesh, node, evidence, priority, 0).through_uplink(),
                translates: true,
            }
        };
        let mut all: Vec<_> = (0..).zip(self.nodes_of(exit)).map(candidate).collect();
        all.sort_by_key(|it| it.rank);
        all
    }

    /// Returns the Pods of each exit that has any among these.
    fn users<'a>(&self, pods: impl Iterator<Item = &'a Pod>) -> BTreeMap<&str, BTreeSet<IpAddr>> {
        let mut users = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, pod) in pods.filter_map(|pod| Some((self.exit_of(pod)?.0, pod))) {
            users.entry(name.as_str()).or_default().extend(&pod.addresses);
        }
        users
    }

    /// Adds the next hops of the Pods that take an exit.
    pub(super) fn add_exits(
        &self,
        mesh: &Mesh,
        policy: &Policy,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        state.has_exits = !self.exits.is_empty();
        let local = self.users(policy.own_pods().filter(|_| state.has_exits));
        if local.is_empty() && !self.is_exit() {
            return;
        }
        let direct = self.direct_destinations(mesh, state);
        let private = PRIVATE.iter().filter_map(|it| it.parse().ok());
        state.exit_bypass = prefixes::merged(direct.iter().copied().chain(private));
        let mut common: Option<BTreeSet<IpNet>> = None;
        for (name, pods) in local {
            self.add_users(name, &pods, mesh, forwarding, state);
            let extras = prefixes::without(&self.extras(name).collect::<Vec<_>>(), &direct);
            if !self.nodes_of(name).contains(&self.settings.name) {
                let own = extras.iter().copied().collect();
                common = Some(common.map_or_else(|| BTreeSet::clone(&own), |it| &it & &own));
            }
            state.exit_extras.extend((!extras.is_empty()).then_some((pods, extras)));
        }
        for port in policy.ports().values().filter(|port| !port.prefixes.is_empty()) {
            let has_exit = |pod: &&IpAddr| {
                state.exit_elsewhere.contains(pod) || state.local_exit_users.contains(pod)
            };
            for pod in port.addresses.iter().filter(has_exit) {
                let prefixes =
                    port.prefixes.iter().filter(|prefix| prefix.addr().is_ipv4() == pod.is_ipv4());
                state.exit_prefixes.extend(prefixes.map(|prefix| (*prefix, *pod)));
            }
        }
        state.exit_unguarded = prefixes::without(&state.exit_bypass, &common.unwrap_or_default());
        if self.is_exit() {
            self.add_remote_users(mesh, policy, forwarding, state);
        }
    }

    /// Returns the private networks to which an exit leads.
    fn extras(&self, exit: &str) -> impl Iterator<Item = IpNet> {
        let all = self.exits.get(exit).into_iter().flat_map(|it| &it.also_to).take(MAX_EXTRAS);
        all.copied().filter(|it| check_prefix(*it, &self.settings.ranges).is_ok())
    }

    /// Adds the ways of this node's Pods that take one exit.
    fn add_users(
        &self,
        name: &str,
        pods: &BTreeSet<IpAddr>,
        mesh: &Mesh,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        let (us, nodes) = (self.settings.name, self.nodes_of(name));
        let mut everywhere = Vec::new();
        for range in &self.settings.ranges {
            let addresses =
                || pods.iter().copied().filter(|it| it.is_ipv4() == range.addr().is_ipv4());
            let ranked = self.ranked_nodes(name, range.addr(), mesh);
            if nodes != [us] {
                let place = forwarding.place_of(group_of_others(mesh, &ranked, nodes.to_vec()));
                forwarding.exit_elsewhere.extend(addresses().map(|it| (it, place)));
            }
            if !nodes.contains(&us) {
                state.exit_elsewhere.extend(addresses());
            } else if nodes != [us] {
                let is_replaced = ranked.first().is_some_and(|it| it.node != us);
                state
                    .detours
                    .get_or_insert_default()
                    .exit_users
                    .extend(addresses().filter(|_| is_replaced));
            }
            state.local_exit_users.extend(addresses().filter(|_| nodes.contains(&us)));
            everywhere.extend(ranked);
        }
        everywhere.sort_by_key(|it| it.rank);
        let is_wanted = self.exits.get(name).is_some_and(|it| !it.local_dns);
        if let Some(servers) = self.name_servers(&everywhere, mesh).filter(|_| is_wanted) {
            forwarding.queries.servers.extend(pods.iter().map(|pod| (*pod, servers.clone())));
        }
    }

    /// Returns the DNS servers of these nodes, or `None` if this host must resolve names itself: it is the best of the nodes, or
    /// those that it reaches have no server for that.
    pub(super) fn name_servers(&self, ranked: &[Candidate], mesh: &Mesh) -> Option<Vec<IpAddr>> {
        let alive = || ranked.iter().map(|it| it.node).filter(|node| mesh.is_alive(*node));
        let resolves =
            |node: &PeerName| mesh.link_to(*node).is_none_or(|it| it.settings.resolves_for_exits);
        let is_own =
            alive().find(resolves).map_or(alive().next().is_some(), |it| it == self.settings.name);
        let mut servers = Vec::new();
        for node in alive().filter(resolves).filter(|node| *node != self.settings.name) {
            servers
                .extend(mesh.node.host_addresses(node).first().filter(|it| !servers.contains(*it)));
        }
        (!is_own).then_some(servers)
    }

    /// Adds the Pods of other nodes for which this node is an exit.
    fn add_remote_users(
        &self,
        mesh: &Mesh,
        policy: &Policy,
        forwarding: &mut Forwarding,
        state: &mut NetworkState,
    ) {
        let us = self.settings.name;
        for (name, pods) in self.users(policy.remote_pods()) {
            if !self.nodes_of(name).contains(&us) {
                continue;
            }
            state.remote_exit_users.extend(&pods);
            let owners: BTreeSet<_> =
                pods.iter().filter_map(|it| mesh.node.owner_of(*it)).collect();
            forwarding
                .queries
                .clients
                .extend(owners.into_iter().flat_map(|it| mesh.node.host_addresses(it)));
            let extras =
                prefixes::merged(self.extras(name).filter(|it| mesh.node.may_announce(us, *it)));
            state.exit_extras.extend((!extras.is_empty()).then_some((pods, extras)));
        }
        forwarding.remote_exit_users = match &self.in_force {
            Some(in_force) => &state.remote_exit_users & &in_force.remote_exit_users,
            None if self.inherits_translations => state.remote_exit_users.clone(),
            None => Default::default(),
        };
    }

    /// Returns the destinations that the Pods of this node reach without an exit, even if that names them.
    fn direct_destinations(&self, mesh: &Mesh, state: &NetworkState) -> BTreeSet<IpNet> {
        let mut all: BTreeSet<IpNet> = ON_LINK.iter().filter_map(|it| it.parse().ok()).collect();
        all.extend(self.settings.ranges.iter().chain(state.routes.keys()).chain(&state.lans));
        all.extend(state.gateway_to.iter().flat_map(|it| [it.network, it.prefix()]));
        let host = mesh.network();
        all.extend(host.networks.iter().chain(&host.routed).filter(|it| !is_public(it.addr())));
        // Pods reach the API server and the kubelets at the addresses of their nodes.
        all.extend(peer_addresses(mesh).filter(|_| self.settings.kubernetes.is_some()));
        all.extend(state.nodes.iter().flat_map(|it| &it.others).copied().map(IpNet::from));
        all
    }
}
