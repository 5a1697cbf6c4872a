//! Answers the queries that a Docker container sends to its resolver, inside the container's network namespace.
//!
//! Docker passes on the names that it does not know from the host, where nothing tells for which container. So Weft gets each
//! query first, and hands it to Docker unless it is about the mesh. Decision 39 has the reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use ipnet::IpNet;
use socket2::Socket;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_host::sandbox::{self, DOCKER_RESOLVER, RELAY, Redirection};
use weft_layout::RESOLVER;
use weft_netio::netns::Netns;
use weft_netio::opener::{Kind, Opener};
use weft_server_limits::{DNS, Slots};

use super::server::{self, Server, SharedSlots};
use super::upstream::{exchange_tcp, exchange_udp};
use super::{PORT, Shared, lock};
use crate::daemon::random::random;

/// The pause between two attempts to enter a namespace. Before version 28, Docker creates it after the driver's last call, some
/// tens of milliseconds before the container's program starts.
const PAUSE: Duration = Duration::from_millis(2);

/// The time after which the attempts count as failed, and the pause between further ones.
const PATIENCE: Duration = Duration::from_secs(20);
const LONG_PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of queries of all containers that wait for Docker, and the time for which each does. Docker gives each of three
/// name servers four seconds.
const MAX_PENDING: usize = 1024;
const MAX_WAIT: Duration = Duration::from_secs(15);

/// The number of further such queries for each container, which no other can take.
const RESERVED: usize = 4;

/// The time for which a container's other networks are remembered, and their maximum number.
const NETWORKS_AGE: Duration = Duration::from_millis(250);
const MAX_NETWORKS: usize = 256;

/// The time after which a name counts as unknown to Docker. It answers its own names at once, and passes on others.
const OWN_NAME_WAIT: Duration = Duration::from_secs(1);

/// The maximum time for which a query waits until the container's interfaces are set up.
const MAX_HOLD: Duration = Duration::from_secs(2);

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

