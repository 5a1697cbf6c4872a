//! The policies and namespaces that nodes share: `weft policy apply`, `delete` and `get`.

use std::collections::BTreeMap;

use serde_json::Value;
use tracing::{info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_api::error::ErrorBody;
use weft_api::networks::EXIT_KIND;
use weft_api::policy::{ChangeReply, Changed, ObjectName, Outcome, StoredObject};
use weft_crypto::PeerName;
use weft_gossip::{Node, ObjectError, ObjectKey, Stamp, Statement, Time, WriteId};
use weft_policy::CLUSTER_POLICY;

use super::parse::{PolicyObject, PolicySet, is_mirrored, key_of, name_of, read_object};
use super::{Caller, HeldReply, Output, Policy, tiers};
use crate::errors::{conflict, not_found};
use crate::naming::join;

/// The shared objects, as they were last read from the gossip node.
#[derive(Default)]
pub(super) struct Objects {
    parsed: BTreeMap<ObjectKey, ParsedObject>,
    /// Calls that wait until their changes are on disk.
    waiting: BTreeMap<WriteId, HeldReply>,
    /// The valid content of `parsed`. The enforced state shares it, because most changes do not affect it.
    pub(super) policy_set: PolicySet,
}

/// A shared object after parsing.
#[derive(Debug)]
struct ParsedObject {
    stamp: Stamp,
    writer: PeerName,
    object: Option<PolicyObject>,
    /// The description of what is invalid in the object.
    fault: Option<Diagnosis>,
    /// Whether it is the copy of an object of Kubernetes.
    is_copy: bool,
}

impl Objects {
    /// Returns the number of the objects of `weft policy apply`.
    pub(super) fn count(&self) -> usize {
        self.parsed.values().filter(|it| !it.is_copy).count()
    }

    /// Returns whether a ClusterNetworkPolicy comes from `weft policy apply`.
    pub(super) fn has_own_tiers(&self) -> bool {
        self.parsed.iter().any(|(key, it)| key.kind == CLUSTER_POLICY && !it.is_copy)
    }

    /// Returns the descriptions of what is invalid.
    pub(super) fn faults(&self) -> impl Iterator<Item = Diagnosis> {
        self.parsed.values().filter_map(|known| known.fault.clone())
    }

    /// Parses the objects that have changed.
    pub(super) fn update(&mut self, node: &Node, now: Time) {
        let mut before = std::mem::take(&mut self.parsed);
        for view in node.objects(now).filter(|it| it.key.kind != EXIT_KIND) {
            let same = before
                .remove(&view.key)
                .filter(|known| known.stamp == view.stamp && known.writer == view.writer);
            let known = same.unwrap_or_else(|| {
                let writer = node.label(view.writer);
                let parsed = read_object(&view);
                let fault = parsed.warning(format!("{}, written on {writer}", view.key));
                if let Some(fault) = &fault {
                    warn!("{fault}");
                }
                let (object, is_copy) = (parsed.object, is_mirrored(&view.body));
                ParsedObject { stamp: view.stamp, writer: view.writer, object, fault, is_copy }
            });
            self.parsed.insert(view.key, known);
        }
        let objects = self.parsed.values().filter_map(|known| known.object.as_ref());
        self.policy_set = PolicySet::new(objects);
    }
}

impl Policy {
    /// Returns a warning if this node has Pods, and shares its mesh with a cluster whose policies it lacks.
    pub(crate) fn lack_of_cluster_policies(&self, node: &Node) -> Option<Diagnosis> {
        self.own_pods().next().filter(|_| !self.objects.parsed.values().any(|it| it.is_copy))?;
        let (peer, _) = node.networks().find(|(_, it)| it.node_addresses.is_some())?;
        let cause = format!(
            "the NetworkPolicies of the cluster of {} have not arrived, so they do not protect this node's Pods",
            node.label(peer)
        );
        Some(Diagnosis::new(cause).advise("see `weft status` there"))
    }

    /// Writes objects that are already validated, and replies when they are on disk. If this node may not write
    /// objects, but the caller `can_sign` for the authority, the caller gets the statements to publish instead.
    pub(crate) fn apply(
        &mut self,
        caller: Caller<ChangeReply>,
        objects: Vec<(ObjectKey, Vec<u8>)>,
        can_sign: bool,
        node: &mut Node,
        now: Time,
    ) {
        let reply = match self.outcomes(&objects, node, now) {
            Ok(reply) => reply,
            Err(body) => return self.outputs.push_back(Output::reply(caller, Err(body))),
        };
        let changed =
            objects.into_iter().zip(&reply).filter(|(_, it)| it.outcome != Outcome::Unchanged);
        let changes = changed.map(|((key, body), _)| (key, Some(body))).collect();
        self.write(caller, changes, reply, can_sign, node, now);
    }

    /// Returns what [`crate::Engine::apply_objects`] would do with each object.
    ///
    /// # Errors
    /// This node takes its policies from the Kubernetes API, or another one would ignore a policy.
    pub(crate) fn outcomes(
        &self,
        objects: &[(ObjectKey, Vec<u8>)],
        node: &Node,
        now: Time,
    ) -> Result<Vec<Changed>, ErrorBody> {
        self.check_writable(objects.iter().map(|(key, _)| key), "apply")?;
        if objects.iter().any(|(key, _)| key.kind == CLUSTER_POLICY) {
            tiers::check_members(node)?;
        }
        let outcome = |(key, body): &(ObjectKey, Vec<u8>)| {
            let outcome = match node.object(key, now) {
                Some(held) if *held.body == **body && !node.is_retained(key) => Outcome::Unchanged,
                Some(_) => Outcome::Configured,
                None => Outcome::Created,
            };
            Changed { object: name_of(key), outcome }
        };
        Ok(objects.iter().map(outcome).collect())
    }

    /// Deletes objects, and replies when this is on disk.
    pub(crate) fn delete(
        &mut self,
        caller: Caller<ChangeReply>,
        names: &[ObjectName],
        can_sign: bool,
        node: &mut Node,
        now: Time,
    ) {
        let keys: Vec<ObjectKey> = names.iter().map(key_of).collect();
        if let Err(body) = self.check_deletable(&keys, node, now) {
            return self.outputs.push_back(Output::reply(caller, Err(body)));
        }
        let deleted = |key| Changed { object: name_of(key), outcome: Outcome::Deleted };
        let reply = keys.iter().map(deleted).collect();
        let changes = keys.into_iter().map(|key| (key, None)).collect();
        self.write(caller, changes, reply, can_sign, node, now);
    }

    fn check_deletable(&self, keys: &[ObjectKey], node: &Node, now: Time) -> Result<(), ErrorBody> {
        self.check_writable(keys, "delete")?;
        let is_missing =
            |key: &&ObjectKey| node.object(key, now).is_none() && !node.is_retained(key);
        let missing = join(keys.iter().filter(is_missing));
        if missing.is_empty() {
            return Ok(());
        }
        let as_policy = |key: &ObjectKey| ObjectKey {
            kind: CLUSTER_POLICY.to_owned(),
            namespace: String::new(),
            name: key.name.clone(),
        };
        let meant =
            keys.iter().filter(is_missing).find(|key| node.object(&as_policy(key), now).is_some());
        let hint = meant.map(|it| format!("; did you mean {CLUSTER_POLICY}/{}?", it.name));
        Err(not_found(format!(
            "not found: {missing}: nothing was deleted, `weft policy get` lists all objects{}",
            hint.unwrap_or_default()
        )))
    }

    /// Writes or deletes an object that is no policy, as [`Self::apply`] does. This also works in API mode.
    pub(crate) fn write_other(
        &mut self,
        caller: Caller<ChangeReply>,
        key: ObjectKey,
        body: Option<Vec<u8>>,
        can_sign: bool,
        node: &mut Node,
        now: Time,
    ) {
        let outcome = if body.is_some() { Outcome::Configured } else { Outcome::Deleted };
        let reply = vec![Changed { object: name_of(&key), outcome }];
        self.write(caller, vec![(key, body)], reply, can_sign, node, now);
    }

    fn write(
        &mut self,
        caller: Caller<ChangeReply>,
        changes: Vec<(ObjectKey, Option<Vec<u8>>)>,
        objects: Vec<Changed>,
        can_sign: bool,
        node: &mut Node,
        now: Time,
    ) {
        let refusal = |error: ObjectError| conflict(format!("{error}; nothing was written"));
        if can_sign && !node.may_write_objects() {
            let encode = |statement: &Statement| weft_api::hex::encode(&statement.encode());
            let reply =
                node.plan_objects(changes, now).map_err(refusal).map(|statements| ChangeReply {
                    objects,
                    statements: statements.iter().map(encode).collect(),
                    warnings: Vec::new(),
                });
            return self.outputs.push_back(Output::reply(caller, reply));
        }
        let count = changes.len();
        match node.write_objects(changes, now) {
            Ok(id) => {
                info!(count, "shared objects changed");
                let reply = ChangeReply { objects, statements: Vec::new(), warnings: Vec::new() };
                self.objects.waiting.insert(id, HeldReply::new(caller, reply));
            }
            Err(error) => self.outputs.push_back(Output::reply(caller, Err(refusal(error)))),
        }
    }

    /// Handles the completion of a write.
    pub(crate) fn handle_written(&mut self, id: WriteId) {
        if let Some(reply) = self.objects.waiting.remove(&id) {
            self.outputs.push_back(reply.complete(Ok(())));
        }
    }

    /// Returns the rows of `weft policy get`, sorted by kind, namespace and name.
    pub(crate) fn object_list(&self, node: &Node, now: Time) -> Vec<StoredObject> {
        let objects =
            node.objects(now).filter(|it| it.key.kind != EXIT_KIND).map(|view| StoredObject {
                id: name_of(&view.key),
                written_ms: view.stamp.millis,
                writer: view.writer.to_string(),
                nickname: node.nickname(view.writer).unwrap_or_default().to_owned(),
                object: serde_json::from_slice(&view.body)
                    .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&view.body).into())),
            });
        objects.collect()
    }

    /// Refuses a call that changes shared objects in API mode.
    fn check_writable<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a ObjectKey>,
        verb: &str,
    ) -> Result<(), ErrorBody> {
        if !self.is_api_mode {
            return Ok(());
        }
        Err(conflict(format!(
            "{} cannot be changed here, because this node takes policies and namespaces from the \
             Kubernetes API: use `kubectl {verb}`",
            join(keys)
        )))
    }
}
