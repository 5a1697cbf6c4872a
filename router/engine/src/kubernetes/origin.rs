//! Checks that the saved state belongs to this cluster and is still valid. A host keeps its data directory when it
//! joins another cluster, and when it returns after its Node was deleted and its addresses were given to others. The
//! node then starts over with a new identity. It assigns no address until the check has ended.
//!
//! | reason for the check | the check ends |
//! |---|---|
//! | the daemon runs in a new Pod | when the API shows the same cluster |
//! | the Node lacks this node's mesh name | when the node has listened to other nodes, which would know of a removal |
//!
//! A daemon that restarts in the same Pod needs no check, so it works without the API server.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::warn;
use weft_desired::kubernetes::Resource;
use weft_gossip::{Node, Time};

use super::ApiMode;
use crate::output::{Output, ResetCause};
use crate::pods::Pods;

/// The time for which the node listens to its peers. Gossip takes less than a second.
const LISTEN_TIME: Duration = Duration::from_secs(5);

/// The maximum time for disconnecting the Pods.
const DISCONNECT_TIME: Duration = Duration::from_secs(2);

/// The cluster and the Pod in which the state was last confirmed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VerifiedOrigin {
    /// The UID of the namespace `kube-system`.
    pub(super) cluster: Option<String>,
    /// The daemon's Pod.
    pub(super) pod: Option<String>,
}

#[derive(Debug)]
enum State {
    /// The daemon has started with a ring, and the API has not confirmed it yet.
    Restored,
    /// The node waits for news of its removal, since this time if it is connected.
    Listening(Option<Time>),
    Confirmed,
    /// The node is reset for this cause, at this time at the latest.
    Ending(Option<ResetCause>, Time),
}

/// The last verified origin of the saved state, and the progress of verifying it again.
#[derive(Debug)]
pub(super) struct StateOrigin {
    pub(super) verified: VerifiedOrigin,
    state: State,
}

impl StateOrigin {
    pub(super) fn new(verified: VerifiedOrigin, has_ring: bool) -> Self {
        Self { verified, state: if has_ring { State::Restored } else { State::Confirmed } }
    }
}

impl ApiMode {
    /// Returns the reason why the node must not use its ring, if there is one.
    pub(crate) fn why_unverified(&self) -> Option<&'static str> {
        let is_new_pod =
            self.settings.pod.is_some() && self.settings.pod != self.origin.verified.pod;
        match self.origin.state {
            State::Restored if is_new_pod => Some(
                "the Kubernetes API has not confirmed yet that the saved addresses belong to this cluster",
            ),
            State::Restored | State::Confirmed => None,
            State::Listening(_) => Some(
                "this node has a new Node object, so its addresses may have been given to others: it waits for an answer \
                 of another node",
            ),
            State::Ending(..) => Some("this node starts afresh"),
        }
    }

    /// Compares the state with the API and with the ring, and orders a reset if it does not belong here.
    pub(crate) fn check_origin(
        &mut self,
        gossip: &Node,
        is_connected: bool,
        pods: &mut Pods,
        now: Time,
    ) {
        if let State::Ending(cause, deadline) = &mut self.origin.state {
            let is_due = *deadline <= now || !pods.has_pods_to_disconnect();
            let reset = cause.take_if(|_| is_due).map(|cause| pods.reset(cause));
            return self.outputs.extend(reset.map(Output::Reset));
        }
        // An API without this node's Node may be that of a wrong cluster, or may have lost its data.
        let Some(own) = self.own_node().filter(|_| self.watches.is_listed(Resource::Namespaces))
        else {
            return;
        };
        let known = self.origin.verified.cluster.as_ref();
        if known.zip(self.cache.cluster()).is_some_and(|(known, found)| known != found) {
            let why = "the saved addresses belong to another cluster";
            return self.start_afresh(ResetCause::OtherCluster, why, pods, now);
        }
        // In a locked mesh, a new identity could not join.
        if gossip.own_removal().is_some()
            && self.watches.works(Resource::Nodes)
            && !gossip.trust().is_locked()
        {
            let why = "the node was removed from the ring";
            return self.start_afresh(ResetCause::Returned, why, pods, now);
        }
        let next = match self.origin.state {
            State::Confirmed => State::Confirmed,
            _ if self.named_peers().next().is_none() => State::Confirmed,
            State::Listening(Some(since)) if now.since(since) >= LISTEN_TIME => State::Confirmed,
            State::Listening(since) => State::Listening(is_connected.then(|| since.unwrap_or(now))),
            _ if own.peer == Some(self.node_settings.name.to_string()) => State::Confirmed,
            _ => State::Listening(is_connected.then_some(now)),
        };
        let cluster = known.or(self.cache.cluster());
        let is_saved = cluster == known && self.settings.pod == self.origin.verified.pod;
        if matches!(next, State::Confirmed) && !is_saved {
            self.origin.verified =
                VerifiedOrigin { cluster: cluster.cloned(), pod: self.settings.pod.clone() };
            self.save_later(now);
        }
        self.origin.state = next;
    }

    fn start_afresh(&mut self, cause: ResetCause, why: &str, pods: &mut Pods, now: Time) {
        warn!("starting afresh, because {why}");
        pods.disconnect_all(|_| why.to_owned());
        self.origin.state = State::Ending(Some(cause), now + DISCONNECT_TIME);
    }
}
