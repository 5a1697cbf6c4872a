//! Asks the host's name servers, with the result that its C library would get, but without its delays.
//!
//! The order of the servers matters, because the first one often knows names for which the others have no records. So
//! the next server is asked early, but its negative answer is used only when all earlier servers have failed or are
//! silent.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use nix::net::if_::if_nametoindex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until, timeout};
use weft_dns::{ResolvConf, has_records, is_answer, is_failure};

use super::lock;
use super::watched::Watched;
use crate::daemon::random::random;

/// The time after which the next server is asked as well.
const HEAD_START: Duration = Duration::from_secs(1);

/// The host's name servers.
#[derive(Debug)]
pub(super) struct Upstreams {
    conf: Watched<ResolvConf>,
    /// The addresses of this server, which must not ask itself.
    own: Vec<IpAddr>,
    health: Arc<Mutex<BTreeMap<SocketAddr, Health>>>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Health {
    /// Whether the last monitored query got no answer in time.
    is_silent: bool,
    /// Whether a query is being monitored: it runs until its answer or timeout, even if another server answers first.
    is_watched: bool,
}

impl Upstreams {
    pub(super) fn new(resolv_conf: PathBuf, own: Vec<IpAddr>) -> Self {
        Self { conf: Watched::new(resolv_conf, ResolvConf::parse), own, health: Arc::default() }
    }

    /// Returns the answer, or `None` if there is none in time.
    pub(super) async fn ask(&self, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let conf = self.conf.get();
        let servers = self.servers(&conf, query, udp);
        let (mut asking, mut asked, mut due) = (FuturesUnordered::new(), 0, Instant::now());
        // For each server, `None` until it has answered or failed.
        let mut results: Vec<Option<Option<Vec<u8>>>> = vec![None; servers.len()];
        let first_timeout = Instant::now() + conf.timeout;
        loop {
            let is_before_timeout = Instant::now() < first_timeout;
            let is_open = |result: &&Option<_>| result.is_none() && is_before_timeout;
            let believed = results.iter().take_while(|it| !is_open(it)).flatten().flatten();
            if let Some(denial) = believed.into_iter().find(|answer| !is_failure(answer)) {
                return Some(denial.clone());
            }
            if let Some(server) =
                servers.get(asked).filter(|_| asking.is_empty() || due <= Instant::now())
            {
                let answer = self.ask_one(*server, query, udp, &conf);
                asking.push(async move { (asked, answer.await) });
                (asked, due) = (asked + 1, Instant::now() + HEAD_START);
            }
            if asking.is_empty() {
                return results.into_iter().flatten().flatten().last();
            }
            tokio::select! {
                Some((place, answer)) = asking.next() => {
                    if answer.as_deref().is_some_and(has_records) {
                        return answer;
                    }
                    results.get_mut(place)?.replace(answer);
                }
                () = sleep_until(due), if asked < servers.len() => {}
                () = sleep_until(first_timeout), if is_before_timeout => {}
            }
        }
    }

    /// Returns the servers to ask. Silent servers come last. They also get the query in the background, to detect
    /// their recovery.
    fn servers(&self, conf: &Arc<ResolvConf>, query: &[u8], udp: bool) -> Vec<SocketAddr> {
        let others = conf.servers.iter().filter(|(address, _)| !self.own.contains(address));
        let mut servers: Vec<_> = others
            .map(|(address, interface)| socket_address(*address, interface.as_deref()))
            .collect();
        let health = {
            let mut health = lock(&self.health);
            health.retain(|server, _| servers.contains(server));
            health.clone()
        };
        let is_silent = |server: &SocketAddr| health.get(server).is_some_and(|it| it.is_silent);
        servers.sort_by_key(is_silent);
        for server in servers.iter().skip(1).filter(|it| is_silent(it)) {
            drop(self.ask_one(*server, query, udp, conf));
        }
        servers
    }

    /// Asks one server. One query per server is monitored: it continues when its future is dropped, and its result
    /// decides whether the server is silent.
    fn ask_one(
        &self,
        server: SocketAddr,
        query: &[u8],
        udp: bool,
        conf: &Arc<ResolvConf>,
    ) -> impl Future<Output = Option<Vec<u8>>> + use<> {
        // Only the server knows the ID, so nobody else can answer.
        let query = [&random::<2>(), query.get(2..).unwrap_or_default()].concat();
        let (silent_after, conf) = (conf.timeout, conf.clone());
        let mut answer = Box::pin(async move {
            let limit = conf.timeout * conf.attempts;
            let answer = async {
                if udp && !conf.uses_tcp {
                    ask_udp(server, &query, conf.timeout).await
                } else {
                    exchange_tcp(TcpStream::connect(server).await?, &query).await
                }
            };
            timeout(limit, answer).await.ok()?.ok()
        });
        if std::mem::replace(&mut lock(&self.health).entry(server).or_default().is_watched, true) {
            return Either::Left(answer);
        }
        let health = self.health.clone();
        let set = move |is_silent, is_watched| {
            lock(&health).insert(server, Health { is_silent, is_watched })
        };
        let watched = tokio::spawn(async move {
            let answer = match timeout(silent_after, &mut answer).await {
                Ok(answer) => answer,
                Err(_) => {
                    set(true, true);
                    answer.await
                }
            };
            set(answer.is_none(), false);
            answer
        });
        Either::Right(async { watched.await.ok()? })
    }
}

fn socket_address(address: IpAddr, interface: Option<&str>) -> SocketAddr {
    match (address, interface) {
        (IpAddr::V6(address), Some(name)) => {
            let index = name.parse().or_else(|_| if_nametoindex(name)).unwrap_or(0);
            SocketAddrV6::new(address, 53, 0, index).into()
        }
        _ => SocketAddr::new(address, 53),
    }
}

pub(super) async fn ask_udp(
    server: SocketAddr,
    query: &[u8],
    interval: Duration,
) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    exchange_udp(UdpSocket::bind((any, 0)).await?, server, query, interval).await
}

/// Repeats a query until the answer arrives.
pub(super) async fn exchange_udp(
    socket: UdpSocket,
    server: SocketAddr,
    query: &[u8],
    interval: Duration,
) -> io::Result<Vec<u8>> {
    socket.connect(server).await?;
    let mut repeats = tokio::time::interval(interval);
    let mut answer = Vec::with_capacity(usize::from(u16::MAX));
    loop {
        answer.clear();
        tokio::select! {
            _ = repeats.tick() => drop(socket.send(query).await?),
            received = socket.recv_buf(&mut answer) => {
                received?;
                if is_answer(&answer, query) {
                    answer.shrink_to_fit();
                    return Ok(answer);
                }
            }
        }
    }
}

pub(super) async fn exchange_tcp(mut stream: TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    if is_answer(&answer, query) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn answer_over_tcp_must_belong_to_the_query() {
        let message = |id, flags| [0, id, flags, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, b'a', 0, 0, 1, 0, 1];
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (id, is_accepted) in [(7, true), (8, false)] {
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            let (query, answer) = (message(7, 0), message(id, 0x80));
            server.write_all(&[&[0, 19][..], &answer].concat()).await.unwrap();
            assert_eq!(exchange_tcp(client, &query).await.ok(), is_accepted.then(|| answer.into()));
            let mut received = Vec::new();
            server.read_to_end(&mut received).await.unwrap();
            assert_eq!(received, [&[0, 19][..], &query].concat());
        }
    }
}
