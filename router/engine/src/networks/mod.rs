//! Networks outside the mesh that nodes and Pods lead to, and exits to the Internet. Decision 43 has the reasons.
//!
//! | module | content |
//! |---|---|
//! | `own` | the announcements of this node, and `weft route add` |
//! | `lingering` | the further addresses of Pods that have ended |
//! | `view` | the next hop for each announced prefix |
//! | `health`, `ranking` | whether this node reaches its networks; the order of gateways and of the nodes of an exit |
//! | `sites` | the traffic between the networks of two gateways |
//! | `exits`, `exit_objects` | the Pods that take an exit; `weft exit add` |
//! | `nodes` | the addresses of the Nodes of Kubernetes |
//! | `cluster` | its Services, and the Pods of the network from which it moves |
//! | `describe`, `warnings` | what operators see of all this |
//! | `prefixes` | subtracts prefixes |
//!
//! Everything is computed again from the records, the shared objects and the paths, whenever one of them may have changed.

mod cluster;
mod describe;
mod exit_objects;
mod exits;
mod extent;
mod health;
mod lingering;
mod nodes;
mod own;
mod prefixes;
mod ranking;
mod sites;
mod view;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::error::ErrorBody;
use weft_api::networks::Exit;
use weft_crypto::PeerName;
use weft_desired::networks::NetworkState;
use weft_gossip::{Feature, Node, Reach, Time};

use crate::errors::not_ready;
use crate::orders::Orders;
use crate::output::{HeldReply, Output};
use crate::{HostAtStart, Mesh, Pods, Policy, Settings};
pub(crate) use exit_objects::exits_naming_heirs;
pub(crate) use nodes::ClusterView;
pub use own::SavedNetworks;
pub use ranking::Gateways;
use view::Offer;
pub use view::{ExitQueries, Forwarding};

/// The state machine of the networks outside the mesh.
pub struct Networks {
    settings: Arc<Settings>,
    saved: SavedNetworks,
    /// The writes of `saved`, and the replies that wait for them.
    writes: Orders<HeldReply>,
    /// The networks of this node's routes that the host reaches.
    reachable: BTreeSet<IpNet>,
    /// The networks of this node, as far as it has any. The mesh may lack the feature level to announce them.
    own: weft_gossip::Networks,
    /// All announcements by their prefixes, the best one first.
    offers: BTreeMap<IpNet, Vec<Offer>>,
    /// The exits by their names.
    exits: BTreeMap<String, Exit>,
    /// The present nodes of each exit, the preferred one first.
    exit_nodes: BTreeMap<String, Vec<PeerName>>,
    watches: health::Watches,
    /// Whether the watches have got news since they were last judged.
    has_evidence: bool,
    /// This node's reports about its networks, and whether the record may still be that of an earlier daemon.
    reports: BTreeMap<IpNet, Reach>,
    must_report: bool,
    cluster: ClusterView,
    /// The peers that the host reaches at the addresses of their Nodes.
    reached: BTreeSet<PeerName>,
    forwarding: Forwarding,
    state: Arc<NetworkState>,
    /// The state that was last requested of the host.
    requested: Option<Arc<NetworkState>>,
    /// The state whose rules this daemon has put into the kernel.
    in_force: Option<Arc<NetworkState>>,
    /// Whether the kernel has the routes of an earlier daemon, and whether it has its translations too.
    inherits_routes: bool,
    inherits_translations: bool,
    /// The further addresses of Pods that have ended, each with the end of its announcement.
    lingering: BTreeMap<IpNet, Time>,
    is_due: bool,
    outputs: VecDeque<Output>,
}

impl Networks {
    pub(crate) fn new(
        settings: Arc<Settings>,
        saved: SavedNetworks,
        host: Option<&HostAtStart>,
        node: &Node,
        now: Time,
    ) -> Self {
        let inherited = host.filter(|it| !it.is_new_bridge);
        let mut networks = Self {
            settings,
            saved,
            writes: Orders::default(),
            reachable: BTreeSet::new(),
            own: weft_gossip::Networks::default(),
            offers: BTreeMap::new(),
            exits: exit_objects::read(node, now),
            exit_nodes: BTreeMap::new(),
            watches: health::Watches::default(),
            has_evidence: false,
            reports: BTreeMap::new(),
            must_report: true,
            cluster: ClusterView::default(),
            reached: BTreeSet::new(),
            forwarding: Forwarding::default(),
            state: Arc::default(),
            requested: None,
            in_force: None,
            inherits_routes: inherited.is_some(),
            inherits_translations: inherited.is_some_and(|it| it.has_translations),
            lingering: BTreeMap::new(),
            is_due: true,
            outputs: VecDeque::new(),
        };
        // The translations must stay until the host's routes have been read.
        networks.reachable =
            networks.routes().filter(|_| inherited.is_some()).map(|it| it.network).collect();
        networks
    }

    /// Notes that announcements, rights, paths, Pods or the host may have changed.
    pub(crate) fn invalidate(&mut self) {
        self.is_due = true;
    }

    /// Returns whether [`Self::update`] has work to do, which may also give the gossip node some.
    pub(crate) fn is_due(&self, policy: &Policy, now: Time) -> bool {
        self.is_stale(policy, now)
            || self.has_evidence
            || self.poll_timeout().is_some_and(|at| at <= now)
    }

