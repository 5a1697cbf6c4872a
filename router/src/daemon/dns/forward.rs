//! Names outside the mesh: the host's name servers know them.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout};
use weft_dns::{grow_older, is_answer, is_failure, lifetime, question};

use super::lock;
use crate::daemon::random::random;

/// The file that names the host's name servers.
pub(super) const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The number of name servers that are asked, as in the C library (resolv.conf(5)).
const MAX_SERVERS: usize = 3;

/// The time that each of them has. Together they have less than the 5 s after which clients ask again.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// The maximum number of questions in progress. Each has a socket.
const MAX_PENDING: usize = 512;

/// The maximum number of different messages with the same question that are in progress. If a name server asks this one
/// again, it gets an error after a few rounds, and so does the client.
const MAX_SAME: usize = 4;

/// The maximum number of cached answers, their maximum length in bytes, and the maximum time for which they are used.
const MAX_CACHED: usize = 1024;
const MAX_CACHED_LEN: usize = 4096;
const MAX_AGE: u32 = 300;

/// A query without its ID, and whether it came over UDP. Most clients send the same bytes for the same question.
type Key = (bool, Vec<u8>);
type Answer = Arc<OnceCell<Option<Vec<u8>>>>;

/// Asks the host's name servers, and remembers their answers.
#[derive(Debug)]
pub(super) struct Forwarder {
    /// The file that names the name servers.
    file: PathBuf,
    /// The addresses of this server, which must not ask itself.
    own: Vec<IpAddr>,
    slots: Semaphore,
    /// The queries in progress, by their questions. Clients with the same query share one answer.
    pending: Mutex<BTreeMap<String, BTreeMap<Key, Answer>>>,
    cache: Mutex<BTreeMap<Key, Cached>>,
}

#[derive(Debug)]
struct Cached {
    answer: Vec<u8>,
    since: Instant,
    lifetime: Duration,
}

/// A query in progress. Dropping it ends the query, also if the client's connection is evicted before the answer.
struct Asking<'a> {
    forwarder: &'a Forwarder,
    question: String,
    key: &'a Key,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let mut pending = lock(&self.forwarder.pending);
        if let Some(same) = pending.get_mut(&self.question) {
            same.remove(self.key);
            if same.is_empty() {
                pending.remove(&self.question);
            }
        }
    }
}

impl Forwarder {
    pub(super) fn new(file: impl Into<PathBuf>, own: Vec<IpAddr>) -> Self {
        let slots = Semaphore::new(MAX_PENDING);
        Self { file: file.into(), own, slots, pending: Mutex::default(), cache: Mutex::default() }
    }

    /// Returns the answer of the host's name servers, or `None` if there is none in time.
    pub(super) async fn ask(&self, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let (id, rest) = query.split_first_chunk::<2>()?;
        let key = (udp, rest.to_vec());
        let answer = match self.cached(&key) {
            Some(answer) => Some(answer),
            None => self.ask_once(query, key).await,
        };
        answer.map(|mut answer| {
            answer.splice(..2, *id);
            answer
        })
    }

    fn cached(&self, key: &Key) -> Option<Vec<u8>> {
        let cache = lock(&self.cache);
        let cached = cache.get(key)?;
        let age = cached.since.elapsed();
        let mut answer = (age < cached.lifetime).then(|| cached.answer.clone())?;
        grow_older(&mut answer, u32::try_from(age.as_secs()).unwrap_or(u32::MAX));
        Some(answer)
    }

    async fn ask_once(&self, query: &[u8], key: Key) -> Option<Vec<u8>> {
        let question = question(query)?;
        let shared = {
            let mut pending = lock(&self.pending);
            let same = pending.entry(question.clone()).or_default();
            if same.len() >= MAX_SAME && !same.contains_key(&key) {
                return None;
            }
            same.entry(key.clone()).or_default().clone()
        };
        let asking = Asking { forwarder: self, question, key: &key };
        let answer = shared.get_or_init(|| self.ask_servers(query, key.0)).await.clone();
        drop(asking);
        if let Some(answer) = &answer {
            self.remember(key, answer);
        }
        answer
    }

    fn remember(&self, key: Key, answer: &[u8]) {
        let Some(lifetime) = lifetime(answer).filter(|_| answer.len() <= MAX_CACHED_LEN) else {
            return;
        };
        let mut cache = lock(&self.cache);
        if cache.len() >= MAX_CACHED {
            cache.retain(|_, cached| cached.since.elapsed() < cached.lifetime);
        }
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        let lifetime = Duration::from_secs(lifetime.min(MAX_AGE).into());
        cache.insert(key, Cached { answer: answer.to_vec(), since: Instant::now(), lifetime });
    }

    async fn ask_servers(&self, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let _slot = self.slots.try_acquire().ok()?;
        let text = tokio::fs::read_to_string(&self.file).await.ok()?;
        let mut failed = None;
        for server in name_servers(&text, &self.own) {
            let server = SocketAddr::new(server, 53);
            // Only the server knows the ID, so nobody else can answer.
            let mut query = query.to_vec();
            query.splice(..2, random::<2>());
            let answer = async {
                if udp { ask_udp(server, &query).await } else { ask_tcp(server, &query).await }
            };
            match timeout(TIMEOUT, answer).await {
                Ok(Ok(answer)) if is_failure(&answer) => failed = Some(answer),
                Ok(Ok(answer)) => return Some(answer),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        failed
    }
}

/// Returns the name servers in a resolv.conf(5), except this one.
fn name_servers(text: &str, own: &[IpAddr]) -> Vec<IpAddr> {
    let servers = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        if words.next() == Some("nameserver") { words.next()?.parse().ok() } else { None }
    });
    servers.take(MAX_SERVERS).filter(|server| !own.contains(server)).collect()
}

