//! The handles through which other tasks send requests to the thread that enforces policies.

use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc as events, oneshot};
use tracing::{error, warn};
use weft_api::attach::Attachment;
use weft_api::diagnosis::Diagnosis;
use weft_api::enforcement::{DroppedPacket, PolicyStatus};
use weft_desired::host::{HostEvent, HostState};
use weft_desired::policy::{PolicyEvent, PolicyState};
use weft_policy::nft::{Key, Table, TableId};

use super::Options;
use super::drops::{self, Log};
use super::request::{Reply, Request};
use super::worker::Worker;
use crate::Kept;
use crate::firewall::passage::TestPort;
use crate::forwarding::Routers;
use crate::netfilter::listener::Listener;
use crate::netfilter::monitor;

/// The handle of the thread.
#[derive(Debug)]
pub struct Enforcer {
    requests: mpsc::Sender<Request>,
    thread: JoinHandle<()>,
    log: Arc<Mutex<Log>>,
    _listeners: [Option<Listener>; 2],
}

impl Enforcer {
    /// Starts the thread. It reports each completed request on `events`. If a newer request replaces one, only the
    /// newer one is reported. The flows through a gateway or an exit are reported on `observations`.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(
        options: Options,
        port: TestPort,
        events: events::Sender<PolicyEvent>,
        observations: events::Sender<HostEvent>,
    ) -> std::io::Result<Self> {
        let log = Arc::default();
        let named = Arc::new(ArcSwap::default());
        let (requests, queue) = mpsc::channel();
        let samples = requests.clone();
        let sampled = move |sample| drop(samples.send(Request::Sample(sample)));
        let reader = drops::start(named.clone(), Arc::clone(&log), options.recorder.clone(), sampled).inspect_err(|error| {
            options.recorder.iter().for_each(|recorder| recorder.note_unlogged());
            warn!(
                %error,
                "the kernel has no NFLOG, or another program reads weft's group: dropped packets are counted, but not \
                 logged"
            );
        });
        let notes = requests.clone();
        // Sending fails only when the daemon stops.
        let monitor = monitor::start(move |seen| drop(notes.send(Request::Note(seen)))).inspect_err(|error| {
            warn!(%error, "cannot subscribe to changes of nftables: the rules are checked twice a second only");
        });
        let worker = Worker::new(options, reader.is_ok(), port, events, observations, named);
        let thread = std::thread::Builder::new()
            .name("weft-policy".to_owned())
            .spawn(move || worker.run(&queue))?;
        Ok(Self { requests, thread, log, _listeners: [reader.ok(), monitor.ok()] })
    }

    fn send(&self, request: Request) {
        if self.requests.send(request).is_err() {
            error!("the thread that enforces policies has ended: restart weft");
        }
    }

    /// Asks the thread to enforce this state.
    pub fn set(&self, token: u64, state: Arc<PolicyState>) {
        self.send(Request::Enforce(token, state));
    }

    /// Returns these policies with their counters filled in.
    pub fn count(&self, rows: Vec<PolicyStatus>, reply: oneshot::Sender<Vec<PolicyStatus>>) {
        self.send(Request::Count(rows, reply));
    }

    /// Checks whether the kernel has the rules of these Pods, and returns the Pods with the result
    /// ([`Attachment::unprotected`]). Missing rules are restored afterwards.
    pub fn check(&self, rows: Vec<Attachment>, reply: oneshot::Sender<Vec<Attachment>>) {
        self.send(Request::Check(rows, reply));
    }

    /// Returns a handle for requests about the tables that only exist sometimes.
    pub fn optional_tables(&self) -> OptionalTables {
        OptionalTables(self.requests.clone())
    }

    /// Returns the dropped packets after one, oldest first.
    pub fn drops(&self, after: u64) -> Vec<DroppedPacket> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).after(after)
    }

    /// Ends the thread. It first deletes the rules that are not `kept`.
    pub fn stop(self, kept: Kept) {
        // If the thread is gone, it has logged the reason.
        let _ = self.requests.send(Request::Stop(kept));
        if self.thread.join().is_err() {
            error!("the thread that enforces policies panicked");
        }
    }
}

/// Requests changes of the tables that only exist sometimes. Each call returns when the change is in force, or has
/// failed.
#[derive(Debug, Clone)]
pub struct OptionalTables(mpsc::Sender<Request>);

impl OptionalTables {
    /// Installs the translations that a host in this state needs, and the limits of its forwarding. Returns false if the
    /// tables of an earlier daemon stay for now.
    pub(crate) async fn configure_host(
        &self,
        host: HostState,
        routers: Routers,
    ) -> Result<bool, Diagnosis> {
        self.call(|reply| Request::Host(host, routers, reply)).await
    }

    /// Notes that Weft's own interfaces or these ports may be new, and so lack their latches.
    pub(crate) fn note_interfaces(&self, ports: Vec<String>) {
        // The thread is gone only when the daemon stops.
        let _ = self.0.send(Request::Interfaces(ports));
    }

    /// Gives all ports their latches now, also the newest.
    pub async fn latch(&self) -> Result<(), Diagnosis> {
        self.call(Request::Latch).await
    }

    /// Lets the connections go on whose packets have bypassed connection tracking for a while.
    pub(crate) async fn relax_windows(&self) -> Result<(), Diagnosis> {
        self.call(Request::Bypassed).await
    }

    /// Ends the flows that need another translation after a change of the routes to these networks.
    pub async fn end_rerouted_flows(&self, networks: Vec<ipnet::IpNet>) -> Result<(), Diagnosis> {
        self.call(|reply| Request::Rerouted(networks, reply)).await
    }

    /// Replaces a table of the kernel paths. `None` deletes it.
    pub async fn replace(
        &self,
        id: &'static TableId,
        table: Option<Table>,
    ) -> Result<(), Diagnosis> {
        self.call(|reply| Request::Replace(id, table, reply)).await
    }

    /// Returns those of the keys that are in a set of such a table.
    pub async fn find(
        &self,
        id: &'static TableId,
        set: &'static str,
        keys: Vec<Key>,
    ) -> Result<Vec<Key>, Diagnosis> {
        self.call(|reply| Request::Find(id, set, keys, reply)).await
    }

    async fn call<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, Diagnosis> {
        let (reply, done) = oneshot::channel();
        // If the thread is gone, there is no reply.
        let _ = self.0.send(request(reply));
        done.await.unwrap_or_else(|_| Err("the thread that runs nft has ended".into()))
    }
}
