//! Trustees: an ephemeral node promises to give addresses only to one other node, and to that node's other *wards*. Its removal
//! then need not wait for anybody else. `docs/dev/ipam.md` has the rules W1 to W4.

use weft_crypto::PeerName;

use super::{
    Ipam, Peer,
    orders::Removal,
    progress::Progress,
    wire::{AddressRange, Trustee},
};

impl Ipam {
    /// Sets whether this node is expected to end without notice. If so, it names a trustee before it joins a ring.
    pub fn set_ephemeral(&mut self, is_ephemeral: bool) {
        self.is_ephemeral = is_ephemeral;
    }

    /// Restores the trustee in the allocator record of an earlier run. Call this right after [`Ipam::new`].
    pub fn restore_trustee(&mut self, trustee: Trustee) {
        (self.trustee, self.is_trustee_final) = (trustee, trustee.0.is_some());
    }

    /// Returns the trustee of a node, unless that has left the ring or was removed completely.
    pub fn trustee_of(&self, node: PeerName) -> Option<PeerName> {
        let named = if node == self.config.name {
            self.trustee
        } else {
            self.peers.get(&node)?.record.trustee
        };
        let ring = self.ring.as_ref()?;
        named.0.filter(|trustee| !ring.has_heir(*trustee))
    }

    /// Names a trustee if this node needs one, before it asks `granter` for addresses (W1).
    pub(super) fn name_trustee(&mut self, granter: PeerName) {
        if self.is_ephemeral && self.own_ring.is_none() && !self.is_trustee_final {
            // Nobody could remove a trustee that the granter has invented.
            let theirs = self.trustee_of(granter).filter(|trustee| self.takes_part(*trustee));
            // A ward may answer this request at any later time, and relies on the name.
            self.is_trustee_final = theirs.is_some();
            let named = Trustee(theirs.or(Some(granter)));
            self.publish.record |= std::mem::replace(&mut self.trustee, named) != named;
        }
    }

    /// Returns the node to which this one may give addresses that are meant for `node`: that node, or else the trustee (W2).
    pub(super) fn receiver_for(&self, node: PeerName) -> PeerName {
        let own = self.trustee_of(self.config.name);
        own.filter(|_| self.trustee_of(node) != own).unwrap_or(node)
    }

    /// Returns the addresses that other nodes have requested from this node's wards, and will request here next (W2).
    pub(super) fn passing_through(&self) -> impl Iterator<Item = AddressRange> {
        self.incoming.elsewhere().filter_map(|(requester, granter, part)| {
            let is_ward = self.trustee_of(granter) == Some(self.config.name);
            (is_ward && self.reachable.contains(&requester)).then_some(part)
        })
    }

    /// Returns a test for the nodes whose acknowledgement a removal does not need (W3).
    pub(super) fn excused_from(&self, removal: &Removal) -> impl Fn(PeerName) -> bool {
        let ring = removal.ring;
        let record_of = move |node| self.peers.get(&node).filter(|peer| peer.ring == Some(ring));
        let is_witness = |trustee: &PeerName| {
            self.ring_of(*trustee) == Some(ring)
                && self.takes_part(*trustee)
                && !self.is_removed(*trustee)
        };
        let mut trustee = record_of(removal.node)
            .and_then(|it| it.record.trustee.0)
            .filter(|it| is_witness(it) && !self.is_gone(*it));
        let named = Trustee(trustee);
        let is_unrelated =
            move |node| record_of(node).is_some_and(|it: &Peer| it.record.trustee != named);
        // A node can also get addresses of a ward as the heir of another one.
        let mut heirs = Vec::new();
        let open = self.removals.open().iter().take_while(|_| named.0.is_some());
        for (_, progress) in open.filter(|(other, _)| !is_unrelated(other.node)) {
            match progress {
                Progress::ClosedBy(heir) => heirs.push(*heir),
                Progress::After(_) | Progress::Closed(_) => trustee = None,
            }
        }
        move |node| {
            trustee.is_some_and(|trustee| trustee != node)
                && !self.reachable.contains(&node)
                && is_unrelated(node)
                && !heirs.contains(&node)
        }
    }
}
