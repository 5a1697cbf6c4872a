//! The daemon's state machine. It does no I/O and reads no clock: the event loop (`daemon::run`) passes in events and
//! carries out the outputs.
//!
//! It consists of parts that own their state. Each one is a state machine with outputs of its own, and knows the parts
//! above it in this table at most:
//!
//! | part | content |
//! |---|---|
//! | `node`, `connector` | gossip and the address ring; the choice of the peers to dial |
//! | `peers`, `paths` | the links to connected peers, and their paths |
//! | `neighbourhood` | which nodes this one is connected to, and for what |
//! | [`pods`] | the interfaces and addresses of Pods |
//! | [`policy`] | shared objects, and the enforcement of policies |
//! | [`kubernetes`] | API mode: policies, Pods and Nodes from the Kubernetes API |
//!
//! The [`Engine`] passes events between them in [`Engine::settle`]. After one or more events, the event loop must call
//! this first, then check [`Engine::take_tables_changed`], collect all outputs from [`Engine::poll_output`], and call
//! [`Engine::handle_timeout`] at the time that [`Engine::poll_timeout`] returns.
//!
//! A reply or a gossip message can depend on data that must be on disk first. The engine returns it only after the
//! event loop has confirmed the corresponding [`Output::Save`].

mod copies;
mod growth;
mod kubernetes;
mod members;
mod merge;
mod names;
mod neighbours;
mod nodes;
mod orders;
mod output;
mod paths;
mod peers;
mod ping;
mod pods;
mod policy;
mod quarantine;
mod rejoin;
mod removal;
mod reset;
mod saving;
mod settings;
mod status;
#[cfg(test)]
mod tests;

