//! `weft check --all`: asks every reachable node for its problems, and traces packets between the nodes' Pods.

use std::net::IpAddr;

use futures_util::{StreamExt, stream};
use weft_api::attach::{Attachment, EXPOSED};
use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::enforcement::ExplainQuery;
use weft_api::nodes::{NodeState, NodeStatus};
use weft_api::path;
use weft_api::problem::Severity;
use weft_api::status::Status;
use weft_client::{Client, ClientError};

use crate::render::{Step, Verdict, grouped, node_label, unreadiness};
use crate::trace::collect_steps;

const NODES: &str = "nodes";
const PATHS: &str = "paths";

/// The number of nodes that are asked at the same time.
const PARALLEL: usize = 8;

/// The maximum number of pairs of Pods: all those of eight nodes. A trace takes about 0.3 s.
const MAX_PAIRS: usize = 56;

/// The port of the traced packets. They reach no application.
const PORT: &str = "80/tcp";

/// The steps of a trace that stop a packet because the operator wants it.
const POLICY_STEPS: [&str; 2] = [EGRESS_STEP, "ingress policy"];
const EGRESS_STEP: &str = "egress policy";

/// A fault, with the node or the path that has it.
type Finding = ((Severity, String), String);

/// The Pod that stands for its node.
struct End {
    node: String,
    addresses: Vec<IpAddr>,
}

/// Returns the checks of the other nodes, and of the paths between all.
pub(super) async fn run(client: &Client) -> Vec<Check> {
    let nodes: Vec<NodeStatus> = match client.get(path::NODES).await {
        Ok(nodes) => nodes,
        Err(error) => {
            return vec![Check::fail(NODES, error.diagnosis().context("cannot check other nodes"))];
        }
    };
    let (mut reachable, absent): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| matches!(node.state, NodeState::Own | NodeState::Reachable));
    reachable.sort_by_key(|node| &node.nickname);
    let questions = stream::iter(&reachable).map(|node| ask(client, node));
    let answers: Vec<_> = questions.buffered(PARALLEL).collect().await;
    let (mut findings, mut ends, mut healthy) = (Vec::new(), Vec::new(), Vec::new());
    for (node, answer) in reachable.into_iter().zip(answers) {
        let (faults, end) = match answer {
            Ok((status, end)) => (faults(&status), end),
            Err(error) => (vec![(Severity::Fail, error.to_string())], None),
        };
        ends.extend(end);
        healthy.extend(faults.is_empty().then(|| node_label(node)));
        // The checks of this host have its problems already.
        if node.state != NodeState::Own {
            findings.extend(faults.into_iter().map(|fault| (fault, node_label(node))));
        }
    }
    let mut checks = merged(NODES, findings);
    if !healthy.is_empty() {
        checks.push(Check::ok(NODES, format!("{}: ready, no problems", few(healthy))));
    }
    if !absent.is_empty() {
        let cause =
            format!("{}: unreachable, and not checked", few(absent.into_iter().map(node_label)));
        checks.push(Check::warn(NODES, Diagnosis::new(cause).run("weft status")));
    }
    checks.extend(check_paths(client, &ends).await);
    checks
}

/// Returns the status of a node, and one of its Pods, or else its host if that has an address in the mesh.
async fn ask(client: &Client, node: &NodeStatus) -> Result<(Status, Option<End>), ClientError> {
    let client = client.at(node.peer.as_deref().unwrap_or_default());
    let status = client.status().await?;
    let pods: Vec<Attachment> = client.get(path::ATTACHMENTS).await?;
    let usable =
        pods.iter().filter(|pod| pod.fenced.is_none() && !pod.external && !pod.ips.is_empty());
    let end = usable.min_by_key(|pod| pod.container == EXPOSED).map(|pod| End {
        node: node_label(node),
        addresses: pod.ips.iter().map(|ip| ip.addr()).collect(),
    });
    Ok((status, end))
}

/// Returns the problems of a node. If it is not ready, one of them is a failure.
fn faults(status: &Status) -> Vec<(Severity, String)> {
    let problems = status.problems.iter();
    let mut all: Vec<_> = problems
        .map(|problem| (problem.severity, format!("{problem} [{}]", problem.code)))
        .collect();
    if !status.ready && all.iter().all(|(severity, _)| *severity != Severity::Fail) {
        all.push((Severity::Fail, unreadiness(status).unwrap_or_else(|| "not ready".to_owned())));
    }
    all
}

