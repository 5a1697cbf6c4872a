//! The names by which operators refer to nodes.

use std::collections::BTreeSet;

use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::nodes::NamedNode;
use weft_crypto::PeerName;
use weft_gossip::Node;

/// Returns the node that `text` names. It can be a full name, a short name, a nickname, or the short name and
/// nickname as the tables show them.
pub fn resolve(node: &Node, text: &str) -> Result<PeerName, ErrorBody> {
    let by_key = |name: &PeerName| {
        name.to_string() == text || name.short() == text || node.label(*name) == text
    };
    // A node may call itself like the key of another one.
    let is_key = text.parse::<PeerName>().is_ok() || known_nodes(node).iter().any(by_key);
    let goes_by =
        |name: &PeerName| if is_key { by_key(name) } else { node.nickname(*name) == Some(text) };
    let mut found: Vec<PeerName> = known_nodes(node).into_iter().filter(goes_by).collect();
    // A host keeps its nickname when it gets a new identity.
    if found.iter().any(|name| !node.ipam().is_gone(*name)) {
        found.retain(|name| !node.ipam().is_gone(*name));
    }
    match found.as_slice() {
        [] => Err(ErrorBody {
            code: ErrorCode::NotFound,
            message: format!(
                "unknown node \"{}\": `weft status peers` and `weft status ipam` list all nodes",
                text.escape_debug()
            ),
        }),
        [name] => Ok(*name),
        several => {
            let titles: Vec<String> = several.iter().map(|name| node.label(*name)).collect();
            Err(ErrorBody {
                code: ErrorCode::Conflict,
                message: format!(
                    "\"{}\" may mean {}: use the first ten digits of the full name",
                    text.escape_debug(),
                    titles.join(" or ")
                ),
            })
        }
    }
}

/// Returns a node's full name and nickname.
pub(super) fn named(node: &Node, name: PeerName) -> NamedNode {
    NamedNode {
        peer: name.to_string(),
        nickname: node.nickname(name).unwrap_or_default().to_owned(),
    }
}

/// Returns all known nodes: members, owners, removed nodes, and nodes whose acknowledgements a removal needs.
pub(super) fn known_nodes(node: &Node) -> BTreeSet<PeerName> {
    let members = node.members().into_iter().map(|member| member.name);
    let owners = node.owners().into_iter().map(|owner| owner.name);
    let mut known: BTreeSet<PeerName> = members.chain(owners).collect();
    for removal in node.removals() {
        known.insert(removal.name);
        known.extend(removal.waits_for.into_iter().flatten());
    }
    known
}
