//! Disputes: a node signed two different transfers with the same number.
//!
//! No correct node does that, so the writer was captured, or runs on two machines. If each node kept the version that it
//! saw first, newcomers that met the writer first would believe it. So each node that has seen two versions publishes
//! which one it saw first, and all use the version that most members saw first. A transfer that has been known for a
//! moment can therefore not be replaced: nearly all members have seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use weft_crypto::PeerName;
use weft_diagnosis::Diagnosis;

use super::{Node, own_records::read_transfer};
use crate::{
    Event, Time, codec,
    limits::MAX_DISPUTES,
    record::{Key, Kind, Record},
};

/// The number of other versions that are kept for each transfer.
const MAX_VERSIONS: usize = 4;

/// The first bytes of a record's digest.
type VersionId = [u8; 8];

/// A transfer, by its writer and number.
type Place = (PeerName, u32);

/// The vote of a node: the version of a disputed transfer that it saw first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Vote {
    writer: [u8; 32],
    number: u32,
    first: VersionId,
}

/// The disputed transfers.
#[derive(Debug, Default)]
pub(super) struct Disputes {
    /// The votes of all members, this node included.
    votes: BTreeMap<PeerName, BTreeMap<Place, VersionId>>,
    /// The versions that are not in force here.
    others: BTreeMap<Place, Vec<Arc<Record>>>,
}

impl Disputes {
    /// Returns the version that most members other than the writer saw first.
    fn winner(&self, place: Place) -> Option<VersionId> {
        let mut counts: BTreeMap<VersionId, usize> = BTreeMap::new();
        for (_, votes) in self.votes.iter().filter(|(voter, _)| **voter != place.0) {
            if let Some(version) = votes.get(&place) {
                *counts.entry(*version).or_default() += 1;
            }
        }
        let first = |(version, count): &(VersionId, usize)| (*count, std::cmp::Reverse(*version));
        counts.into_iter().max_by_key(first).map(|(version, _)| version)
    }

    /// Returns whether a node has signed contradictory transfers.
    pub(super) fn concern(&self, name: PeerName) -> bool {
        self.others.keys().any(|(writer, _)| *writer == name)
    }

    /// Returns the nodes that signed contradictory transfers.
    pub(super) fn writers(&self) -> BTreeSet<PeerName> {
        self.others.keys().map(|(writer, _)| *writer).collect()
    }
}

impl Node {
    /// Handles another version of a known transfer.
    pub(super) fn handle_contradiction(&mut self, record: &Arc<Record>, now: Time) {
        let Some((number, _)) = read_transfer(record) else { return };
        let place = (record.origin(), number);
        let Some(held) = self.store.get(place.0, record.key()).cloned() else { return };
        if !self.disputes.concern(place.0) {
            self.stats.records_refused += 1;
            self.events.push_back(Event::Warning(self.diagnose_dispute(place.0).to_string()));
        }
        if !self.vote(place, version_of(&held)) {
            return;
        }
        let others = self.disputes.others.entry(place).or_default();
        let is_new = others.iter().all(|other| version_of(other) != version_of(record));
        if is_new && others.len() < MAX_VERSIONS {
            others.push(Arc::clone(record));
            // The neighbours may know only one version, and vote when they see the other.
            self.spread.add(held, None);
            self.spread.add(Arc::clone(record), None);
        }
        self.settle_dispute(place, now);
    }

    /// Votes for the version of a transfer that this node saw first, and publishes the vote. A vote never changes. Returns
    /// false if there are too many.
    fn vote(&mut self, place: Place, first: VersionId) -> bool {
        let own = self.disputes.votes.entry(self.name).or_default();
        if own.contains_key(&place) {
            return true;
        }
        if own.len() >= MAX_DISPUTES {
            return false;
        }
        own.insert(place, first);
        let vote = |((writer, number), first): (&Place, &VersionId)| Vote {
            writer: *writer.as_bytes(),
            number: *number,
            first: *first,
        };
        let votes: Vec<Vote> = own.iter().map(vote).collect();
        self.stage_if_new(Key::of(Kind::DISPUTES), Some(codec::encode(&votes)));
        true
    }

    /// Handles the votes of a member, or this node's own from disk.
    pub(super) fn handle_votes(&mut self, record: &Record, now: Time) -> Result<(), String> {
        let votes = record.value_as::<Vec<Vote>>()?.unwrap_or_default();
        if votes.len() > MAX_DISPUTES {
            return Err("it has too many votes".to_owned());
        }
        let vote = |vote: &Vote| ((PeerName::from_bytes(vote.writer), vote.number), vote.first);
        let votes: BTreeMap<Place, VersionId> = votes.iter().map(vote).collect();
        self.disputes.votes.insert(record.origin(), votes.clone());
        votes.into_keys().for_each(|place| self.settle_dispute(place, now));
        Ok(())
    }

    /// Puts the version of a disputed transfer in force that most members saw first.
    fn settle_dispute(&mut self, place: Place, now: Time) {
        let Some(winner) = self.disputes.winner(place) else { return };
        let Some(held) = self.store.get(place.0, &Key::transfer(place.1)).cloned() else { return };
        let Some(others) = self.disputes.others.get_mut(&place) else { return };
        let is_winner = |other: &&mut Arc<Record>| version_of(other) == winner;
        if version_of(&held) == winner {
            return;
        }
        let Some(other) = others.iter_mut().find(is_winner) else { return };
        let record = std::mem::replace(other, held);
        self.store.replace(Arc::clone(&record));
        if let Some((number, transfer)) = read_transfer(&record) {
            self.own.add_permanent(record);
            self.ipam.replace_transfer(place.0, number, transfer, now);
        }
    }

    /// Returns the warning about a node that signed contradictory transfers.
    pub(super) fn diagnose_dispute(&self, name: PeerName) -> Diagnosis {
        let cause = format!(
            "{} granted the same addresses twice: it was compromised, or runs on two machines",
            self.label(name)
        );
        Diagnosis::new(cause).fix(self.expulsion(name))
    }
}

fn version_of(record: &Record) -> VersionId {
    record.fingerprint().to_le_bytes()
}
