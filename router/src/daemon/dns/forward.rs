//! Names outside the mesh: the host's name servers know them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;
use weft_dns::{HostsFile, grow_older, lifetime, question};

use super::lock;
use super::upstream::Upstreams;
use super::watched::Watched;

/// The maximum number of questions in progress. Each has a socket for each name server that it asks. Further ones wait.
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
    hosts: Watched<HostsFile>,
    upstreams: Upstreams,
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
    /// Creates a forwarder that follows the files in `etc`. It never asks the `own` addresses.
    pub(super) fn new(etc: &Path, own: Vec<IpAddr>) -> Self {
        Self {
            hosts: Watched::new(etc.join("hosts"), HostsFile::parse),
            upstreams: Upstreams::new(etc.join("resolv.conf"), own),
            slots: Semaphore::new(MAX_PENDING),
            pending: Mutex::default(),
            cache: Mutex::default(),
        }
    }

    /// Returns the answer of the host's name servers, or `None` if there is none in time.
    pub(super) async fn ask(&self, query: &[u8], udp: bool) -> Option<Vec<u8>> {
        let (id, rest) = query.split_first_chunk::<2>()?;
        let key = (udp, rest.to_vec());
        let answer = match self.hosts.get().answer(query).or_else(|| self.cached(&key)) {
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
        let _slot = self.slots.acquire().await.ok()?;
        self.upstreams.ask(query, udp).await
    }
}

#[cfg(test)]
mod tests;
