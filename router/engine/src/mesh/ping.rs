//! Measures the round trip to a node (`weft ping`).
//!
//! The probe takes the path that packets take now. The state of the path does not depend on it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use weft_api::diagnosis::few;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::ping::{PingReply, PingedPod};
use weft_crypto::PeerName;
use weft_desired::network::is_public;
use weft_gossip::Time;

use super::Mesh;
use super::connections::RttLookup;
use crate::errors::not_found;
use crate::naming::{find_pod, named, resolve};
use crate::output::{Caller, Output};

/// The time to wait for the reply to a probe. Monitored paths on which replies take longer count as dead.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The calls that wait for the reply to their probe, by its token.
#[derive(Debug, Default)]
pub(super) struct Pings(BTreeMap<u32, Ping>);

#[derive(Debug)]
struct Ping {
    caller: Caller<PingReply>,
    peer: PeerName,
    pod: Option<PingedPod>,
    control: Option<Duration>,
    exposed: bool,
    sent: Time,
}

impl Pings {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.0.values().map(|ping| ping.sent + TIMEOUT).min()
    }
}

impl Mesh {
    /// Sends a probe to a node, or to that of a Pod. Completes the call when the reply arrives, or after [`TIMEOUT`].
    /// `exposed` is whether the host has an address in the mesh.
    pub(crate) fn ping(
        &mut self,
        caller: Caller<PingReply>,
        (peer, pod): (PeerName, Option<PingedPod>),
        exposed: bool,
        rtt: RttLookup<'_>,
        now: Time,
    ) {
        let control = self.link_to(peer).and_then(|link| rtt(link.id));
        let ping = Ping { caller, peer, pod, control, exposed, sent: now };
        match self.paths.probe(peer) {
            Some((token, probe)) => {
                self.outputs.push_back(probe);
                self.pings.0.insert(token, ping);
            }
            None => self.complete_ping(ping, None, now),
        }
    }

    /// Handles the reply to a probe, if a call waits for it.
    pub(super) fn handle_ping_reply(&mut self, peer: PeerName, token: u32, now: Time) {
        let is_expected = self.pings.0.get(&token).is_some_and(|ping| ping.peer == peer);
        if is_expected && let Some(ping) = self.pings.0.remove(&token) {
            let tunnel = now.since(ping.sent);
            self.complete_ping(ping, Some(tunnel), now);
        }
    }

    /// Completes the calls whose probes got no reply in time.
    pub(super) fn end_pings(&mut self, now: Time) {
        let expired = self.pings.0.extract_if(.., |_, ping| ping.sent + TIMEOUT <= now);
        for (_, ping) in expired.collect::<Vec<_>>() {
            self.complete_ping(ping, None, now);
        }
    }

    /// Completes a call. `tunnel` is the time until the reply.
    fn complete_ping(&mut self, ping: Ping, tunnel: Option<Duration>, now: Time) {
        let Ping { caller, peer, pod, control, exposed, .. } = ping;
        let name = peer.to_string();
        let connections = self.connections(&|_| control, now);
        let connection = connections.into_iter().find(|row| row.peer.as_ref() == Some(&name));
        let relay = connection.as_ref().and_then(|row| row.via.as_ref()?.parse().ok());
        let micros = |rtt: Duration| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX);
        let reply = PingReply {
            node: named(&self.node, peer),
            local: peer == self.settings.name,
            pod,
            via: relay.map(|relay| named(&self.node, relay)),
            connection,
            control_us: control.map(micros),
            tunnel_us: tunnel.map(micros),
            exposed,
            health: self.health_of(peer),
        };
        self.outputs.push_back(Output::reply(caller, Ok(reply)));
    }

    /// Returns the node that an operator named, and the Pod if it is one.
    pub(crate) fn find_target(
        &self,
        text: &str,
    ) -> Result<(PeerName, Option<PingedPod>), ErrorBody> {
        if let Ok(address) = text.parse() {
            return self.find_address(address);
        }
        match resolve(&self.node, text) {
            Err(error) if error.code == ErrorCode::NotFound => {}
            found => return found.map(|node| (node, None)),
        }
        let pods: Vec<_> = self.node.pods().collect();
        let pods = pods.iter().filter_map(|(node, pod)| {
            let found = (*node, pod, *pod.addresses.first()?);
            Some((&*pod.namespace, &*pod.name, pod.labels.iter().map(|(key, _)| key), found))
        });
        let (node, pod, address) =
            find_pod(text, pods)?.ok_or_else(|| self.unknown_target(text))?;
        let name = format!("{}/{}", pod.namespace, pod.name);
        Ok((node, Some(PingedPod { name, address, network: None })))
    }

    fn find_address(&self, address: IpAddr) -> Result<(PeerName, Option<PingedPod>), ErrorBody> {
        if let Some(owner) = self.node.owner_of(address) {
            let pod = self.node.pods().find(|(_, pod)| pod.addresses.contains(&address));
            let name = pod.map(|(_, pod)| format!("{}/{}", pod.namespace, pod.name));
            let name = name.unwrap_or_default();
            return Ok((owner, Some(PingedPod { name, address, network: None })));
        }
        if self.network().has_address(address) {
            return Ok((self.settings.name, None));
        }
        let is_there = |peer: PeerName, linked: IpAddr| {
            let live = self.paths.get(peer).and_then(|paths| paths.live_address());
            live.map_or(linked, |live| live.ip()) == address
        };
        let mut links = self.links();
        let peer = links.find(|(peer, link)| is_there(*peer, link.address.ip()));
        // Many sites use the same private addresses.
        let is_unique = is_public(address) || self.network().is_on_link(address);
        let announces = |node: &PeerName| {
            is_unique && self.node.announced_addresses(*node).iter().any(|it| it.ip() == address)
        };
        let peer = peer
            .map(|(peer, _)| peer)
            .or_else(|| self.node.members().iter().map(|it| it.name).find(announces));
        peer.map(|peer| (peer, None)).ok_or_else(|| self.unknown_target(&address.to_string()))
    }

    fn unknown_target(&self, text: &str) -> ErrorBody {
        let known = few(self.node.members().iter().map(|member| self.label(member.name)));
        not_found(format!(
            "unknown node or Pod \"{}\": the nodes are {known}; `weft dns list` shows the Pods",
            text.escape_debug()
        ))
    }
}
