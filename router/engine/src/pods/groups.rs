//! The multicast groups that this node's Pods joined.
//!
//! Pods report a group when they join it, and all of their groups when they are asked. The node asks every two minutes,
//! and several times in a row when a Pod may have left a group. It announces the groups to the other nodes, which then
//! send it no packets of other groups.
//!
//! While the node does not know all groups, it announces that it receives everything. So nothing is lost after a
//! restart of the daemon, or when Pods join more groups than a node may announce.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_forwarding::GroupReports;
use weft_gossip::limits::MAX_GROUPS;
use weft_gossip::{Groups, Time};

/// The number of successive queries without a report after which no Pod is in a group any more.
const QUERIES: u32 = 3;

/// The interval between queries. RFC 3376 and RFC 3810 recommend the same.
const QUERY_INTERVAL: Duration = Duration::from_secs(125);

/// The interval between queries after a Pod may have left a group. Pods answer within a second.
const SHORT_INTERVAL: Duration = Duration::from_millis(1200);

/// The delay before changes are announced. A Pod that starts joins several groups at once.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(50);

/// The maximum number of announcements within a minute. Beyond that, the node announces that it receives everything. A
/// Pod that constantly joins and leaves groups must not keep the whole mesh busy.
const MAX_ANNOUNCEMENTS: u32 = 32;
const MINUTE: Duration = Duration::from_secs(60);

/// The groups that this node's Pods joined.
#[derive(Debug, Default)]
pub(super) struct JoinedGroups {
    /// The groups, each with the number of queries since a Pod last reported it.
    groups: BTreeMap<IpAddr, u32>,
    /// Whether `groups` contains all groups.
    complete: bool,
    /// Whether there were too many groups or too many changes.
    overflow: bool,
    /// The number of connected attachments.
    pods: usize,
    next_query: Time,
    /// The number of further queries with the short interval.
    short_queries: u32,
    announce_at: Option<Time>,
    announced: Option<Groups>,
    /// The number of announcements since the time in the second field.
    announcements: (u32, Time),
}

impl JoinedGroups {
    pub(super) fn new(now: Time) -> Self {
        Self {
            next_query: now,
            short_queries: QUERIES,
            announce_at: Some(now),
            announcements: (0, now),
            ..Self::default()
        }
    }

    /// Returns the number of known groups.
    pub(super) fn count(&self) -> usize {
        self.groups.len()
    }

    /// Returns a warning if there were too many groups or too many changes.
    pub(super) fn warning(&self) -> Option<Diagnosis> {
        self.overflow.then(|| {
            let cause = format!(
                "this node receives all multicast of the mesh: its Pods joined more than {MAX_GROUPS} multicast groups, \
                 or changed them more than {MAX_ANNOUNCEMENTS} times within a minute"
            );
            Diagnosis::new(cause).advise("let them use fewer groups")
        })
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.announce_at.into_iter().chain([self.next_query]).min()
    }

    /// Sets the number of connected attachments. If it has decreased, a group may have lost its last member.
    pub(super) fn set_pods(&mut self, pods: usize, now: Time) {
        if pods < self.pods {
            self.query_soon(now);
        }
        if (pods == 0) != (self.pods == 0) {
            self.changed(now);
        }
        self.pods = pods;
    }

    pub(super) fn handle_reports(&mut self, reports: GroupReports, now: Time) {
        for group in reports.joined {
            if self.groups.insert(group, 0).is_none() {
                self.changed(now);
            }
        }
        if reports.left {
            self.query_soon(now);
        }
        if reports.overflow || self.groups.len() > MAX_GROUPS {
            self.overflow(now);
        }
    }

    fn changed(&mut self, now: Time) {
        self.announce_at.get_or_insert(now + ANNOUNCE_DELAY);
    }

    /// Starts a series of queries to find out which groups still have members. Until `groups` is complete, such a
    /// series is already in progress.
    fn query_soon(&mut self, now: Time) {
        if self.complete {
            if self.short_queries == 0 {
                self.next_query = now;
            }
            self.short_queries = QUERIES;
        }
    }

    /// Announces that the node receives everything, and starts over in a minute.
    fn overflow(&mut self, now: Time) {
        if !self.overflow {
            warn!(
                groups = self.groups.len(),
                announcements = self.announcements.0,
                "Pods joined too many multicast groups, or changed them too often: this node receives all multicast"
            );
        }
        self.groups.clear();
        self.complete = false;
        self.overflow = true;
        self.next_query = now + MINUTE;
        self.short_queries = QUERIES;
        self.changed(now);
    }

    /// Returns whether the Pods must be asked now. Removes the groups that no Pod has reported for too long.
    pub(super) fn poll_query(&mut self, now: Time) -> bool {
        if now < self.next_query {
            return false;
        }
        let before = self.groups.len();
        self.groups.retain(|_, queries| *queries < QUERIES);
        if self.groups.len() != before {
            self.changed(now);
        }
        for queries in self.groups.values_mut() {
            *queries += 1;
        }
        if self.short_queries > 0 {
            self.short_queries -= 1;
            self.next_query = now + SHORT_INTERVAL;
        } else {
            self.next_query = now + QUERY_INTERVAL;
            if !self.complete {
                (self.complete, self.overflow) = (true, false);
                self.changed(now);
            }
        }
        true
    }

    /// Returns the groups to announce now, if they have changed.
    pub(super) fn poll_announcement(&mut self, now: Time) -> Option<Groups> {
        self.announce_at.take_if(|at| *at <= now)?;
        let mut groups = self.current();
        if self.announced.as_ref() == Some(&groups) {
            return None;
        }
        if now.since(self.announcements.1) >= MINUTE {
            self.announcements = (0, now);
        }
        self.announcements.0 += 1;
        if self.complete && self.announcements.0 > MAX_ANNOUNCEMENTS {
            self.overflow(now);
            groups = self.current();
        }
        self.announced = Some(groups.clone());
        Some(groups)
    }

    fn current(&self) -> Groups {
        match (self.pods, self.complete) {
            (0, _) => Groups::NoPods,
            (_, false) => Groups::All,
            (_, true) => Groups::Joined(self.groups.keys().copied().collect()),
        }
    }
}

#[cfg(test)]
mod tests;
