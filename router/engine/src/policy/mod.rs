//! NetworkPolicies: the objects that nodes share, the Pods that policies apply to, and the orders to enforce them.
//!
//! | module | content |
//! |---|---|
//! | `objects` | shared policies and namespaces |
//! | `parse` | parses them, also those from the Kubernetes API |
//! | `pods` | the Pods of all nodes, as policies see them |
//! | `own_pods` | those of this node, and their publication |
//! | `hosts` | the addresses by which policies know hosts |
//! | `tiers` | what ClusterNetworkPolicies need of the mesh |
//! | `list` | the rows of `weft status policy` |
//! | `names` | the names and networks that nodes with limited namespaces may give to Pods |
//! | `containers` | refusals and warnings about the networks and labels of containers |
//!
//! The event loop updates the kernel on [`Output::Policy`] and reports the result. The reply for a new Pod waits until
//! the Pod's rules are in force.

mod containers;
pub(super) mod hosts;
mod list;
mod names;
mod objects;
mod own_pods;
pub(super) mod parse;
mod pods;
mod tiers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tracing::warn;
use weft_api::attach::AttachReply;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::{Code, Problem};
use weft_crypto::PeerName;
use weft_desired::networks::NetworkState;
use weft_desired::policy::{Basis, InForce, PolicyEvent, PolicyState, Warnings};
use weft_gossip::{DiskWrite, Feature, Node, Saved, Time};
use weft_layout::Mac;
use weft_policy::nft::{Gateway, Port};
use weft_policy::{Cluster, MeshAddresses, NetworkPolicy, Pod, PodGroup};

use super::confirm::Unfinished;
use super::orders::Orders;
use super::output::{Caller, HeldReply, Output};
use super::settings::Settings;
use crate::errors::not_ready;
use crate::pods::AttachmentKey;
use crate::saved::Kind;
use hosts::HostAddresses;
use objects::Objects;
use own_pods::{OwnPods, PodState};
use parse::PolicySet;
use pods::RemotePods;

/// The policies, and the state of their enforcement.
#[derive(Default)]
pub struct Policy {
    /// The full name of this node.
    node: String,
    /// Whether policies come from the Kubernetes API.
    is_api_mode: bool,
    objects: Objects,
    /// The Pods of other nodes.
    remote_pods: RemotePods,
    /// The Pods on the network from which the cluster moves, of all nodes.
    pub(super) old_pods: Option<PodGroup>,
    /// The hosts that the ordered policies know.
    hosts: Arc<[HostAddresses]>,
    own_pods: OwnPods,
    /// The addresses that the rules for isolated networks and for tiers need; `None` after a change.
    mesh: Option<Arc<MeshAddresses>>,
    ranges: Vec<IpNet>,
    /// The newest state that was ordered to be enforced.
    ordered: Arc<PolicyState>,
    /// The orders, and the replies for new Pods that wait for them.
    orders: Orders<(Caller<AttachReply>, AttachReply)>,
    /// The rules in force; `None` if there are none yet.
    in_force: Option<InForce>,
    /// The rules for networks that are in force, and the rules of each order that has no result yet.
    networks_in_force: Option<Arc<NetworkState>>,
    ordered_networks: Vec<(u64, Arc<NetworkState>)>,
    /// The token of the last order with a result.
    reported: u64,
    /// The error of the last order, if it failed.
    failure: Option<Diagnosis>,
    /// Warnings about other software that changes the rules or drops packets of Pods.
    interference: Warnings,
    /// Whether shared objects or Pods have changed since the last [`Policy::take_changed`].
    changed: bool,
    outputs: VecDeque<Output>,
}

