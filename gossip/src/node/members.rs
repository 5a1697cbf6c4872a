//! Membership: which origins may have records here, and the statements of the authority.

use std::{collections::BTreeSet, sync::Arc};

use weft_crypto::{PeerName, Rights};

use super::{Node, own_records::read_transfer};
use crate::{
    Credentials, DecodeError, Event, Level, LogEntry, MessageError, NotMember, RecordError,
    Statement, Time, Trust, codec,
    ipam::Transfer,
    membership::NodeRecord,
    objects::Slot,
    record::{Kind, Record},
    statement,
};

impl Node {
    /// Returns what this node knows about membership. It changes with [`Event::TrustChanged`].
    pub fn trust(&self) -> &Trust {
        self.rights.trust()
    }

    /// Replaces the configured authorities and certificates. Records of nodes that are no longer members are dropped.
    pub fn set_trust(&mut self, configured: Trust, now: Time) {
        self.rights.configure(configured);
        self.update_trust(now);
        self.sign_orders_again(now);
        self.settle(now);
    }

    /// Returns whether a node is a member, as far as this node knows.
    pub fn is_member(&self, peer: PeerName) -> bool {
        peer == self.name || self.rights.of(peer).is_some()
    }

    /// Returns whether a node is another member that has neither left the ring nor been removed from it.
    pub(super) fn is_present_peer(&self, node: PeerName) -> bool {
        node != self.name && self.is_member(node) && !self.ipam.is_gone(node)
    }

    /// Returns the rights of a member, or `None` for any other node.
    pub fn rights_of(&self, peer: PeerName) -> Option<&Rights> {
        self.rights.of(peer)
    }

