//! The problems that a node sees in the shared state.

use weft_diagnosis::{Diagnosis, Fix};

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
    /// Returns the current problems, sorted. Removals are reported by [`Self::removals`] and
    /// [`Self::own_removal`].
    pub fn concerns(&self) -> Vec<(Concern, Diagnosis)> {
        let conflicts = self.ipam.conflicts();
        // The records of a node with other ranges are invalid here, but it is not faulty.
        let has_other_ranges = |origin| {
            conflicts
                .iter()
                .any(|it| matches!(it, Conflict::OtherAddressSpace { node, .. } if *node == origin))
        };
        let mut all: Vec<_> =
            conflicts.iter().map(|conflict| diagnose_conflict(self, conflict)).collect();
        let mut add = |concern, diagnosis| all.push((concern, diagnosis));
        for name in self.disputes.writers().into_iter().filter(|name| !self.is_out(*name)) {
            add(Concern::FaultyNode, self.diagnose_dispute(name));
        }
        let invalid = self.decoded.quarantined.iter();
        for ((origin, key), why) in invalid.filter(|((origin, _), _)| !has_other_ranges(*origin)) {
            add(Concern::FaultyNode, self.describe_invalid(*origin, key.kind, why).into());
        }
        for (name, count) in self.store.refusals() {
            let fix = self.expulsion(name).only_if("it was compromised");
            let name = self.label(name);
            let cause =
                format!("refused {count} records of {name}, which writes more than its share");
            add(Concern::FaultyNode, Diagnosis::new(cause).advise("check that node").fix(fix));
        }
        self.level_warning().into_iter().for_each(|it| add(Concern::Level, it));
        for warning in self.retained_warning().into_iter().chain(self.disagreement_warning()) {
            add(Concern::ObjectsDiffer, warning);
        }
        self.join_warnings().into_iter().for_each(|it| add(Concern::IrregularMember, it));
        self.namespace_warnings().for_each(|it| add(Concern::Namespace, it));
        if self.stats.rollbacks > 0 {
            let cause =
                "the disk lost writes of an earlier run; they were restored from other nodes";
            add(Concern::LostWrites, cause.into());
        }
        self.slots_warning().into_iter().for_each(|it| add(Concern::Full, it));
        let percent = self.log_size() / (MAX_STATEMENT_BYTES / 100);
        if percent >= 75 {
            let cause = format!("the log of removals and revocations is {percent} % full");
            let fix = "move the nodes to a new mesh before it is full";
            add(Concern::Full, Diagnosis::new(cause).advise(fix));
        }
        let dropped = self.stats.origins_dropped;
        if dropped > 0 {
            let cause = format!(
                "the shared state of the mesh is full: dropped the records of {dropped} nodes. If they are unknown, \
                 somebody else has the secret"
            );
            add(Concern::Full, Diagnosis::new(cause).advise("change it"));
        }
        all.sort_by_cached_key(|(concern, diagnosis)| (*concern, diagnosis.to_string()));
        all.dedup();
        all
    }

    /// Returns the texts of [`Self::concerns`]. For tests and the simulator.
    pub fn warnings(&self) -> Vec<String> {
        self.concerns().into_iter().map(|(_, diagnosis)| diagnosis.to_string()).collect()
    }
}

fn diagnose_conflict(own: &Node, conflict: &Conflict) -> (Concern, Diagnosis) {
    match conflict {
        Conflict::OtherRing { node } => {
            let node = node.short();
            let cause = format!(
                "{node} is part of another ring, because the two meshes were started separately"
            );
            let merge = own.signed_command(&format!("weft merge {node}"));
            let fix = Fix::with("merge them on one node", &merge);
            (Concern::OtherRing, Diagnosis::new(cause).fix(fix.only_if("they should be one")))
        }
        Conflict::OtherAddressSpace { node, theirs } => {
            let cause = format!("{} uses the address space {theirs}", node.short());
            let fix = "launch all nodes with the same --ipalloc-range";
            (Concern::OtherRanges, Diagnosis::new(cause).advise(fix))
        }
    }
}