/// The first address of each interface that a container has in the mesh.
type Addresses = Arc<Mutex<BTreeSet<IpAddr>>>;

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
        match Sandbox::enter(&shared, opener.clone(), addresses.clone(), &path).await {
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

/// The network namespace of a container.
#[derive(Debug)]
pub(super) struct Sandbox {
    addresses: Addresses,
    holds: watch::Sender<()>,
    /// The mesh's ranges.
    ranges: Vec<IpNet>,
    namespace: Arc<Netns>,
    opener: Arc<Opener>,
    /// The socket that lists its addresses.
    route: Arc<Socket>,
    /// Its other networks, with the time at which they were read.
    networks: tokio::sync::Mutex<Option<(Instant, Vec<IpNet>)>>,
    /// The turns of queries that wait for Docker: its own, and those of all containers.
    reserved: Semaphore,
    pending: Arc<Semaphore>,
    /// Notified if no more sockets can be opened.
    broken: Arc<tokio::sync::Notify>,
}

impl Sandbox {
    /// Listens in the namespace, and leads the queries there.
    async fn enter(
        shared: &Shared,
        opener: Arc<Opener>,
        addresses: Addresses,
        path: &Path,
    ) -> io::Result<(Self, UdpSocket, TcpListener, Redirection)> {
        let namespace = Arc::new(Netns::open(path)?);
        let (domain, pending) = (shared.domain.to_string(), shared.sandboxes.pending.clone());
        let ranges = lock(&shared.names).ranges().to_vec();
        let holds = lock(&shared.sandboxes.entries).get(path).map(|it| it.holds.clone());
        let entered = spawn_blocking(move || {
            let listen = |kind| {
                let socket = opener.open(&namespace, kind)?;
                socket.set_nonblocking(true)?;
                socket.bind(&SocketAddr::from((DOCKER_RESOLVER, 0)).into())?;
                let port = socket.local_addr()?.as_socket().map_or(0, |it| it.port());
                io::Result::Ok((socket, port))
            };
            let ((udp, udp_port), (tcp, tcp_port)) = (listen(Kind::Udp)?, listen(Kind::Tcp)?);
            tcp.listen(128)?;
            let route = Arc::new(opener.open(&namespace, Kind::Route)?);
            let redirection = Redirection::install(
                opener.open(&namespace, Kind::Netfilter)?.into(),
                [udp_port, tcp_port],
                &domain,
            )?;
            let sandbox = Self {
                addresses,
                holds: holds.unwrap_or_default(),
                ranges,
                namespace,
                opener,
                route,
                networks: Default::default(),
                reserved: Semaphore::new(RESERVED),
                pending,
                broken: Arc::default(),
            };
            io::Result::Ok((sandbox, udp, tcp, redirection))
        });
        let (sandbox, udp, tcp, redirection) = entered.await??;
        Ok((
            sandbox,
            UdpSocket::from_std(udp.into())?,
            TcpListener::from_std(tcp.into())?,
            redirection,
        ))
    }

    /// Waits until a connection of the container would take the right interface.
    pub(super) async fn await_interfaces(&self) {
        let _ = timeout(MAX_HOLD, self.holds.closed()).await;
    }

    /// Returns an address of the container in the mesh. All have the same networks.
    pub(super) fn address(&self) -> Option<IpAddr> {
        lock(&self.addresses).first().copied()
    }

    /// Returns the answer of Docker's resolver, or `None` if there is none in time.
    pub(super) async fn ask(&self, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let ask = async {
            let _turn = tokio::select! {
                biased;
                turn = self.reserved.acquire() => turn,
                turn = self.pending.acquire() => turn,
            };
            let (opener, namespace) = (self.opener.clone(), self.namespace.clone());
            let opened = spawn_blocking(move || {
                opener.open(&namespace, if udp { Kind::Udp } else { Kind::Tcp })
            })
            .await?;
            if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::BrokenPipe) {
                self.broken.notify_one();
            }
            let (socket, docker) = (opened?, SocketAddr::from((DOCKER_RESOLVER, PORT)));
            socket.bind(&SocketAddr::from((RELAY, 0)).into())?;
            socket.set_nonblocking(true)?;
            match udp {
                true => {
                    exchange_udp(UdpSocket::from_std(socket.into())?, docker, query, MAX_WAIT).await
                }
                false => {
                    exchange_tcp(
                        TcpSocket::from_std_stream(socket.into()).connect(docker).await?,
                        query,
                    )
                    .await
                }
            }
        };
        timeout(MAX_WAIT, ask).await.ok()?.ok()
    }

    /// Returns the container's networks other than the mesh. It may have any number of addresses, so they are read rarely, and on
    /// another thread.
    pub(super) async fn other_networks(&self) -> Vec<IpNet> {
        let mut known = self.networks.lock().await;
        if known.as_ref().is_none_or(|(at, _)| at.elapsed() > NETWORKS_AGE) {
            let route = self.route.clone();
            let all = spawn_blocking(move || sandbox::addresses(&*route))
                .await
                .into_iter()
                .flatten()
                .flatten();
            *known = Some((
                Instant::now(),
                all.filter(|it| !self.ranges.iter().any(|range| range.contains(&it.addr())))
                    .take(MAX_NETWORKS)
                    .collect(),
            ));
        }
        known.iter().flat_map(|(_, networks)| networks).copied().collect()
    }

    /// Returns whether Docker knows the name in a query from one of the container's other networks.
    pub(super) async fn has_neighbour(&self, query: &[u8]) -> bool {
        let (name, networks) =
            (weft_dns::question(query).unwrap_or_default(), self.other_networks().await);
        let query =
            name.split(' ').next().and_then(|name| weft_dns::address_query(name, false, random()));
        let Some(query) = query.filter(|_| !networks.is_empty()) else { return false };
        let answer = timeout(OWN_NAME_WAIT, self.ask(&query, true)).await.ok().flatten();
        let found = weft_dns::addresses(&answer.unwrap_or_default());
        networks.iter().any(|network| found.iter().any(|it| network.contains(it)))
    }
}
