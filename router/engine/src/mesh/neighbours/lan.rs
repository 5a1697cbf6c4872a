//! The neighbours in this host's LANs. They cost nothing, and let a site work without its uplink.
//!
//! Many sites use the same private addresses. So a node that announces an address in a LAN is only a candidate, until it
//! replies there. Candidates are dialled at that address alone, so no attempt crosses the uplink.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_gossip::{Endpoint, Time};

use super::CONNECT_TIME;
use crate::mesh::Mesh;

/// The number of nodes in a LAN up to which all are neighbours, and the number of neighbours in a larger one.
pub(in crate::mesh) const SMALL_LAN: usize = 8;
const IN_LARGE_LAN: usize = 2;

/// The maximum number of candidates that are dialled at the same time.
const MAX_TRIALS: usize = 4;

/// The first and the longest pause after a candidate has not replied.
const PAUSES: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(1800)];

/// The search for the nodes in this host's LANs.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Lan {
    candidates: BTreeMap<PeerName, Candidate>,
    /// The neighbours that this node keeps besides the chosen ones.
    pub(super) kept: BTreeSet<PeerName>,
    pub(super) due: Option<Time>,
}

/// A reachable node that announces an address in a LAN.
#[derive(Debug, Clone, Copy)]
struct Candidate {
    address: SocketAddr,
    /// The end of the dial in progress.
    tried_until: Option<Time>,
    /// The end and the length of the pause, if the last dial has failed.
    pause: Option<(Time, Duration)>,
}

impl Lan {
    /// Returns the candidates that are being dialled.
    pub(in crate::mesh) fn trials(&self) -> impl Iterator<Item = (PeerName, SocketAddr)> {
        let tried = self.candidates.iter().filter(|(_, it)| it.tried_until.is_some());
        tried.map(|(peer, it)| (*peer, it.address))
    }

    /// Returns a node's address in a LAN, unless it has failed to reply there.
    pub(in crate::mesh) fn address_of(&self, peer: PeerName) -> Option<SocketAddr> {
        self.candidates.get(&peer).filter(|it| it.pause.is_none()).map(|it| it.address)
    }
}

impl Mesh {
    /// Returns whether a peer replies at an address in one of this host's LANs.
    pub(crate) fn is_lan_neighbour(&self, peer: PeerName) -> bool {
        self.paths.is_in_lan(peer)
    }

    /// Returns whether a node is, or may turn out to be, in one of this host's LANs.
    pub(in crate::mesh) fn may_be_in_lan(&self, peer: PeerName) -> bool {
        match self.paths.is_established(peer) {
            true => self.is_lan_neighbour(peer),
            false => self.neighbourhood.lan.address_of(peer).is_some(),
        }
    }

    /// Ends the trial to which a failed dial belongs, if there is one.
    pub(in crate::mesh) fn end_lan_trial(&mut self, endpoint: &Endpoint, now: Time) {
        let Endpoint::Address(address, peer) = endpoint else { return };
        if let Some(candidate) =
            self.neighbourhood.lan.candidates.get_mut(peer).filter(|it| it.address == *address)
        {
            candidate.tried_until = candidate.tried_until.map(|_| now);
            self.replace_link();
        }
    }

    /// Finds the candidates again, after a change of the reachable nodes or of addresses.
    pub(super) fn find_lan_candidates(&mut self) {
        let (host, lan) = (&self.paths.underlay.host, &mut self.neighbourhood.lan);
        let candidate = |peer| {
            let address =
                *self.node.announced_addresses(peer).iter().find(|it| host.is_in_lan(it.ip()))?;
            let known = lan.candidates.get(&peer).copied().filter(|it| it.address == address);
            Some((peer, known.unwrap_or(Candidate { address, tried_until: None, pause: None })))
        };
        lan.candidates = self.node.topology().reachable().filter_map(candidate).collect();
    }

    /// Chooses the neighbours in LANs, and the candidates to dial.
    pub(super) fn update_lan(&mut self, now: Time) {
        let mut lan = std::mem::take(&mut self.neighbourhood.lan);
        let trials: Vec<_> = lan.trials().collect();
        let hood = &self.neighbourhood;
        let us = self.settings.name;
        let is_small = lan.candidates.len() <= SMALL_LAN.min(hood.limit / 3);
        let mut room = if is_small { usize::MAX } else { IN_LARGE_LAN.min(hood.limit / 3) };
        let (mut found, mut taken) = (Vec::new(), BTreeSet::new());
        for (peer, candidate) in &mut lan.candidates {
            if self.paths.is_in_lan(*peer) {
                (candidate.tried_until, candidate.pause) = (None, None);
                taken.insert(candidate.address.ip());
                found.extend((!hood.is_chosen(*peer)).then_some(*peer));
                room = room.saturating_sub(hood.is_chosen(*peer).into());
            } else if candidate.tried_until.take_if(|until| *until <= now).is_some() {
                let pause = candidate.pause.map_or(PAUSES[0], |(_, last)| PAUSES[1].min(2 * last));
                candidate.pause = Some((now + pause, pause));
            }
        }
        found.sort_by_key(|peer| !lan.kept.contains(peer));
        lan.kept = found.into_iter().take(room).collect();
        room =
            if hood.growth.until().is_some() { 0 } else { MAX_TRIALS.min(room - lan.kept.len()) };
        room = room.saturating_sub(lan.trials().count());
        let mut others: Vec<_> =
            lan.candidates.iter_mut().filter(|(_, it)| !taken.contains(&it.address.ip())).collect();
        // Each node begins after its own name, so that they do not all dial the same one.
        others.sort_by_key(|(peer, it)| (it.pause.is_some(), **peer < us));
        for (peer, candidate) in others {
            let is_due = candidate.tried_until.is_none()
                && candidate.pause.is_none_or(|(until, _)| until <= now);
            if self.peers.link_to(*peer).is_some() {
                if self.node.is_metered(us) || self.node.is_metered(*peer) {
                    self.paths.prefer(*peer, candidate.address, now);
                }
            } else if room > 0
                && is_due
                && !hood.is_chosen(*peer)
                && !hood.avoided.contains_key(peer)
            {
                (candidate.tried_until, room) = (Some(now + CONNECT_TIME), room - 1);
            }
        }
        let ends = lan
            .candidates
            .values()
            .filter_map(|it| it.tried_until.or(it.pause.map(|(until, _)| until)));
        lan.due = ends.filter(|at| *at > now).min();
        self.neighbourhood.must_dial |= !lan.trials().eq(trials);
        self.neighbourhood.lan = lan;
    }
}
