//! The Pods of this node.
//!
//! | module | content |
//! |---|---|
//! | `attachments` | the interfaces of Pods, and their form on disk |
//! | `attach`, `request` | requests for addresses |
//! | `container` | the Pod that a container of Docker or Podman is |
//! | `forms` | an attachment as policies and other nodes see it |
//! | `record` | the networks and aliases of a Pod in its record |
//! | `syntax` | the rules for names, labels and ports |
//! | `change` | changes of labels, names and published ports |
//! | `publish` | the ports of the host that lead to Pods |
//! | `kept` | the addresses of Pods that have ended |
//! | `expose` | the host's own addresses, which are also default gateways of Pods |
//! | `disconnected` | Pods whose addresses were revoked |
//! | `interfaces` | Pods whose interface is gone |
//! | `groups` | the multicast groups that Pods joined |

mod attach;
mod attachments;
mod change;
mod container;
mod disconnected;
mod expose;
pub(crate) mod forms;
mod groups;
mod interfaces;
mod kept;
mod publish;
pub(crate) mod record;
mod request;
mod syntax;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use weft_api::attach::{AttachReply, Attachment, AttachmentQuery, EXPOSED};
use weft_api::container::KeptAddress;
use weft_api::error::ErrorBody;
use weft_api::problem::{Code, Problem};
use weft_forwarding::GroupReports;
use weft_gossip::ipam::RequestId;
use weft_gossip::{DiskWrite, Node, Time};

use super::orders::Orders;
use super::output::{Caller, Output};
use super::settings::Settings;
use crate::saved::Kind;
pub use attachments::read_attachments;
pub(super) use attachments::{AttachmentKey, allocation_key};
use attachments::{Attachments, key_of};
pub(super) use container::{apply_description, is_bookkeeping};
use disconnected::DisconnectedPods;
pub use disconnected::{list_connected_pods, released_reason};
use expose::Exposure;
use groups::JoinedGroups;
pub use interfaces::HostAtStart;
use interfaces::Interfaces;
use kept::KeptAddresses;
pub(super) use request::AttachCall;
use request::{WaitingReply, selects};
pub(super) use syntax::{check_prefixes, check_request, shorten_names};

/// The maximum time that a request for an address may take. It is part of the contract of `attach` and of CNI ADD.
pub(super) const ATTACH_DEADLINE: Duration = Duration::from_secs(30);

/// The maximum number of Pods that get their own warning of one kind. `weft ps` lists all.
const MAX_POD_WARNINGS: usize = 8;

/// The Pods of this node.
pub struct Pods {
    settings: Arc<Settings>,
    attachments: Attachments,
    /// The requests for addresses that the address ring has not answered yet.
    pending: BTreeMap<RequestId, AttachCall>,
    /// The writes of attachments, and the replies that wait for them.
    writes: Orders<WaitingReply>,
    exposure: Exposure,
    disconnected: DisconnectedPods,
    groups: JoinedGroups,
    interfaces: Interfaces,
    kept: KeptAddresses,
    /// The replies that wait for nothing but the Pod's rules.
    ready: VecDeque<(Caller<AttachReply>, AttachReply)>,
    /// Whether any attachment has changed since the last [`Pods::take_changed`].
    changed: bool,
    outputs: VecDeque<Output>,
}

impl Pods {
    pub(super) fn new(
        settings: Arc<Settings>,
        attachments: Vec<Attachment>,
        kept: Vec<KeptAddress>,
        host: Option<&HostAtStart>,
        node: &mut Node,
        now: Time,
    ) -> Self {
        let mut pods = Self {
            settings,
            attachments: Attachments::new(attachments),
            pending: BTreeMap::new(),
            writes: Orders::default(),
            exposure: Exposure::default(),
            disconnected: DisconnectedPods::default(),
            groups: JoinedGroups::new(now),
            interfaces: Interfaces::default(),
            kept: KeptAddresses::new(kept),
            ready: VecDeque::new(),
            changed: true,
            outputs: VecDeque::new(),
        };
        pods.kept.withhold(node);
        pods.restore_interfaces(host, node, now);
        pods.release_orphans(node, now);
        pods.check_addresses();
        pods.disconnect_revoked(node);
        pods.request_disconnect();
        pods.restore_exposure();
        pods
    }

    /// Returns the attachments: the interfaces of Pods, and the host's own if it has addresses.
    pub fn iter(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments.iter()
    }

