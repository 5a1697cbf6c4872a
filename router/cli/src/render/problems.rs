//! The problems of the whole mesh, for `weft status` and the map. Those with one cause are one entry.

use std::time::Duration;

use itertools::Itertools;
use weft_api::diagnosis::few;
use weft_api::nodes::{NodeHealth, NodeState, NodeStatus};
use weft_api::problem::{Problem, Severity};
use weft_api::status::Status;

use super::table::rounded;
use super::{clean, node_label, short};

/// The number of absent nodes, or of similar problems of this node, up to which each has its own entry.
const MAX_SEPARATE: usize = 3;

/// Returns the things that need attention, each with its cause and its fix.
pub(crate) fn problems(status: &Status, nodes: &[NodeStatus]) -> Vec<String> {
    let others = sorted(nodes).filter(|node| node.state != NodeState::Own);
    let (reachable, absent): (Vec<_>, Vec<_>) =
        others.partition(|node| node.state == NodeState::Reachable);
    let mut lines = Vec::from_iter(unreadiness(status));
    for (_, group) in grouped(absent.iter().map(|node| ((node.state, &node.detail), *node))) {
        let size = if group.len() > MAX_SEPARATE { group.len() } else { 1 };
        lines.extend(group.chunks(size).filter_map(|part| absence(status, part, &absent)));
    }
    let mut reports = reports(&reachable);
    for (code, mut line) in own_problems(status) {
        for (_, group) in
            reports.extract_if(.., |(health, _)| health.ready && health.problems == [code])
        {
            line.push_str(&format!(
                "\n  Also reported by {}",
                few(group.into_iter().map(node_label))
            ));
        }
        lines.push(line);
    }
    for (health, group) in reports {
        let names: Vec<_> = group.into_iter().map(|node| unique_name(node, nodes.iter())).collect();
        lines.extend(ill_health(&names, &health));
    }
    lines
}

/// Returns whether a node reports that it is not ready, or has problems.
pub(crate) fn is_unhealthy(node: &NodeStatus) -> bool {
    node.health.as_ref().is_some_and(|health| !health.is_good())
}

/// Returns the nodes in the order of their states, those with problems first.
pub(super) fn sorted(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeStatus> {
    nodes.iter().sorted_by_key(|node| {
        (
            node.state,
            !is_unhealthy(node),
            node.via.is_none(),
            &node.nickname,
            &node.peer,
            &node.address,
        )
    })
}

/// Returns the line about nodes with this health, unless it is good.
pub(crate) fn ill_health(names: &[String], health: &NodeHealth) -> Option<String> {
    let first = weft_input::for_shell(names.first().filter(|_| !health.is_good())?);
    let state = match (health.ready, names.len()) {
        (false, 1) => "is NOT READY",
        (false, _) => "are NOT READY",
        (true, 1) => "has problems",
        (true, _) => "have problems",
    };
    let codes = health.problems.iter().map(|code| format!(" [{code}]")).join("");
    Some(clean(&format!("{} {state}: see `weft status --node {first}`{codes}", few(names))))
}

/// Returns the reason why a node is not ready, unless one of its problems is that reason.
pub(crate) fn unreadiness(status: &Status) -> Option<String> {
    let why = status.why_not_ready.as_deref().or(status.ipam.why_not_ready());
    let why = why.unwrap_or("its release does not say why");
    let explains =
        |problem: &Problem| problem.severity == Severity::Fail || problem.to_string().contains(why);
    (!status.ready && !status.problems.iter().any(explains))
        .then(|| format!("this node is not ready: {}", clean(why)))
}

/// Collects the items with equal keys, in the order in which the keys first appear.
pub(crate) fn grouped<K: PartialEq, T>(
    items: impl IntoIterator<Item = (K, T)>,
) -> Vec<(K, Vec<T>)> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for (key, item) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

/// Groups the nodes that are not ready by all their codes, and then the others by each code.
fn reports<'a>(nodes: &[&'a NodeStatus]) -> Vec<(NodeHealth, Vec<&'a NodeStatus>)> {
    let mut all = Vec::new();
    for (node, health) in nodes.iter().filter_map(|node| Some((*node, node.health.as_ref()?))) {
        if health.ready {
            let single = |code: &String| NodeHealth { ready: true, problems: vec![code.clone()] };
            all.extend(health.problems.iter().unique().map(|code| (single(code), node)));
        } else {
            all.push((health.clone(), node));
        }
    }
    all.sort_by_key(|(health, _)| health.ready);
    grouped(all)
}

/// Returns the codes and entries of this node's problems. Those with the same code and fixes have one cause.
fn own_problems(status: &Status) -> Vec<(&str, String)> {
    if status.problems.is_empty() {
        // An older daemon has no codes.
        return status.warnings.iter().map(|warning| ("", clean(warning))).collect();
    }
    let keyed = status
        .problems
        .iter()
        .map(|problem| ((problem.code.as_str(), &problem.diagnosis.fixes), problem));
    let mut entries = Vec::new();
    for ((code, fixes), group) in grouped(keyed) {
        let line = |problem: &Problem| clean(&format!("{problem} [{code}]"));
        match &group[..] {
            [first, more @ ..] if group.len() > MAX_SEPARATE && !fixes.is_empty() => {
                entries.push((
                    code,
                    format!("{}\n  {} more like this: weft check", line(first), more.len()),
                ));
            }
            all => entries.extend(all.iter().map(|problem| (code, line(problem)))),
        }
    }
    entries
}

/// Returns the entry about nodes that cannot be reached for the same reason.
fn absence(status: &Status, group: &[&NodeStatus], absent: &[&NodeStatus]) -> Option<String> {
    let (node, more) = group.split_first()?;
    let since = node.since_s.filter(|_| more.is_empty()).map(Duration::from_secs);
    let since = since.map_or(String::new(), |since| format!(" for {}", rounded(since)));
    let title = few(group.iter().map(|node| node_label(node)));
    let detail = clean(node.detail.as_deref().unwrap_or("no node is connected to it"));
    let (fix, name) = match status.kubernetes {
        Some(_) => ("kubectl delete node", node_label(node)),
        None => {
            let alike = absent.iter().copied().filter(|other| other.state == node.state);
            ("weft member remove", unique_name(node, alike))
        }
    };
    let secret = if status.router.locked { " --secret-file FILE" } else { "" };
    Some(match node.state {
        NodeState::Failing => format!("no connection to {title}{since}: {detail}"),
        NodeState::Unknown => format!(
            "this program does not know the state of {title}: use the weft of version {}",
            clean(&status.version)
        ),
        _ if more.is_empty() => {
            format!(
                "{title} is unreachable{since}: {detail}\n  Gone for good? {fix} {name}{secret}"
            )
        }
        _ => format!(
            "{} nodes are unreachable ({title}): {detail}\n  Gone for good? {fix} NODE{secret}",
            group.len()
        ),
    })
}

/// Returns a name for commands that tells a node from its namesakes.
fn unique_name<'a>(node: &NodeStatus, all: impl Iterator<Item = &'a NodeStatus>) -> String {
    let is_shared = all.filter(|other| other.nickname == node.nickname).count() > 1;
    node.peer.as_deref().filter(|_| is_shared).map_or_else(|| node_label(node), short)
}
