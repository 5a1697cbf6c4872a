//! The daemon's state machine. It does no I/O and reads no clock: the event loop of `weft-router` passes in events and
//! carries out the outputs.
//!
//! It consists of parts that own their state. Each one is a state machine with outputs of its own, and knows the parts
//! above it in this table at most:
//!
//! | part | content |
//! |---|---|
//! | `mesh` | gossip and the address ring; the links to peers, and their paths |
//! | `pods` | the interfaces and addresses of Pods |
//! | `policy` | shared objects, and the enforcement of policies |
//! | `networks` | networks outside the mesh, and exits |
//! | `kubernetes` | API mode: policies, Pods and Nodes from the Kubernetes API |
//! | `membership` | removals, merges and resets; the statements of the authority |
//! | `catch_up` | the time between the start and the arrival of the mesh's records |
//! | `copies` | data directories that were copied or moved |
//! | `saving` | the journal, and replies that wait for it |
//! | `traffic` | the regular check of the traffic with each peer |
//! | `drops` | steady drops in the data plane |
//! | `health` | the report of this node's readiness and problems to the mesh |
//!
//! `packet` only reads the parts. The [`Engine`] passes events between them in [`Engine::settle`]. After one or more
//! events, the event loop must call `settle` first, then check [`Engine::take_tables_changed`], collect all outputs
//! from [`Engine::poll_output`], and call [`Engine::handle_timeout`] at the time that [`Engine::poll_timeout`] returns,
//! and [`Engine::check_traffic`] at [`Engine::traffic_due`].
//!
//! A reply or a gossip message can depend on data that must be on disk first. The engine returns it only after the
//! event loop has confirmed the corresponding [`Output::Save`].

// The tests compile a file of the daemon, which uses this name.
#[cfg(test)]
extern crate self as weft_engine;

mod calls;
mod catch_up;
mod confirm;
mod copies;
mod drops;
mod errors;
mod health;
mod kernel_paths;
mod kubernetes;
mod link;
mod local;
mod membership;
mod mesh;
mod names;
mod naming;
mod networks;
mod orders;
mod output;
mod packet;
mod pods;
mod policy;
mod readiness;
mod saved;
mod saving;
mod settings;
mod settle;
mod status;
mod tables;
#[cfg(test)]
mod tests;
mod traffic;
mod upgrade;

use std::collections::VecDeque;
use std::sync::Arc;

use ipnet::IpNet;
use tracing::warn;
use weft_api::attach::Attachment;
use weft_api::container::KeptAddress;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_crypto::{Identity, PeerName};
use weft_desired::host::{HostEvent, HostProblems, PodPorts};
use weft_desired::networks::NetworkState;
use weft_desired::policy::Basis;
use weft_gossip::ipam::RingRoute;
use weft_gossip::{Node, RestoreError, Saved, Time, Trust};

use catch_up::CatchUp;
use confirm::Confirmation;
pub use confirm::Scope;
use copies::Copies;
pub use drops::DropCounter;
use drops::SteadyDrops;
use health::Health;
pub use kubernetes::{ApiMode, SavedKubernetes};
pub use link::{
    CloseCode, LinkId, count_targets, host_at, is_virtual, stream_address, stream_at,
    virtual_address,
};
use membership::Membership;
pub use membership::tokens::{describe_token, reusable_tokens, token_members};
pub use membership::{SavedMembership, plan_orders, reset_notes, statement_log};
pub use mesh::{
    Fault, LinkDecision, LinkInfo, Mesh, PeerLink, PeerPaths, Presence, SavedClaims, SharedSettings,
};
pub use names::{Directory, distant_names, pod_names};
pub use naming::resolve;
pub use networks::{ExitQueries, Forwarding, Gateways, Networks, SavedNetworks};
pub use output::{Caller, Knock, Output, Reset, ResetCause};
pub use packet::{FirstPacket, Sender};
pub use pods::{HostAtStart, Pods, list_connected_pods, read_attachments, released_reason};
pub use policy::Policy;
pub use saved::{Kind, Machine, Place, SavedPeers, SavedStart, SavedTargets};
use saving::Saving;
pub use settings::CALLERS_TIME;
pub use settings::{KubernetesSettings, Listening, NodeTraffic, Settings};
pub use tables::{PlannedLink, TablePlan};
use traffic::Traffic;
pub use traffic::{KernelTraffic, LinkTraffic, TrafficCounters};

