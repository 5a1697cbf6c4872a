//! The names by which operators refer to nodes and Pods.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::dns::NAME_LABEL;
use weft_api::error::ErrorBody;
use weft_api::nodes::NamedNode;
use weft_crypto::PeerName;
use weft_gossip::Node;

use crate::errors::{conflict, not_found};

/// Returns the node that `text` names. It can be a full name, a short name, a nickname, or the short name and
/// nickname as the tables show them.
pub fn resolve(node: &Node, text: &str) -> Result<PeerName, ErrorBody> {
    let by_key = |name: &PeerName| {
        name.to_string() == text || name.short() == text || node.label(*name) == text
    };
    // A node's nickname may be equal to the name of another node.
    let is_key = text.parse::<PeerName>().is_ok() || known_nodes(node).iter().any(by_key);
    let goes_by =
        |name: &PeerName| if is_key { by_key(name) } else { node.nickname(*name) == Some(text) };
    let mut found: Vec<PeerName> = known_nodes(node).into_iter().filter(goes_by).collect();
    // A host keeps its nickname when it gets a new identity.
    if found.iter().any(|name| !node.ipam().is_gone(*name)) {
        found.retain(|name| !node.ipam().is_gone(*name));
    }
    match found.as_slice() {
        [] => Err(not_found(format!(
            "unknown node \"{}\": `weft status nodes` and `weft status ipam` list all nodes",
            text.escape_debug()
        ))),
        [name] => Ok(*name),
        several => {
            let titles: Vec<String> = several.iter().map(|name| node.label(*name)).collect();
            let (text, titles) = (text.escape_debug(), titles.join(" or "));
            Err(conflict(format!(
                "\"{text}\" may mean {titles}: use the first ten digits of the full name"
            )))
        }
    }
}

/// Returns a complete list for a message: `a, b, c`.
pub(crate) fn join(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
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

/// Returns the Pod that `text` names: as `NAMESPACE/NAME`, or without the namespace if that is unique. NAME is the Pod's own, or
/// else one that it was given, such as its service. Each of `pods` has its namespace, its name and the keys of its labels.
pub(crate) fn find_pod<'a, T>(
    text: &str,
    pods: impl Iterator<Item = (&'a str, &'a str, impl IntoIterator<Item = impl AsRef<str>>, T)>,
) -> Result<Option<T>, ErrorBody> {
    const MAX_LISTED: usize = 8;
    let (mut by_own, mut by_given) = (BTreeMap::new(), BTreeMap::new());
    for (namespace, name, labels, pod) in pods {
        // The name of a Pod of `weft attach` can be a path.
        let short =
            text.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text);
        let is_given =
            |given: &str| given == short || given.rsplit_once('.') == Some((short, namespace));
        if name == short {
            by_own.entry((namespace, name)).or_insert(pod);
        } else if labels
            .into_iter()
            .any(|label| label.as_ref().strip_prefix(NAME_LABEL).is_some_and(is_given))
        {
            by_given.entry((namespace, name)).or_insert(pod);
        }
    }
    let found = if by_own.is_empty() { by_given } else { by_own };
    if found.len() < 2 {
        return Ok(found.into_values().next());
    }
    let names =
        found.keys().take(MAX_LISTED).map(|(namespace, name)| format!("{namespace}/{name}"));
    let names = names.collect::<Vec<_>>().join(" or ");
    Err(conflict(format!("\"{}\" may mean {names}: use one of these", text.escape_debug())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_name_means_the_only_pod_that_has_it() {
        let pods = [
            ("shop", "shop-db-1", "db.shop"),
            ("wiki", "wiki-db-1", "db.wiki"),
            ("shop", "shop-proxy-1", "proxy.shop"),
            ("default", "cache", "proxy-1"),
            ("default", "cache", "second-interface"),
            ("default", "/run/netns/a", "cache"),
        ];
        let find = |text| {
            let pods = pods.iter().map(|(namespace, name, given)| {
                (*namespace, *name, [format!("{NAME_LABEL}{given}")], *name)
            });
            find_pod(text, pods).map_err(|error| error.message)
        };
        for (text, found) in [
            ("shop/shop-db-1", Some("shop-db-1")),
            ("wiki-db-1", Some("wiki-db-1")),
            ("wiki/db", Some("wiki-db-1")),
            ("db.shop", Some("shop-db-1")),
            ("proxy", Some("shop-proxy-1")),
            ("cache", Some("cache")),
            ("default//run/netns/a", Some("/run/netns/a")),
            ("wiki/proxy", None),
            ("", None),
        ] {
            assert_eq!(find(text), Ok(found), "{text}");
        }
        assert_eq!(
            find("db").unwrap_err(),
            "\"db\" may mean shop/shop-db-1 or wiki/wiki-db-1: use one of these"
        );
    }
}
