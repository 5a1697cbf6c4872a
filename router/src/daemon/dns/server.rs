//! The server's thread and its sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_dns::{Decision, Query, failure};
use weft_layout::DNS_PORT;
use weft_netio::udp::bind_by_source;
use weft_server_limits::{Activity, DNS, Slots, accept};

use super::clients::{Client, Clients};
use super::forward::Forwarder;
use super::sandbox::Sandbox;
use super::{Shared, count, lock, resolved};
use crate::daemon::random::random;

/// The number of sockets for UDP on each address. A Pod that floods the server can delay the answers only for those that
/// have the same socket.
const UDP_SOCKETS: NonZeroU8 = NonZeroU8::new(16).expect("invariant: not zero");

/// The time between two attempts to listen, for example because another program uses the port.
const RETRY: Duration = Duration::from_secs(5);

/// The maximum time for which a query for a name outside the mesh waits for its turn.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The maximum number of queries at one socket that wait until the node has caught up.
const MAX_DELAYED: usize = 256;

/// The time after which a failure counts. A child process that is just starting holds copies of sockets that were closed here.
const CHILD_DELAY: Duration = Duration::from_millis(200);

/// The number of tasks that run before the thread looks for new datagrams. With the default of 61, a flood on one socket
/// would delay the others by milliseconds.
const POLL_INTERVAL: u32 = 4;

/// The limit of TCP connections, which several listeners can share.
pub(super) type SharedSlots = Arc<tokio::sync::Mutex<Slots>>;

/// The state of the tasks for the host's addresses, or for one container. All run on one thread.
pub(super) struct Server {
    shared: Arc<Shared>,
    clients: Mutex<Clients>,
    place: Place,
}

/// The place where a server listens, with the source of its answers about other names.
enum Place {
    /// The host's own addresses.
    Host(Vec<IpAddr>, Box<Forwarder>),
    Container(Sandbox),
}

/// Returns the runtime for the server's thread.
pub(super) fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().event_interval(POLL_INTERVAL).enable_all().build()
}

/// Starts the thread. It listens on the newest addresses from `wanted`, and ends when their sender is dropped.
pub(super) fn start(
    runtime: Runtime,
    shared: Arc<Shared>,
    wanted: watch::Receiver<Vec<IpAddr>>,
) -> io::Result<()> {
    let work = move || runtime.block_on(run(shared, wanted));
    std::thread::Builder::new().name("weft-dns".into()).spawn(work).map(drop)
}

async fn run(shared: Arc<Shared>, mut wanted: watch::Receiver<Vec<IpAddr>>) {
    let mut routed = Vec::new();
    loop {
        let own = wanted.borrow_and_update().clone();
        let place =
            Place::Host(own.clone(), Box::new(Forwarder::new(Path::new("/etc"), own.clone())));
        let server = Arc::new(Server { shared: shared.clone(), clients: Mutex::default(), place });
        let mut tasks = JoinSet::new();
        let mut listening = listen(&server, &own, &mut tasks).await;
        if listening.is_err() {
            tasks.shutdown().await;
            sleep(CHILD_DELAY).await;
            listening = listen(&server, &own, &mut tasks).await;
        }
        let failed = listening.is_err();
        *lock(&shared.failure) = listening.err();
        if !failed && routed != own {
            // The watch reports a failure.
            let _ = resolved::route(shared.clone(), own.clone()).await;
            routed.clone_from(&own);
        }
        *lock(&shared.resolver_failure) = None;
        if !failed && !own.is_empty() {
            tasks.spawn(resolved::watch(shared.clone(), own.clone()));
        }
        shared.applied.send_replace(own);
        let changed = if failed {
            // Free the addresses that worked, for the next attempt.
            tasks.shutdown().await;
            tokio::select! {
                changed = wanted.changed() => changed,
                () = sleep(RETRY) => Ok(()),
            }
        } else {
            wanted.changed().await
        };
        if changed.is_err() {
            return;
        }
        tasks.shutdown().await;
    }
}

