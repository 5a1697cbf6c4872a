//! Tests the addresses in this host's LANs that members announce without a right to them.
//!
//! Many sites use the same private addresses. A denial of `nodes` must cover a member in this LAN, but not the machine
//! that has a distant member's address here. So a claim stands until this node has refuted it. Decision 56 has more.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use tracing::info;
use weft_crypto::PeerName;
use weft_forwarding::Path;
use weft_gossip::Time;

use super::{Mesh, PeerPaths};
use crate::{Kind, Output};

/// The file `claims`: whether a member was found in the LAN, by its full name and the address that it announces.
pub type SavedClaims = BTreeMap<String, BTreeMap<IpAddr, bool>>;

impl Mesh {
    /// Returns whether packets from this host to an address are known not to lead to the host of a member.
    pub(crate) fn refutes(&self, peer: PeerName, address: IpAddr) -> bool {
        self.settings.ranges.iter().any(|range| range.contains(&address))
            || self.found_at(peer, address) == Some(false)
    }

    fn found_at(&self, peer: PeerName, address: IpAddr) -> Option<bool> {
        self.claims.get(&peer.to_string())?.get(&address).copied()
    }

    fn claims_in_lan(&self, peer: PeerName) -> impl Iterator<Item = SocketAddr> {
        self.node.announced_addresses(peer).iter().copied().filter(move |address| {
            self.network().is_in_lan(address.ip()) && !self.node.may_claim(peer, address.ip())
        })
    }

    /// Continues the tests. Call this regularly. Returns whether a result has changed.
    pub(crate) fn test_claims(&mut self, now: Time) -> bool {
        if !self.node.trust().is_locked() {
            return false;
        }
        let tested = self.claims.keys().filter_map(|name| name.parse().ok());
        let mut peers: Vec<_> = self.node.topology().reachable().chain(tested).collect();
        peers.sort_unstable();
        peers.dedup();
        let (mut results, mut first_untested) = (SavedClaims::new(), None);
        for peer in peers {
            let claims: Vec<_> = self.claims_in_lan(peer).collect();
            let result = |claim: &SocketAddr| Some((claim.ip(), self.judge(peer, *claim, now)?));
            let found: BTreeMap<_, _> = claims.iter().filter_map(result).collect();
            let untested = claims.iter().find(|claim| !found.contains_key(&claim.ip()));
            if untested.is_some() && self.node.topology().is_reachable(peer) {
                first_untested.get_or_insert(peer);
            }
            // The LAN may only have been down, so the attempts go on, with growing pauses.
            let refuted = claims.iter().find(|claim| found.get(&claim.ip()) == Some(&false));
            if let Some(claim) = untested.or(refuted).filter(|_| self.paths.is_established(peer)) {
                self.paths.insist_on(peer, *claim, now);
            }
            results.extend((!found.is_empty()).then(|| (peer.to_string(), found)));
        }
        if let Some(peer) = first_untested.filter(|peer| self.link_to(*peer).is_none()) {
            self.want_session(peer, now);
        }
        let has_changed = results != self.claims;
        if has_changed {
            self.outputs.push_back(Output::save_json(Kind::Claims, 0, &results));
            self.claims = results;
        }
        has_changed
    }

    /// Returns whether a member is in the LAN of an address, if that is known. One that has replied in a LAN keeps its
    /// addresses there as long as it announces them.
    fn judge(&self, peer: PeerName, claim: SocketAddr, now: Time) -> Option<bool> {
        let live = self
            .paths
            .get(peer)
            .and_then(PeerPaths::live_address)
            .map(|live| live.ip().to_canonical());
        // Any other address in a LAN may be that of a NAT.
        let is_announced =
            self.node.announced_addresses(peer).iter().any(|own| Some(own.ip()) == live);
        if is_announced && self.is_lan_neighbour(peer) {
            return Some(true);
        }
        self.found_at(peer, claim.ip()).or_else(|| {
            // An avoided address gets no probes, so its silence says nothing.
            let own = |ip| Some(self.network().dialable.iter().find(|lan| lan.contains(&ip))?.addr());
            let is_probed = !self.avoids(peer, &Path::Direct(claim.into()), own);
            self.paths.get(peer).filter(|paths| is_probed && paths.is_silent_at(claim, now))?;
            let peer = self.label(peer);
            info!(peer, %claim, "a member does not reply at its address in this LAN: policies ignore that address");
            Some(false)
        })
    }
}
