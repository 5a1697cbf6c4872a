//! Answers the queries that a Docker container sends to its resolver, inside the container's network namespace.
//!
//! Docker passes on the names that it does not know from the host, where nothing tells for which container. So Weft gets each
//! query first, and hands it to Docker unless it is about the mesh. Decision 39 has the reasons.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_host::sandbox::Redirection;
use weft_layout::RESOLVER;
use weft_netio::opener::Opener;
use weft_server_limits::{DNS, Slots};

use super::sandbox::{Addresses, Sandbox};
use super::server::{self, Server, SharedSlots};
use super::{Shared, lock};

/// The pause between two attempts to enter a namespace. Before version 28, Docker creates it after the driver's last call, some
/// tens of milliseconds before the container's program starts.
const PAUSE: Duration = Duration::from_millis(2);

/// The time after which the attempts count as failed, and the pause between further ones.
const PATIENCE: Duration = Duration::from_secs(20);
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of queries of all containers that wait for Docker.
const MAX_PENDING: usize = 1024;
/// The time for which a namespace is left to Docker's start of the container, before it gets the table for the daemon's absence.
const START_TIME: Duration = Duration::from_millis(300);

/// The containers of this host.
#[derive(Debug)]
pub(super) struct Sandboxes {
    /// The process that opens sockets, or the reason why there is none.
    opener: Result<Arc<Opener>, Diagnosis>,
    runtime: Handle,
    /// The entries by the path of their namespace.
    entries: Mutex<BTreeMap<PathBuf, Entry>>,
    pending: Arc<Semaphore>,
    slots: SharedSlots,
}

/// A container. Dropping it leaves its queries to Docker.
#[derive(Debug)]
struct Entry {
    addresses: Addresses,
    /// Queries wait while this has receivers.
    holds: watch::Sender<()>,
    task: AbortHandle,
    /// The result of the last attempt that counts.
    state: Option<Result<Redirection, Diagnosis>>,
    /// The reason why it lacks the table for the daemon's absence.
    incomplete: Option<Diagnosis>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.task.abort();
        self.replace(None, drop);
    }
}

impl Entry {
    /// Replaces the state. `end` gets the former tables, on the thread that is returned.
    fn replace(
        &mut self,
        state: Option<Result<Redirection, Diagnosis>>,
        end: fn(Redirection),
    ) -> Option<JoinHandle<()>> {
        let redirection = std::mem::replace(&mut self.state, state)?.ok()?;
        // The kernel waits for a grace period, which all such threads share. Without a thread, this one waits.
        std::thread::Builder::new().name("weft-closing".into()).spawn(move || end(redirection)).ok()
    }
}

impl Sandboxes {
    pub(super) fn new(opener: Result<Arc<Opener>, Diagnosis>, runtime: Handle) -> Self {
        let (pending, slots) =
            (Arc::new(Semaphore::new(MAX_PENDING)), Arc::new(Slots::new(&DNS).into()));
        Self { opener, runtime, entries: Mutex::default(), pending, slots }
    }

    /// Ends the service for the containers whose addresses `is_local` refuses.
    pub(super) fn retain(&self, is_local: impl Fn(&IpAddr) -> bool) {
        let has_left = |_: &PathBuf, entry: &mut Entry| {
            let mut addresses = lock(&entry.addresses);
            addresses.retain(&is_local);
            addresses.is_empty()
        };
        for (_, mut entry) in lock(&self.entries).extract_if(.., has_left) {
            entry.replace(None, Redirection::remove);
        }
    }

    /// Leaves the queries of all containers to Docker, until the next daemon adopts them.
    pub(super) fn close(&self) {
        let entries = std::mem::take(&mut *lock(&self.entries));
        let threads: Vec<_> =
            entries.into_values().filter_map(|mut it| it.replace(None, drop)).collect();
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }

    /// Returns the warning about the first container whose queries do not arrive.
    pub(super) fn failure(&self) -> Option<Diagnosis> {
        let failure =
            |it: &Entry| it.state.as_ref()?.as_ref().err().or(it.incomplete.as_ref()).cloned();
        lock(&self.entries).values().find_map(failure)
    }

