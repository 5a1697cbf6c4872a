//! The decoded content of other nodes' records, and the records that were rejected.

use std::net::IpAddr;
use std::{collections::BTreeMap, sync::Arc};

use weft_crypto::PeerName;

use super::{Node, condition::ConditionRecord, own_records::read_transfer, uplink::Uplink};
use crate::{
    Event, Groups, Time, codec,
    ipam::{Ack, AllocatorRecord, InvalidRecord},
    membership::{NodeInfo, NodeRecord},
    record::{Content, Key, Kind, Record},
};

/// The decoded records of each origin.
#[derive(Debug, Default)]
pub(super) struct DecodedRecords {
    pub(super) nodes: BTreeMap<PeerName, Arc<NodeRecord>>,
    pub(super) groups: BTreeMap<PeerName, Groups>,
    /// The addresses that each node claims for its host.
    pub(super) hosts: BTreeMap<PeerName, Vec<IpAddr>>,
    pub(super) uplinks: BTreeMap<PeerName, Uplink>,
    pub(super) listeners: BTreeMap<PeerName, Vec<String>>,
    pub(super) networks: BTreeMap<PeerName, crate::Networks>,
    pub(super) reach: BTreeMap<PeerName, BTreeMap<ipnet::IpNet, crate::Reach>>,
    pub(super) ephemeral: BTreeMap<PeerName, std::time::Duration>,
    /// Records with a valid signature but invalid content, with the reason.
    pub(super) quarantined: BTreeMap<(PeerName, Key), String>,
}

impl DecodedRecords {
    /// Returns a node's record about itself.
    pub(super) fn info(&self, node: PeerName) -> Option<&NodeInfo> {
        self.nodes.get(&node)?.info.as_ref().ok()
    }
}

impl Content for AllocatorRecord {
    fn read(value: &[u8], _: PeerName) -> Result<Self, String> {
        codec::decode(value).map_err(|error| error.to_string())
    }
}

/// The reason in `DecodedRecords::quarantined`.
impl From<InvalidRecord> for String {
    fn from(error: InvalidRecord) -> Self {
        error.to_string()
    }
}

impl Node {
    /// Applies a newly stored record to the state. Invalid content is rejected until a newer record with the same key
    /// arrives. An invalid record therefore affects only its own origin.
    pub(super) fn apply(&mut self, record: &Record, now: Time) {
        let place = (record.origin(), record.key().clone());
        if record.origin() != self.name {
            self.cache.note_unsaved(record);
        }
        match self.try_apply(record, now) {
            Ok(()) => {
                self.decoded.quarantined.remove(&place);
            }
            Err(why) => {
                self.stats.records_quarantined += 1;
                tracing::debug!(origin = ?record.origin(), key = ?record.key(), why, "invalid record ignored");
                let warning = self.describe_invalid(record.origin(), record.key().kind, &why);
                // Warn once about a persistent fault, even if the record is renewed.
                if self.decoded.quarantined.insert(place, why.clone()) != Some(why) {
                    self.events.push_back(Event::Warning(warning));
                }
            }
        }
    }

    /// Returns the warning about a record with invalid content.
    pub(super) fn describe_invalid(&self, origin: PeerName, kind: Kind, why: &str) -> String {
        format!("ignoring an invalid record ({kind:?}) of {}: {why}", self.label(origin))
    }

    fn try_apply(&mut self, record: &Record, now: Time) -> Result<(), String> {
        let origin = record.origin();
        let key = record.key();
        if key.kind.is_numbered() {
            return self.apply_numbered(record, now);
        }
        if key.kind == Kind::TRANSFER {
            let (number, transfer) = read_transfer(record).ok_or("it is malformed")?;
            return Ok(self.ipam.handle_transfer(origin, number, transfer, now)?);
        }
        if !key.name.is_empty() {
            // All other kinds of this version have one record each.
            self.stats.records_unknown_kind += 1;
            return Ok(());
        }
        match key.kind {
            Kind::NODE => {
                if record.value().is_some() {
                    self.forgotten.handle_certificate(origin);
                }
                let before = self.decoded.nodes.remove(&origin);
                self.events.push_back(Event::MemberChanged(origin));
                if let Some(node) = record.content::<NodeRecord>()? {
                    let joins = node.credentials.0.iter().filter_map(|shown| shown.join.as_deref());
                    let accepted = joins.filter(|join| self.rights.trust().accepts_join(join));
                    accepted.for_each(|join| self.ipam.add_token(origin, join.token));
                    let info = node.info.as_ref().map_err(|why| *why)?;
                    let differs = |before: &NodeInfo| {
                        (before.boot_id, &before.copies) != (info.boot_id, &info.copies)
                    };
                    if before.is_some_and(|it| it.info.as_ref().is_ok_and(differs)) {
                        // Another daemon with the same identity may have written one of them, and must see the other.
                        self.resync_with(origin, now);
                    }
                    self.decoded.nodes.insert(origin, node);
                }
            }
            // The published record of this node's links may be older than its state.
            Kind::LINKS if origin == self.name => {}
            Kind::LINKS => {
                let links = record.content();
                self.topology.set_links(origin, links.clone().ok().flatten().unwrap_or_default());
                links?;
            }
            Kind::GROUPS => {
                self.decoded.groups.remove(&origin);
                self.events.push_back(Event::GroupsChanged);
                if let Some(groups) = record.value_as::<Groups>()? {
                    groups.check()?;
                    self.decoded.groups.insert(origin, groups);
                }
            }
            Kind::HOST => self.apply_host(record, now)?,
            Kind::UPLINK => self.apply_uplink(record, now)?,
            Kind::LISTENER => self.apply_listener(record, now)?,
            Kind::NETWORKS => self.apply_networks(record, now)?,
            Kind::REACH => self.apply_reach(record)?,
            Kind::EPHEMERAL => self.apply_ephemeral(record, now)?,
            Kind::CONDITION => drop(record.content::<ConditionRecord>()?),
            Kind::DISPUTES => self.handle_votes(record, now)?,
            Kind::LEVELS => self.apply_levels(record, now)?,
            // This node's own records come from `ipam`, so there is nothing to apply.
            kind if kind.is_durable() && origin == self.name => {}
            Kind::ALLOCATOR => {
                let ring = self.ipam.ring_of(origin);
                self.ipam.handle_record(origin, record.content()?, now)?;
                if self.ipam.is_gone(origin) || self.ipam.ring_of(origin) != ring {
                    self.cache.schedule(Kind::ALLOCATOR, now);
                }
            }
            Kind::REQUEST => self.ipam.handle_request(origin, record.value_as()?, now)?,
            Kind::PAXOS => self.ipam.handle_paxos(origin, record.value_as()?, now)?,
            Kind::ACK => {
                let acks = record.value_as::<Vec<Ack>>()?;
                self.ipam.handle_acks(origin, acks.unwrap_or_default(), now);
            }
            Kind(_) => self.stats.records_unknown_kind += 1,
        }
        Ok(())
    }
}
