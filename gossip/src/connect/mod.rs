//! The connector decides which endpoints to dial, and when to retry.
//!
//! It does no I/O: the caller dials what [`Connector::poll_dial`] returns, and reports the result.

mod neighbours;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::OnceLock,
    time::Duration,
};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use weft_crypto::PeerName;
use weft_rate::{Backoff, Pauses};

pub use self::neighbours::{FULL_MESH, Neighbours};
use crate::Time;

/// The pauses between attempts to dial an endpoint. A peer that returns is reached within about half a minute.
const PAUSES: Pauses = Pauses {
    first: Duration::from_secs(1),
    factor: 1.5,
    longest: Duration::from_secs(30),
    jitter: (0.75, 1.25),
};

/// The duration after which a connection counts as stable. When a stable connection is lost, the pauses start again
/// from the shortest.
const GOOD_LIFE: Duration = Duration::from_secs(60);

/// The delay before the node with the higher name dials a peer that it discovered through gossip. Both nodes discover
/// each other at the same time, and the delay prevents a second connection.
const TIE_BREAK_DELAY: Duration = Duration::from_millis(750);

/// Discovered targets are first dialled in random order, with a pause between them. Otherwise all nodes of a large mesh
/// would dial the same target at the same moment. After [`FULL_MESH`] targets, the pause is longer. Gossip then reports
/// the other nodes, most of which need not be dialled.
const PAUSE: Duration = Duration::from_millis(5);
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// The settings of a [`Connector`].
#[derive(Clone, Debug)]
pub struct ConnectorConfig {
    /// The name of this node.
    pub name: PeerName,
    /// Whether to dial peers that other nodes report, in addition to the configured targets.
    pub discovery: bool,
}

/// The other reachable nodes, with the addresses at which other nodes see them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidates {
    /// The nodes to which this one must be connected. For those in `urgent`, it does not wait for them to dial.
    pub wanted: BTreeMap<PeerName, BTreeSet<SocketAddr>>,
    /// The nodes for which packets are waiting.
    pub urgent: BTreeSet<PeerName>,
    /// Reachable nodes that need no connection. Targets that lead to them are not dialled either. Only those of
    /// [`Connector::target_ends`] matter.
    pub others: BTreeMap<PeerName, BTreeSet<SocketAddr>>,
}

/// An endpoint to dial.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Endpoint {
    /// A target as the operator wrote it, `host:port`. The host may be a DNS name.
    Target(String),
    /// An address at which other nodes see this peer.
    Address(SocketAddr, PeerName),
}

/// The reason why dialling failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialError {
    /// The error text for the operator.
    pub text: String,
    /// Whether and when to retry.
    pub retry: Retry,
}

/// The time of the next attempt after a failed dial, if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Retry with increasing pauses, for example if the name does not resolve.
    Backoff,
    /// The same, after nothing at all has arrived.
    Silence,
    /// Retry with the longest pause, because an operator must act first, for example if the secret is wrong.
    Slow,
    /// Retry only after new targets were set, because the endpoint is this node itself.
    Never,
}

/// The state of a connection attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptState {
    /// The caller is dialling the endpoint and has not reported a result.
    Connecting,
    /// The endpoint will be dialled. It has not failed since it was last connected.
    Retrying,
    /// The last attempt failed.
    Failed {
        /// The time of the next attempt, or `None` if there will be none.
        retry_at: Option<Time>,
    },
}

/// The status of an endpoint that is not connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// The state of the attempt.
    pub state: AttemptState,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The time of the first attempt since it was last connected.
    pub since: Option<Time>,
    /// The expected peer. It is known for an address, and for a target that was connected before.
    pub peer: Option<PeerName>,
}

#[derive(Debug)]
struct Entry {
    backoff: Backoff,
    state: AttemptState,
    due: Time,
    error: Option<String>,
    silences: u32,
    handshake: Time,
    since: Option<Time>,
    peer: Option<PeerName>,
    /// The address of a target: the one at which it last connected, or else its text.
    address: Option<SocketAddr>,
}

#[derive(Debug)]
struct Connected {
    address: SocketAddr,
    /// The end of the direct path, if that has moved or was found later.
    moved: Option<SocketAddr>,
    since: Time,
}

