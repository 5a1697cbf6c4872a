//! Spreads new records along a tree of links, and announces them on the other links.
//!
//! A node sends its own records to all neighbours. From there they follow a tree, so each node receives them about once.
//! All nodes know all links, and each chooses as its parent the first node on a shortest way to the lowest name. Where the
//! tree is broken, or a node in it withholds records, neighbours request what was announced ([`super::fetch`]).

use std::{collections::BTreeMap, sync::Arc};

use weft_crypto::PeerName;

use super::{Node, fetch::busy_delay};
use crate::{
    FULL_MESH, LinkState, MessageError, Time,
    limits::{
        ANNOUNCE_DELAY, BATCH_DELAY, CROWD_ANNOUNCE_DELAY, CROWD_BATCH_DELAY, CROWD_BURST,
        CROWD_INTERVAL, MAX_BUSY_DELAY, MAX_DIGEST_ENTRIES, MESSAGE_BUDGET, MESSAGE_BURST,
        MESSAGE_INTERVAL, PARENT_DELAY,
    },
    message::{Message, Run},
    record::{Kind, Record},
};

/// The new records, and this node's place in the tree.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// Records to push, each with the neighbour that sent it, if any.
    unsent: Vec<(Arc<Record>, Option<PeerName>)>,
    /// The origins with records that were not announced yet, each with the neighbours that have all of them.
    unannounced: BTreeMap<PeerName, Vec<PeerName>>,
    announce_at: Option<Time>,
    /// The end of the pause after the last announcement.
    paused_until: Time,
    /// The time at which all messages so far would have been sent at the average rate.
    busy_until: Time,
    /// The time at which all new records about nodes themselves would have arrived at the rate of a calm mesh.
    calm_at: Time,
    /// The time until which new records are collected.
    push_at: Option<Time>,
    pub(super) parent: Option<PeerName>,
    /// The time at which the parent is chosen again.
    parent_at: Option<Time>,
}

/// Returns whether a record is one of those that each node writes at its start.
fn is_about_node(record: &Record) -> bool {
    let kind = record.key().kind;
    !kind.is_numbered() && ![Kind::STATEMENT, Kind::NETWORKS, Kind::REACH].contains(&kind)
}

impl Spread {
    /// Adds a new record to push, and the neighbour that sent it.
    pub(super) fn add(&mut self, record: Arc<Record>, source: Option<PeerName>) {
        self.calm_at += CROWD_INTERVAL * u32::from(is_about_node(&record));
        self.unsent.push((record, source));
    }

    /// Handles a new record that was requested, and that will only be announced.
    pub(super) fn note_fetched(&mut self, record: &Record, now: Time) {
        if is_about_node(record) {
            self.calm_at += CROWD_INTERVAL;
        } else if self.calm_at > now + CROWD_BURST {
            let soon = self.paused_until.max(now + ANNOUNCE_DELAY);
            self.announce_at = Some(self.announce_at.map_or(soon, |due| due.min(soon)));
        }
    }

    /// Adds an origin to announce, and the neighbours that have its new record.
    pub(super) fn announce(&mut self, origin: PeerName, known: Vec<PeerName>) {
        let entry = self.unannounced.entry(origin);
        entry.and_modify(|before| before.retain(|peer| known.contains(peer))).or_insert(known);
    }

    /// Records that a neighbour has the same records of an origin, so that it needs no announcement.
    pub(super) fn note_known(&mut self, origin: PeerName, neighbour: PeerName) {
        if let Some(known) = self.unannounced.get_mut(&origin).filter(|it| !it.contains(&neighbour))
        {
            known.push(neighbour);
        }
    }

    pub(super) fn handle_links_changed(&mut self, now: Time) {
        self.parent_at.get_or_insert(now + PARENT_DELAY);
    }

    /// Schedules the push and the announcement of new records.
    pub(super) fn settle(&mut self, members: usize, now: Time) {
        self.busy_until = self.busy_until.clamp(now, now + MESSAGE_BURST + MAX_BUSY_DELAY);
        self.calm_at = self.calm_at.clamp(now, now + 2 * CROWD_BURST);
        let excess = self.busy_until.since(now + MESSAGE_BURST);
        let (push, announce) = match self.is_crowded(members, now)
            && self.unsent.iter().all(|(it, _)| is_about_node(it))
        {
            true => (CROWD_BATCH_DELAY, CROWD_ANNOUNCE_DELAY),
            false => (BATCH_DELAY * u32::from(!excess.is_zero()), ANNOUNCE_DELAY + excess),
        };
        let hasten =
            |due: &mut Option<Time>, at: Time| *due = Some(due.map_or(at, |due| due.min(at)));
        if !self.unsent.is_empty() && (!push.is_zero() || self.push_at.is_some()) {
            hasten(&mut self.push_at, now + push);
        }
        if !self.unsent.is_empty() || !self.unannounced.is_empty() {
            hasten(&mut self.announce_at, self.paused_until.max(now + announce));
        }
    }

    fn is_crowded(&self, members: usize, now: Time) -> bool {
        members > FULL_MESH && self.calm_at > now + CROWD_BURST
    }

