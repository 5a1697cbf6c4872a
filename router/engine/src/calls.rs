//! The calls from the control socket that concern several parts of the engine. All others go to their part directly.

use std::collections::BTreeSet;

use tracing::info;
use weft_api::attach::{
    AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply, EXPOSED,
};
use weft_api::dns::NameRequest;
use weft_api::error::ErrorBody;
use weft_api::members::Accepted;
use weft_api::peers::{MergeReply, MergeRequest, RemoveReply, RemoveRequest, TargetsReply};
use weft_api::ping::{PingReply, PingedPod};
use weft_api::policy::{ChangeReply, Changed, ObjectName, Outcome, StoredObject};
use weft_api::reset::ResetReply;
use weft_crypto::PeerName;
use weft_gossip::{Level, Node, ObjectKey, Time, Trust};
use weft_policy::Cluster;

use super::membership::publish_statements;
use super::mesh::RttLookup;
use super::pods::{ATTACH_DEADLINE, AttachCall, apply_description, check_request, shorten_names};
use super::{Caller, Engine, Output};
use crate::errors::{conflict, not_found, not_ready};
use crate::pods::forms::{check_attachment, check_publishable};
use crate::saved::SavedTargets;

impl Engine {
    /// Requests addresses for an interface. Repeating the call returns the same addresses.
    pub fn attach(&mut self, caller: Caller<AttachReply>, mut request: AttachRequest, now: Time) {
        apply_description(&mut request, self.settings.isolate_networks);
        if let Err(body) = shorten_names(&mut request, self.settings.dns_domain.as_ref())
            .and_then(|()| check_publishable(&request))
            .and_then(|()| check_request(&request, &self.settings.ranges))
            .and_then(|()| {
                match self.kubernetes.is_some() && request.networks.iter().any(|it| !it.is_open()) {
                    true => Err(conflict(
                        "a node of Kubernetes has no isolated networks: use a NetworkPolicy",
                    )),
                    false => Ok(()),
                }
            })
        {
            self.outputs.push_back(Output::reply(caller, Err(body)));
            return;
        }
        let call = AttachCall { caller, request, deadline: now + ATTACH_DEADLINE };
        if let Some(call) = self.copies.check_attach(call, &self.pods) {
            self.check_and_attach(call, now);
        }
    }

    pub(super) fn check_and_attach(&mut self, call: AttachCall, now: Time) {
        let call = match &mut self.kubernetes {
            Some(kubernetes) if !self.pods.is_attached(&call) => kubernetes.check_attach(call),
            _ => Some(call),
        };
        if let Some(call) = call {
            self.start_attach(call, now);
        }
    }

    pub(super) fn start_attach(&mut self, mut call: AttachCall, now: Time) {
        let is_new = !self.pods.is_attached(&call);
        match self.saving.failure() {
            Some(failure) if is_new => {
                self.outputs.push_back(call.refuse(not_ready(failure.to_string())))
            }
            _ if is_new
                && (self.catch_up.why_waiting().is_some()
                    || self.mesh.node.ipam().awaits_callers(call.deadline)) =>
            {
                self.catch_up.hold(call)
            }
            _ => {
                self.policy.spare_subnets(&mut call.request, &self.settings.ranges);
                let siblings = self.pods.of_container(&call.request.container);
                match self.policy.check_networks(&call.request, siblings, &self.mesh.node) {
                    Err(body) if is_new => self.outputs.push_back(call.refuse(body)),
                    _ => self.pods.attach(call, &mut self.mesh.node, now),
                }
            }
        }
    }

    /// Removes the selected attachments, releases their addresses and cancels pending requests for them.
    pub fn detach(&mut self, caller: Caller<DetachReply>, query: &AttachmentQuery, now: Time) {
        if let Some(kubernetes) = &mut self.kubernetes {
            kubernetes.cancel_attaches(query);
        }
        self.copies.cancel_attaches(query);
        self.catch_up.cancel_attaches(query);
        self.pods.detach(caller, query, &mut self.mesh.node, now);
    }

    /// Returns the selected attachments, beginning with the host's own.
    pub fn select(&self, query: &AttachmentQuery) -> Vec<Attachment> {
        let selected = self.pods.select(query);
        let Some(kubernetes) = &self.kubernetes else { return selected };
        selected.into_iter().map(|attachment| kubernetes.with_api_data(attachment)).collect()
    }

    /// Returns the rows of `weft policy get`, sorted by kind, namespace and name.
    pub fn object_list(&self, now: Time) -> Vec<StoredObject> {
        match &self.kubernetes {
            Some(kubernetes) => kubernetes.object_list(),
            None => self.policy.object_list(&self.mesh.node, now),
        }
    }

