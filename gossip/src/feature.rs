//! Features: the changes of formats that nodes of an earlier release would misread. `docs/dev/formats.md` has the rules.

use std::fmt;

use bincode::{Decode, Encode};
use thiserror::Error;

/// A feature level. It stands for the feature with this number and all earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Level(pub u16);

impl Level {
    /// The level of a node that announces none.
    pub const FIRST: Self = Feature::BASE.level;
    /// The highest level that this software has.
    pub const LATEST: Self = Feature::ALL[Feature::ALL.len() - 1].level;

    /// Returns the last feature of this level, or `None` if a later release added it.
    pub fn feature(self) -> Option<Feature> {
        Feature::ALL.into_iter().find(|feature| feature.level == self)
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A change of messages, records or files that needs the support of every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The level that includes the feature.
    pub level: Level,
    /// The name in `weft status`.
    pub name: &'static str,
    /// The first release that has the feature.
    pub release: &'static str,
}

impl Feature {
    /// The formats of the first release.
    pub const BASE: Self = Self { level: Level(1), name: "base", release: "0.1.0" };
    /// Nodes skip fields that they do not know, and keep statements and permanent records that they do not know.
    /// Certificates have proofs and limits. The authority signs objects, and vouches for certificates.
    pub const EXTENSIONS: Self = Self { level: Level(2), name: "extensions", release: "0.2.0" };
    /// Grants of a single address have room of their own in each ledger.
    pub const MOVES: Self = Self { level: Level(3), name: "moves", release: "0.3.0" };
    /// Nodes follow announcements of networks, and exits. Certificates have networks.
    pub const NETWORKS: Self = Self { level: Level(4), name: "networks", release: "0.3.0" };
    /// Nodes enforce the ClusterNetworkPolicies among the shared objects.
    pub const TIERS: Self = Self { level: Level(5), name: "tiers", release: "0.4.0" };
    /// A token may admit several nodes. Nodes that support this level also answer small knocks.
    pub const FLEETS: Self = Self { level: Level(6), name: "fleets", release: "0.5.0" };

    /// All features, by level.
    pub const ALL: [Self; 6] =
        [Self::BASE, Self::EXTENSIONS, Self::MOVES, Self::NETWORKS, Self::TIERS, Self::FLEETS];
}

/// The feature levels of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Levels {
    /// The highest level that the node can and may use.
    pub supported: Level,
    /// The level that the node uses. It never decreases.
    pub used: Level,
}

impl Levels {
    /// Checks that a node with these levels may connect to a peer. Both come to the same result.
    ///
    /// # Errors
    /// One of them uses a level that the other lacks.
    pub fn check(self, peer: Self) -> Result<(), LevelMismatch> {
        if peer.supported < self.used {
            return Err(LevelMismatch::PeerLacks(self.used));
        }
        if self.supported < peer.used {
            return Err(LevelMismatch::ThisLacks(peer.used));
        }
        Ok(())
    }
}

/// The reason why two members cannot connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LevelMismatch {
    /// The peer lacks the level that this node uses.
    #[error("the mesh uses feature level {0}, which the peer lacks: {fix}", fix = fix(*.0, "there"))]
    PeerLacks(Level),
    /// This node lacks the level that the peer uses.
    #[error("the mesh uses feature level {0}, which this node lacks: {fix}", fix = fix(*.0, "here"))]
    ThisLacks(Level),
}

impl LevelMismatch {
    /// Returns the same mismatch as the peer sees it.
    #[must_use]
    pub fn reversed(self) -> Self {
        match self {
            Self::PeerLacks(level) => Self::ThisLacks(level),
            Self::ThisLacks(level) => Self::PeerLacks(level),
        }
    }
}

/// Returns the advice for a node that lacks the level. `place` names the node, for example "here" or "there".
pub(crate) fn fix(level: Level, place: &str) -> String {
    let release = level
        .feature()
        .map_or("a newer Weft".to_owned(), |feature| format!("Weft {} or later", feature.release));
    format!("run {release} {place}, without a lower --feature-level")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_consecutive() {
        assert!(Feature::ALL.iter().zip(1..).all(|(feature, level)| feature.level == Level(level)));
    }

    #[test]
    fn nodes_connect_unless_one_uses_what_the_other_lacks() {
        let levels = |supported, used| Levels { supported: Level(supported), used: Level(used) };
        for (one, other, result) in [
            (levels(2, 1), Levels::default(), Ok(())),
            (levels(3, 2), levels(2, 1), Ok(())),
            (levels(2, 2), Levels::default(), Err(LevelMismatch::PeerLacks(Level(2)))),
            (levels(2, 2), levels(3, 3), Err(LevelMismatch::ThisLacks(Level(3)))),
        ] {
            assert_eq!(one.check(other), result);
            assert_eq!(other.check(one), result.map_err(LevelMismatch::reversed));
        }
    }
}
