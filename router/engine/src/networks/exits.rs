//! Exits: the traffic of some Pods to the Internet leaves through certain nodes.
//!
//! An exit is a shared object, like a policy. So it stays in force when its nodes are gone, and its Pods never fall back to
//! the uplink of their own node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::error::ErrorBody;
use weft_api::networks::{Exit, ExitRequest};
use weft_api::policy::ChangeReply;
use weft_crypto::PeerName;
use weft_desired::network::is_public;
use weft_desired::networks::NetworkState;
use weft_gossip::{Node, ObjectKey, Time};
use weft_input::{LabelKey, LabelValue, NamespaceName, Subdomain};
use weft_policy::Pod;

use super::view::{Forwarding, Gateways, expected, peer_addresses};
use super::{Networks, prefixes, require_level};
use crate::errors::{conflict, invalid, not_found};
use crate::output::{Caller, Output};
use crate::{Engine, Mesh, Policy, resolve};

/// The kind of the shared objects.
pub(crate) const EXIT_KIND: &str = "Exit";

/// The maximum number of exits, and of the nodes of one. Each Pod is compared with all exits.
const MAX_EXITS: usize = 64;
const MAX_NODES: usize = 8;

/// The destinations that never leave a link: link-local, multicast and broadcast addresses.
const ON_LINK: [&str; 4] = ["169.254.0.0/16", "224.0.0.0/3", "fe80::/10", "ff00::/8"];

/// Returns the exits among the shared objects. One that cannot be read takes no Pod.
pub(super) fn read(node: &Node, now: Time) -> BTreeMap<String, Exit> {
    let objects = node.objects(now).filter(|it| it.key.kind == EXIT_KIND);
    objects.filter_map(|it| Some((it.key.name, serde_json::from_slice(&it.body).ok()?))).collect()
}

/// Returns the nodes of an exit, the preferred one first.
pub(super) fn nodes(exit: &Exit) -> impl Iterator<Item = PeerName> {
    exit.via.iter().take(MAX_NODES).filter_map(|name| name.parse().ok())
}

/// Returns the nodes to which packets go from here: this one if it is among them, or else all that can be reached.
pub(super) fn chosen(exit: &Exit, mesh: &Mesh) -> Vec<PeerName> {
    let us = mesh.node.name();
    let is_own = nodes(exit).any(|node| node == us);
    nodes(exit).filter(|node| if is_own { *node == us } else { mesh.is_alive(*node) }).collect()
}

impl Networks {
    /// Returns the name of the exit that a Pod takes: the first one that selects it.
    pub(crate) fn exit_of(&self, pod: &Pod) -> Option<(&String, &Exit)> {
        self.exits.iter().find(|(_, exit)| {
            exit.namespace.as_ref().is_none_or(|it| *it == pod.namespace)
                && exit.labels.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
        })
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
        if !state.has_exits {
            return;
        }
        let is_here = |exit: &Exit| nodes(exit).any(|node| node == self.settings.name);
        let mut places = BTreeMap::new();
        for (name, exit) in self.exits.iter().filter(|(_, exit)| !is_here(exit)) {
            let group = Gateways {
                chosen: chosen(exit, mesh),
                all: nodes(exit).collect(),
                expected: expected(mesh, nodes(exit)),
            };
            places.insert(name, forwarding.place_of(group));
        }
        for pod in policy.own_pods() {
            match self.exit_of(pod).map(|(name, _)| places.get(name)) {
                Some(Some(place)) => {
                    forwarding.exit_elsewhere.extend(pod.addresses.iter().map(|it| (*it, *place)))
                }
                Some(None) => state.local_exit_users.extend(&pod.addresses),
                None => {}
            }
        }
        state.exit_elsewhere = forwarding.exit_elsewhere.keys().copied().collect();
        if places.len() < self.exits.len() {
            let exits_here = |pod: &&Pod| self.exit_of(pod).is_some_and(|(_, exit)| is_here(exit));
            state.remote_exit_users.extend(addresses(policy.remote_pods().filter(exits_here)));
        }
        forwarding.remote_exit_users = match &self.in_force {
            Some(in_force) => &state.remote_exit_users & &in_force.remote_exit_users,
            None if self.inherits_translations => state.remote_exit_users.clone(),
            None => Default::default(),
        };
        if [&state.exit_elsewhere, &state.local_exit_users, &state.remote_exit_users]
            .iter()
            .any(|pods| !pods.is_empty())
        {
            state.exit_bypass = self.exit_bypass(mesh, state);
        }
    }

