//! The records that a node keeps on disk for good, such as transfers and the statements of the authority.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use weft_crypto::PeerName;

use crate::{
    LogEntry, Statement,
    limits::URGENT_STATEMENTS,
    record::{Key, Kind, Record},
};

/// The permanent records of all origins. Invariant: `membership` has each statement among them that decides who is a
/// member, once, and sorted by position.
#[derive(Debug, Default)]
pub(super) struct PermanentRecords {
    records: BTreeMap<(Kind, PeerName, Key), Arc<Record>>,
    /// The statements that name a successor, and the latest orders and revocations.
    successions: Vec<Arc<Record>>,
    recent: VecDeque<Arc<Record>>,
    membership: Vec<LogEntry>,
}

impl PermanentRecords {
    /// Adds a record, or replaces the one with its key.
    pub(super) fn insert(&mut self, record: &Arc<Record>) {
        let key = (record.key().kind, record.origin(), record.key().clone());
        let is_new = self.records.insert(key, Arc::clone(record)).is_none();
        if record.key().kind == Kind::STATEMENT
            && let Some(entry) = LogEntry::read(record)
        {
            if !is_new {
                // An operator has signed the same statement again within a second. It now has a later position.
                self.membership
                    .retain(|old| (old.authority, old.id) != (entry.authority, entry.id));
            }
            self.add_statement(entry, record);
        }
    }

    /// Forgets the records of a node that have one of some kinds. Returns whether there were any.
    pub(super) fn forget(&mut self, node: PeerName, is_dropped: impl Fn(Kind) -> bool) -> bool {
        let before = self.records.len();
        self.records.retain(|(kind, origin, _), _| *origin != node || !is_dropped(*kind));
        self.records.len() < before
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.records.values()
    }

    /// Returns the statements of the authority.
    pub(super) fn statements(&self) -> impl Iterator<Item = &Arc<Record>> {
        let first = |kind| (kind, PeerName::from_bytes([0; 32]), Key::of(kind));
        let keys = first(Kind::STATEMENT)..first(Kind(Kind::STATEMENT.0 + 1));
        self.records.range(keys).rev().map(|(_, record)| record)
    }

    /// Returns the statements with which a new link begins.
    pub(super) fn urgent_statements(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.successions.iter().chain(self.recent.iter().rev())
    }

    /// Returns the statements that decide who is a member, oldest first.
    pub(super) fn membership(&self) -> &[LogEntry] {
        &self.membership
    }

    /// Returns the transfers of all nodes.
    pub(super) fn transfers(&self) -> impl Iterator<Item = &Arc<Record>> {
        self.records.values().filter(|record| record.key().kind == Kind::TRANSFER)
    }

    fn add_statement(&mut self, entry: LogEntry, record: &Arc<Record>) {
        match entry.statement {
            Statement::Succeed { .. } => self.successions.push(Arc::clone(record)),
            Statement::Order(_) | Statement::Revoke(_) | Statement::Vouch(..) => {
                self.recent.push_front(Arc::clone(record));
                self.recent.truncate(URGENT_STATEMENTS);
            }
            Statement::Admit(..)
            | Statement::Object(_)
            | Statement::Token(_)
            | Statement::Unknown => {}
        }
        if !matches!(
            entry.statement,
            Statement::Order(_) | Statement::Object(_) | Statement::Unknown
        ) {
            let at = self.membership.partition_point(|it| it.position() < entry.position());
            self.membership.insert(at, entry);
        }
    }
}
