//! Whether this node is cut off from a mesh that works. A site that has lost its uplink does not count as cut off,
//! because without the API server there is no evidence that the other nodes run.

use std::time::Duration;

use weft_api::diagnosis::Diagnosis;
use weft_desired::kubernetes::Resource;
use weft_gossip::Time;

use super::ApiMode;

/// The time after which a node without connections is not ready. It takes a minute to notice that the API server is gone too.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(70);

/// The shorter time for a daemon that has had no connection since its start.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Isolation {
    was_connected: bool,
    /// The time since which the node has had no connection although other Nodes are Ready.
    since: Option<Time>,
    is_lasting: bool,
}

impl ApiMode {
    pub(crate) fn check_isolation(&mut self, is_connected: bool, now: Time) {
        let was_connected = self.isolation.was_connected || is_connected;
        // If one of two nodes loses the other, it cannot tell whose fault that is.
        let (min_ready, timeout) =
            if was_connected { (2, ISOLATION_TIMEOUT) } else { (1, FIRST_CONNECTION_TIMEOUT) };
        let others = self.nodes.others(&self.settings.node);
        let is_alone = !is_connected
            && self.watches.works(Resource::Nodes)
            && others.filter(|node| node.is_ready && node.peer.is_some()).count() >= min_ready;
        let since = is_alone.then(|| self.isolation.since.unwrap_or(now));
        let is_lasting = since.is_some_and(|since| now.since(since) >= timeout);
        self.isolation = Isolation { was_connected, since, is_lasting };
    }

    /// Returns whether the daemon has yet to show that it can reach other nodes.
    pub(crate) fn is_unproven(&self) -> bool {
        self.isolation.since.is_some() && !self.isolation.was_connected
    }

    /// Returns a warning if the node is cut off.
    pub(crate) fn isolation(&self) -> Option<Diagnosis> {
        self.isolation.is_lasting.then(|| {
            let cause = "this node reaches no other one, although their Nodes are Ready";
            Diagnosis::new(cause).advise(format!(
                "check that all have the same secret, and that UDP port {} is open; \
                 `weft status connections` has the errors",
                self.node_settings.port
            ))
        })
    }
}
