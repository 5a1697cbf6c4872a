//! Requests for the data of another node: `/v1/at/NODE/...`. They travel as queries on the connection to it.

use axum::body::Bytes;
use axum::extract::{Json, Path, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_crypto::PeerName;
use weft_engine::resolve;

use super::{ApiError, CommandSender, not_ready};
use crate::daemon::components::Components;
use crate::daemon::links::{Answerer, Query, QueryAnswer, QuerySender};

/// A node that can be asked.
struct Node {
    peer: PeerName,
    /// The node's name for people.
    label: String,
    reach: Reach,
}

/// The means by which a query gets to a node.
enum Reach {
    /// It is this node itself.
    Own(Answerer),
    Link(QuerySender),
}

/// Passes a request on to another node.
pub(super) async fn ask(
    State(commands): State<CommandSender>,
    Path((node, path)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    body: Bytes,
) -> Result<Response, ApiError> {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let query = Query { path: format!("/v1/{path}{query}"), body: body.to_vec() };
    let QueryAnswer { status, body } = send(&commands, node, query).await?;
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    Ok((status, [(header::CONTENT_TYPE, "application/json")], body).into_response())
}

/// Sends a query to a node, and returns its answer.
pub(super) async fn send(
    commands: &CommandSender,
    node: String,
    query: Query,
) -> Result<QueryAnswer, ApiError> {
    let name = node.clone();
    commands.connect(move |parts| resolve(parts.engine.gossip(), &name)).await?;
    let Json(node) = commands.call(move |parts, caller| caller.send(find(parts, &node))).await?;
    let answer = match &node.reach {
        Reach::Link(sender) => sender.ask(&query).await,
        Reach::Own(answer) => Ok(answer(node.peer, query).await),
    };
    answer.map_err(|error| not_ready(format!("{} does not answer: {error}", node.label)))
}

fn find(parts: &Components, node: &str) -> Result<Node, ErrorBody> {
    let peer = resolve(parts.engine.gossip(), node)?;
    let label = parts.engine.mesh.label(peer);
    if peer == parts.name {
        return Ok(Node { peer, label, reach: Reach::Own(parts.links.answerer()) });
    }
    let link = parts.engine.mesh.link_to(peer);
    match link.and_then(|link| parts.links.get(link.id)) {
        Some(link) => Ok(Node { peer, label, reach: Reach::Link(link.queries()) }),
        None => Err(ErrorBody {
            code: ErrorCode::NotReady,
            message: format!(
                "this node has no connection to {label}: run the command there, or see `weft ping`"
            ),
        }),
    }
}