impl Policy {
    /// Restores the saved records of other nodes. If there are none or they are unreadable, gossip delivers the records
    /// again.
    pub(super) fn new(settings: &Settings, records: &Saved, node: &mut Node, now: Time) -> Self {
        let snapshot = Some(&records.snapshot).filter(|snapshot| !snapshot.is_empty());
        let parts: Vec<_> = snapshot.into_iter().chain(&records.appended).collect();
        if let Err(error) = node.restore_peer_records(&parts, now) {
            warn!(
                %error,
                "cannot read the saved policies and Pods of other nodes; gossip restores them"
            );
        }
        let is_api_mode = settings.kubernetes.is_some();
        let (name, ranges) = (settings.name.to_string(), settings.ranges.clone());
        let mut policy = Self { node: name, is_api_mode, ranges, ..Self::default() };
        policy.handle_objects_changed(node, now);
        policy.handle_pods_changed(node);
        policy
    }

    /// Handles a change of shared objects.
    pub(super) fn handle_objects_changed(&mut self, node: &mut Node, now: Time) {
        self.objects.update(node, now);
        if self.objects.has_own_tiers() {
            node.require(Feature::TIERS.level, now);
        }
        self.changed = true;
    }

    /// Handles a change of other nodes' Pods.
    pub(super) fn handle_pods_changed(&mut self, node: &mut Node) {
        while let Some(mut change) = node.poll_pod() {
            if let Some((pod, rights)) = change.pod.as_mut().zip(node.rights_of(change.node)) {
                names::restrict(rights, &mut pod.labels);
            }
            self.remote_pods.apply(change);
        }
        self.changed = true;
    }

    /// Handles a change of the hosts' addresses.
    pub(super) fn handle_hosts_changed(&mut self) {
        self.changed |= self.mesh.take().is_some();
    }

    /// Handles a change of the members, or of their addresses outside the mesh.
    pub(super) fn handle_members_changed(&mut self) {
        self.changed |= self.names_members();
    }

    /// Returns whether shared objects or Pods have changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Applies changes of this node's Pods, and publishes them.
    pub(super) fn update_own<'a>(
        &mut self,
        changes: impl Iterator<Item = (AttachmentKey, PodState<'a>)>,
        node: &mut Node,
        now: Time,
    ) {
        self.changed |= self.own_pods.update(changes, node, now);
    }

    /// Returns whether the ordered state has this gateway.
    pub(super) fn has_gateway(&self, gateway: &Gateway) -> bool {
        self.ordered.gateway == *gateway
    }

    /// Orders the enforcement of the current state if it has changed. In API mode, `policy_set` contains the policies and
    /// namespaces from the API.
    pub(super) fn enforce(
        &mut self,
        gateway: Gateway,
        networks: Arc<NetworkState>,
        further: BTreeSet<IpNet>,
        policy_set: Option<&PolicySet>,
        basis: Basis,
        mesh: &crate::Mesh,
    ) {
        let node = &mesh.node;
        let (pods, ports) = (self.own_pods.pods(), self.own_pods.ports.clone());
        let mut others = self.remote_pods.groups();
        others.extend(self.old_pods.clone());
        let PolicySet { namespaces, policies, mut tiers, hosts } =
            policy_set.unwrap_or(&self.objects.policy_set).clone();
        let standby = &self.own_pods.standby;
        let has_confined = self.remote_pods.has_confined()
            || !standby.is_empty()
            || pods.iter().any(|it| it.is_confined());
        let known = self.mesh.take().filter(|it| {
            it.standby == *standby && it.further == further && self.has_gateway(&gateway)
        });
        self.mesh = (has_confined || !tiers.is_empty()).then(|| {
            known.unwrap_or_else(|| self.mesh_addresses(node, &gateway.addresses, further))
        });
        tiers.mesh = self.mesh.clone().filter(|_| !tiers.is_empty());
        if !self.is_api_mode && tiers.names_nodes() {
            tiers.set_hosts(tiers::member_hosts(mesh, &gateway.addresses));
        }
        let mesh = self.mesh.clone().filter(|_| has_confined);
        let cluster = Cluster { pods, others, namespaces, policies, tiers, mesh };
        self.hosts = hosts;
        let state =
            PolicyState { cluster, node: self.node.clone(), ports, gateway, networks, basis };
        if *self.ordered != state {
            self.ordered = Arc::new(state);
            let (token, state) = (self.orders.start(), self.ordered.clone());
            self.ordered_networks.push((token, state.networks.clone()));
            self.outputs.push_back(Output::Policy { token, state });
        }
    }