/// Returns one check for each fault, with the places that have it.
fn merged(name: &'static str, findings: Vec<Finding>) -> Vec<Check> {
    let check = |((severity, text), places): (_, Vec<_>)| {
        Check::of(name, severity, format!("{}: {text}", few(places)))
    };
    grouped(findings).into_iter().map(check).collect()
}

/// Traces a packet of each address family between pairs of Pods, one at a time.
async fn check_paths(client: &Client, ends: &[End]) -> Vec<Check> {
    if ends.len() < 2 {
        return vec![Check::ok(
            PATHS,
            "none to test, because fewer than two reachable nodes have Pods",
        )];
    }
    let pairs = pairs(ends.len());
    let (mut findings, mut arrived, mut denied) = (Vec::new(), 0, 0);
    for (source, target) in pairs.iter().map(|&(from, to)| (&ends[from], &ends[to])) {
        for is_of_family in [IpAddr::is_ipv4, IpAddr::is_ipv6] {
            let address = |end: &End| end.addresses.iter().copied().find(is_of_family);
            let Some((from, to)) = address(source).zip(address(target)) else { continue };
            let query =
                ExplainQuery { from: from.to_string(), to: to.to_string(), port: PORT.to_owned() };
            let place = format!("{} ({from}) to {} ({to})", source.node, target.node);
            match collect_steps(client, &query).await.map(|trace| outcome(&trace.steps)) {
                Ok(Outcome::Arrived) => arrived += 1,
                Ok(Outcome::Denied) => denied += 1,
                Ok(Outcome::Fault(severity, text)) => findings.push(((severity, text), place)),
                Err(error) => findings.push(((Severity::Fail, error.to_string()), place)),
            }
        }
    }
    let (total, nodes) = (arrived + denied + findings.len(), ends.len());
    let mut checks = merged(PATHS, findings);
    let mut text =
        format!("{arrived} of {total} packets between the Pods of {nodes} nodes arrived");
    if denied > 0 {
        text.push_str(&format!("; policies denied {denied}"));
    }
    if pairs.len() < nodes * (nodes - 1) {
        text.push_str(&format!(
            "; this is a sample of paths that covers {} nodes",
            nodes.min(2 * MAX_PAIRS)
        ));
    }
    checks.extend((arrived + denied > 0).then(|| Check::ok(PATHS, text)));
    checks
}

/// The fate of a traced packet.
enum Outcome {
    Arrived,
    Denied,
    Fault(Severity, String),
}

fn outcome(steps: &[Step]) -> Outcome {
    let is_policy = |step: &Step| POLICY_STEPS.contains(&step.step.as_str());
    // A policy that would deny the packet does not excuse its loss elsewhere.
    let first = |verdict| {
        steps.iter().filter(|step| step.verdict == verdict).min_by_key(|step| is_policy(step))
    };
    let place = |step: &Step| format!("{} on {}: {}", step.step, step.node, step.reason);
    match (first(Verdict::Stopped), first(Verdict::Unknown)) {
        (Some(step), _) if step.step == EGRESS_STEP => Outcome::Fault(
            Severity::Warn,
            "not tested: a policy stops the packet on its first node".to_owned(),
        ),
        (Some(step), _) if is_policy(step) => Outcome::Denied,
        (Some(step), _) => Outcome::Fault(Severity::Fail, place(step)),
        (None, Some(step)) => Outcome::Fault(Severity::Warn, format!("unknown: {}", place(step))),
        (None, None) if steps.iter().any(|step| step.observed) => Outcome::Arrived,
        (None, None) => Outcome::Fault(Severity::Warn, "unknown: no packet was sent".to_owned()),
    }
}

/// Returns at most [`MAX_PAIRS`] pairs of different nodes. The first ones cover as many nodes as possible.
fn pairs(nodes: usize) -> Vec<(usize, usize)> {
    let round = |distance| {
        let sources = (0..nodes).step_by(2).chain((1..nodes).step_by(2));
        sources.map(move |from| (from, (from + distance) % nodes))
    };
    (1..nodes).flat_map(round).take(MAX_PAIRS).collect()
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[test]
    fn pairs_are_bounded_and_cover_the_nodes() {
        for nodes in 2..300 {
            let pairs = pairs(nodes);
            assert!(pairs.iter().all_unique() && pairs.iter().all(|(from, to)| from != to));
            assert_eq!(pairs.len(), MAX_PAIRS.min(nodes * (nodes - 1)));
            let covered = pairs.into_iter().flat_map(<[usize; 2]>::from).unique().count();
            assert_eq!(covered, nodes.min(2 * MAX_PAIRS));
        }
    }
}
