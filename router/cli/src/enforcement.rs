//! `weft policy explain` and `weft policy drops`, which query the node's daemon.

use std::time::Duration;

use serde::Serialize;
use weft_api::enforcement::{DroppedPacket, DropsQuery, ExplainQuery, Explanation};
use weft_api::nodes::{NodeState, NodeStatus};
use weft_api::path;
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};
use weft_policy::PortSpec;

use super::args::{DropsArgs, ExplainArgs};
use super::{Failure, output, post, render};

/// The time between two queries of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Returns a port as the API expects it.
pub(super) fn port_text(port: &PortSpec) -> String {
    match port {
        PortSpec::Number(number, protocol) => format!("{number}/{protocol}"),
        PortSpec::Name(name, protocol) => format!("{name}/{protocol}"),
    }
}

/// Runs `weft policy explain`.
pub(super) fn explain(client: &Client, args: &ExplainArgs) -> Result<(), Failure> {
    let missing = || Failure::Usage("give FROM, TO and PORT".to_owned());
    let (from, to, port) = args.connection().ok_or_else(missing)?;
    let query = ExplainQuery { from: from.to_owned(), to: to.to_owned(), port: port_text(port) };
    let mut answer: Explanation = post(client, path::EXPLAIN, &query)?;
    if let Some(node) = answer.ask.take() {
        match post::<Explanation>(&client.at(&node), path::EXPLAIN, &query) {
            Ok(better) => answer = Explanation { ask: None, ..better },
            Err(error) => output::eprint_lines(&format!(
                "warning: the answer is wrong if the port is published: {error}"
            )),
        }
    }
    output::show(args.json, &answer, render::explanation)
}

/// A node whose dropped packets are listed.
struct Source {
    client: Client,
    /// The node's name for people, if there are several nodes.
    node: Option<String>,
    /// The number of the last known packet.
    after: u64,
    /// Whether the last question had no answer.
    is_silent: bool,
}

/// A dropped packet with the node that dropped it, as `weft policy drops --all --json` prints it.
#[derive(Serialize)]
struct DroppedAt<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: &'a Option<String>,
    #[serde(flatten)]
    packet: DroppedPacket,
}

/// Runs `weft policy drops`.
pub(super) async fn drops(client: &Client, args: &DropsArgs) -> Result<(), Failure> {
    let mut sources = match args.all {
        true => all_nodes(client).await?,
        false => vec![Source { client: client.clone(), node: None, after: 0, is_silent: false }],
    };
    loop {
        let mut dropped = Vec::new();
        for source in &mut sources {
            let query = DropsQuery { after: source.after };
            let answer = source.client.post(path::DROPS, &query, DEFAULT_TIMEOUT).await;
            let packets: Vec<DroppedPacket> = match answer {
                Ok(packets) => packets,
                // The packets of the others are still of use.
                Err(ClientError::Api(error)) if args.all => {
                    if !std::mem::replace(&mut source.is_silent, true) {
                        output::eprint_lines(&error.message);
                    }
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            source.is_silent = false;
            source.after = packets.last().map_or(source.after, |packet| packet.sequence);
            let node = &source.node;
            dropped.extend(packets.into_iter().map(|packet| DroppedAt { node, packet }));
        }
        dropped.sort_by_key(|dropped| dropped.packet.time_ms);
        if args.json && !args.follow {
            output::print_json(&dropped)?;
        }
        for dropped in &dropped {
            if args.json && args.follow {
                let line = serde_json::to_string(dropped)
                    .expect("invariant: texts and numbers are always JSON");
                output::print(&format!("{line}\n"))?;
            } else if !args.json {
                let node = dropped.node.as_ref().map(|node| format!("{node}: "));
                let packet = render::dropped(&dropped.packet);
                output::print(&format!("{}{packet}", node.unwrap_or_default()))?;
            }
        }
        if !args.follow {
            if !args.json && !args.all {
                let counts: Vec<_> = client.get(path::DROP_COUNTS).await?;
                output::print(&render::drop_counts(&counts))?;
            }
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns all nodes that can be reached.
async fn all_nodes(client: &Client) -> Result<Vec<Source>, Failure> {
    let nodes: Vec<NodeStatus> = client.get(path::NODES).await?;
    let is_there = |node: &NodeStatus| matches!(node.state, NodeState::Own | NodeState::Reachable);
    let sources = nodes.iter().filter(|node| is_there(node)).filter_map(|node| {
        let client = client.at(node.peer.as_ref()?);
        Some(Source { client, node: Some(render::node_label(node)), after: 0, is_silent: false })
    });
    Ok(sources.collect())
}
