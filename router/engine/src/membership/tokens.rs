//! Join tokens as operators see them, and the members that can redeem reusable ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use weft_api::members::{Reuse, Sponsor, Token};
use weft_crypto::{PeerName, Terms};
use weft_gossip::{Node, ReusableToken};

/// Describes an unused token for one node. Returns `None` if the terms are not those of a token.
pub fn describe_token(terms: &Terms) -> Option<Token> {
    let Terms { key, rights, sponsor, .. } = terms.clone();
    Some(Token {
        id: key.to_string(),
        expires: sponsor?.1,
        used_by: None,
        nickname: Some(rights.nickname).filter(|it| !it.is_empty()),
        policies: rights.policies,
        namespaces: rights.namespaces.map(Vec::from_iter),
        outside_sources: rights.outside_sources,
        networks: Vec::from_iter(rights.networks),
        reusable: None,
    })
}

/// Returns the members that count towards the limit of a token. One that has left still does, because it needs no operator
/// for that.
pub fn token_members(node: &Node, key: PeerName) -> BTreeSet<PeerName> {
    let members = node.joins().filter(|(_, join)| join.token == key).map(|(name, _)| name);
    members.filter(|name| !node.ipam().is_removed(*name)).collect()
}

/// Describes all reusable tokens.
pub fn reusable_tokens(node: &Node) -> Vec<Token> {
    let describe = |(key, token): (&PeerName, &ReusableToken)| {
        let sponsors = token.permits().filter_map(|permit| permit.terms().sponsor);
        let reuse = Reuse {
            nodes: token_members(node, *key).len(),
            max_nodes: token.max_nodes(),
            sponsors: sponsors.map(|(name, _)| name.to_string()).collect(),
            cancelled: node.trust().is_cancelled(*key),
        };
        Some(Token { reusable: Some(reuse), ..describe_token(token.terms())? })
    };
    node.trust().reusable_tokens().iter().filter_map(describe).collect()
}

/// Returns the reachable members that have an address. Those that most others have dialled come first.
pub(super) fn sponsors(node: &Node) -> Vec<Sponsor> {
    let topology = node.topology();
    let fleets =
        node.joins().filter(|(_, it)| node.trust().reusable_tokens().contains_key(&it.token));
    let passing: BTreeSet<_> =
        fleets.map(|(name, _)| name).chain(node.ephemeral_peers().map(|(name, _)| name)).collect();
    let listeners: BTreeMap<_, _> = node.listeners().collect();
    let mut all: Vec<_> = topology.reachable().filter(|it| !node.ipam().is_gone(*it)).collect();
    all.sort_by_cached_key(|it| {
        Reverse(topology.links_of(*it).iter().filter(|link| !link.outbound).count())
    });
    let describe = |peer: PeerName| {
        let seen = topology.addresses_of(peer);
        let untranslated = seen.iter().find(|it| node.announced_addresses(peer).contains(it));
        let open = node.named_addresses(peer).first().or(untranslated).copied();
        let urls = listeners.get(&peer).and_then(|urls| urls.first()).cloned();
        let suitable = (open.is_some() || urls.is_some())
            && !passing.contains(&peer)
            && !node.is_metered(peer);
        let addresses: Vec<_> =
            open.or(seen.first().copied()).iter().map(ToString::to_string).chain(urls).collect();
        (!addresses.is_empty()).then(|| Sponsor { peer: peer.to_string(), addresses, suitable })
    };
    all.into_iter().filter_map(describe).collect()
}
