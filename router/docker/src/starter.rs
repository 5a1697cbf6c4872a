//! Finds out for which container Docker requests an address, so that it gets the one that it had before.
//!
//! Before version 29, Docker does not say. But it holds the lock of a container while it starts it. So of all containers that
//! do not run, the one that cannot be inspected is starting. If there are several, each could be the one that asks. It then gets
//! a new address, and never that of another.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::sleep;
use weft_api::attach::AttachmentQuery;
use weft_api::container::KeptAddress;
use weft_api::path;

use crate::api::{Container, Network};
use crate::{Driver, Outcome};

/// The last container that has not answered counts as locked after this time and two other answers of Docker, which take
/// longer on a busy host. An answer takes about a millisecond.
const LAST_PATIENCE: Duration = Duration::from_millis(5);

/// The time after which containers count as locked if several have not answered.
const PATIENCE: Duration = Duration::from_millis(250);

/// The number of containers that are inspected at once.
const AT_ONCE: usize = 16;

impl Driver {
    /// Returns the container that is starting on one of these networks, if it has an address to get back and is the only one.
    pub(crate) async fn find_starter(&self, networks: &[Network]) -> Outcome<Option<Container>> {
        let kept: Vec<KeptAddress> = self.daemon.get(path::KEPT_ADDRESSES).await?;
        let is_known = |container: &Container| kept.iter().any(|it| it.pod == container.name());
        if kept.is_empty() {
            return Ok(None);
        }
        let stopped = self.docker.stopped(networks).await?;
        if !stopped.iter().any(is_known) {
            return Ok(None);
        }
        let mut locked: BTreeMap<_, _> =
            stopped.into_iter().map(|it| (it.id.clone(), it)).collect();
        let inspect = |id: String| async move {
            // An error is an answer, too: the container may have been removed.
            let _ = self.docker.inspect(&id).await;
            id
        };
        let mut answers = stream::iter(locked.keys().cloned().collect::<Vec<_>>())
            .map(inspect)
            .buffer_unordered(AT_ONCE);
        while locked.values().any(is_known) {
            tokio::select! {
                biased;
                Some(id) = answers.next() => drop(locked.remove(&id)),
                waited = self.wait_for_answers(locked.len()) => {
                    waited?;
                    break;
                }
            }
        }
        if locked.len() > 1 {
            // These have their addresses already, unless they need more.
            for attached in self.daemon.attachments(&AttachmentQuery::default()).await? {
                locked.remove(&attached.container);
            }
        }
        Ok(locked.pop_first().map(|(_, it)| it).filter(|it| locked.is_empty() && is_known(it)))
    }

    /// Waits for as long as this number of containers needs to answer, unless they are locked.
    async fn wait_for_answers(&self, containers: usize) -> Outcome<()> {
        sleep(if containers == 1 { LAST_PATIENCE } else { PATIENCE }).await;
        for _ in 0..2 {
            self.docker.networks().await?;
        }
        Ok(())
    }
}
