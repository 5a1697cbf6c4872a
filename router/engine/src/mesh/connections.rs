//! The rows of `weft status connections`, `weft status topology` and `weft status targets`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::warn;
use weft_api::states::{Carrier, PathKind};
use weft_api::status::{Connection, ConnectionState, Direction, Peer, PeerConnection, Target};
use weft_crypto::PeerName;
use weft_gossip::{Attempt, AttemptState, Endpoint, Groups, LinkView, Member, Time};

use super::paths::{MonitoredPath, PeerPaths, Quality, Stage, fallback_reason, properties};
use super::{Mesh, PeerLink};
use crate::link::LinkId;
use weft_desired::kernel_paths::KernelFailures;
use weft_forwarding::{Path, Transport, pod_mtu_within};

/// The time to wait for the first reply over VXLAN before the status mentions it.
const VXLAN_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A function that returns the round-trip time of a link. Only the event loop knows it.
pub(crate) type RttLookup<'a> = &'a dyn Fn(LinkId) -> Option<Duration>;

impl Mesh {
    /// Handles the reasons why kernel paths cannot be used.
    pub(crate) fn handle_kernel_failures(&mut self, failures: KernelFailures) {
        for text in
            failures.iter().filter(|text| self.kernel_failures.iter().all(|old| old != *text))
        {
            warn!("{text}");
        }
        self.kernel_failures = failures;
    }

    /// Returns the rows of `weft status connections`: first the links, then the attempts to connect.
    pub fn connections(&self, rtt: RttLookup<'_>, now: Time) -> Vec<Connection> {
        let links =
            self.peers.iter().filter_map(|(peer, link)| self.connection(peer, link, rtt, now));
        let attempts = self.attempts();
        links.chain(attempts.iter().map(|attempt| self.attempt(attempt, now))).collect()
    }

    pub(super) fn connection(
        &self,
        peer: PeerName,
        link: &PeerLink,
        rtt: RttLookup<'_>,
        now: Time,
    ) -> Option<Connection> {
        let paths = self.paths.get(peer)?;
        let selected = paths.for_pods();
        let (transport, path, via) = selected
            .map(|it| properties(&it.path))
            .map_or((Carrier::Udp, PathKind::Direct, None), |it| (it.carrier, it.kind, it.via));
        let stream = match self.paths.selected(via.unwrap_or(peer)) {
            Some((Path::Stream(stream), _)) => Some(stream),
            _ => None,
        };
        let transport = stream.map_or(transport, |_| Carrier::Tcp);
        let address = match stream.filter(|_| via.is_none()) {
            Some(it) => {
                self.streams.url_of(it.id).map_or_else(|| it.remote.to_string(), str::to_owned)
            }
            None => paths.live_address().unwrap_or(link.address).to_string(),
        };
        let quality = selected.map(|path| path.monitor.quality());
        let sealed = self.paths.selected(peer).filter(|_| !paths.uses_kernel());
        let limit = sealed.map_or(usize::MAX, |(_, limit)| limit.bytes);
        let mtu = link
            .settings
            .mtu
            .into_iter()
            .fold(self.settings.mtu.min(pod_mtu_within(limit)), u32::min);
        let (faults, quarantine_s) = self.quarantine().summary(peer, now);
        Some(Connection {
            direction: direction(link.outbound),
            address,
            state: if paths.is_established() {
                ConnectionState::Established
            } else {
                ConnectionState::Pending
            },
            peer: Some(peer.to_string()),
            nickname: self.node.nickname(peer).map(str::to_owned),
            transport: Some(transport),
            path: Some(path),
            via: via.map(|relay| relay.to_string()),
            cipher: Some(match paths.uses_kernel() {
                true => "none".to_owned(),
                false => link.suite.to_string(),
            }),
            // Longer packets need additional fragments.
            mtu: Some(mtu),
            offload: Some(self.settings.offload.clone()),
            rtt_us: quality
                .and_then(Quality::rtt)
                .or_else(|| rtt(link.id))
                .and_then(|rtt| u64::try_from(rtt.as_micros()).ok()),
            loss_percent: quality.and_then(Quality::loss_percent),
            detail: join([
                detail(paths, self.settings.tunnel, now),
                self.vxlan_detail(paths, now),
                (mtu < self.settings.mtu).then(|| {
                    format!("the path takes only packets of {mtu} bytes: larger ones are split")
                }),
                fault_summary(&faults, quarantine_s),
            ]),
            faults,
            quarantine_s,
        })
    }

    /// Explains why packets to a peer in a trusted network are encrypted.
    fn vxlan_detail(&self, paths: &PeerPaths, now: Time) -> Option<String> {
        let vxlan = paths
            .vxlan()
            .filter(|_| !paths.uses_kernel() && self.kernel_failures.vxlan.is_none())?;
        vxlan.monitor.is_unreliable(VXLAN_REPLY_TIMEOUT, now).then(|| {
            let port = u32::from(self.settings.port) + 1;
            format!("no reply over VXLAN: set trusted-subnets there too, and allow UDP port {port}")
        })
    }

