//! The entry point: starts the watches and accepts status updates.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use weft_api::diagnosis::Diagnosis;

use crate::access;
use crate::publish::{self, Identity, StatusQueue};
use crate::{Event, Inquiry, Resource, Settings, StatusUpdate};

/// The tasks that watch the API server and publish to it. They end when this or the receiver of the
/// events is dropped.
#[derive(Debug)]
pub struct Kubernetes {
    queue: Arc<StatusQueue>,
    /// Dropping the set ends the tasks.
    _tasks: JoinSet<()>,
}

impl Kubernetes {
    /// Starts the watches on the current tokio runtime, which needs timers and I/O. Events go to
    /// `events`; while it is full, the watches wait. Returns at once, whether or not the API server
    /// is reachable. Reads the files that `settings` names, and runs the command that a kubeconfig
    /// may name to get credentials.
    ///
    /// # Errors
    ///
    /// The configuration or the credentials cannot be used. Nothing has been started.
    pub fn start(settings: Settings, events: mpsc::Sender<Event>) -> Result<Self, Diagnosis> {
        if tokio::runtime::Handle::try_current().is_err() {
            return Err("the Kubernetes client must be started inside a tokio runtime".into());
        }
        let Settings { access, server, node, peer, ranges, watches_all_pods } = settings;
        let dial = access::dial(access, server)?;
        let queue = Arc::new(StatusQueue::default());
        let (own, seen) = watch::channel(None);
        let mut tasks = JoinSet::new();
        for resource in Resource::ALL {
            let (node, dial) = (node.clone(), dial.clone());
            tasks.spawn(crate::watch::run(
                resource,
                node,
                watches_all_pods,
                dial,
                events.clone(),
                own.clone(),
            ));
        }
        tasks.spawn(Inquiry { dial: dial.clone() }.poll_ranges(events.clone()));
        let identity = Identity { node, peer, ranges };
        tasks.spawn(publish::run(identity, dial, queue.clone(), seen, events));
        Ok(Self { queue, _tasks: tasks })
    }

    /// Publishes an update as soon as possible. Never blocks. Only the latest update of each kind
    /// is kept; for [`StatusUpdate::Warning`], of each object and reason, and 256 warnings at most.
    pub fn publish(&self, update: StatusUpdate) {
        self.queue.put(update);
    }
}
