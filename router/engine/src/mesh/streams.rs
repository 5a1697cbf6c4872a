//! Streams: when this node dials listeners on TCP, and when it closes the streams again.
//!
//! A stream is a path to its listener, which then relays to all other nodes. A listener is dialled if UDP does not lead to it, and
//!
//! - it is not reachable through other nodes either, or
//! - UDP leads neither to another listener nor beyond the host's own networks.
//!
//! A node keeps [`WANTED`] streams. It closes one when UDP to its listener has worked for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tracing::{debug, info, warn};
use weft_crypto::PeerName;
use weft_desired::network::is_public;
use weft_forwarding::{Stream, StreamId};
use weft_gossip::{Attempt, AttemptState, Endpoint, Time};
use weft_rate::{Backoff, Pauses};

use super::Mesh;
use super::paths::PeerPaths;
use crate::link::{URL_PREFIX, host_of_target};
use crate::output::Output;
use crate::settings::Listening;

/// The number of listeners to which a node keeps streams, and the number of dials at the same time.
const WANTED: usize = 2;
const MAX_DIALS: usize = 4;

/// The time that dials over UDP have before a stream is tried.
const HEAD_START: Duration = Duration::from_secs(2);

/// The time for which UDP must work before the stream is closed.
const UDP_PROVEN: Duration = Duration::from_secs(10);

/// The time for which a stream may be silent after its path has failed. TCP may still repair a loss.
const STALL_TIME: Duration = Duration::from_secs(2);

/// The time after which a stream counts as one that has worked. It is then dialled again at once when it ends.
const GOOD_LIFE: Duration = Duration::from_secs(5);

/// The shortest time between two decisions, and the longest one while there is anything to decide.
const INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

const PAUSES: Pauses = Pauses {
    first: Duration::from_secs(1),
    factor: 1.5,
    longest: Duration::from_secs(30),
    jitter: (0.75, 1.25),
};

/// The listeners that this node knows, by their URLs.
#[derive(Debug, Default)]
pub(super) struct Streams {
    listeners: BTreeMap<String, Listener>,
    /// The URLs that this node announces.
    own: Vec<String>,
    decided: Time,
    due: Option<Time>,
}

#[derive(Debug, Default)]
struct Listener {
    /// The node at this URL, if it is known.
    peer: Option<PeerName>,
    /// Whether the operator has named the URL.
    is_target: bool,
    state: State,
    /// The last stream that was dialled here, even if it was not needed.
    last: Option<StreamId>,
    /// The time since which a stream is needed.
    needed: Option<Time>,
    /// The pauses after dials that have failed in a row.
    dial_backoff: Backoff,
    /// The pauses after streams that have ended early. They are counted apart, so that a past outage does not prolong them.
    stream_backoff: Backoff,
    retry_at: Time,
    error: Option<String>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    Dialling,
    Open {
        id: StreamId,
        since: Time,
        /// Whether the link is older than the stream. The listener may have restarted since, and then ends that link.
        has_older_link: bool,
    },
}

impl Listener {
    fn is_open(&self) -> bool {
        matches!(self.state, State::Open { .. })
    }

    fn has_worked(&self, now: Time) -> bool {
        matches!(self.state, State::Open { since, .. } if now.since(since) >= GOOD_LIFE)
    }

    /// Schedules the next dial. `spread` is from 0 to 1.
    fn end(&mut self, error: Option<String>, spread: f64, now: Time) {
        self.retry_at = if self.has_worked(now) {
            self.stream_backoff.reset();
            now
        } else if !self.is_open() && error.is_some() {
            now + self.dial_backoff.after_failure(&PAUSES, spread)
        } else {
            now + self.stream_backoff.after_failure(&PAUSES, spread)
        };
        (self.state, self.error) = (State::Idle, error);
    }
}

