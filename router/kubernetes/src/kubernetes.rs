//! The entry point: starts the watches and accepts status updates.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::access::{self, Dial};
use crate::publish::{self, Identity, StatusQueue};
use crate::{Event, Inquiry, Resource, Settings, StartError, StatusUpdate};

/// The tasks that watch the API server and publish to it. They end when this or the receiver of the
/// events is dropped.
#[derive(Debug)]
pub struct Kubernetes {
    queue: Arc<StatusQueue>,
    /// Dropping the set ends the tasks.
    tasks: JoinSet<()>,
}

impl Kubernetes {
    /// Starts the watches on the current tokio runtime, which needs timers and I/O. Events go to
    /// `events`; while it is full, the watches wait. Returns at once, whether or not the API server
    /// is reachable. Reads the files that `settings` names, and runs the command that a kubeconfig
    /// may name to get credentials.
    ///
    /// # Errors
    ///
    /// [`StartError`] for problems that waiting cannot solve; then nothing has been started.
    pub fn start(settings: Settings, events: mpsc::Sender<Event>) -> Result<Self, StartError> {
        if tokio::runtime::Handle::try_current().is_err() {
            return Err(StartError::NoRuntime);
        }
        let dial = access::dial(settings.access.clone(), settings.server.clone());
        // Creating a client here only checks that the configuration is usable.
        dial()?;
        let ranges = Inquiry::with(dial.clone()).follow_ranges(events.clone());
        let mut running = Self::run(settings, dial, events);
        running.tasks.spawn(ranges);
        Ok(running)
    }

    fn run(settings: Settings, dial: Dial, events: mpsc::Sender<Event>) -> Self {
        let Settings { node, peer, ranges, .. } = settings;
        let queue = Arc::new(StatusQueue::default());
        let (own, seen) = watch::channel(None);
        let mut tasks = JoinSet::new();
        for resource in Resource::ALL {
            let watch = crate::watch::run(
                resource,
                node.clone(),
                dial.clone(),
                events.clone(),
                own.clone(),
            );
            tasks.spawn(watch);
        }
        let identity = Identity { node, peer, ranges };
        tasks.spawn(publish::run(identity, dial, queue.clone(), seen, events));
        Self { queue, tasks }
    }

    /// Publishes an update as soon as possible. Never blocks. Only the latest update of each kind
    /// is kept; for [`StatusUpdate::Warning`], of each object and reason, and 256 warnings at most.
    pub fn publish(&self, update: StatusUpdate) {
        self.queue.put(update);
    }
}
