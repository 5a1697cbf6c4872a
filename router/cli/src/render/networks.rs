//! The output of `weft route list` and `weft exit list`, and their lines in `weft status`.

use itertools::Itertools;
use weft_api::diagnosis::few;
use weft_api::networks::{ExitRow, GatewayState, NetworkRow, Summary};

use super::table::table;
use super::{clean, named};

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
        let details = [own, pod, row.detail.as_deref().map(clean)];
        [
            row.prefix.to_string(),
            named(&row.gateway.nickname, &row.gateway.peer),
            state_word(row.state).to_owned(),
            if row.masquerade { "masqueraded" } else { "kept" }.to_owned(),
            details.iter().flatten().join("; "),
        ]
    });
    table(["NETWORK", "GATEWAY", "STATE", "POD ADDRESSES", "DETAIL"], rows)
}

/// Renders `weft exit list`.
pub(crate) fn exits(rows: &[ExitRow]) -> String {
    if rows.is_empty() {
        return "there is no exit: see `weft exit add --help`\n".to_owned();
    }
    let rows = rows.iter().map(|row| {
        let mut labels = row.labels.iter().map(|(key, value)| clean(&format!("{key}={value}")));
        let mut nodes = row.nodes.iter().map(|it| {
            format!("{} ({})", named(&it.node.nickname, &it.node.peer), state_word(it.state))
        });
        [
            clean(&row.name),
            row.namespace.as_deref().map_or_else(|| "*".to_owned(), clean),
            labels.join(","),
            row.pods.to_string(),
            nodes.join(", "),
        ]
    });
    table(["EXIT", "NAMESPACE", "LABELS", ">PODS", "NODES"], rows)
}

/// Returns the lines for `weft status`.
pub(super) fn facts(
    Summary { own, others, exits }: &Summary,
) -> impl Iterator<Item = (&'static str, String)> {
    let here = (!own.is_empty()).then(|| format!("{} through this node", few(own)));
    let elsewhere = (*others > 0).then(|| format!("{others} through other nodes"));
    let routes = [here, elsewhere].into_iter().flatten().join("; ");
    let exits = clean(&few(exits));
    let lines = [("Routes", routes, "route"), ("Exits", exits, "exit")].into_iter();
    lines
        .filter(|(_, text, _)| !text.is_empty())
        .map(|(key, text, command)| (key, format!("{text} (weft {command} list)")))
}