/// Listens on all addresses of the host.
async fn listen(
    server: &Arc<Server>,
    own: &[IpAddr],
    tasks: &mut JoinSet<()>,
) -> Result<(), Diagnosis> {
    for address in own {
        let address = SocketAddr::new(*address, DNS_PORT);
        let bind = async {
            let udp = bind_by_source(address, UDP_SOCKETS)?.into_iter().map(UdpSocket::from_std);
            Ok((udp.collect::<io::Result<Vec<_>>>()?, TcpListener::bind(address).await?))
        };
        let (udp, tcp) = bind.await.map_err(|error: io::Error| {
            Diagnosis::new(format!("the DNS server for Pods cannot listen on {address}: {error}"))
                .advise("if another program uses the port, let it listen on its own addresses only")
                .advise("set --dns off")
        })?;
        for socket in udp {
            tasks.spawn(serve_udp(server.clone(), Arc::new(socket)));
        }
        tasks.spawn(serve_tcp(server.clone(), tcp, Arc::new(Slots::new(&DNS).into())));
        info!(%address, "answering DNS queries");
    }
    Ok(())
}

/// Answers the queries at a socket.
pub(super) async fn serve_udp(server: Arc<Server>, socket: Arc<UdpSocket>) {
    // Longer queries are malformed.
    let mut buffer = [0; 4096];
    // Queries that wait for other name servers. They end with this task.
    let mut forwarded = JoinSet::new();
    loop {
        let (length, from) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                warn!(%error, "cannot receive DNS queries");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        while forwarded.try_join_next().is_some() {}
        if let Place::Container(sandbox) = &server.place {
            sandbox.await_interfaces().await;
        }
        let Some(client) = server.admit(from.ip()) else {
            continue;
        };
        let query = buffer.get(..length).unwrap_or_default();
        // If the client's queue is full, the answer is lost like any datagram.
        match server.decide(client, from.ip(), query, true) {
            Reply::Now(answer) => drop(socket.try_send_to(&answer, from)),
            Reply::Never => {}
            Reply::Later | Reply::UnlessNeighbour(_) if forwarded.len() >= MAX_DELAYED => {}
            reply @ (Reply::Forward | Reply::Later | Reply::UnlessNeighbour(_)) => {
                let (server, socket, query) = (server.clone(), socket.clone(), query.to_vec());
                forwarded.spawn(async move {
                    if let Some(answer) =
                        server.complete(reply, client, from.ip(), &query, true).await
                    {
                        let _ = socket.try_send_to(&answer, from);
                    }
                });
            }
        }
    }
}

pub(super) async fn serve_tcp(server: Arc<Server>, listener: TcpListener, slots: SharedSlots) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let (stream, from) = accept(|| listener.accept()).await;
        let Some(client) = server.admit(from.ip()) else { continue };
        let Some(open) = server.open(client) else { continue };
        let slot = slots.lock().await.take().await;
        let (server, activity) = (server.clone(), slot.activity());
        connections.spawn(slot.run(async move {
            let _ = server.serve_connection(client, from.ip(), stream, activity).await;
            drop(open);
        }));
    }
}

/// Returns whether a query is about a name without a dot.
fn is_short(query: &[u8]) -> bool {
    weft_dns::question(query).is_some_and(|it| !it.contains('.'))
}

/// The reply to a query.
enum Reply {
    Now(Vec<u8>),
    /// The answer, unless the container knows the name from another network.
    UnlessNeighbour(Vec<u8>),
    Forward,
    /// The name may be among the records that are about to arrive.
    Later,
    Never,
}

/// A connection of a client, which counts until this is dropped.
struct Open(Arc<Server>, Client);

impl Drop for Open {
    fn drop(&mut self) {
        lock(&self.0.clients).close(self.1);
    }
}

