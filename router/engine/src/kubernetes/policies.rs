//! The list of policies and namespaces from the Kubernetes API, and the warnings about invalid ones.
//!
//! The API server accepts policies that this version does not understand. Such a policy isolates its Pods and allows
//! nothing. `weft status` names it, and an Event on the policy reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_api::diagnosis::Diagnosis;
use weft_api::policy::StoredObject;
use weft_api::utc::parse_utc;
use weft_desired::kubernetes::{ObjectId, Resource, StatusUpdate};
use weft_gossip::{Node, Time};

use super::ApiMode;
use super::cache::{ApiObject, Cache, key_of};
use crate::output::Output;
use crate::policy::parse::name_of;

/// The delay before the Event about an invalid policy is created. By then a node that has just started knows the other
/// members, so only one of them creates the Event.
const EVENT_DELAY: Duration = Duration::from_secs(5);

/// The reason of the Event about an invalid policy.
const NOT_UNDERSTOOD: &str = "NotUnderstood";

/// The writer of these objects in `weft policy get`.
const WRITER: &str = "kubernetes";

/// The invalid policies, for which Events are created.
#[derive(Debug, Default)]
pub(super) struct PolicyWarnings(BTreeMap<(Resource, ObjectId), PolicyWarning>);

#[derive(Debug)]
struct PolicyWarning {
    uid: String,
    fault: Diagnosis,
    /// The time at which the Event is due; `None` after this node or another one has created it.
    due: Option<Time>,
}

impl PolicyWarnings {
    /// Updates the invalid policies after a change of the cache.
    pub(super) fn update(&mut self, cache: &Cache, now: Time) {
        let mut before = std::mem::take(&mut self.0);
        for (resource, id, object) in cache.all_objects().filter(|it| it.0 != Resource::Namespaces)
        {
            let Some(fault) = object.parsed.fault.clone() else { continue };
            let (key, uid) = ((resource, id.clone()), object.uid.clone());
            let known = before.remove(&key).filter(|it| it.uid == uid && it.fault == fault);
            let new = PolicyWarning { uid, fault, due: Some(now + EVENT_DELAY) };
            self.0.insert(key, known.unwrap_or(new));
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.0.values().filter_map(|warning| warning.due).min()
    }

    fn take_due(&mut self, now: Time) -> Vec<StatusUpdate> {
        let due =
            self.0.iter_mut().filter(|(_, warning)| warning.due.is_some_and(|due| due <= now));
        let updates = due.map(|((resource, id), warning)| {
            warning.due = None;
            StatusUpdate::Warning {
                resource: *resource,
                id: id.clone(),
                uid: Some(warning.uid.clone()),
                reason: NOT_UNDERSTOOD,
                message: format!("weft: {}", warning.fault),
            }
        });
        updates.collect()
    }
}

impl ApiMode {
    /// Returns a warning for each invalid object.
    pub(super) fn faults(&self) -> impl Iterator<Item = Diagnosis> {
        self.cache.all_objects().filter_map(|(resource, id, object)| {
            object.parsed.warning(format!("{} from the Kubernetes API", key_of(resource, id)))
        })
    }

    /// Returns the rows of `weft policy get`.
    pub(crate) fn object_list(&self) -> Vec<StoredObject> {
        let row = |(resource, id, object): (_, &ObjectId, &ApiObject)| {
            let created = object.value["metadata"]["creationTimestamp"].as_str();
            StoredObject {
                id: name_of(&key_of(resource, id)),
                written_ms: created.and_then(parse_utc).unwrap_or_default().saturating_mul(1000),
                writer: WRITER.to_owned(),
                nickname: String::new(),
                object: object.value.clone(),
            }
        };
        self.cache.all_objects().map(row).collect()
    }

    /// Creates the Events that are due, if this node is the one that must do it.
    pub(super) fn publish_policy_warnings(&mut self, node: &Node, now: Time) {
        let due = self.policy_warnings.take_due(now);
        if !due.is_empty() && self.rank(node) == 0 {
            self.outputs.extend(due.into_iter().map(Output::Kubernetes));
        }
    }

    /// Returns the number of reachable nodes of the cluster with a lower name. The node with rank 0 acts first.
    pub(super) fn rank(&self, node: &Node) -> u32 {
        let is_before =
            |peer: &_| *peer < self.node_settings.name && node.topology().is_reachable(*peer);
        let count = self.named_peers().map(|(peer, _)| peer).filter(is_before).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }
}
