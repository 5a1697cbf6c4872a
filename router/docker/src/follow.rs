//! Keeps the names and the health of containers up to date. Docker tells them only after the start, and they can change.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::task::AbortHandle;
use tracing::debug;
use weft_api::attach::{Attachment, ChangeRequest};
use weft_api::container::ContainerState;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::problem::{Code, Problem};
use weft_layout::host_ifname;

use crate::api::{Details, EndpointSettings};
use crate::ifname::{endpoint_of, is_further, short_id};
use crate::{Driver, Outcome};

/// The task that reads Docker's events.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    task: Mutex<Option<AbortHandle>>,
    /// The interfaces of containers that are stopping. Held while a state is passed to the daemon, so that the states arrive in the
    /// order of Docker's answers.
    stopping: tokio::sync::Mutex<BTreeSet<String>>,
}

impl Follower {
    /// Ends the subscription. It would delay Docker's shutdown.
    pub(crate) fn stop(&self) {
        let task = self.task.lock().unwrap_or_else(PoisonError::into_inner).take();
        task.iter().for_each(AbortHandle::abort);
    }
}

/// Returns a warning if options of an endpoint have no effect.
fn ignored(pod: &Attachment, settings: &EndpointSettings) -> Option<Problem> {
    let options = Vec::from_iter(settings.ignored());
    let cause =
        format!("{} has options that do not work on Weft: {}", pod.full_name(), few(&options));
    let diagnosis = Diagnosis::new(cause).advise("create the container without them");
    (!options.is_empty()).then(|| Code::InvalidPod.with(diagnosis))
}

impl Driver {
    /// Reads a container, and passes its state to the daemon. After a restart of the daemon, this also resumes the answers to its
    /// DNS queries.
    pub(crate) async fn refresh(self: Arc<Self>, container: String) {
        self.follow();
        self.update(&container, None).await;
    }

    /// `signalled` is a signal, with the interfaces that the container had when it got it.
    async fn update(&self, container: &str, signalled: Option<(i32, Vec<Attachment>)>) {
        let updated = async {
            let details = self.docker.inspect(container).await?;
            let mut stopping = self.follower.stopping.lock().await;
            let port = |it: &Attachment| host_ifname(&it.container, &it.ifname);
            if let Some((_, all)) = signalled.filter(|it| details.config.stops_with(it.0)) {
                stopping.retain(|it| self.host.has_port(it));
                stopping.extend(all.iter().map(port));
            }
            let attached = self.interfaces_of(container).await?;
            let is_stopping = attached.iter().any(|it| stopping.contains(&port(it)));
            self.apply(&details, attached, is_stopping).await
        };
        let failure = updated.await.err();
        // A container that has ended has no attachments.
        let attached = match failure {
            Some(_) => self.interfaces_of(container).await.unwrap_or_default(),
            None => Vec::new(),
        };
        let problem = failure.zip(attached.first()).map(|(error, pod)| {
            let cause = format!("{} may lack its names and DNS: {error}", pod.full_name());
            Code::DnsServer.with(Diagnosis::new(cause).advise("restart the container"))
        });
        self.backlog.report(container, problem);
    }

    async fn apply(
        &self,
        details: &Details,
        attached: Vec<Attachment>,
        is_stopping: bool,
    ) -> Outcome<()> {
        let health = details.state.health.as_ref().map(|it| it.status.as_str());
        let (settings, config) = (&details.network_settings, &details.config);
        for attachment in &attached {
            let mut endpoints = settings.networks.values();
            let own = endpoints.find(|it| endpoint_of(attachment) == Some(short_id(&it.endpoint)));
            let Some(own) = own else { continue };
            if own.mac != attachment.mac
                && let Some((_, container)) = self.enter(&settings.sandbox_key).await?
            {
                container.correct_mac(attachment).await?;
            }
            self.backlog
                .report(&format!("{} options", attachment.ifname), ignored(attachment, own));
            self.answer_queries(attachment, &settings.sandbox_key).await;
            let host_names = [short_id(&attachment.container), &config.hostname];
            let state = ContainerState {
                name: details.name.trim_start_matches('/').to_owned(),
                aliases: own.aliases.clone(),
                host_names: host_names
                    .into_iter()
                    .filter(|it| !it.is_empty())
                    .map(Into::into)
                    .collect(),
                unhealthy: health == Some("unhealthy"),
                unready: health == Some("starting") || details.state.paused || is_stopping,
            };
            let pod = format!(":{}", attachment.ifname);
            let request = ChangeRequest { pod, state: Some(state), ..ChangeRequest::default() };
            self.daemon.change(&request).await?;
        }
        let Some(first) = attached.first() else { return Ok(()) };
        if attached.len() > 1
            || is_further(first)
            || self.routed.lock().await.contains_key(&first.container)
        {
            self.arrange(&first.container, &settings.sandbox_key, None).await?;
        }
        Ok(())
    }

    /// Subscribes to Docker's events, unless that is done. The subscription ends with Docker, whose next start renews it.
    fn follow(self: &Arc<Self>) {
        let mut task = self.follower.task.lock().unwrap_or_else(PoisonError::into_inner);
        if task.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        let (driver, events) = (self.clone(), self.docker.events());
        let follow = async move {
            let handle = |container: String, signal| {
                let updating = driver.clone();
                driver
                    .backlog
                    .spawn(async move { updating.update_if_attached(container, signal).await });
            };
            if let Err(error) = events.read(handle).await {
                debug!(%error, "Docker sends no more events");
            }
        };
        *task = Some(tokio::spawn(follow).abort_handle());
    }

    async fn update_if_attached(&self, container: String, signal: Option<i32>) {
        let attached = self.interfaces_of(&container).await.unwrap_or_default();
        if !attached.is_empty() {
            self.update(&container, signal.zip(Some(attached))).await;
        }
    }
}
