//! Finds out for which container Docker requests an address, so that it gets the one that it had before.
//!
//! Before version 29, Docker does not name the container. But it holds the lock of a container while it starts it. So
//! of all containers that do not run, the one that cannot be inspected is starting. If several are locked, the request
//! could be for any of them. The container then gets a new address, and never that of another container.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::sleep;
use weft_api::container::KeptAddress;

use crate::api::{Container, Network};
use crate::{Driver, Outcome};

/// The time for which the only remaining `inspect` call may stay unanswered before its container counts as locked.
/// Docker must also answer two other calls first, which extends the wait on a busy host. A call takes about a
/// millisecond.
const LAST_LOCK_TIMEOUT: Duration = Duration::from_millis(5);

/// The same time if several `inspect` calls are unanswered.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);

/// The number of containers that are inspected at once.
const AT_ONCE: usize = 16;

impl Driver {
    /// Returns the container that is starting on one of these networks, if it has an address to get back and is the only one.
    pub(crate) async fn find_starter(
        &self,
        networks: &[Network],
        kept: Vec<KeptAddress>,
    ) -> Outcome<Option<Container>> {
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
            // Attached containers already have their addresses, so the request is probably not for them.
            for attached in self.attachments().await? {
                locked.remove(&attached.container);
            }
        }
        Ok(locked.pop_first().map(|(_, it)| it).filter(|it| locked.is_empty() && is_known(it)))
    }

    /// Waits for as long as Docker needs to inspect this number of containers if none of them is locked.
    async fn wait_for_answers(&self, containers: usize) -> Outcome<()> {
        sleep(if containers == 1 { LAST_LOCK_TIMEOUT } else { LOCK_TIMEOUT }).await;
        for _ in 0..2 {
            self.docker.networks().await?;
        }
        Ok(())
    }
}
