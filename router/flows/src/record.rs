//! The connections of one node's Pods during the last day.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::flows::Outcome;

use crate::key::{Account, Key, Other};
use crate::tally::Tally;
use crate::{DAY, Party, Sighting, Time, Workload, blocks};

/// The maximum numbers of all rows and workloads.
pub(crate) const MAX_ROWS: usize = 8192;
const MAX_WORKLOADS: usize = 2048;

/// The maximum numbers of an account's rows with answered connections, and with others.
const MAX_ANSWERED: usize = 1024;
const MAX_FAILED: usize = 128;

/// The number of rows with addresses for one port of a workload, after which further addresses are summed in wider blocks.
const ADDRESSES: usize = 16;

/// The maximum length of the text about a rule, in bytes.
const MAX_RULE: usize = 160;

/// The longest pause that loses only counts. The kernel tracks a connection for this time even after a reset.
const SHORT_PAUSE: Time = 10;

/// A reason why the record lacks something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Omission {
    /// The daemon did not run; the count is in seconds.
    Pause,
    /// The kernel did not report all new connections.
    Unreported,
    /// There was no room for answered connections.
    Answered,
    /// Connections came too fast to find out whether they were answered.
    Unjudged,
    /// There was no room for unanswered or denied connections.
    Failed,
    /// The kernel did not log all denied packets.
    Unlogged,
}

/// An account, and whether the rows are its answered ones.
type Share = (Account, bool);

/// The record of a node.
#[derive(Debug, Default)]
pub struct Record {
    pub(crate) began: Time,
    pub(crate) workloads: BTreeMap<u64, Workload>,
    pub(crate) shares: BTreeMap<Share, BTreeMap<Key, Tally>>,
    pub(crate) omissions: BTreeMap<(Omission, Option<Account>), Tally>,
    rows: usize,
    /// The time of the last [`Self::expire`].
    expired: Time,
    has_news: bool,
}

/// A record on the disk.
#[derive(Debug, Serialize, Deserialize)]
pub struct Saved {
    /// Whether the recording went on afterwards. If such a record is opened, the daemon has crashed.
    pub is_interim: bool,
    /// The moment of saving, on the record's clock and in seconds since the Unix epoch.
    time: Time,
    unix_time: u64,
    began: Time,
    workloads: Vec<Workload>,
    shares: Vec<(Share, Vec<(Key, Tally)>)>,
    omissions: Vec<((Omission, Option<Account>), Tally)>,
}

impl Record {
    /// Continues a saved record, or begins one. Returns it with the present time on its clock.
    pub fn open(saved: Option<Saved>, unix_time: u64) -> (Self, Time) {
        let pause = saved
            .as_ref()
            .and_then(|saved| Time::try_from(unix_time.saturating_sub(saved.unix_time)).ok());
        let Some((saved, pause @ ..DAY)) = saved.zip(pause) else {
            return (Self { began: DAY, ..Self::default() }, DAY);
        };
        let now = saved.time.saturating_add(pause);
        let mut record = Self {
            began: saved.began,
            workloads: saved
                .workloads
                .into_iter()
                .map(|workload| (workload.id, workload))
                .collect(),
            shares: saved
                .shares
                .into_iter()
                .map(|(share, rows)| (share, rows.into_iter().collect()))
                .collect(),
            omissions: saved.omissions.into_iter().collect(),
            ..Self::default()
        };
        if pause > SHORT_PAUSE || saved.is_interim {
            record.count_omission(Omission::Pause, None, pause, now);
        }
        record.expire(now);
        (record, now)
    }

    /// Returns the record for the disk.
    pub fn save(&mut self, now: Time, unix_time: u64) -> Saved {
        self.has_news = false;
        Saved {
            is_interim: false,
            time: now,
            unix_time,
            began: self.began,
            workloads: self.workloads.values().cloned().collect(),
            shares: self
                .shares
                .iter()
                .map(|(share, rows)| (*share, Vec::from_iter(rows.clone())))
                .collect(),
            omissions: Vec::from_iter(self.omissions.clone()),
        }
    }

    /// Returns whether there are new rows with answered connections since the last [`Self::save`].
    pub fn has_news(&self) -> bool {
        self.has_news
    }

    /// Forgets what is older than a day.
    pub fn expire(&mut self, now: Time) {
        self.shares.retain(|_, rows| {
            rows.retain(|_, tally| tally.expire(now));
            !rows.is_empty()
        });
        self.omissions.retain(|_, tally| tally.expire(now));
        let mut used = BTreeSet::from_iter(
            self.shares.values().flat_map(BTreeMap::keys).flat_map(Key::workloads),
        );
        used.extend(
            self.omissions.keys().filter_map(|(_, account)| account.map(Account::workload)),
        );
        self.workloads.retain(|id, _| used.contains(id));
        (self.rows, self.expired) = (self.shares.values().map(BTreeMap::len).sum(), now);
    }

