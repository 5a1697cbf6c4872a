//! Nodes that stay outside the mesh, or without a session, because a node that they dial has reached its `conn-limit`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::PeerName;
use weft_gossip::Time;

use super::Mesh;
use super::peers::{MAX_REFUSED, REFUSAL_SHOWN};

/// The nodes at the other end of refused connections, each with its host and the time. At most [`MAX_REFUSED`].
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<PeerName, (IpAddr, Time)>);

impl Refusals {
    pub(super) fn add(&mut self, peer: PeerName, host: IpAddr, now: Time) {
        if self.0.len() < MAX_REFUSED || self.0.contains_key(&peer) {
            self.0.insert(peer, (host, now));
        }
    }
}

impl Mesh {
    /// Forgets old refusals, and those between nodes that reach each other all the same.
    pub(super) fn forget_refusals(&mut self, now: Time) {
        let topology = self.node.topology();
        for Refusals(all) in [&mut self.refused, &mut self.refused_by] {
            all.retain(|peer, (_, at)| {
                now.since(*at) < REFUSAL_SHOWN && !topology.is_reachable(*peer)
            });
        }
        let is_over = |peer: &PeerName, (_, at): &mut (IpAddr, Time)| {
            now.since(*at) >= REFUSAL_SHOWN || self.paths.is_established(*peer)
        };
        self.tables_changed |= self.without_room.0.extract_if(.., is_over).count() > 0;
    }

    /// Returns whether a node has recently refused a session, and there is still none.
    pub(crate) fn has_no_room(&self, node: PeerName) -> bool {
        self.without_room.0.contains_key(&node) && !self.paths.is_established(node)
    }

    /// Returns the warnings about the nodes that this one shuts out, and about those that shut it out.
    pub(super) fn refusal_warnings(&self) -> impl Iterator<Item = Diagnosis> {
        let hosts = |Refusals(all): &Refusals| {
            let apart = all.iter().filter(|(peer, _)| !self.is_in_mesh(**peer));
            Some(few(apart.map(|(_, (host, _))| host))).filter(|list| !list.is_empty())
        };
        let limit = self.settings.conn_limit;
        let here = hosts(&self.refused).map(|hosts| {
            Diagnosis::new(format!(
                "{hosts} cannot join, because all {limit} connections of this node are in use"
            ))
            .advise("raise conn-limit on this node")
        });
        let there = hosts(&self.refused_by).map(|hosts| {
            Diagnosis::new(format!(
                "this node is refused by {hosts}, whose connections are all in use"
            ))
            .advise("raise conn-limit there")
        });
        here.into_iter().chain(there)
    }
}
