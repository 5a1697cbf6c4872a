//! The updates that are not yet published. Their number is bounded.

use std::collections::VecDeque;

use weft_api::problem::Problem;

use crate::{ObjectId, Resource, StatusUpdate};

/// The maximum number of unpublished warnings; beyond it the oldest is dropped. An operator reads
/// only the first few.
const MAX_WARNINGS: usize = 256;

/// The number of published warnings that are remembered. An older one may be published again; then
/// the API server answers that it already exists.
const MAX_PUBLISHED: usize = 1024;

/// The content of a [`StatusUpdate::Node`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeStatus {
    pub(crate) up: bool,
    pub(crate) message: String,
}

/// The content of a [`StatusUpdate::Warning`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectWarning {
    pub(crate) resource: Resource,
    pub(crate) id: ObjectId,
    pub(crate) uid: Option<String>,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl ObjectWarning {
    /// Returns whether `other` has the same object and reason.
    fn replaces(&self, other: &Self) -> bool {
        self.resource == other.resource && self.id == other.id && self.reason == other.reason
    }
}

/// The unpublished updates.
#[derive(Debug, Default)]
pub(crate) struct PendingUpdates {
    /// The latest node status, published or not.
    pub(crate) node_status: Option<NodeStatus>,
    /// The latest proof, published or not.
    pub(crate) proof: Option<String>,
    /// The latest warnings of `weft status`, published or not.
    pub(crate) problems: Option<Vec<Problem>>,
    warnings: VecDeque<ObjectWarning>,
    /// The latest published warnings, oldest first.
    published: VecDeque<ObjectWarning>,
    /// The number of warnings that were dropped because the queue was full.
    dropped: u64,
}

impl PendingUpdates {
    pub(crate) fn put(&mut self, update: StatusUpdate) {
        match update {
            StatusUpdate::Node { up, message } => {
                self.node_status = Some(NodeStatus { up, message })
            }
            StatusUpdate::Proof(proof) => self.proof = Some(proof),
            StatusUpdate::Problems(problems) => self.problems = Some(problems),
            StatusUpdate::Warning { resource, id, uid, reason, message } => {
                self.put_warning(ObjectWarning { resource, id, uid, reason, message });
            }
        }
    }

    fn put_warning(&mut self, warning: ObjectWarning) {
        self.warnings.retain(|other| !warning.replaces(other));
        if self.published.contains(&warning) {
            return;
        }
        if self.warnings.len() == MAX_WARNINGS {
            self.warnings.pop_front();
            self.dropped += 1;
            if self.dropped.is_power_of_two() {
                tracing::warn!(
                    dropped = self.dropped,
                    "Kubernetes Events dropped because too many are waiting"
                );
            }
        }
        self.warnings.push_back(warning);
    }

    /// Returns the oldest unpublished warning.
    pub(crate) fn warning(&self) -> Option<&ObjectWarning> {
        self.warnings.front()
    }

    /// Moves a warning to the end of the queue, because it cannot be published now.
    pub(crate) fn postpone(&mut self, warning: &ObjectWarning) {
        if let Some(at) = self.warnings.iter().position(|other| other == warning)
            && let Some(warning) = self.warnings.remove(at)
        {
            self.warnings.push_back(warning);
        }
    }

    /// Removes a warning that was published, or never can be.
    pub(crate) fn done(&mut self, warning: &ObjectWarning) {
        self.warnings.retain(|other| other != warning);
        self.published.retain(|other| !warning.replaces(other));
        if self.published.len() == MAX_PUBLISHED {
            self.published.pop_front();
        }
        self.published.push_back(warning.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(name: &str, message: &str) -> StatusUpdate {
        StatusUpdate::Warning {
            resource: Resource::NetworkPolicies,
            id: ObjectId { namespace: "shop".to_owned(), name: name.to_owned() },
            uid: None,
            reason: "PolicyNotEnforced",
            message: message.to_owned(),
        }
    }

    #[test]
    fn new_warning_replaces_an_unpublished_one_of_the_same_object() {
        let mut pending = PendingUpdates::default();
        pending.put(warning("a", "old"));
        pending.put(warning("b", "other"));
        pending.put(warning("a", "new"));
        let waiting: Vec<&str> =
            pending.warnings.iter().map(|warning| warning.message.as_str()).collect();
        assert_eq!(waiting, ["other", "new"]);
    }

    #[test]
    fn unchanged_warning_is_published_once() {
        let mut pending = PendingUpdates::default();
        pending.put(warning("a", "x"));
        let published = pending.warning().cloned().unwrap();
        pending.done(&published);
        pending.put(warning("a", "x"));
        assert_eq!(pending.warning(), None);
        pending.put(warning("a", "y"));
        assert_eq!(pending.warning().unwrap().message, "y");
        // The old text returns before the new one was published.
        pending.put(warning("a", "x"));
        assert_eq!(pending.warning(), None);
    }

    #[test]
    fn postponed_warning_lets_others_go_first() {
        let mut pending = PendingUpdates::default();
        pending.put(warning("a", "x"));
        pending.put(warning("b", "x"));
        let first = pending.warning().cloned().unwrap();
        pending.postpone(&first);
        assert_eq!(pending.warning().unwrap().id.name, "b");
        assert_eq!(pending.warnings.len(), 2);
    }

    #[test]
    fn queues_are_bounded() {
        let mut pending = PendingUpdates::default();
        for i in 0..3 * MAX_PUBLISHED {
            pending.put(warning(&i.to_string(), "x"));
            assert!(pending.warnings.len() <= MAX_WARNINGS);
        }
        assert_eq!(pending.dropped, (3 * MAX_PUBLISHED - MAX_WARNINGS) as u64);
        while let Some(warning) = pending.warning().cloned() {
            pending.done(&warning);
        }
        for i in 0..3 * MAX_PUBLISHED {
            pending.put(warning(&i.to_string(), "y"));
            let published = pending.warning().cloned().unwrap();
            pending.done(&published);
            assert!(pending.published.len() <= MAX_PUBLISHED);
        }
    }
}
