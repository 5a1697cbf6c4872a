//! The lines of `weft status` about versions, features and rollback.

use itertools::Itertools;
use weft_api::diagnosis::few;
use weft_api::upgrade::{FeatureStatus, Upgrade, VersionCount};

use super::{clean, named};

/// Returns the lines: a key and its value.
pub(super) fn facts(upgrade: &Upgrade) -> Vec<(&'static str, String)> {
    let count = |VersionCount { version, nodes }: &VersionCount| {
        let version = if version.is_empty() { "unknown".to_owned() } else { clean(version) };
        format!("{version} on {nodes} {}", if *nodes == 1 { "node" } else { "nodes" })
    };
    let versions = upgrade.versions.iter().map(count).join(", ");
    let rollback = match &upgrade.rollback_to {
        Some(release) => format!("rollback possible down to {}", clean(release)),
        None => "no rollback possible".to_owned(),
    };
    let level = upgrade.feature_level;
    let line = format!("{versions}; feature level {level}, {rollback}");
    let waiting = upgrade.features.iter().filter(|it| !it.in_use && !it.held_back_by.is_empty());
    let waiting = waiting.map(|it| ("Feature", held_back(it)));
    let pending = upgrade.pending.iter().map(|text| ("Members", clean(text)));
    [("Versions", line)].into_iter().chain(waiting).chain(pending).collect()
}

fn held_back(feature: &FeatureStatus) -> String {
    let names = feature.held_back_by.iter().map(|node| named(&node.nickname, &node.peer));
    let names = few(names.sorted());
    let (name, release) = (clean(&feature.name), clean(&feature.release));
    format!("{name} (level {}, Weft {release}) is held back by {names}", feature.level)
}

#[cfg(test)]
mod tests {

    use weft_api::nodes::NamedNode;

    use super::*;

    #[test]
    fn mixed_mesh_names_the_nodes_that_hold_a_feature_back() {
        let node = |n| NamedNode { peer: String::new(), nickname: format!("h{n}") };
        let count = |version: &str, nodes| VersionCount { version: version.into(), nodes };
        let mut upgrade = Upgrade {
            pending: None,
            versions: vec![count("0.1.0", 7), count("0.2.0", 1)],
            feature_level: 1,
            features: vec![FeatureStatus {
                name: "extensions".into(),
                level: 2,
                release: "0.2.0".into(),
                in_use: false,
                held_back_by: (2..9).rev().map(node).collect(),
            }],
            rollback_to: Some("0.1.0".into()),
        };
        let versions =
            "0.1.0 on 7 nodes, 0.2.0 on 1 node; feature level 1, rollback possible down to 0.1.0";
        let feature =
            "extensions (level 2, Weft 0.2.0) is held back by h2, h3, h4, h5, h6 and 2 more";
        assert_eq!(facts(&upgrade), [("Versions", versions.into()), ("Feature", feature.into())]);

        upgrade.versions = vec![count("0.2.0", 8)];
        upgrade.features.clear();
        (upgrade.feature_level, upgrade.rollback_to) = (2, None);
        let versions = "0.2.0 on 8 nodes; feature level 2, no rollback possible";
        assert_eq!(facts(&upgrade), [("Versions", versions.into())]);
    }
}
