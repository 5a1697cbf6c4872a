//! Tells the operator what a reset keeps, and what it cannot keep.

use ipnet::IpNet;
use weft_api::diagnosis::few;
use weft_gossip::{Node, ObjectView, Time};

use super::statements::describe_rights;
use crate::SavedNetworks;
use crate::naming::join;

/// Returns the lines that the reset of a node with these ranges prints.
pub fn reset_notes(
    node: &Node,
    ranges: &[IpNet],
    networks: &SavedNetworks,
    now: Time,
) -> Vec<String> {
    let mut notes = Vec::new();
    let mut note = |text: &str, list: String| {
        notes.extend((!list.is_empty()).then(|| format!("{text}: {list}")))
    };
    let kept = node.objects(now).map(|object| object.key.to_string());
    note(
        "policies and exits are kept, unless this host joins a mesh that exists already",
        few(kept),
    );
    let bound = node.objects(now).filter(|object| names_addresses(object, ranges));
    note("if the range changes, adapt the addresses in", join(bound.map(|object| object.key)));
    note(
        "these routes are not kept, so add them again",
        join(networks.routes.iter().map(|route| route.network)),
    );
    if node.trust().is_locked() {
        notes.push("if all nodes are reset, the lock and all rights end: lock the new mesh, and set them again".to_owned());
        for member in node.members().iter().filter(|member| !node.ipam().is_gone(member.name)) {
            let rights = node.rights_of(member.name).map(describe_rights).unwrap_or_default();
            let label = node.label(member.name);
            notes.extend((!rights.is_empty()).then(|| format!("  {label}: {rights}")));
        }
    }
    notes
}

/// Returns whether the JSON of an object has a prefix that overlaps the ranges, other than that of all addresses.
fn names_addresses(object: &ObjectView, ranges: &[IpNet]) -> bool {
    let overlaps = |prefix: IpNet| {
        ranges.iter().any(|range| range.contains(&prefix) || prefix.contains(range))
    };
    let texts = str::from_utf8(&object.body).unwrap_or_default().split('"');
    texts
        .filter_map(|text| text.parse::<IpNet>().ok())
        .any(|prefix| prefix.prefix_len() > 0 && overlaps(prefix))
}