use std::cell::LazyCell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tracing::{debug, info, warn};
use weft_api::attach::{AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::peers::TargetsReply;
use weft_api::policy::StoredObject;
use weft_crypto::{Identity, PeerName};
use weft_dataplane::{Mac, PeerGroups};
use weft_gossip::ipam::Route;
use weft_gossip::{Connector, ConnectorConfig, Event, Groups, Node, RestoreError, Saved, Time};

use super::host::KernelFailures;
use super::links::LinkId;
use super::machine::SavedStart;
use super::store::{Kind, SavedPeers, SavedTargets};
use copies::Copies;
pub(super) use kubernetes::{ApiMode, SavedKubernetes};
pub(super) use members::SavedMembership;
use neighbours::Neighbourhood;
use nodes::Reachability;
use output::HeldReply;
pub(super) use output::{Caller, Output, Reset, ResetCause};
use paths::Paths;
pub(super) use paths::TRAFFIC_INTERVAL;
pub(super) use peers::{LinkDecision, LinkInfo, PeerLink};
use peers::{OverLimit, Peers};
use ping::Pings;
use pods::{ATTACH_DEADLINE, AttachCall, Pods};
pub(super) use pods::{list_connected_pods, read_attachments, released_reason};
use policy::{Policy, check_publishable, local_pod, port};
pub(super) use quarantine::Fault;
use quarantine::Quarantine;
use rejoin::Rejoin;
use reset::PendingReset;
use saving::Saving;
pub(super) use settings::{KubernetesSettings, Settings};

/// The state that was on disk at the start.
#[derive(Debug, Default)]
pub(super) struct Restored {
    pub(super) gossip: Option<Saved>,
    pub(super) attachments: Vec<Attachment>,
    pub(super) targets: Option<SavedTargets>,
    pub(super) peers: SavedPeers,
    pub(super) peer_records: Saved,
    /// The cached state of the Kubernetes API. It is ignored outside of API mode.
    pub(super) kubernetes: Option<SavedKubernetes>,
    /// Warnings about damage on the disk that could be repaired.
    pub(super) notes: Vec<String>,
    /// Set if the data directory was last used on another machine.
    pub(super) moved: Option<SavedStart>,
    /// The length of the journal, in bytes.
    pub(super) journal_bytes: u64,
}

/// The state machine of one node.
pub(super) struct Engine {
    settings: Arc<Settings>,
    pub(super) node: Node,
    connector: Connector,
    peers: Peers,
    neighbourhood: Neighbourhood,
    reachability: Reachability,
    paths: Paths,
    pings: Pings,
    rejoin: Rejoin,
    quarantine: Quarantine,
    copies: Copies,
    pub(super) pods: Pods,
    pub(super) policy: Policy,
    /// The state of API mode; `None` outside of it.
    pub(super) kubernetes: Option<ApiMode>,
    saving: Saving,
    resetting: Option<PendingReset>,
    /// The time of day in seconds since the Unix epoch; 0 until it is first set.
    unix_time: u64,
    /// Whether the trust has changed since [`Engine::take_trust`].
    trust_changed: bool,
    /// The error that stopped the data plane, if it has stopped.
    data_failure: Option<String>,
    /// A warning about a route of the host that overlaps the mesh's ranges.
    route_conflict: Option<String>,
    /// The reasons why kernel paths cannot be used, if a network is trusted.
    kernel_failures: KernelFailures,
    /// The reason why the DNS server does not listen, if it should.
    dns_failure: Option<String>,
    tables_changed: bool,
    outputs: VecDeque<Output>,
}

impl Engine {
    /// Creates the engine from the saved state.
    ///
    /// # Errors
    /// The saved state of the gossip node is unusable.
    pub(super) fn new(
        mut settings: Settings,
        gossip: weft_gossip::Config,
        identity: Arc<Identity>,
        seed: [u8; 32],
        restored: Restored,
        now: Time,
    ) -> Result<Self, RestoreError> {
        settings.warnings.extend(restored.notes);
        let settings = Arc::new(settings);
        let mut node = Node::new(gossip, identity, seed, restored.gossip.as_ref(), now)?;
        if settings.kubernetes.is_some() {
            // The node must not vote on a new ring before the first list of Nodes shows how many nodes there are.
            node.set_targets(None, now);
        }
        let connector = ConnectorConfig { name: settings.name, discovery: settings.discovery };
        let mut engine = Self {
            connector: Connector::new(connector, seed),
            peers: Peers::new(settings.name, settings.conn_limit),
            neighbourhood: Neighbourhood::new(settings.conn_limit, seed),
            reachability: Reachability::default(),
            paths: Paths::new(&settings),
            pings: Pings::default(),
            rejoin: Rejoin::new(restored.peers),
            quarantine: Quarantine::default(),
            copies: Copies::new(restored.moved, now),
            pods: Pods::new(settings.clone(), restored.attachments, &mut node, now),
            policy: Policy::new(settings.clone(), &restored.peer_records, &mut node, now),
            kubernetes: ApiMode::new(&settings, restored.kubernetes, now),
            saving: Saving::new(restored.journal_bytes),
            resetting: None,
            unix_time: 0,
            trust_changed: true,
            data_failure: None,
            route_conflict: None,
            kernel_failures: KernelFailures::default(),
            dns_failure: None,
            tables_changed: true,
            outputs: VecDeque::new(),
            node,
            settings,
        };
        let targets = match restored.targets {
            Some(saved) if saved.launch == engine.settings.launch_peers => saved.targets,
            _ => engine.settings.launch_peers.clone(),
        };
        engine.connector.set_targets(targets, now);
        engine.save_targets();
        engine.update_candidates(now);
        engine.settle(now);
        Ok(engine)
    }

    /// Returns the next output. Outputs must be carried out in this order.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which [`Engine::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.node.poll_timeout(),
            self.connector.poll_timeout(),
            self.neighbourhood.poll_timeout(),
            self.paths.poll_timeout(),
            self.pings.poll_timeout(),
            self.quarantine.poll_timeout(),
            self.copies.poll_timeout(),
            self.rejoin.poll_timeout(),
            self.pods.poll_timeout(),
            self.kubernetes.as_ref().and_then(ApiMode::poll_timeout),
            self.resetting.as_ref().map(PendingReset::poll_timeout),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        // Most timeouts are those of probes. The gossip node's work grows with the mesh.
        if self.node.poll_timeout().is_some_and(|due| due <= now) {
            self.node.handle_timeout(now);
        }
        self.end_quarantines(now);
        self.handle_rejoin_timeout(now);
        self.handle_neighbours_timeout(now);
        self.paths.handle_timeout(self.node.topology(), now);
        self.end_pings(now);
        self.pods.handle_timeout(&mut self.node, now);
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.handle_timeout(&mut self.node, now);
        }
    }

    /// Sets the time of day, in milliseconds since the Unix epoch.
    pub(super) fn set_clock(&mut self, millis: u64, now: Time) {
        self.unix_time = millis / 1000;
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.set_unix_time(self.unix_time);
        }
        self.node.set_clock(millis, now);
    }

    /// Passes events between the parts until none has any left, and collects their outputs. Writes come first.
    pub(super) fn settle(&mut self, now: Time) {
        loop {
            let before = self.outputs.len();
            self.paths.settle(self.node.topology(), now);
            while let Some((peer, event)) = self.paths.poll_event() {
                self.handle_path_event(peer, event, now);
            }
            self.write_node();
            let mut again = self.pods.settle(&mut self.node, now);
            self.policy.settle(&mut self.node, now);
            while let Some(transmit) = self.node.poll_transmit() {
                for link in self.peers.gossip_links(transmit.to) {
                    let bytes = transmit.bytes.clone();
                    self.outputs.push_back(Output::Send { link, bytes });
                }
            }
            again |= self.handle_gossip_events(now);
            again |= self.settle_kubernetes(now);
            again |= self.settle_pods(now);
            again |= self.settle_copies(now);
            again |= self.settle_members(now);
            self.drive_reset(now);
            while let Some(endpoint) = self.connector.poll_dial(now) {
                self.outputs.push_back(Output::Dial(endpoint));
            }
            while let Some(output) = self.poll_part() {
                if let Output::Save { kind, what, .. } = &output {
                    self.saving.note_write(*kind, what);
                }
                self.outputs.push_back(output);
            }
            if !again && !self.paths.is_unsettled() && self.outputs.len() == before {
                self.checkpoint_if_due();
                return;
            }
        }
    }

    fn poll_part(&mut self) -> Option<Output> {
        let output = self.pods.poll_output().or_else(|| self.policy.poll_output());
        output.or_else(|| self.kubernetes.as_mut()?.poll_output())
    }

    /// Passes the events of the gossip node to the other parts. Returns whether there were any.
    fn handle_gossip_events(&mut self, now: Time) -> bool {
        let mut any = false;
        while let Some(event) = self.node.poll_event() {
            any = true;
            match event {
                Event::Allocated { id, result } => {
                    self.pods.handle_allocated(id, result, &mut self.node, now);
                }
                Event::MemberChanged(node) => {
                    if self.reachability.update(&self.node, node, now) {
                        self.neighbourhood.handle_reachable_changed();
                    }
                    self.handle_copies(node, now);
                }
                Event::LinksChanged => self.neighbourhood.handle_links_changed(),
                Event::RoutesChanged | Event::GroupsChanged => self.tables_changed = true,
                Event::TrustChanged => self.handle_trust_changed(now),
                Event::ObjectsChanged => self.policy.handle_objects_changed(&self.node, now),
                Event::PodsChanged => self.policy.handle_pods_changed(&mut self.node),
                Event::ObjectsWritten(id) => self.policy.handle_written(id),
                Event::AddressesRevoked { key, addresses } => {
                    debug!(key, ?addresses, "addresses in use now belong to another node");
                    self.pods.check_addresses();
                }
                Event::Warning(text) => warn!("{text}"),
            }
        }
        any
    }

    /// Passes changes of this node's Pods to the policies and to other nodes. Returns whether there were any.
    fn settle_pods(&mut self, now: Time) -> bool {
        let kubernetes = self.kubernetes.as_mut();
        let data_changed = kubernetes.is_some_and(ApiMode::take_changed);
        let pods_changed = self.pods.take_changed(now);
        self.tables_changed |= pods_changed;
        let name = LazyCell::new(|| self.settings.name.to_string());
        let kubernetes = self.kubernetes.as_ref();
        let pod = |attachment: &Attachment| {
            let known = kubernetes.and_then(|kubernetes| kubernetes.own_pod(attachment, &name));
            known.unwrap_or_else(|| local_pod(attachment, &name))
        };
        if pods_changed || data_changed {
            let keyed = |a: &Attachment| (format!("{}/{}", a.container, a.ifname), pod(a));
            self.policy.publish(self.pods.connected().map(keyed), &mut self.node, now);
        }
        let changed = self.policy.take_changed() | pods_changed | data_changed;
        if changed && kubernetes.is_none_or(ApiMode::knows_policies) {
            let pods = self.pods.connected_or_prepared();
            let ports = self.pods.connected_or_prepared().filter_map(port);
            let policy_set = kubernetes.map(ApiMode::policy_set);
            self.policy.enforce(pods.map(pod).collect(), ports.collect(), policy_set);
        }
        while let Some((caller, reply)) = self.pods.poll_ready() {
            self.policy.reply_when_enforced(caller, reply);
        }
        changed
    }

    /// Reacts to changes elsewhere in API mode, for example of the ring, of reachable peers or of the rules in force.
    /// Returns whether the gossip node may have new outputs.
    fn settle_kubernetes(&mut self, now: Time) -> bool {
        let why_not_serving = self.kubernetes.as_ref().and_then(|_| self.why_not_serving());
        let Some(kubernetes) = &mut self.kubernetes else { return false };
        kubernetes.publish_node_status(&self.node, why_not_serving);
        let mut again = kubernetes.update_target_count(&mut self.node, &self.connector, now);
        for call in kubernetes.retry_attaches(now) {
            self.start_attach(call, now);
            again = true;
        }
        again
    }

    /// Handles events from the Kubernetes API.
    pub(super) fn handle_kubernetes(
        &mut self,
        events: impl IntoIterator<Item = weft_kubernetes::Event>,
        now: Time,
    ) {
        if let Some(kubernetes) = &mut self.kubernetes {
            let attachments = self.pods.with_prepared();
            kubernetes.handle_events(events, attachments, &mut self.connector, now);
        }
    }

    /// Requests addresses for an interface. Repeating the call returns the same addresses.
    pub(super) fn attach(
        &mut self,
        caller: Caller<AttachReply>,
        request: AttachRequest,
        now: Time,
    ) {
        if let Err(body) = check_publishable(&request) {
            self.outputs.push_back(Output::reply(caller, Err(body)));
            return;
        }
        let call = AttachCall { caller, request, deadline: now + ATTACH_DEADLINE };
        if let Some(call) = self.check_copy(call) {
            self.check_and_attach(call, now);
        }
    }

    fn check_and_attach(&mut self, call: AttachCall, now: Time) {
        let call = match &mut self.kubernetes {
            Some(kubernetes) if !self.pods.is_attached(&call) => kubernetes.check_attach(call),
            _ => Some(call),
        };
        if let Some(call) = call {
            self.start_attach(call, now);
        }
    }

    fn start_attach(&mut self, call: AttachCall, now: Time) {
        match self.saving.failure() {
            Some(failure) if !self.pods.is_attached(&call) => {
                let refusal = call.refuse(ErrorCode::NotReady, failure.to_owned());
                self.outputs.push_back(refusal);
            }
            _ => self.pods.attach(call, &mut self.node, now),
        }
    }

    /// Removes the selected attachments, releases their addresses and cancels pending requests for them.
    pub(super) fn detach(
        &mut self,
        caller: Caller<DetachReply>,
        query: &AttachmentQuery,
        now: Time,
    ) {
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.cancel_attaches(query);
        }
        self.cancel_waiting(query);
        self.pods.detach(caller, query, &mut self.node, now);
    }

    /// Returns the changed records of other nodes that are not on disk. Call this last, because the daemon is about to
    /// stop.
    pub(super) fn unsaved_peer_records(&mut self) -> Option<Vec<u8>> {
        self.node.unsaved_peer_records()
    }

    /// Returns the selected attachments, beginning with the host's own.
    pub(super) fn select(&self, query: &AttachmentQuery) -> Vec<Attachment> {
        let selected = self.pods.select(query);
        let Some(kubernetes) = &self.kubernetes else { return selected };
        selected.into_iter().map(|attachment| kubernetes.with_api_data(attachment)).collect()
    }

    /// Returns the rows of `weft policy get`, sorted by kind, namespace and name.
    pub(super) fn object_list(&self, now: Time) -> Vec<StoredObject> {
        match &self.kubernetes {
            Some(kubernetes) => kubernetes.object_list(),
            None => self.policy.object_list(&self.node, now),
        }
    }

    /// Handles a gossip message. An invalid message is counted, and the link stays open.
    pub(super) fn handle_message(&mut self, link: LinkId, bytes: &[u8], now: Time) {
        // A former neighbour may not know yet that this node has chosen others.
        let is_accepted =
            |peer: &PeerName| self.is_neighbour(*peer) && !self.quarantine.is_quarantined(*peer);
        if let Some(peer) = self.peers.peer_of_link(link).filter(is_accepted)
            && let Err(error) = self.node.handle_message(peer, bytes, now)
        {
            self.record_invalid_message(peer, &error, now);
        }
    }

    /// Adds targets, or replaces the existing ones. `targets` must be normalised.
    pub(super) fn connect(
        &mut self,
        caller: Caller<TargetsReply>,
        targets: BTreeSet<String>,
        replace: bool,
        now: Time,
    ) {
        let mut all = if replace { BTreeSet::new() } else { self.connector.targets().clone() };
        all.extend(targets);
        self.change_targets(caller, all, now);
    }

    /// Removes targets. An unknown one is an error, and then nothing changes.
    pub(super) fn forget(
        &mut self,
        caller: Caller<TargetsReply>,
        targets: &BTreeSet<String>,
        now: Time,
    ) {
        if let Some(unknown) = targets.difference(self.connector.targets()).next() {
            let message = format!("{unknown} is no target of this node: see `weft status targets`");
            let refusal = ErrorBody { code: ErrorCode::NotFound, message };
            return self.outputs.push_back(Output::reply(caller, Err(refusal)));
        }
        let all = self.connector.targets() - targets;
        self.change_targets(caller, all, now);
    }

    fn change_targets(
        &mut self,
        caller: Caller<TargetsReply>,
        targets: BTreeSet<String>,
        now: Time,
    ) {
        let reply = TargetsReply { targets: targets.iter().cloned().collect() };
        self.connector.set_targets(targets, now);
        self.save_targets();
        if let Some(reply) = self.saving.targets.wait(HeldReply::new(caller, reply)) {
            self.outputs.push_back(reply.complete(Ok(())));
        }
    }

    fn save_targets(&mut self) {
        let saved = SavedTargets {
            launch: self.settings.launch_peers.clone(),
            targets: self.connector.targets().clone(),
        };
        let token = self.saving.targets.start();
        self.save(Kind::Targets, token, &saved);
    }

    /// Returns whether the forwarding tables must be built again, and resets this flag.
    pub(super) fn take_tables_changed(&mut self) -> bool {
        std::mem::take(&mut self.tables_changed) | self.paths.take_tables_changed()
    }

    /// Returns the owner of each address range.
    pub(super) fn routes(&self) -> Vec<Route> {
        self.node.routes()
    }

    /// Returns the link to each connected peer.
    pub(super) fn links(&self) -> impl Iterator<Item = (PeerName, &PeerLink)> {
        self.peers.iter()
    }

    /// Returns the link to a peer.
    pub(super) fn link_to(&self, peer: PeerName) -> Option<&PeerLink> {
        self.peers.link_to(peer)
    }

    /// Returns the name of this node.
    pub(super) fn name(&self) -> PeerName {
        self.settings.name
    }

    /// Returns the address ranges of the mesh.
    pub(super) fn ranges(&self) -> &[ipnet::IpNet] {
        &self.settings.ranges
    }

    /// Returns the bridge's MAC address. The host's own addresses use it.
    pub(super) fn bridge_mac(&self) -> Mac {
        self.settings.bridge_mac
    }

    /// Returns the broadcast and multicast traffic that a peer receives.
    pub(super) fn groups_of(&self, peer: PeerName) -> PeerGroups {
        match self.node.groups(peer) {
            Groups::NoPods => PeerGroups::NoPods,
            Groups::Joined(groups) => PeerGroups::Joined(groups.iter().copied().collect()),
            Groups::All => PeerGroups::All,
        }
    }

    /// Returns whether this node is ready: it can serve Pods, and in API mode the Kubernetes API has not been
    /// unavailable for too long.
    pub(super) fn ready(&self, now: Time) -> bool {
        let is_overdue = |kubernetes: &ApiMode| kubernetes.is_overdue(now);
        self.why_not_serving().is_none() && !self.kubernetes.as_ref().is_some_and(is_overdue)
    }

    /// Returns the first reason why this node cannot serve Pods, or `None` if it can.
    fn why_not_serving(&self) -> Option<String> {
        if !self.node.ready() {
            return Some(format!("ipam: {}", self.node.ipam_state()));
        }
        if self.kubernetes.as_ref().is_some_and(|kubernetes| !kubernetes.knows_policies()) {
            return Some("the NetworkPolicies of this cluster are not known yet".to_owned());
        }
        let failure = self.data_failure.as_deref().or(self.saving.failure());
        failure.or(self.policy.failure()).or(self.why_listening()).map(str::to_owned)
    }

    /// Returns the number of new connections that exceeded the limit.
    pub(super) fn over_limit(&self) -> OverLimit {
        self.peers.over_limit
    }

    /// Returns the counters of the gossip node.
    pub(super) fn gossip_stats(&self) -> &weft_gossip::Stats {
        self.node.stats()
    }

    fn log_peer(&self, peer: PeerName, message: &str) {
        info!(peer = self.label(peer), "{message}");
    }

    /// Returns a node's name for people: the short name and the nickname, `a1b2c3d4e5(h1)`.
    pub(super) fn label(&self, peer: PeerName) -> String {
        self.node.label(peer)
    }
}