    /// Adds targets, or replaces the existing ones. `targets` must be normalised.
    pub fn connect(
        &mut self,
        caller: Caller<TargetsReply>,
        targets: BTreeSet<String>,
        replace: bool,
        now: Time,
    ) {
        let mut all = if replace { BTreeSet::new() } else { self.mesh.connector.targets().clone() };
        self.mesh.vacated.retain(|target| !targets.contains(target));
        all.extend(targets);
        self.change_targets(caller, all, now);
    }

    /// Removes targets. An unknown one is an error, and then nothing changes.
    pub fn forget(&mut self, caller: Caller<TargetsReply>, targets: &BTreeSet<String>, now: Time) {
        if let Some(unknown) = targets.difference(self.mesh.connector.targets()).next() {
            let message = format!("{unknown} is no target of this node: see `weft status targets`");
            return self.outputs.push_back(Output::reply(caller, Err(not_found(message))));
        }
        let all = self.mesh.connector.targets() - targets;
        self.change_targets(caller, all, now);
    }

    fn change_targets(
        &mut self,
        caller: Caller<TargetsReply>,
        targets: BTreeSet<String>,
        now: Time,
    ) {
        let reply = TargetsReply { targets: targets.iter().cloned().collect() };
        self.mesh.set_targets(targets, now);
        self.mesh.update_vacated();
        self.save_targets();
        self.saving.reply_when_targets_saved(caller, reply);
    }

    pub(super) fn save_targets(&mut self) {
        let saved = SavedTargets {
            launch: self.settings.launch_peers.clone(),
            targets: self.mesh.connector.targets().clone(),
            vacated: self.mesh.vacated.clone(),
            is_new: self.catch_up.is_new(),
        };
        self.saving.save_targets(&saved);
    }

    /// Returns the records of all nodes, and the address ring.
    pub fn gossip(&self) -> &Node {
        &self.mesh.node
    }

    /// Returns a hash of all records. It is equal on nodes that have exchanged them all.
    pub fn state_hash(&mut self) -> [u8; 32] {
        self.mesh.node.state_hash()
    }

    /// Starts to use a feature level. Returns whether all members allow that.
    pub fn require_level(&mut self, level: Level, now: Time) -> bool {
        self.mesh.node.require(level, now)
    }

    /// Handles a connection from another daemon with this node's identity.
    pub fn handle_copy(&mut self, boot_id: u64, now: Time) {
        self.mesh.node.handle_copy(boot_id, now);
    }

    /// Gives the host addresses in the mesh, and exposes it (`weft expose`).
    pub fn expose(&mut self, caller: Caller<AttachReply>, now: Time) {
        self.pods.expose(caller, &mut self.mesh.node, now);
    }

    /// Gives the host addresses in the mesh, and leaves its exposure as it is (`weft expose --address-only`).
    pub fn take_address(&mut self, caller: Caller<AttachReply>, now: Time) {
        self.pods.take_address(caller, &mut self.mesh.node, now);
    }

    /// Removes the host's addresses (`weft hide`).
    pub fn hide(&mut self, caller: Caller<DetachReply>, now: Time) {
        self.pods.hide(caller, &mut self.mesh.node, now);
    }

    /// Writes validated policies and namespaces. `can_sign` is whether the caller has the secret of a locked mesh.
    pub fn apply_objects(
        &mut self,
        caller: Caller<ChangeReply>,
        objects: Vec<(ObjectKey, Vec<u8>)>,
        can_sign: bool,
        now: Time,
    ) {
        self.policy.apply(caller, objects, can_sign, &mut self.mesh.node, now);
    }

    /// Returns what [`Self::apply_objects`] or kubectl would do with each object, and the cluster to which it would add them.
    ///
    /// # Errors
    /// It would refuse them.
    pub fn preview_objects(
        &self,
        objects: &[(ObjectKey, Vec<u8>)],
        now: Time,
    ) -> Result<(Vec<Changed>, Cluster), ErrorBody> {
        let mut cluster = self.policy.cluster_for_preview(&self.mesh);
        let Some(kubernetes) = &self.kubernetes else {
            return Ok((self.policy.outcomes(objects, &self.mesh.node, now)?, cluster));
        };
        cluster.tiers.set_hosts(kubernetes.listed_hosts(&self.mesh.node));
        let known =
            BTreeSet::from_iter(kubernetes.object_list().into_iter().map(|object| object.id));
        let names = objects.iter().map(|(key, _)| super::policy::parse::name_of(key));
        let changed = |object| Changed {
            outcome: if known.contains(&object) { Outcome::Configured } else { Outcome::Created },
            object,
        };
        Ok((names.map(changed).collect(), cluster))
    }

