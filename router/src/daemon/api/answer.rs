//! Answers the queries of other nodes with the routes that change nothing.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Request, header};
use axum::response::IntoResponse;
use tower::ServiceExt;
use weft_crypto::PeerName;

use super::views::views;
use super::{ApiError, CommandSender, flows, invalid, trace};
use crate::daemon::links::{Answerer, MAX_ANSWER, Query, QueryAnswer};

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
