//! The problems that a node sees in the shared state.

use std::collections::BTreeSet;

use super::Node;
use crate::{ipam::Conflict, limits::MAX_STATEMENT_BYTES};

/// The kind of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// A node has another ring.
    OtherRing,
    /// A node has other address ranges.
    OtherRanges,
    /// A node granted addresses twice, or wrote an invalid record or too many.
    FaultyNode,
    /// Nodes lack the feature level of the mesh.
    Level,
    /// Other nodes may have other objects than this one.
    ObjectsDiffer,
    /// A node has joined, or owns addresses, against the rules of a locked mesh.
    IrregularMember,
    /// A node has a Pod in a namespace that it may not use.
    Namespace,
    /// The disk has lost writes.
    LostWrites,
    /// The shared state is full, or nearly so.
    Full,
}

impl Node {
    /// Returns the current problems, one line each, sorted. Removals are reported by [`Self::removals`] and
    /// [`Self::own_removal`].
    pub fn concerns(&self) -> BTreeSet<(Concern, String)> {
        let mut all = BTreeSet::new();
        let mut add = |concern, text| all.extend([(concern, text)]);
        for conflict in self.ipam.conflicts() {
            let concern = match conflict {
                Conflict::OtherRing { .. } => Concern::OtherRing,
                Conflict::OtherAddressSpace { .. } => Concern::OtherRanges,
            };
            add(concern, conflict.to_string());
        }
        for name in self.disputes.writers() {
            add(Concern::FaultyNode, self.describe_dispute(name));
        }
        for ((origin, key), why) in &self.decoded.quarantined {
            let (kind, origin) = (key.kind, self.label(*origin));
            add(
                Concern::FaultyNode,
                format!("ignoring an invalid record ({kind:?}) of {origin}: {why}"),
            );
        }
        for (name, count) in self.store.refusals() {
            let text = format!(
                "refused {count} records of {}, which writes more than its share: check that node, and revoke it if it was \
                 captured",
                self.label(name)
            );
            add(Concern::FaultyNode, text);
        }
        self.level_warning().into_iter().for_each(|text| add(Concern::Level, text));
        for text in self.retained_warning().into_iter().chain(self.disagreement_warning()) {
            add(Concern::ObjectsDiffer, text);
        }
        self.join_warnings().into_iter().for_each(|text| add(Concern::IrregularMember, text));
        self.namespace_warnings().for_each(|text| add(Concern::Namespace, text));
        if self.stats.rollbacks > 0 {
            let text =
                "the disk lost writes of an earlier run; they were restored from other nodes";
            add(Concern::LostWrites, text.to_owned());
        }
        let percent = self.log_size() / (MAX_STATEMENT_BYTES / 100);
        if percent >= 75 {
            let text = format!(
                "the log of removals and revocations is {percent} % full: move the nodes to a new mesh before it is full"
            );
            add(Concern::Full, text);
        }
        if self.stats.origins_dropped > 0 {
            let text = format!(
                "the shared state of the mesh is full: dropped the records of {} nodes. If they are unknown, somebody \
                 else has the secret: change it",
                self.stats.origins_dropped
            );
            add(Concern::Full, text);
        }
        all
    }

    /// Returns the texts of [`Self::concerns`]. For tests and the simulator.
    pub fn warnings(&self) -> Vec<String> {
        self.concerns().into_iter().map(|(_, text)| text).collect()
    }
}
