//! Follows a real packet through the mesh (`weft trace`). Decision 54 describes the method.
//!
//! | module | content |
//! |---|---|
//! | `journey` | leads the trace, on the node at which the packet enters the mesh |
//! | `station` | watches and holds the packet, on each node on its way |
//! | `words` | describes what was seen |

mod journey;
mod station;
mod words;

use std::time::Duration;

use axum::extract::{Json, State};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_api::trace::{Journey, TraceRequest, WatchReply, WatchRequest};

use super::{ApiError, ApiResult, CommandSender, JsonBody, not_ready, unreadable};
use crate::daemon::traces::Task;

/// The route for [`WatchRequest`]. Only other nodes use it.
pub(super) const WATCH: &str = "/v1/trace/watch";

/// The maximum number of traces in which a node takes part at a time.
const MAX_TRACES: usize = 16;
/// The maximum number of results that wait for their client, and the time for which they do.
const MAX_RESULTS: usize = 256;
const RESULT_TIME: Duration = Duration::from_secs(10);
/// The time for which a request waits for the result. A node answers one query of each peer at a time, so two nodes that
/// waited for each other's traces would block these.
const POLL_TIME: Duration = Duration::from_millis(100);

fn busy() -> ApiError {
    not_ready("too many traces are running: try again in a few seconds".to_owned())
}

/// Starts a trace, or returns its result. It runs to its end even if the client goes away.
pub(super) async fn trace(
    State(commands): State<CommandSender>,
    request: JsonBody<TraceRequest>,
) -> ApiResult<Option<Journey>> {
    let Json(TraceRequest { id, query }) = request.map_err(unreadable)?;
    let (sender, new) = watch::channel(None);
    let found = commands.request(move |node, reply| {
        let journeys = &mut node.traces.journeys;
        journeys.retain(|_, result| result.has_changed().is_ok());
        if journeys.len() < MAX_RESULTS {
            journeys.entry(id).or_insert(new);
        }
        drop(reply.send(journeys.get(&id).cloned()));
    });
    let mut result = found.await?.0.ok_or_else(busy)?;
    if result.same_channel(&sender.subscribe()) {
        tokio::spawn(async move {
            if let Ok(journey) = journey::lead(commands, query).await {
                sender.send_replace(Some(journey));
                sleep(RESULT_TIME).await;
            }
        });
    }
    drop(timeout(POLL_TIME, result.wait_for(Option::is_some)).await);
    Ok(Json(result.borrow().clone()))
}

/// Carries out an order of the node that leads a trace.
pub(super) async fn watch(
    State(commands): State<CommandSender>,
    request: JsonBody<WatchRequest>,
) -> ApiResult<WatchReply> {
    let Json(WatchRequest { token, key, order }) = request.map_err(unreadable)?;
    station::ask(&commands, token, key, Task::Order(order)).await.map(Json)
}