impl Connected {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.moved.into_iter().chain([self.address])
    }
}

/// Decides which endpoints to dial, and when.
///
/// Call [`Self::poll_dial`] until it returns `None` after each `set_*` or `handle_*` call, and at the time that
/// [`Self::poll_timeout`] returns. Report each returned endpoint exactly once, with [`Self::handle_connected`] or
/// [`Self::handle_dial_failed`]. Until then it counts as being dialled.
///
/// Connected endpoints are not dialled. An address is connected while its peer is. A target is connected while the peer
/// last seen there is connected, or any peer at the target's last known address.
#[derive(Debug)]
pub struct Connector {
    config: ConnectorConfig,
    rng: ChaCha8Rng,
    targets: BTreeSet<String>,
    /// Discovered targets that are not also in `targets`.
    discovered: BTreeSet<String>,
    entries: BTreeMap<Endpoint, Entry>,
    connected: BTreeMap<PeerName, Connected>,
    /// The addresses of the connected peers.
    connected_addresses: BTreeMap<SocketAddr, PeerName>,
    /// The nodes that need no connection, and all their addresses.
    others: BTreeSet<PeerName>,
    other_addresses: BTreeSet<SocketAddr>,
    /// The time at which the next endpoint is due. It is computed again after changes.
    due: OnceLock<Option<Time>>,
}

/// The endpoints that are being dialled.
struct Dialled {
    peers: BTreeSet<PeerName>,
    addresses: BTreeSet<SocketAddr>,
}

impl Connector {
    /// Creates a connector without targets.
    pub fn new(config: ConnectorConfig, seed: [u8; 32]) -> Self {
        Self {
            config,
            rng: ChaCha8Rng::from_seed(seed),
            targets: BTreeSet::new(),
            discovered: BTreeSet::new(),
            entries: BTreeMap::new(),
            connected_addresses: BTreeMap::new(),
            connected: BTreeMap::new(),
            others: BTreeSet::new(),
            other_addresses: BTreeSet::new(),
            due: OnceLock::new(),
        }
    }

    /// Replaces the operator's targets. New and failed ones are dialled at once, except URLs: those are left to the caller.
    pub fn set_targets(&mut self, targets: BTreeSet<String>, now: Time) {
        self.due.take();
        let discovered = &self.discovered;
        let kept = |target: &String| targets.contains(target) || discovered.contains(target);
        forget_targets(&mut self.entries, kept);
        for target in targets.iter().filter(|it| !it.contains("://")) {
            let entry = self
                .entries
                .entry(Endpoint::Target(target.clone()))
                .or_insert_with(|| Entry::target(now, target));
            if !matches!(entry.state, AttemptState::Connecting) {
                entry.retry_at_once(now);
            }
        }
        self.discovered = &self.discovered - &targets;
        self.targets = targets;
    }

    /// Dials all endpoints that are not connected at once, because an operator may have fixed the cause of the failures.
    pub fn retry_all(&mut self, now: Time) {
        self.due.take();
        for entry in self.entries.values_mut() {
            if !matches!(
                entry.state,
                AttemptState::Connecting | AttemptState::Failed { retry_at: None }
            ) {
                entry.retry_at_once(now);
            }
        }
    }

    /// Replaces the discovered targets, for example the addresses of a Kubernetes cluster's nodes. Targets that remain
    /// keep their state.
    pub fn set_discovered_targets(&mut self, discovered: BTreeSet<String>, now: Time) {
        self.due.take();
        let given = &self.targets;
        let kept = |target: &String| discovered.contains(target) || given.contains(target);
        forget_targets(&mut self.entries, kept);
        let discovered = &discovered - &self.targets;
        let new = discovered.difference(&self.discovered);
        let mut new: Vec<(u32, &String)> =
            new.map(|target| (self.rng.next_u32(), target)).collect();
        new.sort_unstable();
        let mut due = now;
        for (place, (_, target)) in new.into_iter().enumerate() {
            self.entries
                .entry(Endpoint::Target(target.clone()))
                .or_insert_with(|| Entry::target(due, target));
            due += if place < FULL_MESH { PAUSE } else { LONG_PAUSE };
        }
        self.discovered = discovered;
    }

