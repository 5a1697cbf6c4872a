//! Keeps objects in force when their writer loses its membership or its right to write them.
//!
//! Each node first retains the versions that it enforces ([`crate::objects`]). Each version is then published again, in
//! a record that all nodes accept:
//!
//! - The operator who changes a membership signs the versions that the local node has ([`super::plan`]). If a release without such
//!   statements is still in the mesh, that node writes them again instead.
//! - In a mesh that is not locked, every node may write them again, and does.
//!
//! A version that the operator's node did not have stays on the nodes that retained it, and they warn. It could be the
//! write of an attacker who was quicker than the revocation, so it must not spread.

use std::collections::BTreeSet;

use weft_crypto::PeerName;
use weft_diagnosis::{Diagnosis, few};

use super::Node;
use crate::{
    DecodeError, LogEntry, ObjectKey, ObjectWrite, Statement, Time, codec,
    limits::MAX_RETAINED_BYTES,
    record::{Key, Kind, Record},
};

impl Node {
    /// Returns whether this node may write objects.
    pub fn may_write_objects(&self) -> bool {
        self.rights.may_write_objects(self.name)
    }

    /// Returns whether the other nodes may lack this node's version of an object.
    pub fn is_retained(&self, key: &ObjectKey) -> bool {
        self.shared.objects.is_retained(key)
    }

    /// Drops the object records of a node that may write none any more, and retains the versions in force.
    pub(super) fn withdraw_objects(&mut self, origin: PeerName, now: Time) {
        let is_object = |kind| kind == Kind::OBJECT;
        let held = self.store.records_of(origin);
        let mut records: Vec<_> = held.filter(|it| is_object(it.key().kind)).cloned().collect();
        if origin == self.name {
            for record in self.own.unstage(Kind::OBJECT) {
                self.apply(&record, now);
                records.push(record);
            }
        }
        if records.is_empty() {
            return;
        }
        self.retain_objects_of(origin, now);
        self.drop_origin(origin, |kind| !is_object(kind), now);
        if origin == self.name {
            self.own.withdrawn.extend(records.into_iter().map(|it| (it.key().clone(), it)));
            self.own.replace_disk();
        }
    }

    /// Publishes this node's object records again, after it has regained the right to write objects. Nodes that never
    /// learned that it had lost the right still have the records, so their slots are not free.
    pub(super) fn republish_objects(&mut self) {
        for (key, record) in std::mem::take(&mut self.own.withdrawn) {
            self.stage(key, record.value().map(<[u8]>::to_vec));
        }
    }

    /// Retains the versions in force that a node's records have.
    pub(super) fn retain_objects_of(&mut self, origin: PeerName, now: Time) {
        let wall = self.shared.wall(now);
        if self.shared.objects.retain_records_of(origin, wall) {
            self.shared.retained_changed = true;
            self.note_objects_changed();
        }
    }

    /// Applies the objects that the accepted authorities signed, in place of those of former ones.
    pub(super) fn reload_signed_objects(&mut self, now: Time) {
        let wall = self.shared.wall(now);
        self.shared.objects.retain_statements(wall);
        self.shared.retained_changed |= self.shared.objects.has_retained();
        let entries = self.own.permanent().statements().filter_map(|record| LogEntry::read(record));
        let is_object = |entry: &LogEntry| matches!(entry.statement, Statement::Object(_));
        for entry in entries.filter(is_object).collect::<Vec<_>>() {
            self.apply_signed_object(entry, now);
        }
    }

    /// Applies a statement with an object, if its authority is in force.
    pub(super) fn apply_signed_object(&mut self, entry: LogEntry, now: Time) {
        if let Statement::Object(write) = entry.statement
            && self.trust().authorities.contains(&entry.authority)
        {
            self.shared.note_stamp(write.stamp, now);
            self.shared.objects.add_statement(entry.id, *write);
            self.note_objects_changed();
        }
    }

