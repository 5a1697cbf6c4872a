//! The output of `weft route list` and `weft exit list`, and their lines in `weft status`.

use itertools::Itertools;
use weft_api::diagnosis::few;
use weft_api::networks::{ExitRow, GatewayState, Health, NetworkRow, Summary};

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

fn evidence(health: &Health) -> Option<String> {
    let prefix = if health.failing { "failing: " } else { "" };
    health.evidence.as_deref().map(|text| format!("{prefix}{}", clean(text)))
}

/// Renders `weft route list`.
pub(crate) fn networks(rows: &[NetworkRow]) -> String {
    if rows.is_empty() {
        return "no node announces a network: see `weft route add --help`\n".to_owned();
    }
    let rows = rows.iter().map(|row| {
        let own = (row.network != row.prefix).then(|| format!("is {} at its site", row.network));
        let pod = row.pod.map(|pod| format!("at the Pod {pod}"));
        let priority = row.priority.map(|priority| format!("priority {priority}"));
        let metered = row.metered.then(|| "metered".to_owned());
        let details =
            [evidence(&row.health), priority, metered, own, pod, row.detail.as_deref().map(clean)];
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
    let details: String = rows.iter().flat_map(exit_details).collect();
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
    table(["EXIT", "NAMESPACE", "LABELS", ">PODS", "NODES"], rows) + &details
}

/// Returns the lines with the options of an exit, and with the evidence of its nodes.
fn exit_details(row: &ExitRow) -> impl Iterator<Item = String> {
    let also_to =
        (!row.also_to.is_empty()).then(|| format!("also to {}", row.also_to.iter().join(", ")));
    let dns = row.local_dns.then(|| "the Pods' own hosts resolve names".to_owned());
    let nodes = row.nodes.iter().flat_map(|it| {
        let node = named(&it.node.nickname, &it.node.peer);
        it.health.iter().filter_map(move |(family, health)| {
            Some(format!("{node}, {}: {}", clean(family), evidence(health)?))
        })
    });
    also_to
        .into_iter()
        .chain(dns)
        .chain(nodes)
        .map(|line| format!("{}: {line}\n", clean(&row.name)))
}

/// Returns the lines for `weft status`.
pub(super) fn facts(
    Summary { own, others, exits, failing }: &Summary,
) -> impl Iterator<Item = (&'static str, String)> {
    let here = (!own.is_empty()).then(|| format!("{} through this node", few(own)));
    let elsewhere = (*others > 0).then(|| format!("{others} through other nodes"));
    let failing = (*failing > 0).then(|| format!("{failing} failing"));
    let routes = [here, elsewhere, failing].into_iter().flatten().join("; ");
    let exits = clean(&few(exits));
    let lines = [("Routes", routes, "route"), ("Exits", exits, "exit")].into_iter();
    lines
        .filter(|(_, text, _)| !text.is_empty())
        .map(|(key, text, command)| (key, format!("{text} (weft {command} list)")))
}