    /// Returns the discovered targets that the operator did not also configure.
    pub fn discovered_targets(&self) -> &BTreeSet<String> {
        &self.discovered
    }

    /// Returns the operator's targets.
    pub fn targets(&self) -> &BTreeSet<String> {
        &self.targets
    }

    /// Returns the node that was last found at a target.
    pub fn peer_at(&self, target: &str) -> Option<PeerName> {
        let entry = self.entries.get(&Endpoint::Target(target.to_owned()))?;
        entry.peer.or_else(|| self.connected_addresses.get(&entry.address?).copied())
    }

    /// Records the node of a target, which is then not dialled while that node is connected in any way.
    pub fn set_peer_at(&mut self, target: String, peer: PeerName) {
        if let Some(entry) = self.entries.get_mut(&Endpoint::Target(target)) {
            self.due.take();
            entry.peer = Some(peer);
        }
    }

    /// Returns for each target the node that was last found there, and its address, as far as they are known.
    pub fn target_ends(&self) -> impl Iterator<Item = (Option<PeerName>, Option<SocketAddr>)> {
        let targets = self.entries.iter().filter(|(endpoint, entry)| {
            matches!(endpoint, Endpoint::Target(_))
                && entry.state != AttemptState::Failed { retry_at: None }
        });
        targets.map(|(_, entry)| (entry.peer, entry.address))
    }

    /// Replaces the nodes that may be dialled.
    pub fn handle_candidates(&mut self, candidates: Candidates, now: Time) {
        self.due.take();
        let Candidates { wanted: candidates, urgent, others } = candidates;
        self.other_addresses = others.values().flatten().copied().collect();
        self.others = others.into_keys().collect();
        let wanted = |address: &SocketAddr, peer: &PeerName| {
            candidates.get(peer).is_some_and(|addresses| addresses.contains(address))
        };
        self.entries.retain(|endpoint, entry| match endpoint {
            Endpoint::Target(_) => true,
            Endpoint::Address(address, peer) => {
                entry.state == AttemptState::Connecting || wanted(address, peer)
            }
        });
        if !self.config.discovery {
            return;
        }
        for (peer, addresses) in candidates {
            if peer == self.config.name {
                continue;
            }
            let delay = if self.config.name > peer && !urgent.contains(&peer) {
                TIE_BREAK_DELAY + TIE_BREAK_DELAY.mul_f64(random_fraction(&mut self.rng))
            } else {
                Duration::ZERO
            };
            for address in addresses {
                self.entries
                    .entry(Endpoint::Address(address, peer))
                    .or_insert_with(|| Entry::new(now + delay, Some(peer)));
            }
        }
    }

    /// Handles a new control connection to `peer`. `target` is the target that was dialled, if any.
    pub fn handle_connected(
        &mut self,
        peer: PeerName,
        address: SocketAddr,
        target: Option<&str>,
        now: Time,
    ) {
        self.due.take();
        self.connected.insert(peer, Connected { address, moved: None, since: now });
        self.index_connected();
        for (endpoint, entry) in &mut self.entries {
            match endpoint {
                Endpoint::Target(text) if target == Some(text.as_str()) => {
                    (entry.peer, entry.address) = (Some(peer), Some(address));
                    entry.succeeded(now);
                }
                // The peer may have dialled this node first.
                Endpoint::Target(_) if entry.address == Some(address) => {
                    entry.peer = Some(peer);
                }
                Endpoint::Address(_, expected) if *expected == peer => {
                    entry.succeeded(now);
                }
                Endpoint::Target(_) | Endpoint::Address(..) => {}
            }
        }
    }

    /// Handles a new address at which a connected peer answers. A dial to it would fail, because the replies would be taken for
    /// those of the existing connection.
    pub fn handle_moved(&mut self, peer: PeerName, address: SocketAddr) {
        if let Some(connected) = self.connected.get_mut(&peer) {
            connected.moved = Some(address);
            self.due.take();
            self.index_connected();
        }
    }

