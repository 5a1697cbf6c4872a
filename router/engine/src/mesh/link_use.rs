//! The purpose of one link: whether it carries gossip, when Pods last used it, and how much it is needed.

use std::time::Duration;

use weft_gossip::Time;

/// A peer may change its mind about gossip this often at once. After that, its wishes take effect at this interval. Each
/// one changes the published links of this node, which all others must read.
const FREE_WISHES: u32 = 10;
const WISH_INTERVAL: Duration = Duration::from_secs(30);

/// The need for a link, from the greatest to the least. When there are too many links, the last ones give way first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// It connects one of its ends to the mesh.
    Required,
    /// Pods use it, or it leads to a neighbour in a LAN that has others too.
    Busy,
    /// Pods may still use it on a kernel path. They were last seen to do so this long ago.
    Recent(Duration),
    /// The peer has other neighbours.
    Replaceable,
    /// No Pod has used it for this time.
    Idle(Duration),
    /// No packets arrive on it. The choice of neighbours does not count a peer that has crashed, so its link must not
    /// displace those that work.
    Dead,
}

/// The use of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkUse {
    /// Whether this node wants to exchange gossip on the link, and whether the peer does.
    pub(super) ours: bool,
    theirs: bool,
    /// The importance of the link for the connectivity of the mesh.
    pub(super) role: Role,
    /// The latest wish of the peer. If it changes its mind all the time, it has no effect at once.
    pub(super) wish: bool,
    /// The number of effective wishes, and the time of the last one.
    wishes: u32,
    wished: Time,
    /// A number that grows with the traffic of Pods, and the time of its last change.
    pub(super) traffic: u64,
    pub(super) used: Time,
}

/// The importance of a link for the connectivity of the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The mesh needs it, until enough detours are known.
    Bridge { since: Time },
    /// There were enough detours, or the link was only opened for Pods.
    Redundant,
    /// It seemed redundant, but then its peer became unreachable. It is kept for a while in any case.
    Restored { until: Time },
}

impl LinkUse {
    /// Creates the state of a new link. `may_be_bridge` is false if it was opened only for Pods, or by the peer.
    pub(super) fn new(may_be_bridge: bool, now: Time) -> Self {
        Self {
            role: if may_be_bridge { Role::Bridge { since: now } } else { Role::Redundant },
            ours: false,
            theirs: false,
            wish: false,
            wishes: 0,
            wished: now,
            traffic: 0,
            used: now,
        }
    }

    /// Returns whether the latest wish of the peer takes effect now.
    pub(super) fn has_new_wish(&self, now: Time) -> bool {
        let may_change = self.wishes < FREE_WISHES || now.since(self.wished) >= WISH_INTERVAL;
        self.wish != self.theirs && may_change
    }

    pub(super) fn grant_wish(&mut self, now: Time) {
        (self.theirs, self.wished) = (self.wish, now);
        self.wishes = self.wishes.saturating_add(1);
    }

    /// Returns whether any packet of a Pod has used the link.
    pub(super) fn has_carried_packets(&self) -> bool {
        self.traffic > 0
    }

    /// Returns whether the link carries gossip.
    pub(crate) fn is_neighbour(&self) -> bool {
        self.ours || self.theirs
    }
}