/// The state that was on disk at the start.
#[derive(Debug, Default)]
pub struct Restored {
    /// The state of the gossip node; `None` at the first start.
    pub gossip: Option<Saved>,
    /// The Pods' interfaces.
    pub attachments: Vec<Attachment>,
    /// The addresses that Pods which have ended get back.
    pub kept: Vec<KeptAddress>,
    /// The targets.
    pub targets: Option<SavedTargets>,
    /// The routes of `weft route add`.
    pub networks: SavedNetworks,
    /// The last known addresses of other members.
    pub peers: SavedPeers,
    /// The results of testing members' addresses in the host's LANs.
    pub claims: SavedClaims,
    /// The shared objects that a reset has kept.
    pub inheritance: Option<weft_gossip::Inheritance>,
    /// The policies, namespaces and Pods that other nodes published.
    pub peer_records: Saved,
    /// The cached state of the Kubernetes API. It is ignored outside of API mode.
    pub kubernetes: Option<SavedKubernetes>,
    /// Set if the data directory was last used on another machine.
    pub moved: Option<SavedStart>,
    /// The host, unless the data directory may have been used elsewhere since its last start here.
    pub host: Option<HostAtStart>,
    /// The length of the journal, in bytes.
    pub journal_bytes: u64,
}

/// The state machine of one node.
pub struct Engine {
    settings: Arc<Settings>,
    /// Gossip, the address ring, links and paths.
    pub mesh: Mesh,
    membership: Membership,
    catch_up: CatchUp,
    copies: Copies,
    /// The interfaces and addresses of Pods.
    pub pods: Pods,
    /// Shared objects, and the policies in force.
    pub policy: Policy,
    /// The networks outside the mesh.
    pub networks: Networks,
    /// The state of API mode; `None` outside of it.
    pub kubernetes: Option<ApiMode>,
    saving: Saving,
    traffic: Traffic,
    drops: SteadyDrops,
    health: Health,
    confirmations: Vec<Confirmation>,
    /// The error that stopped the data plane, if it has stopped.
    data_failure: Option<Diagnosis>,
    /// A warning about a route of the host that overlaps the mesh's ranges.
    route_conflict: Option<Diagnosis>,
    host_problems: HostProblems,
    /// Whether the last [`PodPorts`] allowed connecting the ports; `None` if the ports have changed since.
    may_connect_ports: Option<bool>,
    /// Whether the kernel has the policies of an earlier daemon.
    inherits_policies: bool,
    /// Whether Pods have outlasted their rules, and this daemon has not yet tried to restore them.
    is_flushed: bool,
    /// The newest [`Output::Host`], which is held back until the first rules have a result, because a host with an
    /// address forwards packets into the mesh.
    held_host_state: Option<Output>,
    service_problems: Vec<Problem>,
    tables_changed: bool,
    outputs: VecDeque<Output>,
}