    /// Sends the reply for an attached Pod when all previous orders have been carried out.
    pub(super) fn reply_when_enforced(&mut self, caller: Caller<AttachReply>, reply: AttachReply) {
        if let Some((caller, reply)) = self.orders.wait((caller, reply)) {
            self.outputs.push_back(Output::reply(caller, Ok(reply)));
        }
    }

    /// Returns the token of the last order.
    pub(super) fn last_order(&self) -> u64 {
        self.orders.last()
    }

    /// Returns whether any order has had a result.
    pub(super) fn has_result(&self) -> bool {
        self.reported > 0
    }

    /// Checks whether the rules of an order, or of a later one, are in force.
    pub(super) fn check_order(&self, token: u64) -> Result<(), Unfinished> {
        match (self.orders.is_done(token), &self.failure, &self.interference.failure) {
            // The failure of an earlier order says nothing about this one, which may remove its cause.
            (_, Some(why), _) if token <= self.reported => Err(Unfinished::Failed(why.to_string())),
            (false, ..) => {
                Err(Unfinished::Pending("the rules are not in the kernel yet".to_owned()))
            }
            (true, _, Some(why)) => Err(Unfinished::Pending(why.to_string())),
            (true, _, None) => Ok(()),
        }
    }

    /// Handles an event from the policy thread. If an order failed, the old rules stay in force and the thread retries.
    pub fn handle_event(&mut self, event: PolicyEvent) {
        let (token, result) = match event {
            PolicyEvent::Done { token, result } => (token, result),
            PolicyEvent::Watched(warnings) => {
                if let Some(why) = &warnings.failure
                    && self.interference.failure != warnings.failure
                {
                    warn!("{why}");
                }
                self.interference = warnings;
                return;
            }
        };
        // A failed order is tried again, with the same token.
        self.ordered_networks.retain(|(order, _)| *order >= token);
        let (due, failure) = match result {
            Ok(in_force) => {
                self.in_force = Some(in_force);
                self.networks_in_force =
                    self.ordered_networks.first().map(|(_, state)| state.clone());
                (self.orders.finish(token), None)
            }
            Err(why) => (self.orders.fail(token), Some(why)),
        };
        if let Some(why) = &failure
            && self.failure != failure
        {
            warn!("{why}");
        }
        for (caller, reply) in due {
            let result = failure.as_ref().map_or(Ok(reply), |why| Err(not_ready(why.to_string())));
            self.outputs.push_back(Output::reply(caller, result));
        }
        (self.reported, self.failure) = (token, failure);
    }

    /// Requests a write of other nodes' changed records if that is due.
    pub(super) fn settle(&mut self, node: &mut Node, now: Time) {
        self.save_records(node.poll_peer_records(now));
    }

