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
use weft_gossip::{Member, Node, Time};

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
pub(super) struct PolicyWarnings(BTreeMap<ObjectId, PolicyWarning>);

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
        self.0.retain(|id, _| cache.policies.contains_key(id));
        for (id, object) in &cache.policies {
            let Some(fault) = &object.parsed.fault else {
                self.0.remove(id);
                continue;
            };
            let known = self.0.get(id);
            if known.is_none_or(|warning| warning.uid != object.uid || warning.fault != *fault) {
                let (uid, fault) = (object.uid.clone(), fault.clone());
                self.0
                    .insert(id.clone(), PolicyWarning { uid, fault, due: Some(now + EVENT_DELAY) });
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.0.values().filter_map(|warning| warning.due).min()
    }

    fn take_due(&mut self, now: Time) -> Vec<StatusUpdate> {
        let due =
            self.0.iter_mut().filter(|(_, warning)| warning.due.is_some_and(|due| due <= now));
        let updates = due.map(|(id, warning)| {
            warning.due = None;
            StatusUpdate::Warning {
                resource: Resource::NetworkPolicies,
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
        self.all_objects().filter_map(|(resource, id, object)| {
            object.parsed.warning(format!("{} from the Kubernetes API", key_of(resource, id)))
        })
    }

    /// Returns the namespaces, then the policies, each sorted by name.
    pub(super) fn all_objects(&self) -> impl Iterator<Item = (Resource, &ObjectId, &ApiObject)> {
        let tag = |resource| move |(id, object)| (resource, id, object);
        let namespaces = self.cache.namespaces.iter().map(tag(Resource::Namespaces));
        namespaces.chain(self.cache.policies.iter().map(tag(Resource::NetworkPolicies)))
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
        self.all_objects().map(row).collect()
    }

    /// Creates the Events that are due, if this node is the one that must do it.
    pub(super) fn publish_policy_warnings(&mut self, node: &Node, now: Time) {
        let due = self.policy_warnings.take_due(now);
        if !due.is_empty() && self.rank(node) == 0 {
            self.outputs.extend(due.into_iter().map(Output::Kubernetes));
        }
    }

    /// Returns the number of reachable members with a lower name. The node with rank 0 acts first.
    pub(super) fn rank(&self, node: &Node) -> u32 {
        let is_lower = |it: &&Member| it.reachable && it.name < self.node_settings.name;
        let count = node.members().iter().filter(is_lower).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }
}
