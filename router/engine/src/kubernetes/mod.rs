//! API mode: the node takes policies, namespaces, the labels of its Pods and the list of nodes from the Kubernetes API.
//!
//! | module | content |
//! |---|---|
//! | `cache` | the last known namespaces, policies and Pods of this node, and their form on disk |
//! | `watches` | the state of the watches of the API |
//! | `nodes` | the cluster's Nodes: as targets, and as voters on a new ring |
//! | `hosts` | their hosts, as policies know them |
//! | `policies` | policies and namespaces for the policy engine |
//! | `mirror` | their copies for members outside the cluster |
//! | `pods` | labels and ports of attached Pods |
//! | `old_pods` | the Pods of the network from which the cluster moves |
//! | `attach_queue` | requests for addresses that wait for data from the API |
//! | `deleted_nodes` | removal of nodes from the ring after their Node was deleted |
//! | `origin` | state of another cluster, or of a node that was removed |
//! | `isolation` | whether this node is cut off from the others |
//! | `node_status` | the status of this node in the API |
//! | `status` | status, warnings and metrics |
//!
//! The event loop passes in [`weft_desired::kubernetes::Event`]s and publishes each [`super::Output::Kubernetes`]. The last
//! known state stays in force until an update arrives, so an unreachable API server changes nothing here.

mod attach_queue;
mod cache;
mod deleted_nodes;
mod hosts;
mod isolation;
mod mirror;
mod node_status;
mod nodes;
mod old_pods;
mod origin;
mod pods;
mod policies;
mod status;
mod watches;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tracing::info;
use weft_api::attach::Attachment;
use weft_desired::kubernetes::{ClusterRanges, Event, Resource};
use weft_gossip::{Connector, DiskWrite, Node, Time};

use super::output::Output;
use super::policy::parse::PolicySet;
use super::settings::{KubernetesSettings, Settings};
use crate::saved::{Kind, to_json};
use attach_queue::AttachQueue;
pub use cache::SavedKubernetes;
use cache::{Cache, POLICY_RESOURCES};
use deleted_nodes::NodePeers;
use isolation::Isolation;
use mirror::Mirror;
use node_status::NodeStatus;
use nodes::Nodes;
use origin::{StateOrigin, VerifiedOrigin};
use policies::PolicyWarnings;
use watches::{WatchState, Watches};

/// The delay before changes are written to disk. Objects often change together. If
/// a crash loses changes, the API delivers them again.
const SAVE_DELAY: Duration = Duration::from_secs(2);

/// The state of API mode.
pub struct ApiMode {
    node_settings: Arc<Settings>,
    settings: KubernetesSettings,
    cache: Cache,
    watches: Watches,
    nodes: Nodes,
    cluster_ranges: ClusterRanges,
    origin: StateOrigin,
    isolation: Isolation,
    node_peers: NodePeers,
    attach_queue: AttachQueue,
    node_status: NodeStatus,
    policy_warnings: PolicyWarnings,
    mirror: Mirror,
    /// The error of the last status update, until it is published.
    publish_error: Option<String>,
    /// The time at which changes are written to disk, if there are any.
    save_at: Option<Time>,
    /// The number of the last whole state on disk, and its origin if this run has written it.
    saved: (u64, Option<VerifiedOrigin>),
    /// The time of day in seconds since the Unix epoch; 0 until it is first set.
    unix_time: u64,
    /// Whether policies or Pods have changed since the last [`ApiMode::take_changed`].
    changed: bool,
    outputs: VecDeque<Output>,
}

impl ApiMode {
    /// Returns `None` outside of API mode.
    pub(super) fn new(
        node_settings: &Arc<Settings>,
        saved: Option<SavedKubernetes>,
        has_ring: bool,
        now: Time,
    ) -> Option<Self> {
        let mut saved = saved.unwrap_or_default();
        let node_peers = NodePeers::restored(&saved.peers);
        let nodes = Nodes::restored(&mut saved);
        let verified = VerifiedOrigin {
            cluster: saved.cluster().map(str::to_owned),
            pod: saved.home.pod.take(),
        };
        Some(Self {
            settings: node_settings.kubernetes.clone()?,
            node_settings: node_settings.clone(),
            node_peers,
            saved: (saved.serial, None),
            cache: Cache::restored(saved),
            watches: Watches::new(now),
            nodes,
            cluster_ranges: ClusterRanges::default(),
            origin: StateOrigin::new(verified, has_ring),
            isolation: Isolation::default(),
            attach_queue: AttachQueue::default(),
            node_status: NodeStatus::default(),
            policy_warnings: PolicyWarnings::default(),
            mirror: Mirror::default(),
            publish_error: None,
            save_at: None,
            unix_time: 0,
            changed: node_settings.kubernetes.as_ref().is_some_and(|it| !it.old_ranges.is_empty()),
            outputs: VecDeque::new(),
        })
    }