    fn attempt(&self, attempt: &Attempt, now: Time) -> Connection {
        let (state, when) = match (&attempt.state, &attempt.error) {
            (AttemptState::Failed { retry_at: Some(at) }, _) => {
                let seconds = at.since(now).as_secs();
                (ConnectionState::Failed, Some(format!("retry in {seconds} s")))
            }
            (AttemptState::Failed { retry_at: None }, _) => {
                (ConnectionState::Failed, Some("no further attempts".to_owned()))
            }
            (AttemptState::Connecting | AttemptState::Retrying, Some(_)) => {
                (ConnectionState::Retrying, None)
            }
            (AttemptState::Connecting | AttemptState::Retrying, None) => {
                (ConnectionState::Connecting, None)
            }
        };
        Connection {
            direction: Direction::Out,
            address: dialled_address(&attempt.endpoint),
            state,
            peer: attempt.peer.map(|p| p.to_string()),
            nickname: attempt.peer.and_then(|p| self.node.nickname(p)).map(str::to_owned),
            transport: None,
            path: None,
            via: None,
            cipher: None,
            mtu: None,
            offload: None,
            rtt_us: None,
            loss_percent: None,
            faults: BTreeMap::new(),
            quarantine_s: None,
            detail: join([attempt.error.clone(), when]),
        }
    }

    /// Returns all members, except unreachable ones that were removed from the ring or have left it.
    pub(crate) fn members(&self) -> Vec<Member> {
        let removed: BTreeSet<PeerName> = self
            .node
            .removals()
            .into_iter()
            .filter(|removal| removal.waits_for.is_none())
            .map(|removal| removal.name)
            .collect();
        let mut members = self.node.members();
        let gone = |name: &PeerName| removed.contains(name) || self.node.ipam().is_gone(*name);
        members.retain(|member| member.reachable || !gone(&member.name));
        members
    }

    /// Returns the rows of `weft status topology`, including this node.
    pub fn peer_list(&self) -> Vec<Peer> {
        let peers = self.members().into_iter().map(|member| Peer {
            peer: member.name.to_string(),
            nickname: member.nickname,
            reachable: member.reachable,
            version: member.version,
            groups: match self.node.groups(member.name) {
                Groups::NoPods => Some(Vec::new()),
                Groups::Joined(groups) => Some(groups.iter().map(ToString::to_string).collect()),
                Groups::All => None,
            },
            connections: member.links.iter().map(|link| self.peer_connection(link)).collect(),
        });
        peers.collect()
    }

    fn peer_connection(&self, link: &LinkView) -> PeerConnection {
        PeerConnection {
            peer: link.peer.to_string(),
            nickname: self.node.nickname(link.peer).unwrap_or("").to_owned(),
            address: link.address.to_string(),
            direction: direction(link.outbound),
            established: link.state.is_established(),
        }
    }

    /// Returns the rows of `weft status targets`. A target without an attempt is connected.
    pub fn target_list(&self, now: Time) -> Vec<Target> {
        let attempts = self.attempts();
        let find = |target: &str| {
            attempts.iter().find(|a| matches!(&a.endpoint, Endpoint::Target(t) if t == target))
        };
        let targets = self.targets().map(|target| match find(target) {
            Some(attempt) => Target {
                target: target.clone(),
                state: self.attempt(attempt, now).state,
                peer: attempt.peer.map(|p| p.to_string()),
            },
            None => Target {
                target: target.clone(),
                state: ConnectionState::Established,
                peer: self
                    .peers
                    .iter()
                    .find(|(_, link)| link.address.to_string() == *target)
                    .map(|(peer, _)| peer)
                    .or(self.streams.peer_at(target))
                    .or(self.connector.peer_at(target))
                    .map(|peer| peer.to_string()),
            },
        });
        targets.collect()
    }
}

/// Describes the direct path if it does not work.
fn detail(paths: &PeerPaths, transport: Transport, now: Time) -> Option<String> {
    let (direct, selected) = (paths.direct(), paths.selected());
    let is_chosen =
        transport == Transport::Quic && selected.is_some_and(|it| it.path == Path::Tunnel);
    if paths.avoids_direct() {
        let setting = if transport == Transport::Tcp { "tunnel" } else { "avoid" };
        return Some(format!("the setting {setting} excludes the direct path over UDP"));
    }
    if let Some(loss) = paths.heavy_loss().filter(|_| !is_chosen) {
        let choice = if paths.bypass() == Stage::Relayed { ": using a relay" } else { "" };
        return Some(format!("the direct path loses {loss} % of its probes{choice}"));
    }
    if is_chosen || direct.is_some_and(MonitoredPath::is_alive) {
        return None;
    }
    if let Some(reason) = selected.and_then(|it| fallback_reason(&it.path, it.is_alive())) {
        return Some(reason.to_owned());
    }
    match direct.and_then(|direct| direct.monitor.dead_since()) {
        Some(since) => {
            Some(format!("the direct path failed, no reply for {} s", now.since(since).as_secs()))
        }
        None if paths.is_established() => Some("no direct path found yet".to_owned()),
        None => Some("data packets get no reply: allow UDP in both directions".to_owned()),
    }
}

/// Describes the protocol violations of a peer, if there are any.
fn fault_summary(faults: &BTreeMap<String, u64>, quarantine_s: Option<u64>) -> Option<String> {
    let sum: u64 = faults.values().sum();
    match quarantine_s {
        Some(seconds) => {
            Some(format!("{sum} protocol violations: ignoring its gossip for another {seconds} s"))
        }
        None => (sum > 0).then(|| format!("{sum} protocol violations")),
    }
}

fn join<const N: usize>(parts: [Option<String>; N]) -> Option<String> {
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Returns the address or the target that is dialled.
pub(super) fn dialled_address(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Target(target) => target.clone(),
        Endpoint::Address(address, _) => address.to_string(),
    }
}

fn direction(outbound: bool) -> Direction {
    if outbound { Direction::Out } else { Direction::In }
}