    /// Notes that a connection is missing, or an unknown number of them.
    pub fn omit(&mut self, why: Omission, seen: Option<&Sighting>, now: Time) {
        let account = seen.map(Sighting::account).filter(|(_, workload)| self.admit(workload));
        self.count_omission(why, account.map(|(account, _)| account), 1, now);
    }

    fn count_omission(&mut self, why: Omission, account: Option<Account>, count: u32, now: Time) {
        self.omissions.entry((why, account)).or_default().add(count, now);
    }

    /// Adds a connection. One that is not new may have been counted before, so it only keeps its row alive.
    pub fn add(
        &mut self,
        seen: &Sighting,
        outcome: Outcome,
        rule: Option<&str>,
        is_new: bool,
        time: Time,
    ) {
        let share @ (_, is_answered) = (seen.account().0, outcome == Outcome::Answered);
        let key = self.key(share, seen, outcome, rule);
        if let Some(tally) = self.shares.get_mut(&share).and_then(|rows| rows.get_mut(&key)) {
            return tally.add(is_new.into(), time);
        }
        if self.workloads.len() >= MAX_WORKLOADS && time > self.expired {
            self.expire(time);
        }
        let is_named = self.admit(&seen.own)
            && if let Party::Pod(other) = &seen.other { self.admit(other) } else { true };
        if is_named && self.make_room(share, is_new, time) {
            self.shares.entry(share).or_default().entry(key).or_default().add(is_new.into(), time);
            self.rows += 1;
            self.has_news |= is_answered;
        } else if is_new || is_answered {
            self.omit(lack_of_room(share), Some(seen), time);
        }
    }

    /// Returns whether there is a row for such a connection, without a rule.
    pub fn knows(&self, seen: &Sighting, outcome: Outcome) -> bool {
        let share = (seen.account().0, outcome == Outcome::Answered);
        self.shares
            .get(&share)
            .is_some_and(|rows| rows.contains_key(&self.key(share, seen, outcome, None)))
    }

    /// Returns the key of the row to which a connection belongs.
    fn key(&self, share: Share, seen: &Sighting, outcome: Outcome, rule: Option<&str>) -> Key {
        let &Sighting { side, port, host_port, is_masqueraded, is_ipv6, .. } = seen;
        let rule = rule.and_then(|text| text.get(..text.floor_char_boundary(MAX_RULE)));
        let with = |other| Key {
            side,
            own: seen.own.id,
            other,
            port,
            host_port,
            is_masqueraded,
            is_ipv6,
            outcome,
            rule: rule.map(str::to_owned),
        };
        match (&seen.other, self.shares.get(&share)) {
            (Party::Pod(other), _) => with(Other::Workload(other.id)),
            (Party::Outside(address), Some(rows)) => {
                let keys = blocks::around(*address).map(|block| with(Other::Addresses(block)));
                let is_alike =
                    |key: &&Key| key.port == port && matches!(key.other, Other::Addresses(_));
                let width =
                    || (rows.keys().filter(is_alike).count() / ADDRESSES).min(keys.len() - 1);
                keys.iter()
                    .find(|key| rows.contains_key(key))
                    .unwrap_or_else(|| &keys[width()])
                    .clone()
            }
            (Party::Inside(address) | Party::Outside(address), _) => {
                with(Other::Addresses((*address).into()))
            }
        }
    }

    /// Stores a workload. Returns false if there is no room.
    fn admit(&mut self, workload: &Workload) -> bool {
        if self.workloads.len() < MAX_WORKLOADS {
            self.workloads.entry(workload.id).or_insert_with(|| workload.clone());
        }
        self.workloads.contains_key(&workload.id)
    }

    /// Makes room for a row, and returns whether that has worked. Only a failed connection displaces a row, and only one of its
    /// own share.
    fn make_room(&mut self, share @ (_, is_answered): Share, is_new: bool, now: Time) -> bool {
        let limit = if is_answered { MAX_ANSWERED } else { MAX_FAILED };
        // The more is used, the smaller is each account's limit, so some room stays for those that have little.
        let limit = limit.min(MAX_ROWS.saturating_sub(self.rows).div_ceil(2));
        if self.shares.get(&share).map_or(0, BTreeMap::len) < limit {
            return true;
        }
        let Some(rows) = self.shares.get_mut(&share).filter(|_| is_new && !is_answered) else {
            return false;
        };
        let oldest = rows
            .iter()
            .min_by_key(|(_, tally)| (tally.is_repeated(), tally.last))
            .map(|(key, _)| key.clone());
        let Some(tally) = oldest.and_then(|key| rows.remove(&key)) else { return false };
        self.rows -= 1;
        self.count_omission(
            Omission::Failed,
            Some(share.0),
            tally.since(0).try_into().unwrap_or(u32::MAX),
            now,
        );
        true
    }
}

fn lack_of_room((_, is_answered): Share) -> Omission {
    if is_answered { Omission::Answered } else { Omission::Failed }
}
