//! Catches up after Docker or the daemon was down.
//!
//! A Docker that starts runs its containers all at once, and serves its API only afterwards. Until then, nobody can tell which
//! container asks, or which labels it has. So the driver refuses them, and starts them one by one as soon as the API answers.
//! Docker stores the refusal with each container, so nothing is forgotten if the daemon restarts meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};
use weft_api::attach::Attachment;
use weft_api::container::{KeptAddress, Runtime};
use weft_api::path;

use crate::api::Details;
use crate::ifname::{endpoint_of, short_id};
use crate::{Driver, LATER, Outcome, socket_path};

/// The time for which calls wait for the API of a Docker that has just appeared. One that has started long ago answers at once.
const FIRST_WAIT: Duration = Duration::from_secs(1);

/// The time for which each later call waits. The API may already serve the user's command, but not yet have
/// answered the daemon's ping.
const LATER_WAIT: Duration = Duration::from_millis(50);

/// The pause between two attempts to reach the API, and the time after which they end. The next call starts them again.
const RETRY: Duration = Duration::from_millis(500);
const GIVE_UP: Duration = Duration::from_secs(600);

/// Docker's error for a container that shares the network namespace of a container that does not run.
const SHARED_NETWORK_DOWN: &str = "non running container";

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// The time since which the API is awaited, if it is.
    awaited: watch::Sender<Option<Instant>>,
    /// Held while containers are started.
    turn: Mutex<()>,
}

fn is_of_docker(network: Option<&String>) -> bool {
    Runtime::of(network.map(String::as_str)) == Some(Runtime::Docker)
}

impl Driver {
    /// Handles the first call of a Docker. An earlier one may have been killed while it had reservations.
    pub(crate) async fn handle_docker_start(self: &Arc<Self>) -> Outcome<()> {
        self.follower.stop();
        self.await_docker();
        self.release(Attachment::is_reservation).await
    }

    /// Fails if Docker's API is not available.
    pub(crate) async fn require_docker(&self) -> Outcome<()> {
        let mut awaited = self.recovery.awaited.subscribe();
        let Some(since) = *awaited.borrow() else { return Ok(()) };
        let deadline = (since + FIRST_WAIT).max(Instant::now() + LATER_WAIT);
        timeout_at(deadline, awaited.wait_for(Option::is_none))
            .await
            .map(drop)
            .map_err(|_| self.docker.no_answer())
    }

    /// Catches up with a running Docker, if it has had containers on the mesh.
    pub(crate) async fn recover_if_used(self: Arc<Self>) {
        let mut listeners = self.listeners.lock().await;
        let attached = self.attachments().await.unwrap_or_default();
        for pod in attached.iter().filter(|it| is_of_docker(it.network.as_ref())) {
            self.listen(&mut listeners, pod).await;
        }
        drop(listeners);
        let kept: Vec<KeptAddress> =
            self.daemon.get(path::KEPT_ADDRESSES).await.unwrap_or_default();
        let is_used = attached.iter().any(|it| is_of_docker(it.network.as_ref()))
            || kept.iter().any(|it| is_of_docker(it.network.as_ref()));
        if is_used && self.docker.is_running() {
            self.await_docker();
        }
    }

    /// Refuses containers until Docker's API answers, and then catches up.
    pub(crate) fn await_docker(self: &Arc<Self>) {
        let since = Instant::now();
        if !self.recovery.awaited.send_if_modified(|awaited| *awaited.get_or_insert(since) == since)
        {
            return;
        }
        let driver = self.clone();
        tokio::spawn(async move {
            while driver.docker.ping().await.is_err() && since.elapsed() < GIVE_UP {
                sleep(RETRY).await;
            }
            driver.recovery.awaited.send_replace(None);
            let _turn = driver.recovery.turn.lock().await;
            for outcome in [driver.sweep().await, driver.start_refused().await] {
                if let Err(error) = outcome {
                    warn!(%error, "cannot catch up with Docker");
                }
            }
        });
    }

    /// Removes the attachments whose endpoints Docker has deleted without a call, and refreshes the others.
    async fn sweep(self: &Arc<Self>) -> Outcome<()> {
        let attached = self.remove_stale(self.attachments().await?).await?;
        for container in BTreeSet::from_iter(attached.into_iter().map(|it| it.container)) {
            self.backlog.spawn(self.clone().refresh(container));
        }
        Ok(())
    }

    /// Removes those of some attachments whose endpoints no longer exist. Returns the other ones of Docker.
    pub(crate) async fn remove_stale(
        &self,
        mut attached: Vec<Attachment>,
    ) -> Outcome<Vec<Attachment>> {
        // The attachments were read before the networks, so Docker lists the endpoint of each one that is still in use.
        attached.retain(|it| is_of_docker(it.network.as_ref()));
        let names: BTreeSet<_> = attached.iter().filter_map(|it| it.network.as_ref()).collect();
        let mut existing = BTreeSet::new();
        for network in self.docker.networks().await? {
            if names.contains(&Runtime::Docker.network(&network.name)) {
                let endpoints = self.docker.network(&network.id).await?.containers;
                existing.extend(endpoints.values().map(|it| short_id(&it.id).to_owned()));
            }
        }
        let is_stale =
            |it: &mut Attachment| endpoint_of(it).is_none_or(|id| !existing.contains(id));
        for stale in attached.extract_if(.., is_stale).collect::<Vec<_>>() {
            self.detach(stale).await?;
        }
        Ok(attached)
    }

    /// Starts the containers with a restart policy that Docker could not connect, the oldest first.
    async fn start_refused(&self) -> Outcome<()> {
        let socket = socket_path(self.daemon.socket());
        let socket = socket.file_name().unwrap_or_default().to_string_lossy();
        let mut started: Vec<String> = Vec::new();
        for container in self.docker.stopped(&[]).await?.iter().rev() {
            // It may have been removed since.
            let Ok(Details { state, host_config, .. }) = self.docker.inspect(&container.id).await
            else {
                continue;
            };
            let partner = host_config.network_mode.strip_prefix("container:");
            let is_refused = state.error.contains(LATER)
                || state.error.contains(&*socket)
                || state.error.replace('-', " ").contains(SHARED_NETWORK_DOWN)
                    && started.iter().any(|it| Some(it.as_str()) == partner);
            if !is_refused
                || state.running
                || ["", "no"].contains(&host_config.restart_policy.name.as_str())
            {
                continue;
            }
            let name = container.name();
            match self.docker.start(&container.id).await {
                Ok(()) => info!(
                    container = name,
                    "started a container that Docker could not connect before"
                ),
                Err(error) => warn!(container = name, %error, "cannot start a container"),
            }
            started.extend([container.id.clone(), name.to_owned()]);
        }
        Ok(())
    }
}