    /// Deletes policies and namespaces.
    pub fn delete_objects(
        &mut self,
        caller: Caller<ChangeReply>,
        names: &[ObjectName],
        can_sign: bool,
        now: Time,
    ) {
        self.policy.delete(caller, names, can_sign, &mut self.mesh.node, now);
    }

    /// Gives a name to a Pod of this node, or removes it. The reply follows when the change is on disk.
    pub fn set_name(&mut self, caller: Caller<Attachment>, request: &NameRequest) {
        match self.pods.renamed(request).and_then(|pod| check_attachment(&pod).map(|()| pod)) {
            Ok(pod) => {
                let NameRequest { name, remove, .. } = request;
                info!(container = pod.container, name, remove, "name of a Pod changed");
                self.pods.replace(caller, pod);
            }
            Err(body) => self.outputs.push_back(Output::reply(caller, Err(body))),
        }
    }

    /// Sends a probe to a node, or to the node of a Pod, and replies with the result.
    pub fn ping(&mut self, caller: Caller<PingReply>, target: &str, rtt: RttLookup<'_>, now: Time) {
        let exposed = self.pods.iter().any(|it| it.container == EXPOSED && it.fenced.is_none());
        match self.ping_target(target) {
            Ok(found) => self.mesh.ping(caller, found, exposed, rtt, now),
            Err(body) => self.outputs.push_back(Output::reply(caller, Err(body))),
        }
    }

    /// Returns the node that [`Self::ping`] probes for a target, and the Pod or the address in an announced network.
    pub fn ping_target(&self, target: &str) -> Result<(PeerName, Option<PingedPod>), ErrorBody> {
        let announced = target.parse().ok().and_then(|address| {
            let (gateway, network) = self.networks.gateway_to(address)?;
            let pod = PingedPod { name: String::new(), address, network: Some(network) };
            Some((gateway, Some(pod)))
        });
        self.mesh.find_target(target).or_else(|error| announced.ok_or(error))
    }

    /// Replaces the configured authorities and certificates, after the secret file was read again.
    pub fn set_trust(&mut self, trust: Trust, now: Time) {
        self.mesh.node.set_trust(trust, now);
        self.mesh.retry_all(now);
    }

    /// Publishes statements of the authority. The reply follows when they are on disk, so that an operator who sees
    /// success can rely on them.
    pub fn publish_statements(
        &mut self,
        caller: Caller<Accepted>,
        statements: &[Vec<u8>],
        now: Time,
    ) {
        let result = publish_statements(&mut self.mesh.node, statements, now);
        self.saving.reply_when_durable(caller, result, &mut self.mesh.node);
    }

    /// Removes nodes from the ring. The reply follows when the removals are on disk.
    pub fn remove(&mut self, caller: Caller<RemoveReply>, request: &RemoveRequest, now: Time) {
        let result = self.membership.remove(request, &mut self.mesh.node, now);
        self.saving.reply_when_durable(caller, result, &mut self.mesh.node);
    }

    /// Merges the ring of another node and this node's ring. The reply follows when the signed merge order is on disk.
    pub fn merge(&mut self, caller: Caller<MergeReply>, request: &MergeRequest, now: Time) {
        let result = self.membership.merge(request, &mut self.mesh.node, now);
        self.saving.reply_when_durable(caller, result, &mut self.mesh.node);
    }

    /// Starts a reset. It is refused if Pods are connected, unless `force` is set.
    pub fn reset(&mut self, caller: Caller<ResetReply>, force: bool, now: Time) {
        self.membership.reset(caller, force, &mut self.pods, &mut self.mesh.node, now);
    }

    /// Sets whether this node leaves the mesh if it is stopped. The first Pod clears this flag.
    pub fn set_provisional(&mut self, is_provisional: bool) {
        self.membership.is_provisional = is_provisional;
    }

    /// Returns whether this node leaves the mesh if it is stopped.
    pub fn is_provisional(&self) -> bool {
        self.membership.is_provisional
    }

    /// Returns whether a reset is in progress. It does not survive a restart.
    pub fn is_resetting(&self) -> bool {
        self.membership.is_resetting()
    }

    /// Handles a signal to stop. Returns whether the node leaves the mesh first, which ends with [`Output::Reset`].
    pub fn leave_before_stop(&mut self, now: Time) -> bool {
        self.membership.leave_before_stop(&mut self.mesh, now)
    }
}
