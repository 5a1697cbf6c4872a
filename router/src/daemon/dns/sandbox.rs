//! The network namespace of one Docker container: Weft's sockets in it, and the queries to Docker's resolver.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ipnet::IpNet;
use socket2::Socket;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use weft_host::sandbox::{DOCKER_RESOLVER, RELAY, Redirection};
use weft_netio::netns::Netns;
use weft_netio::opener::{Kind, Opener};

use super::upstream::{exchange_tcp, exchange_udp};
use super::{PORT, Shared, lock};
use crate::daemon::random::random;

/// The time for which a query waits for Docker, which gives each of three name servers four seconds.
const MAX_WAIT: Duration = Duration::from_secs(15);

/// The number of queries of each container that may wait for Docker even if other containers have taken all turns.
const RESERVED: usize = 4;

/// The time for which a container's other networks are remembered, and their maximum number.
const NETWORKS_AGE: Duration = Duration::from_millis(250);
const MAX_NETWORKS: usize = 256;

/// The time after which a name counts as unknown to Docker. It answers its own names at once, and passes on others.
const OWN_NAME_WAIT: Duration = Duration::from_secs(1);

/// The maximum time for which a query waits until the container's interfaces are set up.
const MAX_HOLD: Duration = Duration::from_secs(2);

/// The first address of each interface that a container has in the mesh.
pub(super) type Addresses = Arc<Mutex<BTreeSet<IpAddr>>>;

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
    pub(super) broken: Arc<tokio::sync::Notify>,
}

impl Sandbox {
    /// Listens in the namespace, and leads the queries there.
    pub(super) async fn enter(
        shared: &Shared,
        opener: Arc<Opener>,
        addresses: Addresses,
        holds: watch::Sender<()>,
        pending: Arc<Semaphore>,
        path: &Path,
    ) -> io::Result<(Self, UdpSocket, TcpListener, Redirection)> {
        let namespace = Arc::new(Netns::open(path)?);
        let domain = shared.domain.to_string();
        let ranges = lock(&shared.names).ranges().to_vec();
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
                holds,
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
            let all = spawn_blocking(move || weft_host::sandbox::addresses(&*route))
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
