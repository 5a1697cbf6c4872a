//! The members with their rights, and what a change of the membership leaves in force.

use weft_api::members::{KeptObject, Member};
use weft_api::nodes::NamedNode;
use weft_api::utc::utc;

use super::table::Table;
use super::{clean, name};

/// Renders `weft member list`. `all` has the nicknames of the sponsors.
pub(crate) fn members(members: &[Member], all: &[Member]) -> String {
    let switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
    let sponsor = |peer: &String| {
        name(peer, all.iter().find(|it| it.peer == *peer).map_or("", |it| &it.nickname))
    };
    let rows = members.iter().map(|member| {
        [
            name(&member.peer, &member.nickname),
            switch(member.policies),
            member.namespaces.as_ref().map_or("*".to_owned(), |names| clean(&names.join(","))),
            switch(member.outside_sources),
            if member.fixed_nickname { "fixed" } else { "any" }.to_owned(),
            member.sponsor.as_ref().map(sponsor).unwrap_or_default(),
            member.networks.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
        ]
    });
    let headings =
        ["NODE", "POLICIES", "NAMESPACES", "OUTSIDE SOURCES", "NICKNAME", "TOKEN OF", "NETWORKS"];
    Table { headings, rows: rows.collect() }.to_string()
}

/// Renders the versions of objects that a node wrote last, the latest first. Returns nothing if there are none.
pub(crate) fn kept_objects(objects: &[KeptObject]) -> String {
    if objects.is_empty() {
        return String::new();
    }
    let mut objects: Vec<_> = objects.iter().collect();
    objects.sort_by_key(|object| std::cmp::Reverse(object.written_ms));
    let rows = objects.into_iter().map(|KeptObject { id, written_ms, deleted }| {
        let namespace = id.namespace.as_ref().map(|it| format!("{it}/")).unwrap_or_default();
        let change = if *deleted { "deleted" } else { "applied" }.to_owned();
        [clean(&id.kind), clean(&format!("{namespace}{}", id.name)), change, utc(written_ms / 1000)]
    });
    let table = Table { headings: ["KIND", "NAME", "CHANGE", "TIME"], rows: rows.collect() };
    format!(
        "\nThese changes were made there, and stay in force. Review them with `weft policy get`:\n{table}"
    )
}

/// Returns the names of nodes, separated by commas.
pub(crate) fn names(nodes: &[NamedNode]) -> String {
    nodes.iter().map(|node| name(&node.peer, &node.nickname)).collect::<Vec<_>>().join(", ")
}