impl Engine {
    /// Creates the engine from the saved state.
    ///
    /// # Errors
    /// The saved state of the gossip node is unusable.
    pub fn new(
        settings: Settings,
        gossip: weft_gossip::Config,
        identity: Arc<Identity>,
        seed: [u8; 32],
        restored: Restored,
        now: Time,
    ) -> Result<Self, RestoreError> {
        let settings = Arc::new(settings);
        let mut node = Node::new(gossip, identity, seed, restored.gossip.as_ref(), now)?;
        if settings.kubernetes.is_some() {
            // The node must not vote on a new ring before the first list of Nodes shows how many nodes there are.
            node.set_targets(None, now);
        }
        node.set_ephemeral(settings.ephemeral, now);
        if let Some(time) = settings.callers_time.filter(|_| settings.kubernetes.is_none()) {
            node.expect_callers(now + time);
        }
        let is_new =
            restored.gossip.is_none() || restored.targets.as_ref().is_some_and(|it| it.is_new);
        let host = restored.host.as_ref();
        let snapshots = restored.gossip.iter().chain([&restored.peer_records]);
        let checkpoint = snapshots.map(|saved| saved.snapshot.len() as u64).sum();
        let mut engine = Self {
            membership: Membership::default(),
            copies: Copies::new(restored.moved, now),
            pods: Pods::new(
                settings.clone(),
                restored.attachments,
                restored.kept,
                host,
                &mut node,
                now,
            ),
            policy: Policy::new(&settings, &restored.peer_records, &mut node, now),
            networks: Networks::new(settings.clone(), restored.networks, host, &node, now),
            catch_up: CatchUp::new(&mut node, is_new, !restored.peers.is_empty(), now),
            kubernetes: ApiMode::new(
                &settings,
                restored.kubernetes,
                restored.gossip.is_some() && node.knows_ring(),
                now,
            ),
            saving: Saving::new(restored.journal_bytes, checkpoint),
            traffic: Traffic::default(),
            drops: SteadyDrops::default(),
            health: Health::default(),
            confirmations: Vec::new(),
            data_failure: None,
            route_conflict: None,
            host_problems: HostProblems::default(),
            may_connect_ports: None,
            inherits_policies: host.is_some_and(|it| it.has_policies),
            is_flushed: host.is_some_and(|it| !it.has_policies && !it.is_new_bridge),
            held_host_state: None,
            service_problems: Vec::new(),
            tables_changed: true,
            outputs: VecDeque::new(),
            mesh: Mesh::new(settings.clone(), node, restored.peers, seed),
            settings,
        };
        let targets = match restored.targets {
            Some(saved) if saved.launch == engine.settings.launch_peers => {
                engine.mesh.vacated = saved.vacated;
                saved.targets
            }
            _ => engine.settings.launch_peers.clone(),
        };
        engine.mesh.claims = restored.claims;
        if let Some(inheritance) = restored.inheritance {
            engine.mesh.node.inherit(inheritance, now);
        }
        engine.mesh.set_targets(targets, now);
        engine.save_targets();
        engine.mesh.update_candidates(now);
        engine.settle(now);
        Ok(engine)
    }