async fn ask_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let answer = buffer.get(..length).unwrap_or_default();
        if is_answer(answer, query) {
            return Ok(answer.to_vec());
        }
    }
}

async fn ask_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    if is_answer(&answer, query) { Ok(answer) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// A query for `name.test` with this ID and, after the question, these bytes.
    fn query(name: &[u8], id: u8, rest: &[u8]) -> Vec<u8> {
        let header = [0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, u8::try_from(name.len()).unwrap()];
        [&header, name, b"\x04test\0\0\x01\0\x01", rest].concat()
    }

    /// Returns the answer to a query: one address with a TTL of a minute.
    fn answer(query: &[u8]) -> Vec<u8> {
        let mut answer = [query, b"\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\x0a\0\0\x01"].concat();
        (answer[2], answer[7]) = (0x81, 1);
        answer
    }

    /// Starts a name server on a loopback address. `reply` handles each query.
    async fn serve<F: Future<Output = Vec<u8>> + Send>(
        address: &str,
        reply: impl Fn(Vec<u8>) -> F + Send + 'static,
    ) {
        let socket = UdpSocket::bind((address, 53)).await.unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                socket.send_to(&reply(buffer[..length].to_vec()).await, from).await.unwrap();
            }
        });
    }

    fn forwarder(servers: &[&str]) -> (Arc<Forwarder>, tempfile::NamedTempFile) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = servers.iter().map(|server| format!("nameserver {server}\n"));
        std::fs::write(file.path(), lines.collect::<String>()).unwrap();
        (Arc::new(Forwarder::new(file.path(), Vec::new())), file)
    }

    #[test]
    fn own_address_is_not_among_the_name_servers() {
        let text = "# comment\nsearch a.b\nnameserver 10.32.0.1\n nameserver\t192.0.2.1 # x\nnameserver bad\n\
                    nameserver fd00::1\nnameserver 192.0.2.2";
        let own = ["10.32.0.1".parse().unwrap()];
        let servers = name_servers(text, &own).into_iter().map(|server| server.to_string());
        assert_eq!(servers.collect::<Vec<_>>(), ["192.0.2.1", "fd00::1"]);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn same_questions_share_one_answer() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        serve("127.53.0.1", async |query| {
            ASKED.fetch_add(1, Ordering::Relaxed);
            answer(&query)
        })
        .await;
        // The first name server does not exist.
        let (forwarder, _file) = forwarder(&["127.53.0.9", "127.53.0.1"]);
        let queries = [1, 2, 3].map(|id| query(b"a", id, b""));
        let answers = queries.each_ref().map(|query| forwarder.ask(query, true));
        let answers = futures_util::future::join_all(answers).await;
        for (query, found) in queries.iter().zip(answers) {
            assert_eq!(found, Some(answer(query)));
        }
        assert_eq!(forwarder.ask(&queries[0], true).await, Some(answer(&queries[0])));
        assert_eq!(ASKED.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn abandoned_queries_do_not_block_their_question() {
        serve("127.53.0.4", async |query| answer(&query)).await;
        let (forwarder, _file) = forwarder(&["127.53.0.4"]);
        for variant in (0..).take(MAX_SAME) {
            // This polls the query once, and drops it.
            futures_util::FutureExt::now_or_never(forwarder.ask(&query(b"a", 1, &[variant]), true));
        }
        let query = query(b"a", 1, b"");
        assert_eq!(forwarder.ask(&query, true).await, Some(answer(&query)));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn forged_answers_are_ignored() {
        serve("127.53.0.2", async |query| {
            let mut forged = answer(&query);
            forged[1] ^= 1;
            forged
        })
        .await;
        let (forwarder, _file) = forwarder(&["127.53.0.2"]);
        assert_eq!(forwarder.ask(&query(b"a", 1, b""), true).await, None);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn loop_of_name_servers_ends() {
        static ASKED: AtomicUsize = AtomicUsize::new(0);
        let (forwarder, _file) = forwarder(&["127.53.0.3"]);
        let first = forwarder.clone();
        let socket = UdpSocket::bind("127.53.0.3:53").await.unwrap();
        // A name server that asks the forwarder again, each time with a slightly different message.
        tokio::spawn(async move {
            let (socket, mut buffer) = (Arc::new(socket), [0; 512]);
            loop {
                let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
                let round = u8::try_from(ASKED.fetch_add(1, Ordering::Relaxed)).unwrap();
                let (forwarder, socket) = (first.clone(), socket.clone());
                let received = buffer[..length].to_vec();
                tokio::spawn(async move {
                    let again = query(b"A", 0, &[round]);
                    let found = forwarder.ask(&again, true).await;
                    let failed = weft_dns::failure(&received, false).unwrap();
                    socket.send_to(&found.unwrap_or(failed), from).await.unwrap();
                });
            }
        });
        let found = forwarder.ask(&query(b"a", 1, b""), true).await;
        assert!(found.is_none_or(|answer| is_failure(&answer)));
        let rounds = ASKED.load(Ordering::Relaxed);
        assert!(rounds <= 4, "{rounds} rounds");
    }
}
