//! `weft member remove`: removes nodes permanently and shows the progress.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::members::OrdersRequest;
use weft_api::path;
use weft_api::peers::{RemoveReply, RemoveRequest};
use weft_client::{Client, DEFAULT_TIMEOUT};

use super::order;
use crate::args::RmpeerArgs;
use crate::{Failure, POLL_INTERVAL, output, render};

/// The time to wait for the acknowledgements of the other nodes, which take a moment if the nodes
/// are reachable.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests the removals, waits a short time for their completion, and prints their state.
pub(crate) async fn remove(client: &Client, args: &RmpeerArgs) -> Result<(), Failure> {
    let request = RemoveRequest { peers: args.names.clone(), force: args.force };
    if let Some(file) = &args.secret_file {
        let remove = Some(request.clone());
        order(client, &OrdersRequest { remove, ..Default::default() }, file).await?;
    }
    let reply: RemoveReply = client.post(path::REMOVE, &request, DEFAULT_TIMEOUT).await?;
    let mut removals = reply.removals;
    let names: BTreeSet<String> = removals.iter().map(|r| r.node.peer.clone()).collect();
    let deadline = Instant::now() + TIMEOUT;
    while removals.iter().any(|r| !r.complete) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        removals = client.status().await?.ipam.removals;
        removals.retain(|r| names.contains(&r.node.peer));
    }
    output::print(&render::removals(&removals))
}
