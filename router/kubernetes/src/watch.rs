//! The watch of one resource: converts the stream of objects to [`Event`]s until the receiver is
//! dropped.

use std::time::Duration;

use futures_util::StreamExt as _;
use kube::Client;
use kube::runtime::watcher;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::instrument::WithSubscriber as _;
use weft_api::diagnosis::Diagnosis;
use weft_rate::Backoff;

use crate::access::Dial;
use crate::backoff::next_delay;
use crate::definition::{self, FORBIDDEN, NOT_FOUND};
use crate::failure::{self, Failure, Recovery};
use crate::node::{self, Nodes, OwnNode};
use crate::objects::{self, api_resource, objects};
use crate::watch_counter::count_watches;
use crate::{Event, Object, Resource};

/// The time that a watch must work before the next failure counts as the first one.
const SETTLED: Duration = Duration::from_secs(10);

/// The interval between requests for ClusterNetworkPolicies, if their definition is missing and may not be watched.
const DEFINITION_INTERVAL: Duration = Duration::from_secs(30);

/// The number of attempts, about 10 s, within which the API server must serve a new definition.
const ESTABLISHING: u32 = 6;

/// The receiver of the events was dropped.
struct Closed;

/// Runs until the receiver of `events` is dropped. The watch of Nodes sends this node's published
/// status to `own`.
pub(crate) async fn run(
    resource: Resource,
    node: String,
    all_pods: bool,
    dial: Dial,
    events: mpsc::Sender<Event>,
    own: watch::Sender<Option<OwnNode>>,
) {
    let mut watch = Watch {
        resource,
        node,
        all_pods,
        events,
        own,
        listed: Vec::new(),
        listed_nodes: Nodes::default(),
        listed_own: None,
        nodes: Nodes::default(),
        health: Health::New,
        is_undefined: false,
        failures: 0,
        working_since: None,
        backoff: Backoff::default(),
    };
    let events = watch.events.clone();
    tokio::select! {
        () = events.closed() => {}
        () = async { while let Ok(()) = watch.session(&dial).await {} } => {}
    }
}

struct Watch {
    resource: Resource,
    node: String,
    /// Whether a watch of Pods includes those of other nodes.
    all_pods: bool,
    events: mpsc::Sender<Event>,
    own: watch::Sender<Option<OwnNode>>,
    /// The objects of an incomplete list. For Nodes, only the relevant fields are kept.
    listed: Vec<Object>,
    listed_nodes: Nodes,
    listed_own: Option<OwnNode>,
    nodes: Nodes,
    health: Health,
    /// Whether the cluster was last found to lack the definition of the resource.
    is_undefined: bool,
    /// The number of failures in a row.
    failures: u32,
    working_since: Option<Instant>,
    backoff: Backoff,
}

/// The last reported state of a watch.
#[derive(Debug, PartialEq, Eq)]
enum Health {
    /// Nothing was reported yet.
    New,
    Watching,
    Failing {
        why: String,
        answered: bool,
    },
}

impl Watch {
    /// Lists and watches with one client, until a failure requires a new one.
    async fn session(&mut self, dial: &Dial) -> Result<(), Closed> {
        let (client, mut opened) = match dial() {
            Ok(client) => count_watches(client),
            Err(error) => return self.handle_failure(Failure::lasting(error)).await,
        };
        let is_custom = self.resource == Resource::ClusterNetworkPolicies;
        let kind = match is_custom {
            false => api_resource(self.resource),
            true => {
                match definition::served(&client).with_subscriber(tracing::Dispatch::none()).await {
                    Ok(Some(kind)) => kind,
                    Ok(None) => return self.await_definition(client).await,
                    Err(error) => {
                        let failure = failure::from_request(&error, "list", self.resource.as_str());
                        return self.handle_failure(failure).await;
                    }
                }
            }
        };
        self.is_undefined = false;
        let mut stream =
            objects(self.resource, kind, client, (!self.all_pods).then_some(&self.node));
        loop {
            // Kube logs every attempt at WARN or ERROR. This module logs only changes.
            let next = stream.next().with_subscriber(tracing::Dispatch::none());
            let item = tokio::select! {
                biased;
                Ok(()) = opened.changed() => {
                    self.handle_accepted().await?;
                    continue;
                }
                item = next => item,
            };
            // The API server may have accepted the watch while the stream was polled.
            if opened.has_changed().unwrap_or(false) {
                opened.mark_unchanged();
                self.handle_accepted().await?;
            }
            match item {
                Some(Ok(event)) => self.handle_event(event).await?,
                Some(Err(error)) => {
                    let mut failure = failure::from_watch(&error, self.resource.as_str());
                    // The definition was deleted, or has lost this version.
                    if is_custom && failure::code_of(&error) == Some(NOT_FOUND) {
                        failure.recovery = Recovery::Expired;
                    }
                    let recovery = failure.recovery;
                    self.handle_failure(failure).await?;
                    if recovery != Recovery::Resume {
                        return Ok(());
                    }
                }
                None => return Ok(()),
            }
        }
    }