impl Streams {
    /// Handles the failure of a stream. If it was the last one and has worked, the other listeners are dialled at once: their pauses
    /// have grown while this node did not depend on them.
    fn fail(&mut self, url: &str, error: String, spread: f64, now: Time) {
        let Some(listener) = self.listeners.get_mut(url) else { return };
        let has_worked = listener.has_worked(now);
        listener.end(Some(error), spread, now);
        if has_worked && !self.listeners.values().any(Listener::is_open) {
            let others = self.listeners.iter_mut().filter(|(other, _)| *other != url);
            others.for_each(|(_, other)| other.retry_at = now);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due
    }

    /// Requests a new decision.
    pub(super) fn invalidate(&mut self) {
        self.due = Some(self.decided + INTERVALS[0]);
    }

    /// Dials all needed listeners at once, because an operator may have removed the obstacle.
    pub(super) fn retry_all(&mut self) {
        for listener in self.listeners.values_mut() {
            listener.dial_backoff.reset();
            listener.stream_backoff.reset();
            listener.retry_at = Time::START;
        }
        self.invalidate();
    }

    /// Returns whether this node keeps a stream to a peer.
    pub(super) fn leads_to(&self, peer: PeerName) -> bool {
        self.listeners.values().any(|it| it.peer == Some(peer) && it.is_open())
    }

    /// Returns the node at a URL, if it is known.
    pub(super) fn peer_at(&self, url: &str) -> Option<PeerName> {
        self.listeners.get(url)?.peer
    }

    /// Returns the URL of a stream that this node has dialled.
    pub(super) fn url_of(&self, stream: StreamId) -> Option<&str> {
        let is_it = |it: &Listener| matches!(it.state, State::Open { id, .. } if id == stream);
        self.listeners.iter().find(|(_, it)| is_it(it)).map(|(url, _)| url.as_str())
    }

    /// Returns the listeners that are needed, and have no stream yet.
    pub(super) fn attempts(&self) -> impl Iterator<Item = Attempt> {
        let sought = self.listeners.iter().filter(|(_, it)| it.needed.is_some() && !it.is_open());
        sought.filter(|(_, it)| it.is_target || it.error.is_some()).map(|(url, it)| Attempt {
            endpoint: Endpoint::Target(url.clone()),
            state: match (it.state, &it.error) {
                (State::Idle, Some(_)) => AttemptState::Failed { retry_at: Some(it.retry_at) },
                _ => AttemptState::Connecting,
            },
            error: it.error.clone(),
            since: it.needed,
            peer: it.peer,
        })
    }
}

impl Mesh {
    /// Replaces the operator's targets.
    pub(crate) fn set_targets(&mut self, targets: BTreeSet<String>, now: Time) {
        self.connector.set_targets(targets, now);
        self.streams.retry_all();
        self.update_streams(now);
    }

    /// Dials everything that is not connected at once.
    pub(crate) fn retry_all(&mut self, now: Time) {
        self.connector.retry_all(now);
        self.streams.retry_all();
    }

    /// Requests a new decision about streams, if the mesh has any listeners.
    pub(super) fn invalidate_streams(&mut self) {
        if !self.streams.listeners.is_empty() || self.settings.listening.is_some() {
            self.streams.invalidate();
        }
    }

    /// Returns the URLs at which this node accepts streams.
    pub(crate) fn own_urls(&self) -> &[String] {
        &self.streams.own
    }

    /// Returns a number from 0 to 1 that differs between nodes.
    fn spread(&self) -> f64 {
        let [first, ..] = *self.settings.name.as_bytes();
        f64::from(first) / 256.0
    }

    /// Handles the end of an [`Output::DialStream`]: the node that has answered on the new stream, or the error. If that node was
    /// not connected, [`Mesh::handle_admitted`] comes first.
    pub fn handle_stream_dialled(
        &mut self,
        url: &str,
        result: Result<(PeerName, Stream), String>,
        now: Time,
    ) {
        self.streams.invalidate();
        let spread = self.spread();
        let open = self.streams.listeners.values().filter(|it| it.is_open()).count();
        let is_surplus =
            open >= WANTED || result.as_ref().is_ok_and(|(peer, _)| self.streams.leads_to(*peer));
        let Some(listener) = self.streams.listeners.get_mut(url) else { return };
        let (peer, stream) = match result {
            Ok(opened) => opened,
            Err(error) => {
                if listener.error.as_ref() != Some(&error) {
                    warn!(url, error, "cannot connect over TCP");
                }
                return listener.end(Some(error), spread, now);
            }
        };
        (listener.peer, listener.last) = (Some(peer), Some(stream.id));
        listener.dial_backoff.reset();
        let paths = self.paths.get(peer);
        let is_attached = paths.and_then(PeerPaths::stream).is_some_and(|(it, _)| it == stream);
        if !is_attached && (is_surplus || paths.is_none_or(PeerPaths::has_udp)) {
            return listener.end(None, spread, now);
        }
        listener.state = State::Open { id: stream.id, since: now, has_older_link: !is_attached };
        listener.error = None;
        info!(peer = self.node.label(peer), url, "connected over TCP, because UDP gets no answer");
        self.paths.set_stream(peer, Some(stream), now);
        self.choose_use(peer, now);
    }

    /// Handles the end of a stream, whichever node has dialled it.
    pub fn handle_stream_closed(&mut self, id: StreamId, why: &str, now: Time) {
        if let Some(url) = self.streams.url_of(id).map(str::to_owned) {
            warn!(url, why, "the stream has ended");
            self.streams.fail(&url, why.to_owned(), self.spread(), now);
        }
        self.paths.handle_stream_closed(id, now);
        self.streams.invalidate();
    }

    /// Makes all decisions about streams, if that is due.
    pub(super) fn handle_streams_timeout(&mut self, now: Time) {
        if self.streams.due.is_some_and(|due| due <= now) {
            self.update_streams(now);
        }
    }

