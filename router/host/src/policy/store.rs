//! The content of the tables in the kernel, as far as this daemon knows it.

use std::collections::BTreeMap;
use std::io;

use tracing::warn;
use weft_policy::nft::{Key, POLICIES, Table, TableId, Transaction};

use super::step::Installed;
use super::translations::Former;
use crate::netfilter::compare;
use crate::netfilter::content::Fingerprint;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::objects::table_names;
use crate::netfilter::staging;
use crate::netfilter::transaction::{self, NftError};

/// The desired content of a table that only exists sometimes. `None` deletes it.
pub(super) type Wanted = (&'static TableId, Option<Table>);

#[derive(Debug, Default)]
pub(super) struct Store {
    pub(super) netlink: Netfilter,
    /// The translations that were in force since the flows were checked.
    pub(super) former: Former,
    /// The tables that only exist sometimes, by name: those for masquerading and for kernel paths. A missing entry means
    /// that the table is unknown, and `None` that there is none.
    optional: BTreeMap<&'static str, Option<Table>>,
    /// The last content of these tables that the kernel accepted. A table that it never accepted needs no repair: the
    /// sender of the request got the error, and may do without the table.
    kept: BTreeMap<&'static str, Table>,
    /// The generation of the nftables ruleset when the tables were last known to be intact.
    intact: Option<u32>,
    /// The rules and intervals of each table as `nft` last wrote them, by its name.
    fingerprints: BTreeMap<&'static str, Fingerprint>,
}

impl Store {
    /// Changes the tables of policies and ports, if given, and some optional ones in one transaction.
    pub(super) fn commit(
        &mut self,
        policies: Option<(&Installed, &[Transaction])>,
        wanted: &[Wanted],
    ) -> Result<(), NftError> {
        let mut changes = policies.map_or_else(Vec::new, |(_, changes)| changes.to_vec());
        let mut was_known = false;
        for (id, table) in wanted {
            let known = self.optional.remove(id.name);
            was_known |= known.is_some();
            if known.is_none() {
                self.former.add_found(&mut self.netlink, id);
            }
            changes.extend(match (table, &known) {
                (Some(table), known) => {
                    Some(table.transaction_from(known.as_ref().and_then(Option::as_ref)))
                }
                (None, Some(None)) => None,
                // An earlier daemon may have left it.
                (None, None)
                    if !table_names(&mut self.netlink, 0).iter().any(|name| name == id.name) =>
                {
                    None
                }
                (None, _) => Some(Transaction::deletion(id)),
            });
            if table.is_none() {
                self.kept.remove(id.name);
            }
        }
        let has_run_nft = match self.execute(&changes) {
            // Other software may have deleted a table.
            Err(_) if was_known => return self.commit(policies, wanted),
            outcome => outcome?,
        };
        if let Some((Installed { ruleset, ports, .. }, _)) = policies.filter(|_| has_run_nft) {
            self.take_fingerprint(ruleset, &changes);
            self.take_fingerprint(ports, &changes);
        }
        for (id, table) in wanted {
            if let Some(table) = table.as_ref().filter(|_| has_run_nft) {
                self.take_fingerprint(table, &changes);
            }
            self.kept.extend(table.clone().map(|table| (id.name, table)));
            self.optional.insert(id.name, table.clone());
        }
        Ok(())
    }

    /// Returns the optional tables that must be restored.
    pub(super) fn lost(&self) -> Vec<Wanted> {
        let unknown = self.kept.values().filter(|table| !self.optional.contains_key(table.id.name));
        unknown.map(|table| (table.id, Some(table.clone()))).collect()
    }

    /// Returns whether an optional table exists, if that is known.
    pub(super) fn exists(&self, id: &TableId) -> Option<bool> {
        self.optional.get(id.name).map(Option::is_some)
    }

    /// Marks the content of the optional tables as unknown.
    pub(super) fn invalidate(&mut self) {
        self.optional.clear();
    }

    /// Returns those of the keys that are in a set.
    pub(super) fn find(
        &mut self,
        table: &TableId,
        set: &str,
        keys: Vec<Key>,
    ) -> io::Result<Vec<Key>> {
        let mut found = Vec::new();
        for key in keys {
            if transaction::has_element(&mut self.netlink, table, set, &key)? {
                found.push(key);
            }
        }
        Ok(found)
    }

    /// Executes transactions. Returns whether `nft` was needed.
    pub(super) fn execute(&mut self, transactions: &[Transaction]) -> Result<bool, NftError> {
        let before = self.generation();
        let has_run_nft = !transaction::try_batch(&mut self.netlink, transactions);
        let count =
            if has_run_nft { staging::execute(&mut self.netlink, transactions)? } else { 1 };
        // With further transactions, another program may have interfered. The next check will show it.
        let after = self.generation();
        let own =
            before.zip(after).is_some_and(|(before, after)| after.wrapping_sub(before) <= count);
        self.intact = after.filter(|_| own && self.intact == before);
        Ok(has_run_nft)
    }

    /// Reads back a table if one of these transactions has just changed it.
    fn take_fingerprint(&mut self, table: &Table, changes: &[Transaction]) {
        if changes.iter().any(|it| it.table == table.id && !it.commands.is_empty()) {
            self.fingerprints.remove(table.id.name);
            let read = Fingerprint::read(&mut self.netlink, table);
            let read =
                read.inspect_err(|error| warn!(%error, "cannot read back table {}", table.id));
            self.fingerprints.extend(read.ok().map(|fingerprint| (table.id.name, fingerprint)));
        }
    }

    /// Notes that the transaction with this generation changed none of the tables, so that they need no comparison.
    pub(super) fn skip(&mut self, generation: u32) {
        if self.intact == Some(generation.wrapping_sub(1)) {
            self.intact = Some(generation);
        }
    }

    /// Returns whether the tables were known to be intact at or after this generation.
    pub(super) fn has_checked(&self, generation: u32) -> bool {
        self.intact.is_some_and(|intact| intact.wrapping_sub(generation) < u32::MAX / 2)
    }

    /// Returns the generation of the nftables ruleset, where the kernel provides it.
    fn generation(&mut self) -> Option<u32> {
        compare::generation(&mut self.netlink).ok().flatten()
    }

    /// Returns a description of the first difference between the tables and their installed content.
    pub(super) fn difference(
        &mut self,
        Installed { ruleset, ports, .. }: &Installed,
    ) -> io::Result<Option<String>> {
        let generation = self.generation();
        if generation.is_some() && generation == self.intact {
            return Ok(None);
        }
        let netlink = &mut self.netlink;
        let mut wrong =
            compare::difference(netlink, ruleset, self.fingerprints.get(POLICIES.name))?;
        for table in [ports].into_iter().chain(self.optional.values().flatten()) {
            if wrong.is_none() {
                wrong = compare::difference(netlink, table, self.fingerprints.get(table.id.name))?;
            }
        }
        if wrong.is_none() {
            self.intact = generation;
        }
        Ok(wrong)
    }
}