    pub(super) fn hold(&self, path: &Path) -> Option<watch::Receiver<()>> {
        Some(lock(&self.entries).get(path)?.holds.subscribe())
    }

    fn set_state(&self, path: &Path, state: Result<Redirection, Diagnosis>) {
        if let Some(entry) = lock(&self.entries).get_mut(path) {
            entry.replace(Some(state), drop);
        }
    }
}

/// Serves the container with an address in the namespace at `path`, as soon as that exists. Returns after the first attempt.
pub(super) async fn adopt(shared: Arc<Shared>, address: IpAddr, path: PathBuf) {
    let (attempted, attempt) = oneshot::channel::<()>();
    {
        let mut entries = lock(&shared.sandboxes.entries);
        if let Some(entry) = entries.get(&path) {
            lock(&entry.addresses).insert(address);
            return;
        }
        // An earlier container may have had the address a moment ago.
        entries.retain(|_, entry| !lock(&entry.addresses).contains(&address));
        let addresses = Addresses::new(Mutex::new([address].into()));
        let serving = serve(shared.clone(), addresses.clone(), path.clone(), attempted);
        let task = shared.sandboxes.runtime.spawn(serving).abort_handle();
        entries.insert(
            path,
            Entry {
                addresses,
                holds: watch::Sender::default(),
                task,
                state: None,
                incomplete: None,
            },
        );
    }
    // The sender is dropped.
    let _ = attempt.await;
}

async fn serve(
    shared: Arc<Shared>,
    addresses: Addresses,
    path: PathBuf,
    attempted: oneshot::Sender<()>,
) {
    let Some(address) = lock(&addresses).first().copied() else { return };
    let (sandboxes, since, mut attempted) = (&shared.sandboxes, Instant::now(), Some(attempted));
    let fail = |why: Diagnosis| {
        let cause =
            format!("the container with the address {address} cannot resolve names on other hosts");
        let failure = why.context(cause).advise(format!("start it with `--dns {RESOLVER}`"));
        sandboxes.set_state(&path, Err(failure));
    };
    let opener = match &sandboxes.opener {
        Ok(opener) => opener,
        Err(why) => return fail(why.clone()),
    };
    let (sandbox, udp, tcp) = loop {
        let holds = lock(&sandboxes.entries).get(&path).map(|it| it.holds.clone());
        let (holds, pending) = (holds.unwrap_or_default(), sandboxes.pending.clone());
        match Sandbox::enter(&shared, opener.clone(), addresses.clone(), holds, pending, &path)
            .await
        {
            Ok((sandbox, udp, tcp, redirection)) => {
                sandboxes.set_state(&path, Ok(redirection));
                break (sandbox, udp, tcp);
            }
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return fail(opener_ended()),
            Err(_) if since.elapsed() < PATIENCE => {}
            Err(error) => fail(format!("cannot enter {}: {error}", path.display()).into()),
        }
        attempted.take();
        sleep(if since.elapsed() < PATIENCE { PAUSE } else { LONG_PAUSE }).await;
    };
    attempted.take();
    let (broken, mut tasks) = (sandbox.broken.clone(), JoinSet::new());
    let server = Arc::new(Server::inside(shared.clone(), sandbox));
    tasks.spawn(server::serve_udp(server.clone(), Arc::new(udp)));
    tasks.spawn(server::serve_tcp(server, tcp, sandboxes.slots.clone()));
    sleep(START_TIME).await;
    if let Some(Entry { state: Some(Ok(tables)), incomplete, .. }) =
        lock(&sandboxes.entries).get_mut(&path)
    {
        *incomplete = tables.complete().err().map(|error| {
            let effect = format!("the container with the address {address} may get partial answers while weft restarts");
            Diagnosis::new(format!("the kernel refuses a table ({error})")).context(effect).advise("update the kernel")
        });
    }
    broken.notified().await;
    warn!(%address, "{}", opener_ended());
    fail(opener_ended());
}

fn opener_ended() -> Diagnosis {
    Diagnosis::new("the process `weft open-sockets` has ended").advise("restart weft")
}
