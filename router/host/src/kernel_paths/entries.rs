//! The entries of a kernel path in forwarding tables. There can be tens of thousands, so they are not listed: the kernel reports
//! each one that other software changes.

use std::collections::{BTreeMap, BTreeSet};

use weft_layout::Mac;

/// The entries that this daemon has set, each with its destination.
#[derive(Debug)]
pub(super) struct Entries<T> {
    set: BTreeMap<Mac, T>,
    /// The entries that may no longer be in the kernel.
    stale: BTreeSet<Mac>,
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Self { set: BTreeMap::new(), stale: BTreeSet::new() }
    }
}

impl<T: Copy + PartialEq> Entries<T> {
    pub(super) fn invalidate_all(&mut self) {
        self.stale = self.set.keys().copied().collect();
    }

    /// Marks the entry for a MAC address as stale, if it exists and `is_wrong` holds for it. Returns whether it has
    /// become stale.
    pub(super) fn invalidate_if(&mut self, mac: Mac, is_wrong: impl Fn(&T) -> bool) -> bool {
        self.set.get(&mac).is_some_and(is_wrong) && self.stale.insert(mac)
    }

    /// Takes the wanted entries. Returns those to delete, and those to set afterwards. `replaces` tells whether setting an
    /// entry to the first destination replaces one to the second.
    pub(super) fn change_to(
        &mut self,
        wanted: BTreeMap<Mac, T>,
        replaces: impl Fn(&T, &T) -> bool,
    ) -> [Vec<(Mac, T)>; 2] {
        let (before, stale) =
            (std::mem::replace(&mut self.set, wanted), std::mem::take(&mut self.stale));
        let old = before
            .iter()
            .filter(|(mac, old)| self.set.get(*mac).is_none_or(|new| !replaces(new, old)));
        let new = self
            .set
            .iter()
            .filter(|(mac, new)| before.get(*mac) != Some(*new) || stale.contains(*mac));
        let copied = |(mac, to): (&Mac, &T)| (*mac, *to);
        [old.map(copied).collect(), new.map(copied).collect()]
    }
}