    /// Drops, shares and saves retained versions, after objects have changed.
    pub(super) fn settle_retained(&mut self, now: Time) {
        if std::mem::take(&mut self.shared.must_prune) {
            self.prune_retained(now);
            if !self.trust().is_locked() {
                self.share_retained(&BTreeSet::new(), now);
            }
        }
        if std::mem::take(&mut self.shared.retained_changed) {
            let mut bytes = 0;
            let fits = |write: &ObjectWrite| {
                bytes += write.size();
                bytes <= MAX_RETAINED_BYTES
            };
            let values =
                self.shared.objects.retained().take_while(fits).map(|it| codec::encode(&it));
            let values: Vec<_> = values.collect();
            let saved = self.own.retained.iter().map(Record::value);
            if saved.ne(values.iter().map(|it| Some(it.as_slice()))) {
                let sign = |(number, value): (u32, _)| {
                    let key = Key { kind: Kind::RETAINED, name: number.to_be_bytes().to_vec() };
                    Record::sign(&self.identity, key, 1, Some(value))
                };
                self.own.retained = (0..).zip(values).map(sign).collect();
                self.own.replace_disk();
            }
        }
    }

    fn prune_retained(&mut self, now: Time) {
        let wall = self.shared.wall(now);
        if self.shared.objects.prune_retained(wall) {
            self.shared.retained_changed = true;
            self.events.push_back(crate::Event::ObjectsChanged);
        }
    }

    /// Writes the retained versions again, except those in `except`, if this node may write objects. Those that do not
    /// fit stay retained.
    pub(super) fn share_retained(&mut self, except: &BTreeSet<ObjectKey>, now: Time) {
        if !self.may_write_objects() {
            return;
        }
        self.prune_retained(now);
        if self.shared.objects.has_retained() {
            self.protect_deletions();
        }
        let objects = &self.shared.objects;
        let retained = objects.retained().filter(|write| !except.contains(&write.key));
        let copies: Vec<_> = retained.filter_map(|write| objects.copy_of(write)).collect();
        match objects.place(self.name, copies, self.shared.wall(now)) {
            Ok(planned) => {
                planned.into_iter().for_each(|(slot, it)| self.stage_object(slot, Some(it)))
            }
            Err(error) => tracing::debug!(%error, "cannot write retained objects again"),
        }
    }

    /// Restores the versions that are in no record, after a start.
    pub(super) fn restore_custody(&mut self, now: Time) -> Result<(), DecodeError> {
        let values = self.own.retained.iter().filter_map(Record::value);
        for write in values.map(codec::decode).collect::<Result<Vec<ObjectWrite>, _>>()? {
            self.shared.objects.add_retained(write);
            self.note_objects_changed();
        }
        self.update_trust(now);
        // The secret may have changed while the daemon was stopped.
        let all = self.log().into_iter().filter(|_| !self.trust().is_locked());
        for entry in
            all.filter(|it| !self.trust().successors.contains(&it.authority)).collect::<Vec<_>>()
        {
            if let Statement::Object(write) = entry.statement {
                self.shared.objects.add_statement(entry.id, *write);
                self.shared.must_prune = true;
            }
        }
        self.reload_signed_objects(now);
        self.update_own_rights(now);
        Ok(())
    }

    /// Returns a warning about objects that are in force only because this node retains them.
    pub(super) fn retained_warning(&self) -> Option<Diagnosis> {
        let objects = &self.shared.objects;
        let matters = |write: &ObjectWrite| write.body.is_some() || objects.hides(&write.key);
        let describe = |write: ObjectWrite| {
            let what = if write.body.is_some() { "" } else { "the deletion of " };
            format!("{what}{} by {}", write.key, self.label(write.writer))
        };
        let names = few(objects.retained().filter(matters).map(describe));
        let cause = format!(
            "other nodes may lack policies that are in force here, because their writer may write none any more \
             ({names})"
        );
        let fix = "check them, and apply or delete them on this node with --secret-file";
        (!names.is_empty()).then(|| Diagnosis::new(cause).advise(fix))
    }
}
