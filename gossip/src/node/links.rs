//! Decides when this node publishes its links.

use std::{collections::BTreeMap, time::Duration};

use weft_crypto::PeerName;

use crate::{
    LinkView, Time,
    limits::{
        CALM_TIME, FEW_LINKS, LARGE_MESH, LOST_LINK_DELAY, NEW_LINK_DELAY, RESTLESS_LINK_DELAY,
    },
};

/// The links that this node has published. Invariant: a scheduled publication is never postponed, so each change is
/// published within its own delay.
#[derive(Debug)]
pub(super) struct PublishedLinks {
    /// The peers to which this node has published a working link, and since when.
    working: BTreeMap<PeerName, Time>,
    /// The time of the last publication.
    published_at: Time,
    due: Option<Time>,
}

impl PublishedLinks {
    pub(super) fn new(now: Time) -> Self {
        Self { working: BTreeMap::new(), published_at: now, due: None }
    }

    /// Returns the time since which the link to `peer` has been published as working.
    pub(super) fn working_since(&self, peer: PeerName) -> Option<Time> {
        self.working.get(&peer).copied()
    }

    /// Returns the delay before a new link is published in a mesh of that size. A node joins the mesh with its first link,
    /// so that waits only for a moment.
    pub(super) fn delay(&self, members: usize, now: Time) -> Duration {
        if self.working.is_empty() {
            return LOST_LINK_DELAY;
        }
        let is_calm = now.since(self.published_at) > CALM_TIME;
        let delay = if is_calm || self.working.len() < FEW_LINKS {
            NEW_LINK_DELAY
        } else {
            RESTLESS_LINK_DELAY
        };
        delay * u32::try_from(members).unwrap_or(u32::MAX).min(LARGE_MESH)
    }

    /// Schedules a publication at `due` or earlier.
    pub(super) fn schedule(&mut self, due: Time) {
        self.due = Some(self.due.map_or(due, |other| other.min(due)));
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due
    }

    /// Records a publication.
    pub(super) fn published(&mut self, links: &[LinkView], now: Time) {
        let working = links.iter().filter(|link| link.state.is_established());
        let since = |peer| self.working_since(peer).unwrap_or(now);
        let working = working.map(|link| (link.peer, since(link.peer))).collect();
        *self = Self { working, published_at: now, due: None };
    }
}
