//! The output of `weft route list` and `weft exit list`, and their lines in `weft status`.

use weft_api::networks::{ExitRow, GatewayState, NetworkRow, Summary};

use super::table::Table;
use super::{clean, named};

/// The maximum number of names in a line of `weft status`.
const MAX_NAMED: usize = 4;

/// Returns the word for a state.
pub(crate) fn state_word(state: GatewayState) -> &'static str {
    match state {
        GatewayState::Active => "active",
        GatewayState::Standby => "standby",
        GatewayState::Unreachable => "unreachable",
        GatewayState::Down => "network down",
        GatewayState::Ignored => "ignored",
        GatewayState::Unknown => "unknown",
    }
}

/// Renders `weft route list`.
pub(crate) fn networks(rows: &[NetworkRow]) -> String {
    if rows.is_empty() {
        return "no node announces a network: see `weft route add --help`\n".to_owned();
    }
    let rows = rows.iter().map(|row| {
        let own = (row.network != row.prefix).then(|| format!("is {} at its site", row.network));
        let pod = row.pod.map(|pod| format!("at the Pod {pod}"));
        let details: Vec<_> =
            [own, pod, row.detail.as_deref().map(clean)].into_iter().flatten().collect();
        [
            row.prefix.to_string(),
            named(&row.gateway.nickname, &row.gateway.peer),
            state_word(row.state).to_owned(),
            if row.masquerade { "masqueraded" } else { "kept" }.to_owned(),
            details.join("; "),
        ]
    });
    Table {
        headings: ["NETWORK", "GATEWAY", "STATE", "POD ADDRESSES", "DETAIL"],
        rows: rows.collect(),
    }
    .to_string()
}

/// Renders `weft exit list`.
pub(crate) fn exits(rows: &[ExitRow]) -> String {
    if rows.is_empty() {
        return "there is no exit: see `weft exit add --help`\n".to_owned();
    }
    let rows = rows.iter().map(|row| {
        let labels: Vec<_> =
            row.labels.iter().map(|(key, value)| clean(&format!("{key}={value}"))).collect();
        let nodes = row.nodes.iter().map(|it| {
            format!("{} ({})", named(&it.node.nickname, &it.node.peer), state_word(it.state))
        });
        [
            clean(&row.name),
            row.namespace.as_deref().map_or_else(|| "*".to_owned(), clean),
            labels.join(","),
            row.pods.to_string(),
            nodes.collect::<Vec<_>>().join(", "),
        ]
    });
    Table { headings: ["EXIT", "NAMESPACE", "LABELS", ">PODS", "NODES"], rows: rows.collect() }
        .to_string()
}

/// Returns the lines for `weft status`.
pub(super) fn facts(
    Summary { own, others, exits }: &Summary,
) -> impl Iterator<Item = (&'static str, String)> {
    let listed = |names: Vec<String>| {
        let more = names.len().saturating_sub(MAX_NAMED);
        let shown = names.into_iter().take(MAX_NAMED).collect::<Vec<_>>().join(", ");
        if more > 0 { format!("{shown} and {more} more") } else { shown }
    };
    let here = (!own.is_empty()).then(|| {
        format!("{} through this node", listed(own.iter().map(ToString::to_string).collect()))
    });
    let elsewhere = (*others > 0).then(|| format!("{others} through other nodes"));
    let routes = [here, elsewhere].into_iter().flatten().collect::<Vec<_>>().join("; ");
    let exits = listed(exits.iter().map(|name| clean(name)).collect());
    let lines = [("Routes", routes, "route"), ("Exits", exits, "exit")].into_iter();
    lines
        .filter(|(_, text, _)| !text.is_empty())
        .map(|(key, text, command)| (key, format!("{text} (weft {command} list)")))
}
