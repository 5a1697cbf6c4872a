//! The links to connected peers, and the choice between two connections to the same peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tracing::{debug, info, warn};
use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::{PeerName, Suite};
use weft_gossip::{Credentials, DialError, Endpoint, Levels, Retry, Time};

use weft_forwarding::{Local, Pair, Stream};

use super::link_use::{LinkUse, Need};
use super::{Mesh, SharedSettings};
use crate::link::{CloseCode, LinkId, host_at, is_virtual};
use crate::output::Output;

/// The maximum number of refused nodes that are remembered and logged. Anybody can create new keys, and must not be
/// able to fill the log or the memory with them.
pub(super) const MAX_REFUSED: usize = 64;

/// The time for which a refused node is shown after its last attempt. It tries at least every 45 seconds.
pub(super) const REFUSAL_SHOWN: Duration = Duration::from_secs(60);

/// A connection that has passed admission.
#[derive(Debug, Clone)]
pub struct LinkInfo {
    /// The link's ID.
    pub id: LinkId,
    /// The node at the other end.
    pub peer: PeerName,
    /// The peer's address, as this node sees it.
    pub address: SocketAddr,
    /// This node's end of the connection.
    pub local: Local,
    /// The stream on which the connection has started, if any.
    pub stream: Option<Stream>,
    /// The endpoint that this node dialled; `None` if the peer dialled.
    pub dialled: Option<Endpoint>,
    /// The peer's boot ID.
    pub boot_id: u64,
    /// The number of this dial among those of the dialling node.
    pub dial_number: u64,
    /// The cipher suite for data packets.
    pub suite: Suite,
    /// The peer's feature levels.
    pub levels: Levels,
    /// The peer's settings.
    pub settings: SharedSettings,
    /// The certificates that the peer showed.
    pub credentials: Credentials,
    /// Whether the connection can also carry data packets.
    pub carries_packets: bool,
}

/// The decision about an admitted connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkDecision {
    /// The connection becomes the link to its peer.
    Accept,
    /// The connection must be closed with this code.
    Decline(CloseCode),
}

/// The link to one peer.
#[derive(Debug, Clone)]
pub struct PeerLink {
    /// The link's ID.
    pub id: LinkId,
    /// The peer's address, as this node sees it.
    pub address: SocketAddr,
    /// The host to which the link counts at the limit.
    pub(super) host: IpAddr,
    /// Whether this node dialled.
    pub outbound: bool,
    /// The cipher suite for data packets.
    pub suite: Suite,
    /// The peer's feature levels when it connected.
    pub levels: Levels,
    /// The peer's settings.
    pub settings: SharedSettings,
    /// The certificates that the peer showed when it connected.
    pub(super) credentials: Credentials,
    /// Whether the peer may send packets from addresses outside the mesh.
    pub outside_sources: bool,
    pub(crate) purpose: LinkUse,
    pub(super) boot_id: u64,
    dial_number: u64,
}

impl LinkInfo {
    /// Returns the host from which the connection comes. One over TCP has a virtual address, but its stream has a real one.
    fn host(&self) -> IpAddr {
        host_at(&self.stream.map_or(self.address, |it| it.remote))
    }
}

impl PeerLink {
    /// Returns the address to publish. Other nodes cannot dial a virtual one.
    pub(super) fn published_address(&self) -> SocketAddr {
        let unknown = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
        if is_virtual(&self.address) { unknown } else { self.address }
    }
}

/// The links to all connected peers. Invariant: `by_link` contains exactly the IDs in `links` and `doubles`.
#[derive(Debug)]
pub(crate) struct Peers {
    us: PeerName,
    limit: usize,
    links: BTreeMap<PeerName, PeerLink>,
    by_link: BTreeMap<LinkId, PeerName>,
    /// The link to a second daemon with the identity of a connected peer. It carries only gossip, from which the two
    /// daemons learn of each other.
    doubles: BTreeMap<PeerName, LinkId>,
    /// Nodes with another secret that dialled this one, with the time of the last attempt. At most `MAX_REFUSED`.
    wrong_secrets: BTreeMap<PeerName, (SocketAddr, Time)>,
    /// The last error of each target. An error is logged only when it changes. Invariant: there are no more entries
    /// than there have been targets.
    dial_errors: BTreeMap<String, String>,
    /// Members that dialled this node but cannot connect, with their addresses, the reasons and the time of the last
    /// attempt. Invariant: at most `MAX_REFUSED`.
    mismatches: BTreeMap<PeerName, (SocketAddr, String, Time)>,
    pub(super) over_limit: OverLimit,
    /// The last time at which the limit took a session away from Pods, or kept them from getting one.
    last_shortage: Option<Time>,
}

