//! Forgets nodes that were removed long ago. Otherwise, a mesh whose nodes come and go would keep the links and Pods of
//! all of them for ever.
//!
//! All nodes forget the same ones, because they agree on the order of removals. Transfers stay, since the owners of
//! addresses follow from them. So do objects, with the certificate that shows the right to write them.

use std::collections::BTreeSet;

use weft_crypto::PeerName;

use crate::{ipam::Ipam, limits::REMEMBERED_REMOVALS};

/// The nodes whose records are refused: all that were removed before the last [`REMEMBERED_REMOVALS`] others, except for
/// this node.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    nodes: BTreeSet<PeerName>,
    /// The number of complete removals at the last update.
    completed: usize,
    /// The forgotten nodes that may have records here which must be dropped.
    to_check: BTreeSet<PeerName>,
}

impl Forgotten {
    pub(super) fn contains(&self, node: PeerName) -> bool {
        self.nodes.contains(&node)
    }

    /// Handles a new certificate of a node. That of a forgotten node stays only if objects come with it.
    pub(super) fn handle_certificate(&mut self, node: PeerName) {
        self.to_check.extend(self.nodes.get(&node));
    }

    /// Determines the forgotten nodes again, if the number of complete removals has changed. Returns whether it has.
    pub(super) fn update(&mut self, ipam: &Ipam, us: PeerName) -> bool {
        let completed = ipam.completed_removals();
        if std::mem::replace(&mut self.completed, completed) == completed {
            return false;
        }
        let old = ipam.removed_nodes().skip(REMEMBERED_REMOVALS);
        let nodes: BTreeSet<PeerName> = old.filter(|node| *node != us).collect();
        self.to_check.extend(nodes.difference(&self.nodes));
        self.nodes = nodes;
        true
    }

    /// Returns the forgotten nodes that may have got records here since the last call.
    pub(super) fn take_unchecked(&mut self) -> BTreeSet<PeerName> {
        std::mem::take(&mut self.to_check)
    }
}
