//! `weft wait`: the barrier after which all earlier changes are in force on every reachable node.
//!
//! In a round, each node must at some moment have the same records as this one, and have them in force. These moments may
//! differ, so a mesh need not stand still as a whole. One round is enough if no record has changed during it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use weft_api::error::ErrorCode;
use weft_api::nodes::{NamedNode, NodeState, NodeStatus};
use weft_api::path;
use weft_api::progress::{Agreement, PendingNode, Progress};
use weft_client::{Client, ClientError, with_retry};

use super::args::WaitArgs;
use super::{Failure, block_on, output};

/// The rounds in a mesh that keeps changing. The first brings each change to this node, and the second to all others. The
/// third spreads the records with which they have reacted.
const ROUNDS: usize = 3;

/// The pause before nodes are asked again. A node answers 16 queries a second.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of nodes that are asked at the same time.
const PARALLEL: usize = 8;

/// Runs `weft wait`.
pub(super) fn wait(client: &Client, args: &WaitArgs) -> Result<(), Failure> {
    let result = block_on(agree(client, Instant::now() + args.timeout))?;
    if args.json {
        output::print_json(&result)?;
    } else if result.pending.is_empty() {
        output::print(&match result.agreed.len() {
            1 => "all changes are in force on this node, which reaches no other\n".to_owned(),
            count => format!("all changes are in force on {count} nodes\n"),
        })?;
    }
    for node in &result.unreachable {
        output::eprint_lines(&format!(
            "{} is unreachable, and follows when it returns",
            label(node)
        ));
    }
    if result.pending.is_empty() {
        return Ok(());
    }
    let lines = result
        .pending
        .iter()
        .map(|it| format!("\n{}: {}", label(&it.node), it.detail.replace('\n', " ")));
    Err(Failure::Failed(format!(
        "these nodes have not confirmed all changes within {} s: see `weft status --node NODE`{}",
        args.timeout.as_secs(),
        lines.collect::<String>()
    )))
}

fn label(node: &NamedNode) -> String {
    format!("{:.10}({})", node.peer, node.nickname)
}

async fn agree(client: &Client, deadline: Instant) -> Result<Agreement, Failure> {
    let mut result = Agreement::default();
    for _ in 0..ROUNDS {
        let before = own_progress(client, deadline).await?;
        result = round(client, deadline).await?;
        if !result.pending.is_empty()
            || before.pending.is_none() && own_progress(client, deadline).await? == before
        {
            break;
        }
    }
    Ok(result)
}

/// Returns the progress of this node. It waits for a daemon that is starting.
async fn own_progress(client: &Client, deadline: Instant) -> Result<Progress, ClientError> {
    with_retry(deadline.saturating_duration_since(Instant::now()), || client.get(path::PROGRESS))
        .await
}

/// Asks the reachable nodes until each has agreed with this one once, or the time is over.
async fn round(client: &Client, deadline: Instant) -> Result<Agreement, Failure> {
    let mut agreed = BTreeSet::new();
    loop {
        let (mut result, mut open) = (Agreement::default(), Vec::new());
        let left = deadline.saturating_duration_since(Instant::now());
        let nodes: Vec<NodeStatus> = with_retry(left, || client.get(path::NODES)).await?;
        for NodeStatus { peer, nickname, state, .. } in nodes {
            let Some(node) = peer.map(|peer| NamedNode { peer, nickname }) else { continue };
            match state {
                NodeState::Failing => {}
                NodeState::Unreachable => result.unreachable.push(node),
                _ if agreed.contains(&node.peer) => result.agreed.push(node),
                _ => open.push((node, state == NodeState::Own)),
            }
        }
        let ask =
            async |(node, is_own): (NamedNode, bool)| (compare(client, &node, is_own).await, node);
        let mut answers = stream::iter(open).map(ask).buffered(PARALLEL);
        while let Some((answer, node)) = answers.next().await {
            match answer {
                Ok(()) => {
                    agreed.insert(node.peer.clone());
                    result.agreed.push(node);
                }
                Err(detail) => result.pending.push(PendingNode { node, detail }),
            }
        }
        if result.pending.is_empty() || Instant::now() >= deadline {
            return Ok(result);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Checks that a node has the same records as this one, and that they are in force there.
async fn compare(client: &Client, node: &NamedNode, is_own: bool) -> Result<(), String> {
    let describe = |error| match error {
        ClientError::Api(body) if body.code == ErrorCode::Invalid => {
            "its release of Weft cannot confirm changes: upgrade it".to_owned()
        }
        other => other.to_string(),
    };
    let own: Progress = client.get(path::PROGRESS).await.map_err(describe)?;
    if is_own {
        return own.pending.map_or(Ok(()), Err);
    }
    let theirs: Progress = client.at(&node.peer).get(path::PROGRESS).await.map_err(describe)?;
    match theirs.pending {
        Some(why) => Err(why),
        None if theirs.digest != own.digest => {
            Err("its records differ from this node's".to_owned())
        }
        None => Ok(()),
    }
}