    fn update_streams(&mut self, now: Time) {
        (self.streams.decided, self.streams.due) = (now, None);
        self.announce_listener(now);
        self.collect_listeners(now);
        if self.streams.listeners.is_empty() {
            return;
        }
        self.adopt_streams(now);
        self.close_streams(now);
        self.seek_udp(now);
        self.dial_streams(now);
        let is_undecided = |it: &Listener| {
            let lacks_udp =
                it.peer.and_then(|peer| self.paths.get(peer)).is_some_and(|it| !it.has_udp());
            it.needed.is_some() || it.state != State::Idle || lacks_udp
        };
        let all = self.streams.listeners.values();
        let retries =
            all.clone().flat_map(|it| [Some(it.retry_at), it.needed.map(|at| at + HEAD_START)]);
        let next = all.clone().any(is_undecided).then(|| now + INTERVALS[1]);
        self.streams.due =
            next.map(|next| retries.flatten().filter(|at| *at > now).fold(next, Time::min));
    }

    fn announce_listener(&mut self, now: Time) {
        let urls = match &self.settings.listening {
            None => return,
            Some(Listening::Url(url)) => vec![url.clone()],
            Some(Listening::Port(port)) => {
                // A NAT in front of this node may forward the port.
                let seen = self.node.observed().into_keys().map(|address| address.ip());
                let seen: BTreeSet<IpAddr> =
                    seen.filter(|ip| is_public(*ip) && !self.network().has_address(*ip)).collect();
                let named = self.settings.announce.iter().map(SocketAddr::ip);
                let named =
                    named.filter(|ip| !self.network().has_address(*ip) && seen.first() != Some(ip));
                let all = named
                    .take(1)
                    .chain(seen.first().copied())
                    .chain(self.network().dialable.iter().map(|it| it.addr()));
                all.map(|ip| format!("{URL_PREFIX}{}", SocketAddr::new(ip, *port))).collect()
            }
        };
        if urls != self.streams.own {
            self.node.set_listener(&urls, now);
            self.streams.own = urls;
        }
    }

    /// Updates the known URLs from the targets and from gossip.
    fn collect_listeners(&mut self, now: Time) {
        let mut known: BTreeMap<String, (Option<PeerName>, bool)> = BTreeMap::new();
        for target in self.connector.targets() {
            // Whoever chooses this port for UDP expects a firewall.
            let guessed = target.ends_with(":443").then(|| format!("{URL_PREFIX}{target}"));
            let url = if target.starts_with(URL_PREFIX) { Some(target.clone()) } else { guessed };
            let Some(url) = url else { continue };
            let is_sibling = |other: &&String| host_of_target(other) == host_of_target(target);
            let mut siblings = self.connector.targets().iter().filter(is_sibling);
            known.insert(url, (siblings.find_map(|it| self.connector.peer_at(it)), true));
        }
        // Any member can announce the URL of another. The one that needs a stream most comes last, and so decides.
        let mut announced: Vec<_> = self.node.listeners().collect();
        announced.sort_by_key(|(peer, _)| {
            let link = self.paths.get(*peer);
            let lacks_path = link.is_none_or(|link| link.stream().is_none() && link.lacks_udp(now));
            (lacks_path, !self.node.topology().is_reachable(*peer), link.is_some())
        });
        for (peer, urls) in announced {
            urls.iter().for_each(|url| known.entry(url.clone()).or_default().0 = Some(peer));
        }
        known.retain(|url, _| !self.streams.own.contains(url));
        let listeners = &mut self.streams.listeners;
        listeners.retain(|url, it| it.state != State::Idle || known.contains_key(url));
        for (url, (peer, is_target)) in known {
            let listener = listeners.entry(url).or_default();
            listener.is_target = is_target;
            if !listener.is_open() {
                listener.peer = peer.or(listener.peer);
            }
        }
    }

    /// Marks a spare stream as open if a path uses it, so that it is closed when UDP works again.
    ///
    /// If two URLs of a listener answer at once, this node keeps one stream and the listener may keep the other. The listener's
    /// probes then move the path to the spare one.
    fn adopt_streams(&mut self, now: Time) {
        for (url, listener) in &mut self.streams.listeners {
            let paths = listener.peer.and_then(|peer| self.paths.get(peer));
            let used = paths.and_then(PeerPaths::stream).map(|(it, _)| it.id);
            if let (State::Idle, Some(id)) = (listener.state, listener.last)
                && used == Some(id)
            {
                debug!(url, "a spare stream has come into use");
                listener.state = State::Open { id, since: now, has_older_link: false };
                listener.error = None;
            }
        }
    }

