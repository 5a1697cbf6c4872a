//! `weft wait`: the barrier after which all earlier changes are in force on every reachable node.
//!
//! In a round, each node must at some moment have the same records as this one, and have them in force. These moments may
//! differ, so a mesh need not stand still as a whole. One round is enough if no record has changed during it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use weft_api::error::ErrorCode;
use weft_api::nodes::{NamedNode, NodeState, NodeStatus};
use weft_api::path;
use weft_api::progress::{Agreement, PendingNode, Progress};
use weft_client::{Client, ClientError, with_retry};

use super::args::WaitArgs;
use super::{Failure, block_on, output, render};

/// The number of rounds in a mesh that keeps changing. The first brings each change to this node, the second to all
/// others. The third spreads the records that the nodes have written in response.
const ROUNDS: usize = 3;

/// The pause before nodes are asked again. A node answers 16 queries a second.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of nodes that are asked at the same time.
const PARALLEL: usize = 8;

/// The minimum time to wait for the first answers, even if the timeout is shorter. A node takes 2 s to report work
/// that is stuck.
const MIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `weft wait`.
pub(super) fn wait(client: &Client, args: &WaitArgs) -> Result<(), Failure> {
    let mut barrier = Barrier {
        client,
        deadline: Instant::now() + args.timeout,
        least: args.nodes,
        nodes: Vec::new(),
        answers: BTreeMap::new(),
    };
    let limit = args.timeout.max(MIN_TIMEOUT);
    let is_done = block_on(async { timeout(limit, barrier.pass()).await.unwrap_or(Ok(false)) })?;
    if barrier.nodes.is_empty() {
        return Err(ClientError::Timeout(limit).into());
    }
    let result = barrier.result();
    if args.json {
        output::print_json(&result)?;
    } else if is_done {
        output::print(&match result.agreed.len() {
            1 => "all changes are in force on this node, which reaches no other\n".to_owned(),
            count => format!("all changes are in force on {count} nodes\n"),
        })?;
    }
    for row in barrier.nodes.iter().filter(|row| !is_reachable(row)) {
        let name =
            named(row).map(|node| label(&node)).or_else(|| row.address.clone()).unwrap_or_default();
        let why = row.detail.as_deref().unwrap_or("it follows when it returns");
        output::eprint_lines(&format!("{name} is unreachable: {why}"));
    }
    let reports = barrier
        .nodes
        .iter()
        .filter_map(|row| Some((row.health.as_ref()?, render::node_label(row))));
    for (health, names) in render::grouped(reports) {
        render::ill_health(&names, health).iter().for_each(|line| output::eprint_lines(line));
    }
    if is_done {
        return Ok(());
    }
    let line =
        |it: &PendingNode| format!("\n{}: {}", label(&it.node), it.detail.replace('\n', " "));
    Err(Failure::Failed(format!(
        "only {} of {} nodes have confirmed all changes in time: see `weft status`{}",
        result.agreed.len(),
        args.nodes.max(result.agreed.len() + result.pending.len()),
        result.pending.iter().map(line).collect::<String>()
    )))
}

fn label(node: &NamedNode) -> String {
    format!("{:.10}({})", node.peer, node.nickname)
}

/// Returns the member of a row, unless the row is about an address that is dialled.
fn named(row: &NodeStatus) -> Option<NamedNode> {
    let peer = row.peer.clone().filter(|_| row.state != NodeState::Failing)?;
    Some(NamedNode { peer, nickname: row.nickname.clone() })
}

fn is_reachable(row: &NodeStatus) -> bool {
    !matches!(row.state, NodeState::Failing | NodeState::Unreachable)
}

/// The state of the command, which has a result at whatever moment the time runs out.
struct Barrier<'a> {
    client: &'a Client,
    deadline: Instant,
    /// The number of nodes that must agree.
    least: usize,
    nodes: Vec<NodeStatus>,
    /// The last answer of each node in this round.
    answers: BTreeMap<String, Result<(), String>>,
}

impl Barrier<'_> {
    /// Returns whether the nodes agree before the deadline.
    async fn pass(&mut self) -> Result<bool, Failure> {
        for _ in 0..ROUNDS {
            self.answers.clear();
            self.nodes = self.get(path::NODES).await?;
            let before: Progress = self.get(path::PROGRESS).await?;
            let own = self.own();
            self.answers.extend(own.map(|it| it.peer).zip(before.pending.clone().map(Err)));
            while !self.ask().await? {
                if Instant::now() >= self.deadline {
                    return Ok(false);
                }
                sleep(PAUSE).await;
            }
            if before.pending.is_none() && before == self.get(path::PROGRESS).await? {
                break;
            }
        }
        Ok(true)
    }

    /// Queries this node, and waits for a daemon that is starting.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        let left = self.deadline.saturating_duration_since(Instant::now() + PAUSE);
        with_retry(left, || self.client.get(path)).await
    }

    /// Asks the reachable nodes that have not agreed in this round. Returns whether the round is complete.
    async fn ask(&mut self) -> Result<bool, ClientError> {
        self.nodes = self.get(path::NODES).await?;
        let (client, own) = (self.client, self.own());
        let ask = async |PendingNode { node, .. }| {
            let answer = compare(client, &node, Some(&node) == own.as_ref()).await;
            (node.peer, answer)
        };
        let mut answers = stream::iter(self.result().pending).map(ask).buffer_unordered(PARALLEL);
        while let Some((peer, answer)) = answers.next().await {
            self.answers.insert(peer, answer);
        }
        let Agreement { agreed, pending, .. } = self.result();
        Ok(pending.is_empty() && agreed.len() >= self.least)
    }

    fn own(&self) -> Option<NamedNode> {
        self.nodes.iter().find(|row| row.state == NodeState::Own).and_then(named)
    }

    fn result(&self) -> Agreement {
        let mut result = Agreement::default();
        for (row, node) in self.nodes.iter().filter_map(|row| Some((row, named(row)?))) {
            result.unhealthy.extend(render::is_unhealthy(row).then(|| node.clone()));
            let answer = self.answers.get(&node.peer).cloned();
            match answer.unwrap_or_else(|| Err("no answer yet".to_owned())) {
                _ if !is_reachable(row) => result.unreachable.push(node),
                Ok(()) => result.agreed.push(node),
                Err(detail) => result.pending.push(PendingNode { node, detail }),
            }
        }
        result
    }
}

/// Checks that a node has the same records as this one, and that they are in force there.
async fn compare(client: &Client, node: &NamedNode, is_own: bool) -> Result<(), String> {
    let describe = |error| match error {
        ClientError::Api(body) if body.code == ErrorCode::Invalid => {
            "its release of Weft cannot confirm changes: upgrade it".to_owned()
        }
        other => other.to_string().replace(&label(node), "it"),
    };
    let own: Progress = client.get(path::PROGRESS).await.map_err(describe)?;
    if is_own {
        return own.pending.map_or(Ok(()), Err);
    }
    let theirs: Progress = client.at(&node.peer).get(path::PROGRESS).await.map_err(describe)?;
    match theirs.pending {
        Some(why) => Err(why),
        None if theirs.digest != own.digest => {
            Err("some changes have not passed between it and this node yet".to_owned())
        }
        None => Ok(()),
    }
}