    /// Returns the time at which [`Node::spread_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.announce_at.into_iter().chain(self.parent_at).chain(self.push_at).min()
    }
}

impl Node {
    /// Returns whether many nodes of a large mesh are starting, or changing their links.
    pub fn is_crowded(&self, now: Time) -> bool {
        self.spread.is_crowded(self.decoded.nodes.len(), now)
    }

    /// Sends the new records on the links of the tree.
    pub(super) fn push_new_records(&mut self) {
        if self.spread.push_at.is_some() {
            return;
        }
        let mut batches: BTreeMap<PeerName, Vec<Arc<Record>>> = BTreeMap::new();
        for (record, source) in std::mem::take(&mut self.spread.unsent) {
            if self.missed.postpone_push(&record, source) {
                continue;
            }
            if source.is_none() {
                self.missed.note_change(&record);
            }
            let origin = record.origin();
            let held = self.store.get(origin, record.key());
            let is_outdated = held.is_some_and(|held| held.rank() > record.rank());
            if is_outdated && !record.key().kind.is_permanent() {
                // The newer version is pushed or announced too.
                continue;
            }
            let mut known: Vec<PeerName> = source.into_iter().chain([origin]).collect();
            let is_own_durable = origin == self.name && record.key().kind.is_durable();
            let is_served = |peer| {
                self.topology.link(origin, peer).is_some_and(|it| it.state != LinkState::Dead)
            };
            for (&peer, neighbour) in &self.neighbours {
                let is_in_tree = neighbour.is_child || self.spread.parent == Some(peer);
                let is_due = match source {
                    None => !is_own_durable || self.own.is_reconciled(peer),
                    Some(_) => is_in_tree && !known.contains(&peer) && !is_served(peer),
                };
                if is_due {
                    known.push(peer);
                    batches.entry(peer).or_default().push(Arc::clone(&record));
                }
            }
            self.spread.announce(origin, known);
        }
        for (peer, records) in batches {
            self.spread.busy_until += MESSAGE_INTERVAL;
            self.send_records(peer, records.iter());
        }
    }

    /// Sends records in as few messages as possible.
    pub(super) fn send_records<'a>(
        &mut self,
        to: PeerName,
        records: impl Iterator<Item = &'a Arc<Record>>,
    ) {
        let mut batch = Vec::new();
        let mut used = 0;
        for record in records {
            let len = Run::OVERHEAD + record.size();
            if used + len > MESSAGE_BUDGET && used > 0 {
                self.send(to, &Message::Push(std::mem::take(&mut batch)));
                used = 0;
            }
            used += len;
            let version = record.version();
            let origin = self.store.origin(record.origin());
            batch.push(Run::of(record, origin.map_or(version, |origin| origin.previous(version))));
        }
        if !batch.is_empty() {
            self.send(to, &Message::Push(batch));
        }
    }

    /// Handles new records of a neighbour.
    pub(super) fn handle_push(
        &mut self,
        from: PeerName,
        runs: Vec<Run>,
        now: Time,
    ) -> Result<(), MessageError> {
        let mut result = Ok(());
        for run in runs {
            let merged = self.merge_run(run, from, false, now, &mut result);
            for (record, _) in merged.into_iter().filter(|(_, is_new)| *is_new) {
                self.spread.add(record, Some(from));
            }
        }
        result
    }

    /// Handles a neighbour's message that this node is its parent, or no longer is.
    pub(super) fn handle_parent(&mut self, from: PeerName, is_parent: bool) {
        if let Some(neighbour) = self.neighbours.get_mut(&from) {
            neighbour.is_child = is_parent;
        }
    }

    /// Chooses the parent, and pushes and announces new records, if that is due.
    pub(super) fn spread_timeout(&mut self, now: Time) {
        if self.spread.parent_at.take_if(|at| *at <= now).is_some() {
            let parent = self.topology.towards_lowest();
            let before = std::mem::replace(&mut self.spread.parent, parent);
            for peer in before.into_iter().chain(parent).filter(|_| before != parent) {
                self.send(peer, &Message::Parent(parent == Some(peer)));
            }
        }
        if self.spread.push_at.take_if(|at| *at <= now).is_some() {
            self.push_new_records();
        }
        if self.spread.announce_at.take_if(|at| *at <= now).is_some() {
            let new = std::mem::take(&mut self.spread.unannounced).into_iter();
            let new: Vec<_> = new
                .map(|(origin, known)| (self.offered(self.store.entry(origin)), known))
                .collect();
            self.spread.paused_until = now + busy_delay(new.len());
            let neighbours: Vec<PeerName> = self.neighbours.keys().copied().collect();
            for peer in neighbours {
                let unknown = new.iter().filter(|(_, known)| !known.contains(&peer));
                let unknown: Vec<_> = unknown.map(|(entry, _)| *entry).collect();
                for part in unknown.chunks(MAX_DIGEST_ENTRIES) {
                    self.spread.busy_until += MESSAGE_INTERVAL;
                    self.send(peer, &Message::Announcement(part.to_vec()));
                }
            }
        }
    }
}