    /// Returns the destinations that are not the Internet.
    fn exit_bypass(&self, mesh: &Mesh, state: &NetworkState) -> Vec<IpNet> {
        let mut all: Vec<IpNet> = ON_LINK.iter().filter_map(|it| it.parse().ok()).collect();
        all.extend(self.settings.ranges.iter().chain(state.routes.keys()).chain(&state.lans));
        all.extend(state.gateway_to.iter().flat_map(|it| [it.network, it.prefix()]));
        let host = mesh.network();
        all.extend(host.networks.iter().chain(&host.routed).filter(|it| !is_public(it.addr())));
        // Pods reach the API server and the kubelets at the addresses of their nodes.
        all.extend(peer_addresses(mesh).filter(|_| self.settings.kubernetes.is_some()));
        all.extend(state.nodes.iter().flat_map(|it| &it.others).copied().map(IpNet::from));
        prefixes::merged(all)
    }

    /// Returns the object for a request, with the full names of its nodes.
    fn exit_object(&self, request: &ExitRequest, node: &Node) -> Result<Option<Exit>, ErrorBody> {
        let ExitRequest { name, exit, .. } = request;
        let check = |what: &str, text: &str, outcome: Result<(), String>| {
            outcome.map_err(|why| {
                invalid(format!("{what} \"{:.300}\" {why}", text.escape_debug().to_string()))
            })
        };
        check("the name", name, name.parse::<Subdomain>().map(drop))?;
        if self.cluster.exits.contains_key(name) {
            return Err(conflict(format!(
                "the exit {name} comes from the key `exits` of the ConfigMap: change it there"
            )));
        }
        let Some(exit) = exit else {
            let message = format!("there is no exit {name}: see `weft exit list`");
            let is_known = self.exits.contains_key(name);
            return is_known.then_some(None).ok_or(not_found(message));
        };
        for namespace in exit.namespace.iter() {
            check("the namespace", namespace, namespace.parse::<NamespaceName>().map(drop))?;
        }
        for (key, value) in &exit.labels {
            check("the key", key, key.parse::<LabelKey>().map(drop))?;
            check("the value", value, value.parse::<LabelValue>().map(drop))?;
        }
        if exit.namespace.is_none() && exit.labels.is_empty() {
            return Err(invalid("an exit needs a namespace or a label, which selects its Pods"));
        }
        if !(1..=MAX_NODES).contains(&exit.via.len()) {
            return Err(invalid(format!("an exit has 1 to {MAX_NODES} nodes")));
        }
        if self.exits.len() >= MAX_EXITS && !self.exits.contains_key(name) {
            return Err(invalid(format!("a mesh can have {MAX_EXITS} exits: remove one first")));
        }
        let mut via = Vec::new();
        for text in &exit.via {
            let peer = resolve(node, text)?;
            if !node.is_member(peer) || node.ipam().is_gone(peer) {
                return Err(invalid(format!(
                    "{} has left the mesh: see `weft status nodes`",
                    node.label(peer)
                )));
            }
            via.extend(Some(peer.to_string()).filter(|it| !via.contains(it)));
        }
        Ok(Some(Exit { via, ..exit.clone() }))
    }
}

impl Engine {
    /// Adds, replaces or removes an exit. The reply follows when the change is on disk.
    pub fn change_exit(&mut self, caller: Caller<ChangeReply>, request: &ExitRequest, now: Time) {
        let node = &mut self.mesh.node;
        match self
            .networks
            .exit_object(request, node)
            .and_then(|exit| require_level(node, now).map(|()| exit))
        {
            Ok(exit) => {
                let key = ObjectKey {
                    kind: EXIT_KIND.to_owned(),
                    namespace: String::new(),
                    name: request.name.clone(),
                };
                let body = exit.and_then(|exit| serde_json::to_vec(&exit).ok());
                self.policy.write_other(caller, key, body, request.can_sign, node, now);
            }
            Err(body) => self.outputs.push_back(Output::reply(caller, Err(body))),
        }
    }
}

/// Returns the addresses of Pods.
pub(super) fn addresses<'a>(pods: impl Iterator<Item = &'a Pod>) -> Vec<IpAddr> {
    pods.flat_map(|pod| &pod.addresses).copied().collect()
}
