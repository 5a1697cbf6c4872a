//! Requests for the data of another node: `/v1/at/NODE/...`. They travel as queries on the connection to it.

use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Json, Path, RawQuery, State};
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use tower::ServiceExt;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_crypto::PeerName;
use weft_engine::resolve;

use super::views::views;
use super::{ApiError, CommandSender, flows, invalid, not_ready, trace};
use crate::daemon::components::Components;
use crate::daemon::links::{Answerer, MAX_ANSWER, Query, QueryAnswer, QuerySender};

/// A node that can be asked.
struct Node {
    peer: PeerName,
    /// The node's name for people.
    label: String,
    /// The connection to it; `None` for this node itself.
    sender: Option<QuerySender>,
}

/// Returns the function that answers the queries of other nodes.
pub(in crate::daemon) fn answerer(commands: CommandSender) -> Answerer {
    let views = views().route(trace::WATCH, axum::routing::post(trace::watch));
    let views = views.route(flows::REPORT, axum::routing::post(flows::report));
    let views = views.fallback(refuse).method_not_allowed_fallback(refuse);
    let views = views.with_state(commands);
    Arc::new(move |peer, query| Box::pin(answer(views.clone(), peer, query)))
}

/// Lets the routes of the control socket answer a query.
async fn answer(views: axum::Router, peer: PeerName, Query { path, body }: Query) -> QueryAnswer {
    let method = if body.is_empty() { "GET" } else { "POST" };
    let request = Request::builder().method(method).uri(path).extension(peer);
    let request = request.header(header::CONTENT_TYPE, "application/json").body(Body::from(body));
    let response = match request {
        Ok(request) => views.oneshot(request).await.unwrap_or_else(|never| match never {}),
        Err(error) => invalid(error.to_string()).into_response(),
    };
    let status = response.status().as_u16();
    match to_bytes(response.into_body(), MAX_ANSWER).await {
        Ok(body) => QueryAnswer { status, body: body.to_vec() },
        Err(_) => QueryAnswer { status: 500, body: Vec::new() },
    }
}

async fn refuse() -> ApiError {
    invalid("other nodes only answer requests that change nothing".to_owned())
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
    let answer = match &node.sender {
        Some(sender) => sender.ask(&query).await,
        None => Ok(answerer(commands.clone())(node.peer, query).await),
    };
    answer.map_err(|error| not_ready(format!("{} does not answer: {error}", node.label)))
}

fn find(parts: &Components, node: &str) -> Result<Node, ErrorBody> {
    let peer = resolve(parts.engine.gossip(), node)?;
    let label = parts.engine.mesh.label(peer);
    if peer == parts.name {
        return Ok(Node { peer, label, sender: None });
    }
    let link = parts.engine.mesh.link_to(peer);
    match link.and_then(|link| parts.links.get(link.id)) {
        Some(link) => Ok(Node { peer, label, sender: Some(link.queries()) }),
        None => Err(ErrorBody {
            code: ErrorCode::NotReady,
            message: format!(
                "this node has no connection to {label}: run the command there, or see `weft ping`"
            ),
        }),
    }
}