/// The number of new connections that exceeded the limit, by outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct OverLimit {
    /// The new connection was refused.
    pub refused: u64,
    /// An existing connection was closed for the new one.
    pub replaced: u64,
}

impl Peers {
    pub(super) fn new(us: PeerName, limit: usize) -> Self {
        Self {
            us,
            limit,
            links: BTreeMap::new(),
            by_link: BTreeMap::new(),
            doubles: BTreeMap::new(),
            wrong_secrets: BTreeMap::new(),
            dial_errors: BTreeMap::new(),
            mismatches: BTreeMap::new(),
            over_limit: OverLimit::default(),
            last_shortage: None,
        }
    }

    pub(super) fn peer_of_link(&self, link: LinkId) -> Option<PeerName> {
        self.by_link.get(&link).copied()
    }

    pub(super) fn link_to(&self, peer: PeerName) -> Option<&PeerLink> {
        self.links.get(&peer)
    }

    pub(super) fn link_mut(&mut self, peer: PeerName) -> Option<&mut PeerLink> {
        self.links.get_mut(&peer)
    }

    /// Returns the links on which gossip for a peer is sent.
    pub(super) fn gossip_links(&self, peer: PeerName) -> impl Iterator<Item = LinkId> + use<> {
        let link = self.links.get(&peer).map(|link| link.id);
        link.into_iter().chain(self.doubles.get(&peer).copied())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PeerName, &PeerLink)> {
        self.links.iter().map(|(name, link)| (*name, link))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PeerName, &mut PeerLink)> {
        self.links.iter_mut().map(|(name, link)| (*name, link))
    }

    /// Returns whether `new` replaces the existing link. Both nodes reach the same decision:
    ///
    /// - A connection from a restarted peer replaces the old one.
    /// - Of two connections that the same node dialled, the later one stays.
    /// - Of two connections that the nodes dialled to each other, the one from the node with the lower name stays.
    fn prefers(&self, existing: &PeerLink, new: &LinkInfo) -> bool {
        if existing.boot_id != new.boot_id {
            return true;
        }
        let outbound = new.dialled.is_some();
        if existing.outbound == outbound {
            return new.dial_number > existing.dial_number;
        }
        let dialler = if outbound { self.us } else { new.peer };
        dialler == self.us.min(new.peer)
    }

    /// Returns the link that gives way to a new one when all are taken, if there is one: a link to the host with the most
    /// links, or else the one that is needed least, or else one to a node without addresses if the new one has some. So no
    /// host can occupy all links, and owners of addresses can return. A link that nothing uses gives way to any host.
    pub(crate) fn gives_way(
        &self,
        new: &LinkInfo,
        owners: &BTreeSet<PeerName>,
        new_need: Need,
        need: impl Fn(PeerName, &PeerLink) -> Need,
    ) -> Option<LinkId> {
        let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
        for link in self.links.values() {
            *counts.entry(link.host).or_default() += 1;
        }
        let count = |host: IpAddr| counts.get(&host).copied().unwrap_or(0);
        let has_none = |peer: &PeerName| !owners.contains(peer);
        let ranked = self.links.iter().filter_map(|(peer, link)| {
            let need = need(*peer, link);
            let rank = (count(link.host), need, has_none(peer));
            // All nodes in one IPv6 subnet count as one host, and must be able to take turns.
            let gain = usize::from(link.host != new.host());
            let new_rank = (count(new.host()) + gain, new_need, has_none(&new.peer));
            (rank > new_rank || matches!(need, Need::Idle(_) | Need::Dead))
                .then_some((rank, link.id))
        });
        ranked.max().map(|(_, link)| link)
    }

    fn insert(&mut self, peer: PeerName, link: PeerLink) -> Option<PeerLink> {
        self.by_link.insert(link.id, peer);
        let old = self.links.insert(peer, link);
        if let Some(old) = &old {
            self.by_link.remove(&old.id);
        }
        old
    }

    fn insert_double(&mut self, peer: PeerName, link: LinkId) -> Option<LinkId> {
        let old = self.remove_double(peer);
        self.by_link.insert(link, peer);
        self.doubles.insert(peer, link);
        old
    }

    fn remove_double(&mut self, peer: PeerName) -> Option<LinkId> {
        let link = self.doubles.remove(&peer)?;
        self.by_link.remove(&link);
        Some(link)
    }