    /// Handles the loss of the last control connection to `peer`. Its endpoints are dialled again.
    pub fn handle_disconnected(&mut self, peer: PeerName, now: Time) {
        self.due.take();
        let Some(was) = self.connected.remove(&peer) else { return };
        self.index_connected();
        let lived = now.since(was.since);
        let rng = &mut self.rng;
        for entry in self.entries.values_mut() {
            let leads_there =
                entry.peer == Some(peer) || was.addresses().any(|it| entry.address == Some(it));
            if leads_there && entry.state != AttemptState::Connecting {
                entry.state = AttemptState::Retrying;
                if lived > GOOD_LIFE {
                    entry.backoff.reset();
                    (entry.silences, entry.since) = (0, None);
                }
                entry.due = now + entry.backoff.after_failure(&PAUSES, random_fraction(rng));
            }
        }
    }

    /// Handles the failure of a dial that [`Self::poll_dial`] requested.
    pub fn handle_dial_failed(&mut self, endpoint: &Endpoint, error: DialError, now: Time) {
        self.due.take();
        let unit = random_fraction(&mut self.rng);
        let Some(entry) = self.entries.get_mut(endpoint) else { return };
        let retry_at = match error.retry {
            Retry::Backoff | Retry::Silence => {
                Some(now + entry.backoff.after_failure(&PAUSES, unit))
            }
            Retry::Slow => Some(now + entry.backoff.longest(&PAUSES, unit)),
            Retry::Never => None,
        };
        entry.state = AttemptState::Failed { retry_at };
        entry.due = retry_at.unwrap_or(now);
        entry.error = Some(error.text);
        entry.silences =
            if error.retry == Retry::Silence { entry.silences.wrapping_add(1) } else { 0 };
    }

    /// Replaces the pause after a failed dial. It is varied like the others.
    pub fn pause(&mut self, endpoint: &Endpoint, pause: Duration, now: Time) {
        self.due.take();
        let (low, high) = PAUSES.jitter;
        let factor = low + (high - low) * random_fraction(&mut self.rng);
        if let Some(entry) = self.entries.get_mut(endpoint) {
            entry.due = now + pause.mul_f64(factor);
            entry.state = AttemptState::Failed { retry_at: Some(entry.due) };
        }
    }

    /// Returns the endpoints that are not connected, and did not answer the last time.
    pub fn silent(&self) -> impl Iterator<Item = &Endpoint> {
        let silent = self
            .entries
            .iter()
            .filter(|(endpoint, it)| it.silences > 0 && !self.is_connected(endpoint, it));
        silent.map(|(endpoint, _)| endpoint)
    }

    /// Returns the times of the first attempt since an endpoint was connected, and of the last [`Self::note_handshake`].
    pub fn history(&self, endpoint: &Endpoint) -> Option<(Time, Time)> {
        let entry = self.entries.get(endpoint)?;
        entry.since.map(|since| (since, entry.handshake.max(since)))
    }

    /// Notes that the current attempt is a whole handshake.
    pub fn note_handshake(&mut self, endpoint: &Endpoint, now: Time) {
        self.entries.get_mut(endpoint).into_iter().for_each(|entry| entry.handshake = now);
    }

    /// Returns the number of dials in a row to which an endpoint has not answered.
    pub fn silences(&self, endpoint: &Endpoint) -> u32 {
        self.entries.get(endpoint).map_or(0, |entry| entry.silences)
    }

    /// Returns the next endpoint that is due to be dialled.
    pub fn poll_dial(&mut self, now: Time) -> Option<Endpoint> {
        if self.poll_timeout().is_none_or(|due| due > now) {
            return None;
        }
        self.due.take();
        let dialled = self.dialled();
        let endpoint = self
            .entries
            .iter()
            .filter(|(endpoint, entry)| {
                entry.due <= now && self.is_waiting(endpoint, entry, &dialled)
            })
            .min_by_key(|(_, entry)| entry.due)
            .map(|(endpoint, _)| endpoint.clone())?;
        let entry = self.entries.get_mut(&endpoint)?;
        entry.state = AttemptState::Connecting;
        entry.since.get_or_insert(now);
        Some(endpoint)
    }

