//! The clients of the DNS server, and their limits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::time::Instant;
use weft_crypto::PeerName;
use weft_dataplane::{Hop, Tables};
use weft_rate::{Allowance, Rate};

/// The number of queries a second that one client may send, and the number that it may send at once. An answer takes some
/// 10 µs, so one client uses a tenth of a processor at most.
const RATE: Rate = Rate { per_second: 10_000, burst: 10_000 };

/// The maximum number of TCP connections that one client may have open.
const MAX_OPEN: usize = 64;

/// The maximum number of a client's queries for names outside the mesh that are in progress, and of those that wait for their turn.
const MAX_FORWARDED: usize = 192;
const MAX_WAITING: usize = 2048;

/// The number of clients after which those that are idle are forgotten.
const MANY: usize = 1024;

/// A client. The checks at the bridge's ports and at the receiver of a packet ensure that nobody uses the address of
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    /// A Pod on this node, or the node itself.
    Local(IpAddr),
    /// Another node with all its Pods.
    Peer(PeerName),
    /// All machines outside the mesh to which the host is exposed. They could forge each other's addresses.
    Outside,
}

impl Client {
    /// Returns the client with this address.
    pub(super) fn at(address: IpAddr, tables: &Tables) -> Option<Self> {
        let Some(hop) = tables.hop(address) else { return Some(Self::Outside) };
        match hop {
            Hop::Local => Some(Self::Local(address)),
            Hop::Peer(slot) => tables.peers().get(slot.0).map(|peer| Self::Peer(peer.name)),
            Hop::Awaited(place) => tables.awaited(place).copied().map(Self::Peer),
            Hop::Unreachable => None,
        }
    }
}

/// The recent use of the server by each client.
#[derive(Debug, Default)]
pub(super) struct Clients(BTreeMap<Client, Use>);

#[derive(Debug)]
struct Use {
    queries: Allowance,
    /// The origin of the times in `queries`.
    since: Instant,
    open: usize,
    /// The turns of forwarded queries. Each query that has or awaits one holds a reference.
    turns: Arc<Semaphore>,
}

impl Clients {
    /// Counts a query. Returns whether the client may send it.
    pub(super) fn admit(&mut self, client: Client, now: Instant) -> bool {
        let used = self.get(client, now);
        used.queries.try_take(RATE, 1, now.duration_since(used.since))
    }

    /// Counts a new connection. Returns whether the client may have it. If so, [`Self::close`] must
    /// follow.
    pub(super) fn open(&mut self, client: Client, now: Instant) -> bool {
        let used = self.get(client, now);
        let admitted = used.open < MAX_OPEN;
        used.open += usize::from(admitted);
        admitted
    }

    /// Returns the turns for which a forwarded query must wait, unless too many of the client's do.
    pub(super) fn turns(&mut self, client: Client, now: Instant) -> Option<Arc<Semaphore>> {
        let turns = &self.get(client, now).turns;
        (Arc::strong_count(turns) <= MAX_FORWARDED + MAX_WAITING).then(|| turns.clone())
    }

    pub(super) fn close(&mut self, client: Client) {
        if let Some(used) = self.0.get_mut(&client) {
            used.open = used.open.saturating_sub(1);
        }
    }

    fn get(&mut self, client: Client, now: Instant) -> &mut Use {
        if self.0.len() >= MANY && !self.0.contains_key(&client) {
            let idle = |used: &Use| {
                used.open == 0
                    && Arc::strong_count(&used.turns) == 1
                    && used.queries.is_unused(now.duration_since(used.since))
            };
            self.0.retain(|_, used| !idle(used));
        }
        self.0.entry(client).or_insert_with(|| Use {
            queries: Allowance::default(),
            since: now,
            open: 0,
            turns: Arc::new(Semaphore::new(MAX_FORWARDED)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn flood_of_one_client_does_not_affect_another() {
        let [first, second] = [1, 2].map(|last| Client::Local([10, 32, 0, last].into()));
        let (mut clients, start) = (Clients::default(), Instant::now());
        let admitted = (0..2 * RATE.burst).filter(|_| clients.admit(first, start)).count();
        assert_eq!(admitted as u64, RATE.burst);
        assert!(clients.admit(second, start));
        let later = start + Duration::from_millis(1);
        assert_eq!((0..100).filter(|_| clients.admit(first, later)).count(), 10);

        assert_eq!((0..2 * MAX_OPEN).filter(|_| clients.open(first, start)).count(), MAX_OPEN);
        assert!(clients.open(second, start));
        clients.close(first);
        assert!(clients.open(first, start) && !clients.open(first, start));
    }

    #[test]
    fn idle_clients_are_forgotten() {
        let (mut clients, start) = (Clients::default(), Instant::now());
        let client = |n: u32| Client::Local(std::net::Ipv4Addr::from(n).into());
        assert!(clients.open(client(0), start));
        for n in 0..10_000 {
            assert!(clients.admit(client(n), start + Duration::from_millis(u64::from(n) * 10)));
        }
        assert!(
            clients.0.len() <= MANY && clients.0.contains_key(&client(0)),
            "{}",
            clients.0.len()
        );
    }
}