    /// Removes a link that has ended. Returns it if its peer is no longer connected.
    fn remove(&mut self, link: LinkId) -> Option<(PeerName, PeerLink)> {
        let peer = self.by_link.remove(&link)?;
        if self.doubles.get(&peer) == Some(&link) {
            self.doubles.remove(&peer);
            return None;
        }
        self.links.remove(&peer).map(|link| (peer, link))
    }
}

impl Mesh {
    /// Decides about a connection that has passed admission, and starts to use it if it is accepted.
    pub fn handle_admitted(&mut self, new: &LinkInfo, now: Time) -> LinkDecision {
        self.report_unexpected_peer(new, now);
        let decision = self.decide(new, now);
        if decision == LinkDecision::Accept {
            if self.is_double(new) {
                self.accept_double(new, now);
            } else {
                self.accept(new, now);
            }
        }
        decision
    }

    /// Reports a failed dial if another node than the expected one answered, for example because a new node runs on an
    /// old host. The connection to the new node is still used.
    fn report_unexpected_peer(&mut self, new: &LinkInfo, now: Time) {
        if let Some(endpoint @ Endpoint::Address(_, expected)) = &new.dialled
            && *expected != new.peer
        {
            let error = DialError {
                text: format!("{} answers at this address", new.peer.short()),
                retry: Retry::Slow,
            };
            self.connector.handle_dial_failed(endpoint, error, now);
        }
    }

    fn decide(&mut self, new: &LinkInfo, now: Time) -> LinkDecision {
        // The trust and this node's level may have changed during the handshake.
        if let Err(why) = self.node.rights_of_peer(new.peer, &new.credentials) {
            if let Some(endpoint) = &new.dialled {
                let error = DialError { text: why.to_string(), retry: Retry::Slow };
                self.connector.handle_dial_failed(endpoint, error, now);
            }
            return LinkDecision::Decline(CloseCode::of_stranger(why));
        }
        if let Err(mismatch) = self.node.levels().check(new.levels) {
            if let Some(endpoint) = &new.dialled {
                let error = DialError { text: mismatch.to_string(), retry: Retry::Backoff };
                self.connector.handle_dial_failed(endpoint, error, now);
            }
            return LinkDecision::Decline(CloseCode::Level);
        }
        if self.quarantine.refuses_connections(new.peer) {
            if let Some(endpoint) = &new.dialled {
                let error = DialError {
                    text: "it repeatedly broke connections, and is refused for a while".to_owned(),
                    retry: Retry::Slow,
                };
                self.connector.handle_dial_failed(endpoint, error, now);
            }
            return LinkDecision::Decline(CloseCode::Protocol);
        }
        match self.peers.link_to(new.peer) {
            // A node runs the handshake on a stream only if it has no link.
            Some(_) if new.stream.is_some() && !self.paths.is_established(new.peer) => {
                LinkDecision::Accept
            }
            Some(existing) if !self.peers.prefers(existing, new) => {
                // The dialled endpoint belongs to a connected peer, so it must not be dialled again.
                let address = existing.address;
                self.connector.handle_connected(new.peer, address, target_of(new), now);
                // The link that stays may have no direct path.
                if !is_virtual(&new.address)
                    && self.paths.get(new.peer).is_some_and(|it| it.live_address().is_none())
                {
                    self.handle_source_address(
                        new.peer,
                        Pair { remote: new.address, local: new.local },
                        now,
                    );
                }
                LinkDecision::Decline(CloseCode::Duplicate)
            }
            None if self.peers.links.len() >= self.peers.limit => {
                let owners = self.node.owners().into_iter().map(|owner| owner.name).collect();
                let need = |peer, link: &PeerLink| self.need_for(peer, link, now);
                let new_need = self.need_for_new(new.peer);
                let giving_way = self.peers.gives_way(new, &owners, new_need, need);
                let is_shortage = |(peer, link): (PeerName, &PeerLink)| {
                    giving_way.map_or(new_need == Need::Busy, |id| id == link.id)
                        && link.purpose.has_carried_packets()
                        && matches!(need(peer, link), Need::Busy | Need::Recent(_))
                };
                // Neighbours alone may take all links.
                let is_missed = giving_way.is_none() && self.neighbourhood.is_urgent(new.peer);
                if is_missed || self.peers.iter().any(is_shortage) {
                    self.peers.last_shortage = Some(now);
                }
                if let Some(link) = giving_way {
                    self.peers.over_limit.replaced += 1;
                    self.outputs.push_back(Output::Close { link, code: CloseCode::Limit });
                    self.remove_link(link, "it gave way to another node, see --conn-limit", now);
                    return LinkDecision::Accept;
                }
                self.peers.over_limit.refused += 1;
                self.refused.add(new.peer, new.host(), now);
                if let Some(endpoint) = &new.dialled {
                    let error = DialError {
                        text: format!(
                            "this node's --conn-limit of {} is reached",
                            self.peers.limit
                        ),
                        retry: Retry::Backoff,
                    };
                    self.connector.handle_dial_failed(endpoint, error, now);
                }
                LinkDecision::Decline(CloseCode::Limit)
            }
            _ => LinkDecision::Accept,
        }
    }