    /// Returns the rights of a peer that showed these credentials when it connected. Call this before a connection is used,
    /// and again after each [`Event::TrustChanged`].
    ///
    /// # Errors
    /// The peer is no member now, and the connection must be closed.
    pub fn rights_of_peer<'a>(
        &'a self,
        peer: PeerName,
        shown: &'a Credentials,
    ) -> Result<&'a Rights, NotMember> {
        // Its record may have a certificate that it got since.
        let published = self.decoded.nodes.get(&peer);
        let published = published.and_then(|it| self.trust().rights(peer, &it.credentials).ok());
        published.map_or_else(|| self.trust().rights(peer, shown), Ok)
    }

    /// Returns the statements of the authority, oldest first.
    pub fn log(&self) -> Vec<LogEntry> {
        let mut log: Vec<_> =
            self.own.permanent().statements().filter_map(|record| LogEntry::read(record)).collect();
        log.sort_by_key(LogEntry::position);
        log
    }

    /// Returns the number for the next statement.
    pub fn next_statement(&self) -> u64 {
        self.own.permanent().statements().map(|record| record.version()).max().unwrap_or(0) + 1
    }

    /// Publishes statements that [`LogEntry::sign`] returned, in this order.
    ///
    /// # Errors
    /// A statement is malformed, another mesh's authority signed it, or a member could not read it. Those before it were
    /// published.
    pub fn publish_statements(
        &mut self,
        statements: &[Vec<u8>],
        now: Time,
    ) -> Result<(), MessageError> {
        let retained = self.shared.objects.retained().map(|write| write.key).collect();
        let level_of = |bytes: &Vec<u8>| {
            let record = statement::decode(bytes).ok().and_then(|it| Record::decode(it).ok());
            record
                .and_then(|it| LogEntry::read(&it))
                .map_or(Level::FIRST, |it| it.statement.level())
        };
        // Earlier statements may revoke the members that lack the level of later ones.
        let mut parts = statements.chunk_by(|a, b| level_of(a) == level_of(b));
        let result = parts.try_for_each(|part| {
            let level = part.first().map_or(Level::FIRST, level_of);
            if !self.could_use(level, &BTreeSet::new()) || !self.require(level, now) {
                return Err(MessageError::Level(level));
            }
            self.add_statements(part, now)
        });
        self.share_retained(&retained, now);
        self.settle(now);
        result
    }

    pub(super) fn add_statements(
        &mut self,
        statements: &[Vec<u8>],
        now: Time,
    ) -> Result<(), MessageError> {
        self.ipam.begin_batch();
        let result = statements.iter().try_for_each(|bytes| {
            let (record, is_new) = self.merge_record(statement::decode(bytes)?, None, now)?;
            if is_new {
                self.spread.add(record, None);
            }
            Ok(())
        });
        self.ipam.end_batch(now);
        result
    }

    /// Sends the latest statements that end memberships, before anything else is exchanged on a new connection.
    pub(super) fn send_urgent_statements(&mut self, to: PeerName) {
        let records: Vec<_> = self.own.permanent().urgent_statements().cloned().collect();
        self.send_records(to, records.iter());
    }

    /// Returns an error unless the origin of a record is a member and may write records of this kind. If the record itself
    /// shows that the origin is a member, returns the rights that follow from it.
    pub(super) fn check_origin(&self, record: &Record) -> Result<Option<Rights>, MessageError> {
        let (origin, kind) = (record.origin(), record.key().kind);
        let refused = |why| Err(MessageError::NotMember(origin, why));
        if kind == Kind::STATEMENT {
            let is_trusted = self.rights.is_authority(origin);
            return if is_trusted { Ok(None) } else { refused(NotMember::OtherAuthority) };
        }
        if kind == Kind::TRANSFER {
            let (number, transfer) = read_transfer(record).ok_or_else(|| unreadable(record))?;
            // A captured member could otherwise invent any number of owners, whose ledgers all nodes would have to keep.
            if transfer.receiver().is_some_and(|node| self.is_stranger(node)) {
                return refused(NotMember::Receiver);
            }
            if self.ipam.accepts_transfer(origin, number) {
                // Whoever got addresses may grant them. This also holds for nodes that left or were expelled since.
                return Ok(None);
            }
        }
        if self.trust().revoked.contains(&origin) {
            return refused(NotMember::Revoked);
        }
        if kind == Kind::NODE {
            return self.rights_in(record).map(Some).or_else(refused);
        }
        if kind.is_added_permanent() && self.outlives(origin) {
            // As with transfers, the origin's certificate may be gone.
            return Ok(None);
        }
        if kind != Kind::OBJECT && self.forgotten.contains(origin) {
            return refused(NotMember::Forgotten);
        }
        if kind.is_permanent() && !self.is_stranger(origin) {
            // Nodes that got it with the origin's certificate keep it after that is gone.
            return Ok(None);
        }
        match self.rights.of(origin) {
            Some(rights) if kind != Kind::OBJECT || rights.policies => Ok(None),
            Some(_) => refused(NotMember::NoRight),
            None => refused(NotMember::OtherAuthority),
        }
    }

    /// Returns whether a node's records of the added permanent kinds count without its certificate. Those of other nodes must not be
    /// kept without it: new nodes of a locked mesh would refuse them, and it would never agree.
    pub(super) fn outlives(&self, origin: PeerName) -> bool {
        origin == self.name || self.ipam.takes_part(origin)
    }

    /// Returns the nodes that may once have owned addresses, and are no members any more.
    pub fn former_owners(&self) -> impl Iterator<Item = PeerName> {
        self.ipam.participants().filter(|node| !self.is_member(*node))
    }

    /// Returns whether a node never was a member, as far as this node knows. In a mesh that is not locked, every member
    /// can admit others, so the question would be useless, and the answer is always false.
    fn is_stranger(&self, node: PeerName) -> bool {
        self.trust().is_locked() && !self.was_member(node)
    }

    pub(super) fn was_member(&self, node: PeerName) -> bool {
        self.is_member(node)
            || self.trust().admitted.contains_key(&node)
            || self.trust().revoked.contains(&node)
            || self.ipam.is_removed(node)
    }

    /// Forgets transfers that this node would refuse now, as others do. Otherwise the nodes would never agree.
    fn forget_transfers(&mut self, is_bad: impl Fn(&Self, &Record) -> bool, now: Time) {
        let is_bad = |record: &&Arc<Record>| record.origin() != self.name && is_bad(self, record);
        let bad: Vec<Arc<Record>> =
            self.own.permanent().transfers().filter(is_bad).cloned().collect();
        let writers: BTreeSet<PeerName> = bad.iter().map(|record| record.origin()).collect();
        if !writers.is_empty() {
            self.own.replace_disk();
        }
        for writer in writers {
            let held = self.store.records_of(writer);
            let kept: Vec<_> = held.filter(|record| !bad.contains(record)).cloned().collect();
            self.store.remove_origin(writer);
            self.own.forget(writer, |kind| kind == Kind::TRANSFER);
            self.ipam.replace_ledger(writer, kept.iter().filter_map(|it| read_transfer(it)), now);
            for record in kept {
                if record.key().kind == Kind::TRANSFER {
                    self.own.add_permanent(Arc::clone(&record));
                }
                let _ = self.store.merge(record);
            }
        }
    }

    /// Forgets the transfers of expelled and forgotten nodes that do not count. Call this when removals have been completed.
    pub(super) fn forget_late_transfers(&mut self, now: Time) {
        let is_late = |node: &Self, record: &Record| {
            let accepts = |(number, _)| node.ipam.accepts_transfer(record.origin(), number);
            (node.trust().revoked.contains(&record.origin())
                || node.forgotten.contains(record.origin()))
                && !read_transfer(record).is_some_and(accepts)
        };
        self.forget_transfers(is_late, now);
    }

    /// Returns the rights of a record's origin, according to the certificates in the record.
    fn rights_in(&self, record: &Record) -> Result<Rights, NotMember> {
        let node = record.content::<NodeRecord>().map_err(|_| NotMember::Invalid)?;
        let none = Credentials::default();
        let credentials = node.as_ref().map_or(&none, |node| &node.credentials);
        self.trust().rights(record.origin(), credentials).cloned()
    }

    /// Changes the rights of another node, and checks its objects and Pods against them. `None` makes it no member.
    pub(super) fn set_rights(&mut self, node: PeerName, rights: Option<Rights>, now: Time) {
        self.ipam.set_namespaces(node, rights.as_ref().and_then(|it| it.namespaces.clone()));
        if self.rights.of(node) == rights.as_ref() {
            return;
        }
        let could_write = self.rights.may_write_objects(node);
        self.rights.set(node, rights);
        if could_write && !self.rights.may_write_objects(node) {
            self.withdraw_objects(node, now);
        }
        self.check_namespaces(node, 0..=Slot::MAX);
        // The names of Pods depend on the rights too.
        if self.shared.pods.touch(node) {
            self.events.push_back(Event::PodsChanged);
        }
        self.events.push_back(Event::MemberChanged(node));
    }

    /// Checks this node's objects and Pods against its rights, after a change of the trust.
    pub(super) fn update_own_rights(&mut self, now: Time) {
        if self.may_write_objects() {
            self.republish_objects();
        } else {
            self.withdraw_objects(self.name, now);
        }
        self.check_namespaces(self.name, 0..=Slot::MAX);
    }

    /// Applies a statement of an accepted authority.
    pub(super) fn apply_statement(&mut self, record: &Arc<Record>, now: Time) {
        let Some(entry) = LogEntry::read(record) else { return };
        // There may be thousands of these two, so they must not need the whole log.
        match entry.statement {
            Statement::Order(_) => return self.ipam.add_orders(entry.order(), now),
            Statement::Revoke(node) if self.trust().authorities.contains(&entry.authority) => {
                return self.expel(node, now);
            }
            Statement::Object(_) => return self.apply_signed_object(entry, now),
            Statement::Unknown => {
                self.stats.records_unknown_kind += 1;
                return;
            }
            Statement::Revoke(_)
            | Statement::Admit(..)
            | Statement::Succeed { .. }
            | Statement::Token(_)
            | Statement::Vouch(..) => {}
        }
        let was_locked = self.trust().is_locked();
        self.update_trust(now);
        if self.trust().is_locked() && !was_locked {
            // Some strangers were accepted before the mesh was locked.
            let is_strange = |node: &Self, record: &Record| {
                let receiver = read_transfer(record).and_then(|(_, it)| it.receiver());
                receiver.into_iter().chain([record.origin()]).any(|it| node.is_stranger(it))
            };
            self.forget_transfers(is_strange, now);
        }
    }

    /// Ends the membership of a node, and drops its records.
    fn expel(&mut self, node: PeerName, now: Time) {
        self.rights.revoke(node);
        self.events.push_back(Event::TrustChanged);
        if node == self.name {
            return self.update_own_rights(now);
        }
        self.set_rights(node, None, now);
        if self.store.origin(node).is_some() {
            self.forget_late_transfers(now);
            self.drop_origin(node, Kind::is_permanent, now);
        }
    }

    /// Computes the membership again, and drops the records of nodes that are no longer members.
    pub(super) fn update_trust(&mut self, now: Time) {
        let Some(former) = self.rights.update(self.own.permanent().membership()) else { return };
        if former.certificates != self.trust().certificates {
            self.publish_node();
        }
        if former.authorities != self.trust().authorities {
            self.reload_signed_objects(now);
        }
        self.update_own_rights(now);
        self.ipam.set_reusable(self.rights.trust().reusable.keys().copied().collect());
        self.ipam.set_confirmed_only(self.rights.trust().signers().next().is_none());
        self.events.push_back(Event::TrustChanged);
        let us = self.name;
        let origins: Vec<PeerName> = self.store.origins().map(|(name, _)| name).collect();
        for node in self.rights.revoked_members() {
            self.set_rights(node, None, now);
        }
        self.retire_authorities();
        self.forget_late_transfers(now);
        for origin in origins.into_iter().filter(|origin| *origin != us) {
            let info = self.store.get(origin, &crate::Key::of(Kind::NODE)).cloned();
            // A captured node may have published other records only.
            let mut is_out = self.trust().revoked.contains(&origin);
            if let Some(info) = info {
                self.set_rights(origin, self.rights_in(&info).ok(), now);
                is_out |= !self.is_member(origin);
            }
            if is_out {
                self.drop_origin(origin, |kind| kind.is_permanent(), now);
            }
        }
    }

    /// Ends the exchange of statements of former authorities, because new nodes would refuse them. Nodes that were away
    /// get them when they connect.
    pub(super) fn retire_authorities(&mut self) {
        let authorities = self.own.permanent().statements().map(|record| record.origin());
        let former: BTreeSet<PeerName> =
            authorities.filter(|authority| !self.rights.is_authority(*authority)).collect();
        former.into_iter().for_each(|authority| self.store.remove_origin(authority));
    }

    /// Forgets a former neighbour whose own record never arrived. Only its connection showed that it was a member, so other
    /// nodes refuse the rest of its records, and the nodes would never agree.
    pub(super) fn forget_unproven(&mut self, peer: PeerName, now: Time) {
        if self.store.get(peer, &crate::Key::of(Kind::NODE)).is_none() {
            self.rights.set(peer, None);
            self.drop_origin(peer, Kind::is_permanent, now);
        }
    }

    /// Drops the records of forgotten nodes.
    pub(super) fn drop_forgotten(&mut self, now: Time) {
        for node in self.forgotten.take_unchecked() {
            let Some(origin) = self.store.origin(node) else { continue };
            let has_objects = origin.records().any(|record| record.key().kind == Kind::OBJECT);
            let is_kept = |kind: Kind| {
                kind.is_permanent() || has_objects && [Kind::NODE, Kind::OBJECT].contains(&kind)
            };
            self.drop_origin(node, is_kept, now);
        }
    }

    /// Drops the records of a node, except for some kinds.
    pub(super) fn drop_origin(
        &mut self,
        origin: PeerName,
        is_kept: impl Fn(Kind) -> bool,
        now: Time,
    ) {
        let is_void = self.trust().revoked.contains(&origin)
            || !is_kept(Kind::NODE) && !self.outlives(origin);
        if is_void && self.own.forget(origin, Kind::is_added_permanent) {
            self.own.replace_disk();
        }
        let is_kept = |kind: Kind| is_kept(kind) && !(is_void && kind.is_added_permanent());
        let held = self.store.records_of(origin);
        let (kept, dropped): (Vec<_>, Vec<_>) =
            held.cloned().partition(|record| is_kept(record.key().kind));
        self.store.remove_origin(origin);
        for record in kept {
            let _ = self.store.merge(record);
        }
        for record in dropped {
            if record.key().kind == Kind::NODE {
                // Only a member that a statement admits needs no record.
                self.rights.set(origin, self.rights_in(&record.removed()).ok());
            }
            self.apply(&record.removed(), now);
        }
    }
}

/// Returns the error for a transfer that cannot be read. One of a later release is not stored either, because the owners of
/// addresses depend on it. It leaves a gap in the ledger, so the later transfers of its writer do not count here.
fn unreadable(transfer: &Record) -> MessageError {
    match transfer.value().map(codec::decode_exact::<Transfer>) {
        Some(Err(DecodeError::Variant(_) | DecodeError::Trailing(_))) => {
            MessageError::Newer(transfer.origin())
        }
        _ => RecordError::Transfer(transfer.origin()).into(),
    }
}

/// Returns an error for a statement that cannot be read.
pub(super) fn check_statement(record: &Record) -> Result<(), MessageError> {
    let is_valid = LogEntry::read(record).is_some_and(|entry| match &entry.statement {
        Statement::Admit(node, certificate) => certificate.verify(*node).is_ok(),
        Statement::Object(write) => write.is_valid(),
        Statement::Token(token) => token.is_signed_by(entry.authority),
        Statement::Revoke(_)
        | Statement::Vouch(..)
        | Statement::Order(_)
        | Statement::Succeed { .. }
        | Statement::Unknown => true,
    });
    if is_valid { Ok(()) } else { Err(RecordError::Statement(record.origin()).into()) }
}
