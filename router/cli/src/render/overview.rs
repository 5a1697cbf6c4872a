//! `weft status`: what needs attention first, then the mesh on a few lines.

use std::time::Duration;

use itertools::Itertools;
use weft_api::nodes::{NodeState, NodeStatus};
use weft_api::states::Carrier;
use weft_api::status::{KubernetesState, Policy, Router, Status};

use super::problems::{problems, sorted};
use super::removals::sentence;
use super::table::{grouped, millis, rounded, table};
use super::{clean, named, node_label, short, upgrade};

/// The maximum number of nodes that the overview lists.
const MAX_ROWS: usize = 12;

/// Renders `weft status`. Lines that begin with `!` need attention.
pub(crate) fn overview(status: &Status, nodes: &[NodeStatus]) -> String {
    let (own, others): (Vec<_>, Vec<_>) =
        sorted(nodes).partition(|node| node.state == NodeState::Own);
    let problems = problems(status, nodes);
    let up = own.first().and_then(|node| node.since_s).map(Duration::from_secs);
    let count = match problems.len() {
        0 if nodes.iter().any(is_unreported) => "no problems known".to_owned(),
        0 => "no problems".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    let Router { name, nickname, .. } = &status.router;
    let head = [
        Some(format!("{} ({})", named(nickname, name), short(name))),
        Some(format!("weft {}", clean(&status.version))),
        up.map(|up| format!("up {}", rounded(up))),
        Some(if status.ready { "ready".to_owned() } else { "NOT READY".to_owned() }),
        Some(count),
    ];
    let mut text = head.into_iter().flatten().join("   ");
    text.push('\n');
    if !problems.is_empty() {
        text.push('\n');
        problems.iter().for_each(|problem| text.push_str(&format!("! {problem}\n")));
    }
    text.push('\n');
    for (key, value) in facts(status, nodes) {
        text.push_str(&format!("{key:<11} {value}\n"));
    }
    for note in &status.notes {
        text.push_str(&format!("{:<11} {}\n", "Dropped", clean(&note.to_string())));
    }
    if !others.is_empty() {
        text.push_str(&format!("\n{}", shortened(&others)));
    }
    text
}

/// Renders `weft status nodes`.
pub(crate) fn nodes(nodes: &[NodeStatus]) -> String {
    let rows = sorted(nodes).map(|node| row(node, nodes, true));
    table(HEADINGS, rows)
}

const HEADINGS: [&str; 8] =
    ["NODE", "STATE", "PATH", ">RTT", ">ADDRESSES", ">SINCE", "VERSION", "DETAIL"];

/// Returns the cells of a node. Without `full`, the overview shows some of them elsewhere.
pub(crate) fn row(node: &NodeStatus, all: &[NodeStatus], full: bool) -> [String; 8] {
    let state = match (node.state, &node.health) {
        (_, Some(health)) if !health.ready => "NOT READY",
        (NodeState::Own, _) => "this node",
        (NodeState::Reachable, Some(health)) if health.is_good() => "ok",
        (NodeState::Reachable, Some(_)) => "problems",
        (NodeState::Unreachable, _) => "unreachable",
        (NodeState::Failing, _) => "not connected",
        (NodeState::Reachable, None) | (NodeState::Unknown, _) => "unknown",
    };
    let codes = node.health.iter().flat_map(|health| &health.problems).join(", ");
    let health =
        if is_unreported(node) { "reachable, but has not reported its health" } else { &codes };
    let details = [health, node.detail.as_deref().unwrap_or_default()];
    let relay = |via: &String| {
        let relay = all.iter().find(|node| node.peer.as_ref() == Some(via));
        format!("via {}", named(relay.map_or("", |relay| &relay.nickname), via))
    };
    let path = node.via.as_ref().map(relay).or_else(|| node.path.map(|it| it.to_string()));
    let is_tcp = node.transport == Some(Carrier::Tcp);
    let path = path.map(|path| if is_tcp { format!("{path}, tcp") } else { path });
    let since = node.since_s.map(|since| rounded(Duration::from_secs(since)));
    [
        node_label(node),
        state.to_owned(),
        path.unwrap_or_default(),
        node.rtt_us.map(millis).unwrap_or_default(),
        if node.peer.is_some() { grouped(node.active) } else { String::new() },
        since.unwrap_or_default(),
        if full { clean(&node.version) } else { String::new() },
        // The overview shows the details of problems above.
        if full || node.state == NodeState::Reachable {
            details.into_iter().filter(|text| !text.is_empty()).map(clean).join("; ")
        } else {
            String::new()
        },
    ]
}

fn is_unreported(node: &NodeStatus) -> bool {
    node.state == NodeState::Reachable && node.health.is_none()
}

/// Returns the table of the other nodes, in which one line stands for those above [`MAX_ROWS`].
fn shortened(others: &[&NodeStatus]) -> String {
    let all: Vec<NodeStatus> = others.iter().copied().cloned().collect();
    let shown = if others.len() > MAX_ROWS { MAX_ROWS - 1 } else { others.len() };
    let (shown, more) = others.split_at(shown);
    let rows = shown.iter().map(|node| row(node, &all, false));
    let mut text = table(HEADINGS, rows);
    if !more.is_empty() {
        text.push_str(&format!("{} more: weft status nodes\n", more.len()));
    }
    text
}

/// Returns the lines about the mesh: a key and its value.
fn facts(status: &Status, nodes: &[NodeStatus]) -> Vec<(&'static str, String)> {
    let count = |state| nodes.iter().filter(|node| node.state == state).count();
    let (reachable, lost) =
        (count(NodeState::Own) + count(NodeState::Reachable), count(NodeState::Unreachable));
    let relayed = nodes.iter().filter(|node| node.via.is_some()).count();
    let mut parts = vec![format!("{reachable} reachable")];
    parts.extend((relayed > 0).then(|| format!("{relayed} of them through a relay")));
    let unreported = nodes.iter().filter(|node| is_unreported(node)).count();
    parts.extend((unreported > 0).then(|| format!("{unreported} of unknown health")));
    parts.extend((lost > 0).then(|| format!("{lost} unreachable")));
    let active: u64 = nodes.iter().map(|node| node.active).sum();
    let here = grouped(status.ipam.active);
    let addresses = match status.ipam.why_not_ready() {
        None => format!("{} in use, {here} on this node", grouped(active)),
        Some(state) => format!("{here} in use on this node; {}", clean(state)),
    };
    let removals = &status.ipam.removals;
    let router = &status.router;
    let seen: Vec<String> = router.observed_addresses.iter().map(|it| clean(&it.address)).collect();
    let seen =
        if seen.is_empty() { String::new() } else { format!(", seen at {}", seen.join(", ")) };
    let cipher = clean(&router.cipher);
    let mut facts = vec![
        ("Nodes", format!("{}: {}", reachable + lost, parts.join(", "))),
        ("Addresses", format!("{addresses}, from {}", clean(&status.ipam.ranges.join(", ")))),
        ("Network", format!("UDP port {}{seen}; MTU {}; {cipher}", router.port, router.mtu)),
    ];
    facts.extend(router.uplink.iter().filter(|it| !it.interfaces.is_empty()).map(|uplink| {
        let (names, own) =
            (clean(&uplink.interfaces.join(", ")), grouped(uplink.own_bytes_today.div_ceil(1000)));
        let metered = if uplink.metered { ", metered" } else { "" };
        ("Uplink", format!("{names}{metered}; Weft itself has used {own} kB today"))
    }));
    facts.extend(status.upgrade.iter().flat_map(upgrade::facts));
    // Completed removals are only shown if the node was not named by an operator.
    let removals = removals.iter().filter(|removal| !removal.complete || removal.forced);
    facts.extend(removals.map(|removal| ("Removal", sentence(removal))));
    let Policy { policies, isolated_pods, exposed_to, .. } = &status.policy;
    if *policies > 0 {
        let text = format!("{policies}; isolated Pods on this node: {isolated_pods}");
        facts.push(("Policies", text));
    }
    facts.extend(status.networks.iter().flat_map(super::networks::facts));
    if !exposed_to.is_empty() {
        let networks = exposed_to.iter().join(", ");
        facts.push(("Exposed", format!("{networks} may reach Pods through this host")));
    }
    if let Some(kubernetes) = &status.kubernetes {
        let state = match kubernetes.state {
            KubernetesState::Watching => "connected",
            KubernetesState::Away => "API server unreachable",
            KubernetesState::Failing => "API server fails",
            KubernetesState::Unknown => "in an unknown state",
        };
        let detail = kubernetes.detail.as_ref().map(|detail| format!(": {}", clean(detail)));
        facts.push((
            "Kubernetes",
            format!("{state} since {}{}", clean(&kubernetes.since), detail.unwrap_or_default()),
        ));
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::super::example::{H1, H2, H3};
    use super::super::weave::examples;
    use weft_api::nodes::NodeHealth;
    use weft_api::problem::Code;
    use weft_api::states::PathKind;

    use super::*;

    fn node(peer: &str, nickname: &str, state: NodeState) -> NodeStatus {
        NodeStatus {
            transport: Default::default(),
            peer: Some(peer.into()),
            nickname: nickname.into(),
            state,
            since_s: Some(9_000),
            address: None,
            path: None,
            via: None,
            rtt_us: None,
            loss_percent: None,
            active: 2,
            version: "0.1.0".into(),
            detail: None,
            health: (state >= NodeState::Own)
                .then(|| NodeHealth { ready: true, problems: Vec::new() }),
        }
    }

    fn example() -> Vec<NodeStatus> {
        let direct = NodeStatus {
            path: Some(PathKind::Direct),
            rtt_us: Some(412),
            ..node(H2, "h2", NodeState::Reachable)
        };
        let relayed = NodeStatus {
            path: Some(PathKind::Relay),
            via: Some(H2.into()),
            rtt_us: Some(12_345),
            detail: Some("no direct path found yet".into()),
            ..node(H3, "h3", NodeState::Reachable)
        };
        vec![node(H1, "h1", NodeState::Own), direct, relayed]
    }

    #[test]
    fn healthy_mesh_fits_on_a_few_lines() {
        let expected = "\
h1 (a1b2c3d4e5)   weft 0.1.0   up 2 h   ready   no problems

Nodes       3: 3 reachable, 1 of them through a relay
Addresses   6 in use, 2 on this node, from 10.32.0.0/12, fd00:77::/48
Network     UDP port 6783, seen at 10.99.0.1:6783, 198.51.100.7:40001; MTU 1404; chacha20-poly1305

NODE  STATE  PATH         RTT  ADDRESSES  SINCE  DETAIL
h3    ok     via h2  12.34 ms          2    2 h  no direct path found yet
h2    ok     direct   0.41 ms          2    2 h
";
        assert_eq!(overview(&examples::status(), &example()), expected);
    }

    #[test]
    fn problems_come_first_with_cause_and_cure() {
        let mut nodes = example();
        nodes[2] = NodeStatus {
            detail: Some("no answer within 5 s".into()),
            ..node(H3, "h3", NodeState::Unreachable)
        };
        nodes.push(NodeStatus {
            peer: None,
            address: Some("10.99.0.4:6783".into()),
            since_s: Some(90),
            detail: Some("h4 has a different secret\n".into()),
            ..node("", "", NodeState::Failing)
        });
        let mut status = examples::status();
        status.ready = false;
        status.ipam.state = "awaiting consensus (quorum: 2, known: 1)".into();
        status.warnings = vec!["the clock is wrong".into()];
        status.problems = vec![Code::Clock.with("the clock is wrong")];
        let expected = "\
h1 (a1b2c3d4e5)   weft 0.1.0   up 2 h   NOT READY   4 problems

! this node is not ready: awaiting consensus (quorum: 2, known: 1)
! no connection to 10.99.0.4:6783 for 90 s: h4 has a different secret\\n
! h3 is unreachable for 2 h: no answer within 5 s
  Gone for good? weft member remove h3
! the clock is wrong [clock]

Nodes       3: 2 reachable, 1 unreachable
Addresses   2 in use on this node; awaiting consensus (quorum: 2, known: 1), from 10.32.0.0/12, fd00:77::/48
Network     UDP port 6783, seen at 10.99.0.1:6783, 198.51.100.7:40001; MTU 1404; chacha20-poly1305

NODE            STATE          PATH        RTT  ADDRESSES  SINCE
10.99.0.4:6783  not connected                               90 s
h3              unreachable                             2    2 h
h2              ok             direct  0.41 ms          2    2 h
";
        assert_eq!(overview(&status, &nodes), expected);
    }

    #[test]
    fn problems_with_one_cause_are_one_line() {
        let reporting = |nickname, ready, code: &str| NodeStatus {
            health: Some(NodeHealth { ready, problems: vec![code.to_owned()] }),
            ..node(H2, nickname, NodeState::Reachable)
        };
        let mut nodes = Vec::from(["a", "b"].map(|name| reporting(name, false, "pods-blocked")));
        nodes.extend(["c", "d"].map(|name| reporting(name, true, "clock")));
        nodes.push(reporting("e", true, "pod-mtu"));
        nodes.extend(["f", "g", "h", "i"].map(|name| node(H3, name, NodeState::Unreachable)));
        let mut status = examples::status();
        let small =
            |pod| weft_api::diagnosis::Diagnosis::new(format!("Pod {pod}")).advise("restart it");
        status.problems = Code::PodMtu.each((1..=9).map(small)).collect();
        let expected = "\
ready   4 problems

! 4 nodes are unreachable (f, g, h, i): no node is connected to it
  Gone for good? weft member remove NODE
! Pod 1: restart it [pod-mtu]
  8 more like this: weft check
  Also reported by e
! a, b are NOT READY: see `weft status --node a` [pods-blocked]
! c, d have problems: see `weft status --node c` [clock]

";
        let text = overview(&status, &nodes);
        assert!(text.contains(expected) && !text.contains(" ok "), "{text}");
    }

    #[test]
    fn node_without_a_report_is_not_called_healthy() {
        let old = NodeStatus { health: None, ..node(H2, "h2", NodeState::Reachable) };
        let text = overview(&examples::status(), &[old]);
        for part in ["no problems known\n", "1 of unknown health", "\nh2    unknown"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn node_that_is_not_ready_has_one_line_with_the_reason() {
        let why_not_ready = Some("blocked".to_owned());
        let mut status = Status { ready: false, why_not_ready, ..examples::status() };
        assert_eq!(problems(&status, &[]), ["this node is not ready: blocked"]);
        status.problems = vec![Code::HostDamaged.with("blocked")];
        assert_eq!(problems(&status, &[]), ["blocked [host-damaged]"]);
    }

    #[test]
    fn large_mesh_is_shortened() {
        let many =
            (0..30).map(|n| node(&format!("{n:064}"), &format!("n{n:02}"), NodeState::Reachable));
        let text = overview(&examples::status(), &many.collect::<Vec<_>>());
        assert!(
            text.lines().count() < 24 && text.ends_with("19 more: weft status nodes\n"),
            "{text}"
        );
    }
}