    /// Returns whether a connection comes from a second daemon with the identity of a connected peer, which started
    /// earlier. A restarted peer usually has the same address, or its previous run no longer answers probes.
    fn is_double(&self, new: &LinkInfo) -> bool {
        let Some(existing) = self.peers.link_to(new.peer) else { return false };
        let paths = self.paths.get(new.peer).filter(|paths| paths.is_established());
        new.boot_id > existing.boot_id
            && new.address != existing.address
            && paths.is_some_and(|paths| paths.live_address() != Some(new.address))
    }

    /// Uses a connection only for gossip.
    fn accept_double(&mut self, new: &LinkInfo, now: Time) {
        info!(
            peer = self.label(new.peer),
            address = %new.address,
            "a second daemon uses the identity of a connected peer, or the peer has restarted at a new address"
        );
        if let Some(link) = self.peers.insert_double(new.peer, new.id) {
            self.outputs.push_back(Output::Close { link, code: CloseCode::Duplicate });
        }
        if let Some(existing) = self.peers.link_to(new.peer) {
            let address = existing.address;
            self.connector.handle_connected(new.peer, address, target_of(new), now);
        }
    }

    /// Closes the connection to the second daemon, because the first one no longer answers. If the peer has restarted, it
    /// connects again, and is then accepted.
    pub(super) fn close_double(&mut self, peer: PeerName) {
        if let Some(link) = self.peers.remove_double(peer) {
            self.outputs.push_back(Output::Close { link, code: CloseCode::Duplicate });
        }
    }

    fn accept(&mut self, new: &LinkInfo, now: Time) {
        let link = PeerLink {
            id: new.id,
            address: new.address,
            host: new.host(),
            outbound: new.dialled.is_some(),
            suite: new.suite,
            levels: new.levels,
            settings: new.settings.clone(),
            credentials: new.credentials.clone(),
            outside_sources: self
                .node
                .rights_of_peer(new.peer, &new.credentials)
                .is_ok_and(|it| it.outside_sources),
            purpose: LinkUse::new(target_of(new).is_some() || self.may_be_bridge(new.peer), now),
            boot_id: new.boot_id,
            dial_number: new.dial_number,
        };
        if let Some(old) = self.peers.insert(new.peer, link) {
            self.outputs.push_back(Output::Close { link: old.id, code: CloseCode::Duplicate });
            self.node.handle_disconnected(new.peer, now);
        } else {
            self.log_peer(new.peer, "peer connected");
        }
        if let Some(target) = target_of(new) {
            self.peers.dial_errors.remove(target);
        }
        self.peers.mismatches.remove(&new.peer);
        self.peers.wrong_secrets.remove(&new.peer);
        if self.quarantine.is_quarantined(new.peer) {
            self.read_gossip(new.peer, false);
        }
        self.connector.handle_connected(new.peer, new.address, target_of(new), now);
        self.paths.handle_connected(new, now);
        self.choose_use(new.peer, now);
        self.reconsider_neighbours();
    }

    /// Handles a failed dial.
    pub fn handle_dial_failed(&mut self, endpoint: &Endpoint, error: DialError, now: Time) {
        debug!(?endpoint, error = error.text, "dial failed");
        if let Endpoint::Target(target) = endpoint
            && self.peers.dial_errors.get(target) != Some(&error.text)
        {
            warn!(target_peer = target, error = error.text, "cannot connect");
            self.peers.dial_errors.insert(target.clone(), error.text.clone());
        }
        self.end_lan_trial(endpoint, now);
        let is_silent = error.retry == Retry::Silence;
        self.connector.handle_dial_failed(endpoint, error, now);
        if is_silent {
            self.pace_search(endpoint, now);
        }
    }