impl Server {
    /// Returns the server for a container.
    pub(super) fn inside(shared: Arc<Shared>, sandbox: Sandbox) -> Self {
        Self { shared, clients: Mutex::default(), place: Place::Container(sandbox) }
    }

    /// Returns the client with this address if it may send a query now.
    fn admit(&self, from: IpAddr) -> Option<Client> {
        let client = match &self.place {
            Place::Host(..) => Client::at(from, &self.shared.tables.load())?,
            Place::Container(sandbox) => Client::Local(sandbox.address()?),
        };
        let admitted = lock(&self.clients).admit(client, Instant::now());
        if !admitted {
            count(&self.shared.queries.too_many);
        }
        admitted.then_some(client)
    }

    fn open(self: &Arc<Self>, client: Client) -> Option<Open> {
        let admitted = lock(&self.clients).open(client, Instant::now());
        if !admitted {
            count(&self.shared.queries.too_many);
        }
        admitted.then(|| Open(self.clone(), client))
    }

    fn decide(&self, client: Client, from: IpAddr, message: &[u8], udp: bool) -> Reply {
        let refuse = || {
            count(&self.shared.queries.refused);
            failure(message, true).map_or(Reply::Never, Reply::Now)
        };
        let decision = match &self.place {
            Place::Host(..) if lock(&self.shared.denied).contains(&from) => return refuse(),
            Place::Host(..) => self.look_up(from, message, udp, false),
            // Docker would not answer it either.
            Place::Container(_) if failure(message, false).is_none() => Decision::Ignore,
            Place::Container(sandbox) => {
                let names = lock(&self.shared.names);
                let address = sandbox.address().filter(|it| names.is_asked_for(*it, message));
                let is_isolated = address.is_some_and(|it| names.is_isolated_alias(it, message));
                drop(names);
                address.map_or(Decision::Forward, |it| {
                    self.look_up(it, message, udp, is_short(message) && !is_isolated)
                })
            }
        };
        match (decision, &self.place) {
            (decision, _) if *self.shared.is_behind.borrow() && decision.is_empty() => Reply::Later,
            (Decision::Answer(answer), place) => {
                count(&self.shared.queries.answered);
                match place {
                    Place::Container(_) if is_short(message) => Reply::UnlessNeighbour(answer),
                    _ => Reply::Now(answer),
                }
            }
            (Decision::Ignore, _) => Reply::Never,
            (Decision::Forward, Place::Host(..)) if self.is_exit_for(from, message) => {
                count(&self.shared.queries.forwarded);
                Reply::Forward
            }
            // The host has name servers of its own. One of them may be what asks here, and would be asked again.
            (Decision::Forward, Place::Host(own, _))
                if !matches!(client, Client::Local(_)) || own.contains(&from) =>
            {
                refuse()
            }
            // Queries would be a way out.
            (Decision::Forward, Place::Host(..))
                if lock(&self.shared.local).get(&from).is_some_and(|pod| pod.is_internal()) =>
            {
                refuse()
            }
            (Decision::Forward, _) => {
                count(&self.shared.queries.forwarded);
                Reply::Forward
            }
        }
    }

    /// Returns whether a query comes from another host, which has passed it on for a Pod whose exit this node is.
    fn is_exit_for(&self, from: IpAddr, query: &[u8]) -> bool {
        self.shared.directory.load().exits.clients.contains(&from)
            && !self.shared.exits.is_local(query)
    }

    /// Returns the servers for a query that takes an exit.
    async fn exit_servers(&self, client: Client, query: &[u8]) -> Option<Vec<IpAddr>> {
        let Client::Local(pod) = client else { return None };
        let servers = self.shared.directory.load().exits.servers.get(&pod)?.clone();
        let stays = match &self.place {
            Place::Host(..) => false,
            // Docker knows the names in its other networks, and its own queries meet the container's policies.
            Place::Container(sandbox) => {
                let is_internal =
                    lock(&self.shared.local).get(&pod).is_none_or(|it| it.is_internal());
                let is_denied = lock(&self.shared.denied).contains(&pod);
                is_internal || is_denied || !sandbox.other_networks().await.is_empty()
            }
        };
        (!stays && !self.shared.exits.is_local(query)).then_some(servers)
    }

