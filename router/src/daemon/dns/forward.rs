//! Names outside the mesh: the host's name servers know them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;
use weft_dns::{HostsFile, answer_for, grow_older, lifetime, plain_query, without_edns};

use super::lock;
use super::upstream::Upstreams;
use super::watched::Watched;

/// The maximum number of questions in progress. Each has a socket for each name server that it asks. Further ones wait.
const MAX_PENDING: usize = 512;

/// The maximum number of cached answers, their maximum length in bytes, and the maximum time for which they are used.
const MAX_CACHED: usize = 1024;
const MAX_CACHED_LEN: usize = 4096;
const MAX_AGE: u32 = 300;

/// Whether a query came over UDP, and its plain form.
type Key = (bool, Vec<u8>);
type Answer = Arc<OnceCell<Option<Vec<u8>>>>;

/// Asks the host's name servers, and remembers their answers.
#[derive(Debug)]
pub(super) struct Forwarder {
    hosts: Watched<HostsFile>,
    upstreams: Upstreams,
    slots: Semaphore,
    /// The queries in progress. Clients with the same query share one answer, which also ends a loop of name servers.
    pending: Mutex<BTreeMap<Key, Answer>>,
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
    key: &'a Key,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        lock(&self.forwarder.pending).remove(self.key);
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
        let key = (udp, plain_query(query).unwrap_or_else(|| query.to_vec()));
        let answer = match self.hosts.get().answer(query).or_else(|| self.cached(&key)) {
            Some(answer) => Some(answer),
            None => self.ask_once(key).await,
        };
        answer_for(query, answer?, udp)
    }

    fn cached(&self, key: &Key) -> Option<Vec<u8>> {
        let cache = lock(&self.cache);
        let cached = cache.get(key)?;
        let age = cached.since.elapsed();
        let mut answer = (age < cached.lifetime).then(|| cached.answer.clone())?;
        grow_older(&mut answer, u32::try_from(age.as_secs()).unwrap_or(u32::MAX));
        Some(answer)
    }

    async fn ask_once(&self, key: Key) -> Option<Vec<u8>> {
        let shared = lock(&self.pending).entry(key.clone()).or_default().clone();
        let asking = Asking { forwarder: self, key: &key };
        let answer = shared.get_or_init(|| self.ask_servers(&key.1, key.0)).await.clone();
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
        let answer = self.upstreams.ask(query, udp).await?;
        match without_edns(query, &answer) {
            Some(bare) => self.upstreams.ask(&bare, udp).await,
            None => Some(answer),
        }
    }
}

#[cfg(test)]
mod tests;