    /// Requests a write of other nodes' records.
    pub(super) fn save_records(&mut self, records: Option<Vec<u8>>) {
        if let Some(bytes) = records {
            let what = DiskWrite::Append(bytes);
            self.outputs.push_back(Output::Save { kind: Kind::PeerRecords, token: 0, what });
        }
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the rules for networks that this daemon has put into the kernel.
    pub(crate) fn networks_in_force(&self) -> Option<&Arc<NetworkState>> {
        self.networks_in_force.as_ref()
    }

    /// Returns the Pods of this node.
    pub(crate) fn own_pods(&self) -> impl Iterator<Item = &Pod> {
        self.own_pods.iter()
    }

    /// Returns the ports of this node's Pods.
    pub(crate) fn ports(&self) -> &BTreeMap<String, Port> {
        &self.own_pods.ports
    }

    /// Returns the MAC address of this node's Pod with an address.
    pub(crate) fn mac_of(&self, address: IpAddr) -> Option<Mac> {
        let port = self.ports().values().find(|port| port.addresses.contains(&address))?;
        Some(Mac::new(port.mac))
    }

    /// Returns the Pods of all other nodes.
    pub(crate) fn remote_pods(&self) -> impl Iterator<Item = &Pod> {
        self.remote_pods.nodes().flat_map(|node| self.remote_pods.of(node))
    }

    /// Returns the other nodes that have Pods.
    pub(crate) fn nodes_with_pods(&self) -> impl Iterator<Item = PeerName> {
        self.remote_pods.nodes()
    }

    /// Returns the addresses of another node's Pods.
    pub(crate) fn addresses_of(&self, node: PeerName) -> impl Iterator<Item = IpAddr> {
        self.remote_pods.of(node).flat_map(|pod| &pod.addresses).copied()
    }

    /// Returns the newest state that was ordered to be enforced.
    pub fn state(&self) -> Arc<PolicyState> {
        self.ordered.clone()
    }

    /// Returns the hosts that the ordered policies know.
    pub(crate) fn hosts(&self) -> &[HostAddresses] {
        &self.hosts
    }

    /// Returns a policy as it would be enforced: the address of a Node also names its host in the mesh.
    pub fn as_enforced(&self, policy: NetworkPolicy) -> NetworkPolicy {
        let mut policy = Arc::new(policy);
        hosts::add_aliases(&mut policy, &self.hosts);
        Arc::unwrap_or_clone(policy)
    }

    /// Returns the part of `weft status` about policies.
    pub(super) fn status(&self) -> weft_api::status::Policy {
        weft_api::status::Policy {
            policies: self.ordered.cluster.policy_count(),
            isolated_pods: self.in_force.map_or(0, |in_force| in_force.isolated_pods),
            enforcing: self.is_enforcing(),
            dropped_by_host: self.interference.firewall.iter().map(Problem::to_string).collect(),
            exposed_to: self.ordered.gateway.exposed_to.clone(),
        }
    }

    /// Returns whether the rules are in force.
    pub(super) fn is_enforcing(&self) -> bool {
        self.in_force.is_some() && self.failure().is_none()
    }

    /// Returns the reason why rules may be missing: the last order, check or repair has failed.
    pub(super) fn failure(&self) -> Option<&Diagnosis> {
        self.interference.failure.as_ref().or(self.failure.as_ref())
    }

    /// Returns warnings for the operator.
    pub(super) fn warnings(&self, node: &Node) -> Vec<Problem> {
        let Warnings { firewall, others, .. } = &self.interference;
        let mut all: Vec<_> = Code::NotEnforced.each(self.failure().cloned()).collect();
        all.extend(others.iter().chain(firewall).cloned());
        all.extend(Code::InvalidPolicy.each(self.objects.faults()));
        all.extend(Code::PolicyIgnored.each(self.ignored_tiers(node)));
        let forbidden = names::warning(node, &self.ordered.cluster.pods);
        all.extend(Code::ForbiddenNamespace.each(forbidden));
        all.extend(self.own_pods.unpublished.iter().map(|key| {
            let cause =
                format!("other nodes do not receive {key}, so their policies do not match it");
            let diagnosis = Diagnosis::new(cause).advise("run fewer Pods on this node");
            Code::PodUnpublished.with(diagnosis.advise("shorten its names and labels"))
        }));
        let shadowed = self.objects.count();
        if shadowed > 0 && self.is_api_mode {
            let cause = Diagnosis::new(format!(
                "{shadowed} objects of `weft policy apply` are not in force here, because this \
                 node takes policies from the Kubernetes API"
            ));
            all.push(Code::InvalidPolicy.with(cause.advise("delete them on a node that does not")));
        }
        all
    }

    /// Returns the reason why packets between Pods do not pass this host, if they do not.
    pub(super) fn blockage(&self) -> Option<&Problem> {
        self.interference.firewall.iter().find(|it| it.is(Code::PodsBlocked))
    }

    /// Returns the notes about connections that the host has dropped.
    pub(crate) fn notes(&self) -> &[Problem] {
        &self.interference.notes
    }
}