    /// Returns the time at which [`Self::update`] is due.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.lingering_end().into_iter().chain(self.watches.poll_timeout()).min()
    }

    fn is_stale(&self, policy: &Policy, now: Time) -> bool {
        self.is_due
            || self.in_force.as_ref().map(Arc::as_ptr)
                != policy.networks_in_force().map(Arc::as_ptr)
            || self.lingering_end().is_some_and(|end| end <= now)
    }

    /// Handles a change of the shared objects.
    pub(crate) fn handle_objects_changed(&mut self, node: &Node, now: Time) {
        self.exits = exit_objects::read(node, now);
        self.exits.extend(self.cluster.exits.clone());
        self.invalidate();
    }

    /// Computes the state again if its inputs have changed. Returns whether the forwarding tables or the host must change.
    pub(crate) fn update(
        &mut self,
        mesh: &mut Mesh,
        pods: &mut Pods,
        policy: &Policy,
        now: Time,
    ) -> bool {
        if !self.is_due(policy, now) {
            return false;
        }
        let is_stale = self.is_stale(policy, now);
        if is_stale {
            self.exit_nodes = self.find_exit_nodes(&mesh.node);
        }
        self.has_evidence = false;
        if !self.judge_health(mesh, now) && !is_stale {
            return false;
        }
        (self.is_due, self.in_force) = (false, policy.networks_in_force().cloned());
        self.announce(mesh, pods, policy, now);
        let isolates = policy.own_pods().any(|pod| pod.isolated_networks().next().is_some());
        if std::mem::replace(&mut self.saved.isolates, isolates) != isolates {
            self.save();
        }
        pods.set_forwarding(self.is_exit() || self.routes().next().is_some(), &mut mesh.node, now);
        self.offers = self.collect_offers(mesh);
        let host = pods.host_attachment().map(|_| self.settings.bridge_mac);
        let (mut forwarding, mut state) =
            (Forwarding::default(), NetworkState { host, ..NetworkState::default() });
        self.add_routes(mesh, policy, &mut forwarding, &mut state);
        self.add_nodes(mesh, pods, &mut forwarding, &mut state);
        self.add_services(policy, &mut state);
        self.add_old_pods(&mut forwarding, &mut state);
        self.add_exits(mesh, policy, &mut forwarding, &mut state);
        self.add_sites(pods, policy, &mut state);
        state.nodes_in_lans = sites::nodes_in_lans(mesh, &state);
        state.watched = self.watched(mesh);
        state.mtu = (!state.watched.is_empty()).then_some(self.settings.mtu);
        if !state.lans.is_empty() || !state.local_exit_users.is_empty() {
            let bridged = pods.connected().filter(|it| it.gateways.is_empty());
            state.without_gateway.extend(bridged.flat_map(|it| &it.ips).map(IpNet::addr));
        }
        // The host's address alone needs no routes or rules.
        if state == (NetworkState { host, ..NetworkState::default() }) {
            state.host = None;
        }
        let has_changed = forwarding != self.forwarding || state != *self.state;
        if has_changed {
            (self.forwarding, self.state) = (forwarding, Arc::new(state));
        }
        has_changed
    }

    /// Returns the next hops for addresses outside the mesh, for the data plane.
    pub fn forwarding(&self) -> &Forwarding {
        &self.forwarding
    }

    /// Returns the routes and rules that the host needs.
    pub fn state(&self) -> &Arc<NetworkState> {
        &self.state
    }

    /// Returns [`Self::state`] if it has changed since the last call. With `keep`, the host keeps any routes that it has.
    pub(crate) fn take_state(&mut self, keep: bool) -> Option<Arc<NetworkState>> {
        if keep && (self.inherits_routes || self.requested.is_some()) {
            return None;
        }
        let before = self.requested.replace(self.state.clone());
        (before != self.requested).then(|| self.state.clone())
    }

    /// Returns whether the host routes an address through the mesh, unless the packet comes from the node's usual port.
    pub fn captures(&self, address: IpAddr) -> bool {
        prefixes::around(address.to_canonical().into())
            .any(|it| self.state.routes.contains_key(&it))
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }
}

/// Starts to use the feature level for networks, unless a member lacks it.
fn require_level(node: &mut Node, now: Time) -> Result<(), ErrorBody> {
    let level = Feature::NETWORKS.level;
    if node.could_use(level, &BTreeSet::new()) && node.require(level, now) {
        return Ok(());
    }
    Err(not_ready(format!("{}; nothing was changed", level_problem(node))))
}

/// Returns the reason why the mesh does not use the feature level for networks.
fn level_problem(node: &Node) -> Diagnosis {
    let Feature { level, release, .. } = Feature::NETWORKS;
    let names = few(node.held_back_by(level).into_iter().map(|it| node.label(it)));
    if names.is_empty() {
        return Diagnosis::new("this node has not reached the others since its start")
            .advise("if it is the first one, start a Pod on it or connect a second node");
    }
    Diagnosis::new(format!("{names} would send these packets out unencrypted"))
        .advise(format!("run Weft {release} or later there, without a lower --feature-level"))
}
