//! Describes the versions and features of the mesh for `weft status`.

use std::collections::BTreeMap;

use weft_api::upgrade::{FeatureStatus, Upgrade, VersionCount};
use weft_gossip::{Feature, Member, Node};

use super::naming::named;

/// Returns the state of upgrades, as this node sees it.
pub(super) fn describe(node: &Node, members: &[Member]) -> Upgrade {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        *counts.entry(&member.version).or_default() += 1;
    }
    let count = |(version, nodes): (&str, usize)| VersionCount { version: version.into(), nodes };
    let names = |nodes: Vec<_>| nodes.into_iter().map(|it| named(node, it)).collect();
    let status = |feature: Feature| FeatureStatus {
        name: feature.name.to_owned(),
        level: feature.level.0,
        release: feature.release.to_owned(),
        in_use: node.uses(feature.level),
        held_back_by: names(node.seen_to_hold_back(feature.level)),
    };
    // A node that is rolled back must also be able to connect to the others.
    let level = node.mesh_level();
    let oldest = level.feature().map(|feature| feature.release);
    Upgrade {
        versions: counts.into_iter().map(count).collect(),
        feature_level: level.0,
        pending: node.pending_rules(),
        features: Feature::ALL.into_iter().map(status).collect(),
        rollback_to: oldest.filter(|oldest| *oldest != env!("CARGO_PKG_VERSION")).map(Into::into),
    }
}