    /// Returns the attachments of connected Pods.
    pub(super) fn connected(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments.iter().filter(|attachment| is_pod(attachment))
    }

    /// Returns the attachments, including those that are not on disk yet.
    pub(super) fn with_prepared(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments.with_prepared()
    }

    /// Returns the attachments of connected Pods, including those that are not on disk yet. The kernel installs their
    /// rules while the disk writes.
    pub(super) fn connected_or_prepared(&self) -> impl Iterator<Item = &Attachment> {
        self.with_prepared().filter(|attachment| is_pod(attachment))
    }

    /// Returns the keys of the attachments that have changed since the last call, or with `all` the keys of all
    /// attachments.
    pub(super) fn take_touched(&mut self, all: bool) -> BTreeSet<AttachmentKey> {
        let mut keys = self.attachments.take_touched();
        keys.extend(all.then(|| self.with_prepared().map(key_of)).into_iter().flatten());
        keys.iter().for_each(|key| self.update_interface(key));
        // Each interface has the networks of all others.
        let siblings = keys.iter().flat_map(|(container, _)| self.of_container(container));
        keys.extend(siblings.map(key_of).collect::<Vec<_>>());
        keys
    }

    /// Returns the connected and the prepared interfaces of a container.
    pub(super) fn of_container(&self, container: &str) -> impl Iterator<Item = &Attachment> {
        self.attachments.of_container(container).filter(|attachment| is_pod(attachment))
    }

    /// Marks all attachments as changed.
    #[cfg(test)]
    pub(crate) fn touch_all(&mut self) {
        for attachment in self.iter().cloned().collect::<Vec<_>>() {
            self.attachments.insert_written(attachment);
        }
        self.changed = true;
    }

    /// Returns whether [`Self::take_touched`] would return keys, but only those of prepared attachments.
    pub(super) fn are_only_prepared_touched(&self) -> bool {
        self.attachments.are_only_prepared_touched()
    }

    /// Returns the attachment of a connected or prepared Pod, and whether it is connected.
    pub(super) fn find(&self, key: &AttachmentKey) -> Option<(&Attachment, bool)> {
        self.attachments.get_any(key).filter(|(attachment, _)| is_pod(attachment))
    }

    /// Returns the selected attachments, beginning with the host's own.
    pub(super) fn select(&self, query: &AttachmentQuery) -> Vec<Attachment> {
        let selected = self.attachments.iter().filter(|a| selects(query, a)).cloned();
        let (own, pods): (Vec<_>, Vec<_>) = selected.partition(|a| a.container == EXPOSED);
        [own, pods].concat()
    }

    /// Replaces an attachment. The reply with it follows when the change is on disk.
    pub(super) fn replace(&mut self, caller: Caller<Attachment>, attachment: Attachment) {
        if self.attachments.iter().all(|known| *known != attachment) {
            self.attachments.insert(attachment.clone());
        }
        self.reply_when_written(WaitingReply::Replace(caller, Box::new(attachment)));
    }

    /// Returns the addresses that Pods which have ended get back.
    pub fn kept_addresses(&self) -> Vec<KeptAddress> {
        self.kept.iter().cloned().collect()
    }

    /// Removes an attachment, and releases its addresses.
    fn release(&mut self, key: &AttachmentKey, node: &mut Node, now: Time) -> Option<Attachment> {
        node.release(&allocation_key(key), now);
        let removed = self.attachments.remove(key)?;
        // Kubernetes promises no addresses, and most of its names never return.
        self.kept.note_end(&removed, self.settings.kubernetes.is_none(), now);
        Some(removed)
    }

    /// Returns all attachments as a snapshot for [`read_attachments`].
    pub(super) fn snapshot(&self) -> Vec<u8> {
        self.attachments.snapshot()
    }

    /// Returns whether any attachment has changed since the last call.
    pub(super) fn take_changed(&mut self, now: Time) -> bool {
        if self.changed {
            self.groups.set_pods(self.attachments.unfenced().count(), now);
        }
        std::mem::take(&mut self.changed)
    }

    /// Returns the next reply for an attached Pod. It must be sent when the Pod's rules are in force.
    pub(super) fn poll_ready(&mut self) -> Option<(Caller<AttachReply>, AttachReply)> {
        self.ready.pop_front()
    }