    /// Handles an attempt of a node with another secret to connect. It is logged once for each key, until there have been
    /// `MAX_REFUSED` keys. Then the newest attempts replace the oldest ones.
    pub fn handle_wrong_secret(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        let refused = &mut self.peers.wrong_secrets;
        let is_full = refused.len() >= MAX_REFUSED;
        if is_full && !refused.contains_key(&peer) {
            let oldest = refused.iter().min_by_key(|(_, (_, at))| *at).map(|(peer, _)| *peer);
            oldest.and_then(|oldest| refused.remove(&oldest));
        }
        if refused.insert(peer, (address, now)).is_none() && !is_full {
            warn!(
                peer = peer.short(),
                %address,
                "refused a node with a different secret; further attempts are not logged"
            );
        }
    }

    /// Returns a warning if Pods have recently needed more sessions than the limit allows.
    pub(super) fn limit_warning(&self, now: Time) -> Option<Diagnosis> {
        self.peers.last_shortage.filter(|at| now.since(*at) < REFUSAL_SHOWN)?;
        let limit = self.peers.limit;
        let cause = format!(
            "this node's Pods talk with more nodes than its {limit} connections allow, so packets are lost"
        );
        Some(Diagnosis::new(cause).advise("raise conn-limit on this node"))
    }

    /// Returns a warning about nodes that have tried to connect with another secret.
    pub(super) fn wrong_secret_warning(&self, now: Time) -> Option<Diagnosis> {
        let refused = self.peers.wrong_secrets.values();
        let recent = refused.filter(|(_, at)| now.since(*at) < REFUSAL_SHOWN);
        let hosts: BTreeSet<IpAddr> = recent.map(|(address, _)| address.ip()).collect();
        // No node can tell which of two secrets is the newer one.
        let fix = if self.node.trust().is_locked() {
            "this mesh is locked, so they need a join token from `weft token new --secret-file FILE`"
        } else {
            "either they or this host lack the current secret of the mesh; if that was changed, give the new one to \
             the hosts that missed the change, and run `weft secret reload` there"
        };
        let cause = format!("hosts with a different secret cannot connect ({})", few(&hosts));
        (!hosts.is_empty()).then(|| Diagnosis::new(cause).advise(fix))
    }

    /// Handles an attempt of a member that cannot connect, for example because no cipher suite suits both nodes. It is
    /// logged once for each member and reason.
    pub fn handle_mismatch(&mut self, peer: PeerName, address: SocketAddr, why: &str, now: Time) {
        let mismatches = &mut self.peers.mismatches;
        mismatches.retain(|_, (.., at)| now.since(*at) < REFUSAL_SHOWN);
        let is_full = mismatches.len() >= MAX_REFUSED && !mismatches.contains_key(&peer);
        if self.peers.links.contains_key(&peer) || is_full {
            return;
        }
        let before = mismatches.insert(peer, (address, why.to_owned(), now));
        if before.is_some_and(|(_, known, _)| known == why) {
            return;
        }
        warn!(
            peer = self.label(peer),
            %address,
            why,
            "refused a member; further attempts are not logged"
        );
    }

    /// Returns a warning for each member that cannot connect.
    pub(super) fn mismatch_warnings(&self, now: Time) -> impl Iterator<Item = String> {
        let all = self.peers.mismatches.iter();
        let recent = all.filter(move |(_, (.., at))| now.since(*at) < REFUSAL_SHOWN);
        recent.map(|(peer, (address, why, _))| {
            format!("{} at {address} cannot connect: {why}", self.label(*peer))
        })
    }

    /// Handles the end of a link.
    pub fn handle_closed(&mut self, link: LinkId, reason: &str, now: Time) {
        self.remove_link(link, reason, now);
    }

    pub(super) fn remove_link(&mut self, link: LinkId, reason: &str, now: Time) {
        let Some((peer, link)) = self.peers.remove(link) else { return };
        self.close_double(peer);
        self.log_peer(peer, &format!("peer disconnected: {reason}"));
        self.node.handle_disconnected(peer, now);
        self.connector.handle_disconnected(peer, now);
        // A node that stops during its first handshake cannot say that it leaves. If it returns, it dials again.
        let is_known = self.node.nickname(peer).is_some()
            || self.paths.get(peer).is_some_and(|paths| paths.is_established());
        let address = self.paths.handle_disconnected(peer, now);
        if let Some(address) = address.filter(|_| is_known && link.purpose.is_neighbour()) {
            self.rejoin.lost(peer, address, now);
        }
        self.update_presence(peer, now);
        self.replace_link();
        self.invalidate_streams();
    }
}

fn target_of(new: &LinkInfo) -> Option<&str> {
    match &new.dialled {
        Some(Endpoint::Target(target)) => Some(target),
        Some(Endpoint::Address(..)) | None => None,
    }
}
