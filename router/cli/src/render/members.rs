//! The members with their rights, and the objects that stay in force after a change of the membership.

use itertools::Itertools;
use weft_api::members::{KeptObject, Member, Token};
use weft_api::nodes::NamedNode;
use weft_api::utc::utc;

use super::table::table;
use super::{clean, name};

/// Renders `weft member list`. `all` has the nicknames of the sponsors.
pub(crate) fn members(members: &[Member], all: &[Member]) -> String {
    let sponsor = |peer: &String| {
        name(peer, all.iter().find(|it| it.peer == *peer).map_or("", |it| &it.nickname))
    };
    let rows = members.iter().map(|member| {
        [
            name(&member.peer, &member.nickname),
            if member.gone { "left or removed" } else { "" }.to_owned(),
            switch(member.policies),
            namespaces(member.namespaces.as_deref()),
            switch(member.outside_sources),
            if member.fixed_nickname { "fixed" } else { "any" }.to_owned(),
            member.sponsor.as_ref().map(sponsor).unwrap_or_default(),
            member.networks.iter().join(","),
            member.token.as_ref().map(|id| name(id, "")).unwrap_or_default(),
        ]
    });
    let headings = [
        "NODE",
        "STATE",
        "POLICIES",
        "NAMESPACES",
        "OUTSIDE SOURCES",
        "NICKNAME",
        "TOKEN OF",
        "NETWORKS",
        "TOKEN",
    ];
    table(headings, rows)
}

/// Renders `weft token list`.
pub(crate) fn tokens(tokens: &[Token]) -> String {
    if tokens.is_empty() {
        return "this node has no valid tokens\n".to_owned();
    }
    let rows = tokens.iter().map(|token| {
        [
            name(&token.id, ""),
            utc(token.expires),
            match (&token.reusable, &token.used_by) {
                (Some(it), _) if it.cancelled => format!("cancelled, used by {}", it.nodes),
                (Some(it), _) => format!("reusable, used by {} of {}", it.nodes, it.max_nodes),
                (None, Some(node)) => format!("used by {}", name(node, "")),
                (None, None) => "unused".to_owned(),
            },
            token.nickname.as_deref().map(clean).unwrap_or_default(),
            switch(token.policies),
            namespaces(token.namespaces.as_deref()),
            switch(token.outside_sources),
            token.networks.iter().join(","),
        ]
    });
    let headings = [
        "ID",
        "EXPIRES",
        "STATE",
        "NICKNAME",
        "POLICIES",
        "NAMESPACES",
        "OUTSIDE SOURCES",
        "NETWORKS",
    ];
    table(headings, rows)
}

fn switch(is_on: bool) -> String {
    if is_on { "on" } else { "off" }.to_owned()
}

fn namespaces(names: Option<&[String]>) -> String {
    names.map_or("*".to_owned(), |names| clean(&names.join(",")))
}

/// Renders the versions of objects that a node wrote last, the latest first. Returns nothing if there are none.
pub(crate) fn kept_objects(objects: &[KeptObject]) -> String {
    if objects.is_empty() {
        return String::new();
    }
    let objects = objects.iter().sorted_by_key(|object| std::cmp::Reverse(object.written_ms));
    let rows = objects.map(|KeptObject { id, written_ms, deleted }| {
        let change = if *deleted { "deleted" } else { "applied" }.to_owned();
        [clean(&id.kind), clean(&id.full_name()), change, utc(written_ms / 1000)]
    });
    let table = table(["KIND", "NAME", "CHANGE", "TIME"], rows);
    format!(
        "\nThese changes were made there, and stay in force. Review them with `weft policy get`:\n{table}"
    )
}

/// Returns the names of nodes, separated by commas.
pub(crate) fn names(nodes: &[NamedNode]) -> String {
    nodes.iter().map(|node| name(&node.peer, &node.nickname)).join(", ")
}