    /// Returns whether the policies of the cluster are known, from the API or from the disk. Until they are, the rules
    /// in the kernel stay as they are.
    pub(super) fn knows_policies(&self) -> bool {
        self.cache.is_complete() && !self.lacks_nodes()
    }

    /// Returns whether the API has listed all objects since the start.
    pub(super) fn is_synced(&self) -> bool {
        Resource::ALL.into_iter().all(|resource| self.watches.is_listed(resource))
    }

    /// Returns the namespaces and policies from the API, which replace those from gossip.
    pub(super) fn policy_set(&self) -> &PolicySet {
        &self.cache.policy_set
    }

    /// Sets the time of day, in seconds since the Unix epoch.
    pub(super) fn set_unix_time(&mut self, seconds: u64) {
        if self.unix_time == 0 {
            self.watches.set_start_time(seconds);
        }
        self.unix_time = seconds;
    }

    /// Handles events from the API server, in their order. `attachments` are those of this node.
    pub(super) fn handle_events<'a>(
        &mut self,
        events: impl IntoIterator<Item = Event>,
        attachments: impl Iterator<Item = &'a Attachment>,
        connector: &mut Connector,
        now: Time,
    ) {
        let (seconds, mut changed) = (self.unix_time, BTreeSet::new());
        for event in events {
            match event {
                Event::Nodes(nodes) => {
                    self.watches.listed(Resource::Nodes, seconds, now);
                    self.handle_nodes(nodes, connector, now);
                    self.changed |= self.is_moving();
                }
                Event::Listed(resource, objects) => {
                    let (kind, count) = (resource.as_str(), objects.len());
                    info!(kind, count, "received a list from the Kubernetes API");
                    self.watches.listed(resource, seconds, now);
                    self.cache.replace_all(resource, objects);
                    changed.insert(resource);
                }
                Event::Applied(resource, object) => {
                    changed.extend(self.cache.apply(resource, object).then_some(resource));
                }
                Event::Deleted(resource, id) => {
                    self.cache.delete(resource, &id);
                    changed.insert(resource);
                }
                Event::Ranges(ranges) => {
                    self.handle_api_ports(&ranges.api_ports, now);
                    self.cluster_ranges = ranges;
                    self.nodes.is_view_known = false;
                }
                Event::Watching(resource) => {
                    self.watches.set(resource, WatchState::Watching, seconds, now)
                }
                Event::Failing { resource, why, answered } => {
                    self.watches.set(resource, WatchState::Failing { why, answered }, seconds, now);
                }
                Event::PublishError(publish_error) => self.publish_error = publish_error,
            }
        }
        // The consequences are handled once for all events.
        self.invalidate_mirror(now);
        if POLICY_RESOURCES.iter().any(|it| changed.contains(it)) {
            self.cache.update_policy_set();
            self.update_selectable(now);
            self.policy_warnings.update(&self.cache, now);
        }
        if changed.contains(&Resource::Pods) {
            self.nodes.is_view_known &= !self.is_moving();
            // A deleted Pod is kept while it is attached.
            let attached: Vec<_> = attachments.collect();
            self.cache.remove_unused_pods(|key, pod| {
                attached.iter().any(|attachment| pod.matches(key, attachment))
            });
        }
        if changed.iter().any(|resource| *resource != Resource::Nodes) {
            self.save_later(now);
            self.changed = true;
        }
    }

    /// Returns whether policies or the data of Pods have changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timers = [
            self.save_at,
            self.attach_queue.poll_timeout(),
            self.node_peers.poll_timeout(),
            self.policy_warnings.poll_timeout(),
            self.mirror.poll_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, node: &mut Node, now: Time) {
        self.check_deleted_nodes(node, now);
        self.publish_policy_warnings(node, now);
        if self.save_at.is_some_and(|at| at <= now) {
            let is_whole = !self.cache.has_few_changes()
                || self.saved.1.as_ref() != Some(&self.origin.verified);
            let kind = if is_whole { Kind::Kubernetes } else { Kind::KubernetesChanges };
            let what = DiskWrite::Snapshot(self.save(is_whole));
            self.outputs.push_back(Output::Save { kind, token: 0, what });
        }
    }

    fn save_later(&mut self, now: Time) {
        self.save_at.get_or_insert(now + SAVE_DELAY);
    }

    /// Returns the whole state of the API, unless one file has it already. Earlier releases read only that.
    pub fn unsaved_state(&mut self) -> Option<Vec<u8>> {
        (self.save_at.is_some() || !self.cache.replaced.is_empty()).then(|| self.save(true))
    }

    fn save(&mut self, is_whole: bool) -> Vec<u8> {
        self.save_at = None;
        if is_whole {
            self.saved = (
                self.saved.0.max(self.unix_time).wrapping_add(1),
                Some(self.origin.verified.clone()),
            );
        }
        let mut saved = self.cache.saved(is_whole);
        saved.serial = self.saved.0;
        saved.peers = self.node_peers.saved();
        self.nodes.save(&mut saved);
        saved.home = self.origin.verified.clone();
        to_json(&saved)
    }
}