    /// Looks a name up for the client with an address. With `prefers_local`, Pods of this node come alone if there are any, as
    /// from Docker's own resolver.
    fn look_up(&self, client: IpAddr, message: &[u8], udp: bool, prefers_local: bool) -> Decision {
        let (directory, local) = (self.shared.directory.load(), lock(&self.shared.local));
        let namespace = local.get(&client).map(|pod| pod.namespace.to_ascii_lowercase());
        let is_host = matches!(&self.place, Place::Host(own, _) if own.contains(&client));
        let (namespace, seed) = (namespace.as_deref(), u64::from_ne_bytes(random()));
        let query = Query { message, client, namespace, is_host, udp, seed };
        let names = lock(&self.shared.names);
        let is_local = |it: IpAddr| local.get(&it).is_some_and(|pod| !pod.is_unhealthy);
        let found = prefers_local.then(|| names.decide(query, is_local));
        found.filter(|it| !it.is_empty()).unwrap_or_else(|| directory.decide(&names, query))
    }

    /// Waits for the answer that a reply stands for.
    async fn complete(
        &self,
        mut reply: Reply,
        client: Client,
        from: IpAddr,
        query: &[u8],
        udp: bool,
    ) -> Option<Vec<u8>> {
        if matches!(reply, Reply::Later) {
            let mut is_behind = self.shared.is_behind.subscribe();
            timeout(MAX_WAIT, is_behind.wait_for(|it| !it)).await.ok()?.ok()?;
            reply = self.decide(client, from, query, udp);
        }
        match reply {
            Reply::Now(answer) => Some(answer),
            Reply::UnlessNeighbour(answer) => match &self.place {
                Place::Container(it) if it.has_neighbour(query).await => {
                    self.forward(client, query, udp).await
                }
                _ => Some(answer),
            },
            Reply::Forward => self.forward(client, query, udp).await,
            Reply::Later | Reply::Never => None,
        }
    }

    /// Asks the host's name servers, Docker, or the client's exit. Returns `None` if the message is no query, or if the client must send it again later.
    async fn forward(&self, client: Client, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let Some(turns) = lock(&self.clients).turns(client, Instant::now()) else {
            count(&self.shared.queries.too_many);
            return None;
        };
        // Clients give up after some seconds.
        let _turn = timeout(MAX_WAIT, turns.acquire()).await.ok()?;
        let answer = match (self.exit_servers(client, query).await, &self.place) {
            (Some(servers), _) => self.shared.exits.ask(&servers, query, udp).await,
            (None, Place::Host(_, forwarder)) => forwarder.ask(query, udp).await,
            (None, Place::Container(sandbox)) => sandbox.ask(query, udp).await,
        };
        answer.or_else(|| failure(query, false))
    }

    async fn serve_connection(
        self: &Arc<Self>,
        client: Client,
        from: IpAddr,
        mut stream: TcpStream,
        activity: Activity,
    ) -> io::Result<()> {
        loop {
            let length = stream.read_u16().await?;
            let mut query = vec![0; length.into()];
            stream.read_exact(&mut query).await?;
            activity.busy();
            if self.admit(from).is_none() {
                return Ok(());
            }
            let reply = self.decide(client, from, &query, false);
            let answer = self.complete(reply, client, from, &query, false).await;
            let Some(answer) = answer else { return Ok(()) };
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            let framed = [&length.to_be_bytes(), answer.as_slice()].concat();
            activity.idle();
            stream.write_all(&framed).await?;
        }
    }
}