    /// Returns the time at which the next endpoint is due.
    pub fn poll_timeout(&self) -> Option<Time> {
        *self.due.get_or_init(|| {
            let dialled = self.dialled();
            let entries = self.entries.iter();
            let waiting = entries.filter(|(endpoint, it)| self.is_waiting(endpoint, it, &dialled));
            waiting.map(|(_, entry)| entry.due).min()
        })
    }

    /// Returns all endpoints that are not connected, sorted.
    pub fn attempts(&self) -> Vec<Attempt> {
        self.entries
            .iter()
            .filter(|(endpoint, entry)| !self.is_connected(endpoint, entry))
            .map(|(endpoint, entry)| Attempt {
                endpoint: endpoint.clone(),
                state: entry.state.clone(),
                error: entry.error.clone(),
                since: entry.since,
                peer: entry.peer,
            })
            .collect()
    }

    /// Returns whether the endpoint will be dialled when it is due.
    fn is_waiting(&self, endpoint: &Endpoint, entry: &Entry, dialled: &Dialled) -> bool {
        match entry.state {
            AttemptState::Connecting | AttemptState::Failed { retry_at: None } => return false,
            AttemptState::Retrying | AttemptState::Failed { retry_at: Some(_) } => {}
        }
        if self.is_connected(endpoint, entry) {
            return false;
        }
        match endpoint {
            Endpoint::Target(_) => true,
            Endpoint::Address(address, peer) => {
                !dialled.peers.contains(peer) && !dialled.addresses.contains(address)
            }
        }
    }

    fn is_connected(&self, endpoint: &Endpoint, entry: &Entry) -> bool {
        match endpoint {
            Endpoint::Address(_, peer) => self.connected.contains_key(peer),
            Endpoint::Target(_) => {
                // The text may be the address of a peer that connected to this node, or that gossip reported.
                entry.peer.is_some_and(|peer| {
                    self.connected.contains_key(&peer) || self.others.contains(&peer)
                }) || entry.address.is_some_and(|address| {
                    self.connected_addresses.contains_key(&address)
                        || self.other_addresses.contains(&address)
                })
            }
        }
    }

    fn index_connected(&mut self) {
        let all = self.connected.iter();
        let all = all.flat_map(|(peer, it)| it.addresses().map(|address| (address, *peer)));
        self.connected_addresses = all.collect();
    }

    fn dialled(&self) -> Dialled {
        let mut dialled = Dialled { peers: BTreeSet::new(), addresses: BTreeSet::new() };
        let entries = self.entries.iter();
        for (endpoint, entry) in entries.filter(|(_, it)| it.state == AttemptState::Connecting) {
            dialled.peers.extend(entry.peer);
            dialled.addresses.extend(match endpoint {
                Endpoint::Target(_) => entry.address,
                Endpoint::Address(address, _) => Some(*address),
            });
        }
        dialled
    }
}

impl Entry {
    fn new(due: Time, peer: Option<PeerName>) -> Self {
        Self {
            backoff: Backoff::default(),
            state: AttemptState::Retrying,
            due,
            error: None,
            silences: 0,
            handshake: Time::START,
            since: None,
            peer,
            address: None,
        }
    }

    fn target(due: Time, text: &str) -> Self {
        Self { address: text.parse().ok(), ..Self::new(due, None) }
    }

    fn retry_at_once(&mut self, now: Time) {
        self.silences %= 2;
        self.backoff.reset();
        self.state = AttemptState::Retrying;
        self.due = now;
    }

    fn succeeded(&mut self, now: Time) {
        self.state = AttemptState::Retrying;
        self.due = now;
        (self.error, self.silences) = (None, 0);
        self.since = None;
    }
}

/// Removes all targets except those for which `kept` returns true.
fn forget_targets(entries: &mut BTreeMap<Endpoint, Entry>, kept: impl Fn(&String) -> bool) {
    entries.retain(|endpoint, _| match endpoint {
        Endpoint::Target(target) => kept(target),
        Endpoint::Address(..) => true,
    });
}

/// Returns a random number in `0..1`.
fn random_fraction(rng: &mut ChaCha8Rng) -> f64 {
    f64::from(rng.next_u32()) / (f64::from(u32::MAX) + 1.0)
}
