//! Forgets nodes that were removed long ago. Otherwise, a mesh whose nodes come and go would keep the links and Pods of
//! all of them for ever.
//!
//! All nodes forget the same ones, because they agree on the order of removals. Transfers stay, since the owners of
//! addresses follow from them. So do objects, with the certificate that shows the right to write them.

use std::collections::BTreeSet;

use weft_crypto::PeerName;

use super::Node;
use crate::{Time, limits::REMEMBERED_REMOVALS, record::Kind};

/// The nodes whose records are refused.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    nodes: BTreeSet<PeerName>,
    /// Those of them that may have records here which must be dropped.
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
}

impl Node {
    /// Determines the forgotten nodes again, because removals have been completed.
    pub(super) fn update_forgotten(&mut self, now: Time) {
        let old = self.ipam.removed_nodes().skip(REMEMBERED_REMOVALS);
        let nodes: BTreeSet<PeerName> = old.filter(|node| *node != self.name).collect();
        self.forgotten.to_check.extend(nodes.difference(&self.forgotten.nodes));
        self.forgotten.nodes = nodes;
        self.drop_forgotten(now);
    }

    /// Drops the records of forgotten nodes.
    pub(super) fn drop_forgotten(&mut self, now: Time) {
        for node in std::mem::take(&mut self.forgotten.to_check) {
            let Some(origin) = self.store.origin(node) else { continue };
            let has_objects = origin.records().any(|record| record.key().kind == Kind::OBJECT);
            let is_kept = |kind: Kind| {
                kind.is_permanent() || has_objects && [Kind::NODE, Kind::OBJECT].contains(&kind)
            };
            self.drop_origin(node, is_kept, now);
        }
    }
}