    /// Returns the next output. Outputs must be carried out in this order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which [`Engine::handle_timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.mesh.poll_timeout(),
            self.catch_up.poll_timeout(),
            self.networks.poll_timeout(),
            self.copies.poll_timeout(),
            self.pods.poll_timeout(),
            self.kubernetes.as_ref().and_then(ApiMode::poll_timeout),
            self.membership.poll_timeout(),
            self.confirmations.iter().map(|it| it.deadline).min(),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Handles everything that is due at `now`.
    pub fn handle_timeout(&mut self, now: Time) {
        self.mesh.handle_timeout(now);
        self.pods.handle_timeout(&mut self.mesh.node, now);
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.handle_timeout(&mut self.mesh.node, now);
        }
    }

    /// Returns the time at which [`Engine::check_traffic`] is due.
    pub fn traffic_due(&self) -> Time {
        self.traffic.due()
    }

    /// Reads the counters of the traffic, and updates paths and links accordingly.
    pub fn check_traffic(&mut self, counters: &dyn TrafficCounters, now: Time) {
        self.traffic.check(&mut self.mesh, counters, now);
        self.drops.check(|| counters.drops(), now);
        if self.policy.names_members() && self.mesh.test_claims(now) {
            self.policy.handle_members_changed();
        }
        self.check_health(now);
    }

    /// Sets the time of day, in milliseconds since the Unix epoch.
    pub fn set_clock(&mut self, millis: u64, now: Time) {
        self.membership.set_unix_time(millis / 1000);
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.set_unix_time(millis / 1000);
        }
        self.mesh.node.set_clock(millis, now);
    }

    /// Handles the completion of all writes of a kind up to this token.
    pub fn handle_saved(&mut self, kind: Kind, token: u64, now: Time) {
        self.saving.handle_saved(kind, token, &mut self.mesh.node, now);
        match kind {
            Kind::Attachments => self.pods.handle_saved(token),
            Kind::Networks => self.networks.handle_saved(token),
            _ => {}
        }
    }

    /// Handles a failed write. It is retried until it succeeds.
    pub fn handle_save_failed(&mut self, kind: Kind, why: &str, now: Time) {
        let body = self.saving.handle_save_failed(kind, why);
        if kind.in_journal() {
            self.pods.handle_save_failed(&body, &mut self.mesh.node, now);
        } else if kind == Kind::Networks {
            self.networks.handle_save_failed(&body);
        }
    }

    /// Returns the current trust if it has changed since the last call.
    pub fn take_trust(&mut self) -> Option<Trust> {
        self.membership.take_trust(&self.mesh.node)
    }

    /// Returns whether rules and names stay as they are, because records are about to arrive.
    pub fn keeps_rules(&self) -> bool {
        self.catch_up.basis() == Basis::Provisional && self.policy.last_order() > 0
    }

    /// Returns the routes that the host needs, if they have changed since the last call.
    pub fn take_networks(&mut self) -> Option<Arc<NetworkState>> {
        self.networks.take_state(self.keeps_rules())
    }

    /// Handles events from the Kubernetes API.
    pub fn handle_kubernetes(
        &mut self,
        events: impl IntoIterator<Item = weft_desired::kubernetes::Event>,
        now: Time,
    ) {
        if let Some(kubernetes) = &mut self.kubernetes {
            let attachments = self.pods.with_prepared();
            kubernetes.handle_events(events, attachments, &mut self.mesh.connector, now);
        }
    }

    /// Returns the changed records of other nodes that are not on disk. Call this last, because the daemon is about to
    /// stop.
    pub fn unsaved_peer_records(&mut self) -> Option<Vec<u8>> {
        self.mesh.node.unsaved_peer_records()
    }

    /// Returns whether the forwarding tables must be built again, and resets this flag.
    pub fn take_tables_changed(&mut self) -> bool {
        std::mem::take(&mut self.tables_changed) | self.mesh.take_tables_changed()
    }

    /// Returns the ports of the Pods if they have changed since the last call. Pass them to the host before any output.
    pub fn take_ports(&mut self) -> Option<PodPorts> {
        let may_connect = self.policy.is_enforcing();
        let has_changed = self.may_connect_ports.replace(may_connect) != Some(may_connect);
        has_changed.then(|| PodPorts { ports: self.pods.ports(), may_connect })
    }

    /// Handles a report about the host.
    pub fn handle_host(&mut self, event: HostEvent, now: Time) {
        match event {
            HostEvent::Configured { token, result } => {
                self.pods.handle_host(token, result);
                self.networks.invalidate();
            }
            HostEvent::Disconnected { token, result } => {
                self.pods.handle_disconnected(token, result)
            }
            HostEvent::Ports(news) => self.tables_changed |= self.pods.handle_ports(news, now),
            HostEvent::Flows(flows) => self.networks.handle_flows(flows, now),
            HostEvent::Checked(results) => self.networks.handle_checked(results, now),
            HostEvent::Problems(problems) => {
                if let Some(why) = &problems.failure
                    && problems.failure != self.host_problems.failure
                {
                    warn!("{why}");
                }
                self.host_problems = problems;
            }
            HostEvent::RouteConflict(conflict) => {
                conflict.iter().for_each(|text| warn!("{text}"));
                self.route_conflict = conflict;
            }
            HostEvent::KernelFailures(failures) => self.mesh.handle_kernel_failures(failures),
            HostEvent::KernelUse(peers) => {
                peers.into_iter().for_each(|peer| self.mesh.handle_kernel_use(peer, now))
            }
        }
    }

    /// Returns the owner of each address range.
    pub fn routes(&self) -> Vec<RingRoute> {
        self.mesh.node.routes()
    }

    /// Returns the name of this node.
    pub fn name(&self) -> PeerName {
        self.settings.name
    }

    /// Returns the address ranges of the mesh.
    pub fn ranges(&self) -> &[IpNet] {
        &self.settings.ranges
    }
}