    /// Returns warnings for the operator.
    pub(super) fn warnings(&self, node: &Node, now: Time) -> Vec<Problem> {
        let mut all: Vec<_> = Code::PodDisconnected.each(self.disconnected_warnings()).collect();
        all.extend(Code::HostDamaged.each(self.exposure.warning()));
        all.extend(Code::PodDisconnected.each(self.gateway_warning()));
        all.extend(Code::LeakedAddresses.each(self.interfaces.warning(now)));
        all.extend(Code::PodMtu.each(self.mtu_warning()));
        let invalid = self.connected().filter_map(syntax::warning);
        all.extend(Code::InvalidPod.each(invalid.take(MAX_POD_WARNINGS)));
        all.extend(Code::ManyGroups.each(self.groups.warning()));
        all.extend(Code::PodUnconfirmed.each(self.carried_warnings(node)));
        all
    }

    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.groups.poll_timeout().into_iter().chain(self.interfaces.poll_timeout()).min()
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, node: &mut Node, now: Time) {
        self.release_missing(node, now);
        if self.groups.poll_query(now) {
            self.outputs.push_back(Output::QueryGroups);
        }
        if let Some(groups) = self.groups.poll_announcement(now) {
            node.set_groups(groups, now);
        }
    }

    /// Handles reports of Pods about their multicast groups.
    pub fn handle_groups(&mut self, reports: GroupReports, now: Time) {
        self.groups.handle_reports(reports, now);
    }

    /// Returns the number of multicast groups that the Pods joined, as far as they are known.
    pub fn group_count(&self) -> usize {
        self.groups.count()
    }

    /// Reacts to what has changed, also in the address ring, and requests the writes. Returns whether the gossip node
    /// may have new outputs.
    pub(super) fn settle(&mut self, node: &mut Node, now: Time) -> bool {
        self.prepare_decided(node);
        self.disconnect_revoked(node);
        let served = self.serve_waiters(node, now);
        self.write();
        if let Some(all) = self.kept.take_changed() {
            self.outputs.push_back(Output::save_json(Kind::Addresses, 0, all));
            self.kept.withhold(node);
        }
        served
    }

    /// Requests a write of the changed attachments. Returns the token of this write, or of the last one if there are no
    /// changes.
    fn write(&mut self) -> u64 {
        if !self.attachments.has_changed() {
            return self.writes.last();
        }
        let token = self.writes.start();
        let what = DiskWrite::Append(self.attachments.take_changes(token));
        self.outputs.push_back(Output::Save { kind: Kind::Attachments, token, what });
        self.changed = true;
        token
    }

    /// Sends a reply when all changes so far are on disk.
    fn reply_when_written(&mut self, reply: WaitingReply) {
        let token = self.write();
        self.reply_when_saved(token, reply);
    }

    /// Sends a reply when the write with this token is on disk.
    fn reply_when_saved(&mut self, token: u64, reply: WaitingReply) {
        if let Some(reply) = self.writes.wait_for(token, reply) {
            self.reply_when_configured(reply);
        }
    }

    /// Handles the completion of all writes up to this token.
    pub(super) fn handle_saved(&mut self, token: u64) {
        for reply in self.writes.finish(token) {
            self.reply_when_configured(reply);
        }
        self.handle_exposure_saved(token);
    }

    /// Handles a failure of the disk. Calls that wait for addresses fail, because a crash could make the node forget an
    /// address that a Pod uses. A detach succeeds anyway. If the node crashes before the release is on disk, the
    /// addresses stay allocated until they are detached again.
    pub(super) fn handle_save_failed(&mut self, body: &ErrorBody, node: &mut Node, now: Time) {
        for (id, call) in std::mem::take(&mut self.pending) {
            node.cancel(id, now);
            let key = call.key();
            if self.attachments.get(&key).is_none() {
                node.release(&allocation_key(&key), now);
            }
            self.attachments.take_prepared(&key, id);
            self.outputs.push_back(call.refuse(body.clone()));
        }
        self.fail_waiters(body);
        for reply in self.writes.fail(u64::MAX) {
            if let WaitingReply::Attach(_, reply) = &reply {
                // Other changes stay in force until a restart.
                let key = key_of(&reply.attachment);
                node.release(&allocation_key(&key), now);
                self.attachments.remove(&key);
            }
            match reply {
                WaitingReply::Detach(..) => self.reply_when_configured(reply),
                _ => self.outputs.push_back(reply.fail(body)),
            }
        }
        self.update_host();
    }
}

fn is_pod(attachment: &Attachment) -> bool {
    attachment.container != EXPOSED && attachment.fenced.is_none() && !attachment.is_reservation()
}