    /// Gives up the streams that are stalled or no longer needed.
    fn close_streams(&mut self, now: Time) {
        let (spread, mut stalled) = (self.spread(), Vec::new());
        for (url, listener) in &mut self.streams.listeners {
            let (State::Open { id, has_older_link, .. }, Some(peer)) =
                (listener.state, listener.peer)
            else {
                continue;
            };
            let paths = self.paths.get(peer);
            let Some((_, monitor)) =
                paths.and_then(PeerPaths::stream).filter(|(it, _)| it.id == id)
            else {
                debug!(url, "the link of a stream has ended");
                match has_older_link {
                    true => listener.state = State::Idle,
                    false => listener.end(None, spread, now),
                }
                continue;
            };
            if paths.and_then(PeerPaths::udp_since).is_some_and(|at| now.since(at) >= UDP_PROVEN) {
                info!(url, "closing the stream, because UDP works");
                listener.end(None, spread, now);
            } else if monitor.has_been_silent(STALL_TIME, now) {
                warn!(url, "replacing a stalled stream");
                stalled.push(url.clone());
            } else {
                continue;
            }
            self.paths.set_stream(peer, None, now);
        }
        for url in stalled {
            self.streams.fail(&url, "the TCP connection has stalled".to_owned(), spread, now);
        }
    }

    /// Lets the paths to the listeners with streams probe UDP. That costs less than dials of their targets.
    fn seek_udp(&mut self, now: Time) {
        for (url, listener) in &self.streams.listeners {
            let Some(peer) = listener.peer.filter(|_| listener.is_open()) else { continue };
            let known = self.paths.underlay.addresses_of(&self.node, self.settings.name, peer);
            let is_its = |target: &&String| match target.parse::<SocketAddr>() {
                _ if target.starts_with(URL_PREFIX) => false,
                Ok(address)
                    if self.node.announced_addresses(peer).contains(&address)
                        || known.contains(&address) =>
                {
                    true
                }
                Err(_) if known.is_empty() => false,
                _ => host_of_target(target) == host_of_target(url),
            };
            let targets: Vec<String> =
                self.connector.targets().iter().filter(is_its).cloned().collect();
            let written = targets.iter().find_map(|it| it.parse().ok());
            let seen =
                || self.paths.underlay.dialled_addresses_of(&self.node, peer).first().copied();
            if let Some(address) = written.or_else(seen).or(known.first().copied()) {
                self.paths.seek_udp(peer, address, now);
            }
            for target in targets {
                self.connector.set_peer_at(target, peer);
            }
        }
    }

    fn dial_streams(&mut self, now: Time) {
        let (all, paths) = (&self.streams.listeners, &self.paths);
        let peers: BTreeSet<PeerName> = all.values().filter_map(|it| it.peer).collect();
        let leaves = |peer: PeerName| {
            paths.get(peer).is_some_and(PeerPaths::has_udp)
                && (peers.contains(&peer) || self.uses_uplink(peer))
        };
        let is_cut_off = !self.peers.iter().any(|(peer, _)| leaves(peer));
        let open = all.values().filter(|it| it.is_open()).count();
        let mut room =
            MAX_DIALS.saturating_sub(all.values().filter(|it| it.state == State::Dialling).count());
        let (us, is_listener) = (self.settings.name, self.settings.listening.is_some());
        let mut listeners: Vec<_> = self.streams.listeners.iter_mut().collect();
        // Those that have waited longest go first, so that unreachable ones cannot take all turns.
        listeners.sort_by_key(|(_, it)| (it.retry_at, it.peer.is_some_and(|peer| peer < us)));
        for (url, listener) in listeners {
            let link = listener.peer.and_then(|peer| paths.get(peer));
            let is_needed = open < WANTED
                && listener.peer.is_none_or(|peer| {
                    let is_lost = !self.node.topology().is_reachable(peer);
                    match link {
                        _ if peer == us
                            || self.node.ipam().is_gone(peer) && !listener.is_target =>
                        {
                            false
                        }
                        Some(link) => {
                            link.stream().is_none()
                                && link.lacks_udp(now)
                                && (is_lost || is_cut_off)
                        }
                        None => is_lost || is_cut_off && open > 0,
                    }
                });
            listener.needed = listener.needed.or(Some(now)).filter(|_| is_needed);
            let Some(since) = listener.needed else {
                listener.error = None;
                continue;
            };
            // Two listeners must not dial each other at the same time.
            let waits = link.is_none() && open == 0
                || is_listener && listener.peer.is_some_and(|peer| peer < us);
            let due = listener.retry_at.max(if waits { since + HEAD_START } else { since });
            if listener.state == State::Idle && due <= now && room > 0 {
                (listener.state, room) = (State::Dialling, room - 1);
                self.outputs.push_back(Output::DialStream {
                    url: url.clone(),
                    is_target: listener.is_target,
                });
            }
        }
    }
}
