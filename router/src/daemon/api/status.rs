//! The status port: `/metrics`, `/healthz` and `/readyz`. It changes nothing.

use axum::extract::{Json, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use weft_server_limits::{STATUS, http};

use super::{ApiError, ApiResult, CommandSender};
use crate::daemon::metrics::collect;
use crate::daemon::traffic;

/// Serves the status port until the runtime ends.
pub(in crate::daemon) fn serve(listener: TcpListener, commands: CommandSender) {
    let app = axum::Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .with_state(commands);
    tokio::spawn(async move {
        http::serve(&STATUS, || listener.accept(), app, std::future::pending::<()>()).await;
    });
}

async fn metrics(State(commands): State<CommandSender>) -> Response {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let denials = traffic::denials().await;
    match commands.read(move |node| collect(node, &denials)).await {
        Ok(Json(snapshot)) => match snapshot.encode() {
            Ok(text) => ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
            Err(e) => (StatusCode::INTERNAL_SERVER_ERROR, e.to_string()).into_response(),
        },
        Err(ApiError(e)) => (StatusCode::SERVICE_UNAVAILABLE, e.message).into_response(),
    }
}

/// Returns 200 if the event loop replies and the data plane runs. A restart would cure nothing else.
async fn healthz(State(commands): State<CommandSender>) -> Response {
    let is_alive = commands.read(|node| node.engine.has_data_plane()).await;
    probe_response(is_alive, "ok\n", "the data plane has stopped\n")
}

/// Returns 200 if this node can serve Pods, otherwise 503. Every local user can read the reply, and the reasons may name
/// Pods and peers. So only the control socket tells them.
async fn readyz(State(commands): State<CommandSender>) -> Response {
    let is_ready = commands.read(|node| node.engine.ready(node.clock.now())).await;
    probe_response(is_ready, "ready\n", "not ready: see `weft status`\n")
}

fn probe_response(result: ApiResult<bool>, passed: &'static str, failed: &'static str) -> Response {
    match result {
        Ok(Json(true)) => (StatusCode::OK, passed).into_response(),
        Ok(Json(false)) => (StatusCode::SERVICE_UNAVAILABLE, failed).into_response(),
        Err(ApiError(e)) => (StatusCode::SERVICE_UNAVAILABLE, e.message).into_response(),
    }
}