    /// Reports that there are no ClusterNetworkPolicies, unless their definition exists. Returns when it may have been created.
    async fn await_definition(&mut self, client: Client) -> Result<(), Closed> {
        let mut stream = objects::definition(client);
        while let Some(item) = stream.next().with_subscriber(tracing::Dispatch::none()).await {
            match item {
                Ok(watcher::Event::Init | watcher::Event::Delete(_)) => {}
                Ok(watcher::Event::InitDone) => self.handle_undefined().await?,
                Ok(watcher::Event::Apply(_)) => break,
                Ok(watcher::Event::InitApply(_)) => {
                    let versions = definition::VERSIONS.join(" nor ");
                    let cause =
                        format!("the definition of ClusterNetworkPolicy serves neither {versions}");
                    let failure =
                        Failure::lasting(Diagnosis::new(cause).advise("install one that does"));
                    let is_new = self.failures < ESTABLISHING;
                    let recovery = if is_new { Recovery::Expired } else { Recovery::Relist };
                    return self.handle_failure(Failure { recovery, ..failure }).await;
                }
                Err(error) if failure::code_of(&error) == Some(FORBIDDEN) => {
                    self.handle_undefined().await?;
                    tokio::time::sleep(DEFINITION_INTERVAL).await;
                    break;
                }
                Err(error) => {
                    let failure = failure::from_watch(&error, self.resource.as_str());
                    return self.handle_failure(failure).await;
                }
            }
        }
        Ok(())
    }

    async fn handle_undefined(&mut self) -> Result<(), Closed> {
        if !std::mem::replace(&mut self.is_undefined, true) {
            self.send(Event::Listed(self.resource, Vec::new())).await?;
        }
        self.handle_accepted().await
    }

    async fn handle_event(&mut self, event: watcher::Event<Object>) -> Result<(), Closed> {
        match event {
            watcher::Event::Init => self.clear_list(),
            watcher::Event::InitApply(object) => self.handle_list_item(object),
            watcher::Event::InitDone => self.handle_list_end().await?,
            watcher::Event::Apply(object) => self.handle_apply(object).await?,
            watcher::Event::Delete(object) => self.handle_delete(object).await?,
        }
        Ok(())
    }

    fn clear_list(&mut self) {
        self.listed = Vec::new();
        self.listed_nodes = Nodes::default();
        self.listed_own = None;
    }

    fn handle_list_item(&mut self, object: Object) {
        if self.resource != Resource::Nodes {
            self.listed.push(object);
            return;
        }
        if object.id.name == self.node {
            self.listed_own = Some(node::own(&object.value));
        }
        self.listed_nodes.apply(&object);
    }

    async fn handle_list_end(&mut self) -> Result<(), Closed> {
        if self.resource != Resource::Nodes {
            let listed = std::mem::take(&mut self.listed);
            return self.send(Event::Listed(self.resource, listed)).await;
        }
        self.nodes = std::mem::take(&mut self.listed_nodes);
        let own = self.listed_own.take();
        self.update_own(own);
        self.send(Event::Nodes(self.nodes.all())).await
    }

    async fn handle_apply(&mut self, object: Object) -> Result<(), Closed> {
        if self.resource != Resource::Nodes {
            return self.send(Event::Applied(self.resource, object)).await;
        }
        if object.id.name == self.node {
            self.update_own(Some(node::own(&object.value)));
        }
        if self.nodes.apply(&object) {
            self.send(Event::Nodes(self.nodes.all())).await?;
        }
        Ok(())
    }

    async fn handle_delete(&mut self, object: Object) -> Result<(), Closed> {
        if self.resource != Resource::Nodes {
            return self.send(Event::Deleted(self.resource, object.id)).await;
        }
        if object.id.name == self.node {
            self.update_own(None);
        }
        if self.nodes.remove(&object.id.name) {
            self.send(Event::Nodes(self.nodes.all())).await?;
        }
        Ok(())
    }

    fn update_own(&self, found: Option<OwnNode>) {
        self.own.send_if_modified(|known| {
            let changed = *known != found;
            *known = found;
            changed
        });
    }

    /// Handles an accepted watch.
    async fn handle_accepted(&mut self) -> Result<(), Closed> {
        self.failures = 0;
        self.working_since.get_or_insert_with(Instant::now);
        if self.health != Health::Watching {
            self.health = Health::Watching;
            tracing::info!(resource = self.resource.as_str(), "watching the Kubernetes API");
            self.send(Event::Watching(self.resource)).await?;
        }
        Ok(())
    }

    /// Reports a failure if it is worth reporting, and waits before the next attempt.
    async fn handle_failure(&mut self, failure: Failure) -> Result<(), Closed> {
        self.clear_list();
        self.failures += 1;
        if self.working_since.take().is_some_and(|since| since.elapsed() >= SETTLED) {
            self.backoff.reset();
        }
        let Failure { diagnosis, answered, recovery } = failure;
        let (resource, why) = (self.resource.as_str(), diagnosis.to_string());
        // A broken connection is normal, and it is only reported if the next attempt fails too.
        let is_transient = self.health == Health::Watching && self.failures == 1 && !answered;
        if is_transient || recovery == Recovery::Expired {
            tracing::debug!(resource, reason = why, "restarting a watch of the Kubernetes API");
        } else {
            let health = Health::Failing { why: why.clone(), answered };
            if self.health != health {
                tracing::warn!(resource, reason = why, "a watch of the Kubernetes API failed");
                self.health = health;
                self.send(Event::Failing { resource: self.resource, why, answered }).await?;
            }
        }
        tokio::time::sleep(next_delay(&mut self.backoff)).await;
        Ok(())
    }

    async fn send(&self, event: Event) -> Result<(), Closed> {
        self.events.send(event).await.map_err(|_| Closed)
    }
}

#[cfg(test)]
#[path = "watch_tests.rs"]
mod tests;
