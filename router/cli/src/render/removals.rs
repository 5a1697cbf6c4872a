//! Nodes that were removed from the ring or are being removed.

use itertools::Itertools;
use weft_api::status::Removal;
use weft_api::utc::utc;

use super::{name, names};

/// Renders the output of `weft member remove` and the end of `weft status ipam`: one line per removal,
/// sorted by nickname.
pub(crate) fn removals(removals: &[Removal]) -> String {
    let sorted =
        removals.iter().sorted_by_key(|removal| (&removal.node.nickname, &removal.node.peer));
    sorted.map(|removal| format!("{}\n", sentence(removal))).collect()
}

/// Describes a removal in one line: `c1b2c3d4e5(h3) was removed, requested on a1b2c3d4e5(h1) at
/// 2026-08-06 18:55:38 UTC`.
pub(super) fn sentence(removal: &Removal) -> String {
    let how = match (removal.complete, removal.forced) {
        (true, true) => "was removed by force",
        (true, false) => "was removed",
        (false, true) => "is being removed by force",
        (false, false) => "is being removed",
    };
    let node = name(&removal.node.peer, &removal.node.nickname);
    let by = name(&removal.by.peer, &removal.by.nickname);
    let mut line = format!("{node} {how}, requested on {by} at {}", utc(removal.at));
    if !removal.complete {
        let waits_for = &removal.waits_for;
        let names = if waits_for.is_empty() { "the other nodes".into() } else { names(waits_for) };
        line.push_str(&format!(", waiting for acknowledgements from {names}"));
    }
    line
}

#[cfg(test)]
pub(super) mod tests {
    use weft_api::nodes::NamedNode;

    use super::super::example::{H1, H2, H3};
    use super::*;

    fn node(peer: &str, nickname: &str) -> NamedNode {
        NamedNode { peer: peer.into(), nickname: nickname.into() }
    }

    pub(in crate::render) fn pending() -> Removal {
        Removal {
            node: node(H3, "h3"),
            by: node(H1, "h1"),
            at: 1_786_042_538,
            forced: false,
            complete: false,
            waits_for: vec![node(H2, "h2")],
        }
    }

    #[test]
    fn removals_are_described_with_their_progress() {
        let forced = Removal {
            node: node(H2, "h2"),
            forced: true,
            complete: true,
            waits_for: Vec::new(),
            ..pending()
        };
        let expected = "\
b1b2c3d4e5(h2) was removed by force, requested on a1b2c3d4e5(h1) at 2026-08-06 18:55:38 UTC
c1b2c3d4e5(h3) is being removed, requested on a1b2c3d4e5(h1) at 2026-08-06 18:55:38 UTC, waiting for acknowledgements from b1b2c3d4e5(h2)
";
        assert_eq!(removals(&[pending(), forced]), expected);
        let alone = Removal { waits_for: Vec::new(), ..pending() };
        assert!(
            removals(&[alone]).ends_with("waiting for acknowledgements from the other nodes\n")
        );
    }
}
