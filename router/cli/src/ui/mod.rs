//! `weft ui`: a map of the mesh in the browser.
//!
//! The page and its data come from this process, on the loopback address. Each request must carry the token in the
//! printed address, because any local user can connect to the port, but only root to the daemon. The page can read the
//! data of all nodes, and change nothing.

mod layout;

use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use weft_api::path;
use weft_client::{CHANGE_TIMEOUT, Client, ClientError};
use weft_server_limits::{UI, http};

use super::args::UiArgs;
use super::{Failure, block_on, output, random_bytes, render};

/// The files of the page, with their content types.
const FILES: [(&str, &str, &str); 10] = [
    ("/", "text/html; charset=utf-8", include_str!("index.html")),
    ("/style.css", "text/css; charset=utf-8", include_str!("style.css")),
    ("/app.js", "text/javascript; charset=utf-8", include_str!("app.js")),
    ("/hosts.js", "text/javascript; charset=utf-8", include_str!("hosts.js")),
    ("/services.js", "text/javascript; charset=utf-8", include_str!("services.js")),
    ("/graph.js", "text/javascript; charset=utf-8", include_str!("graph.js")),
    ("/cards.js", "text/javascript; charset=utf-8", include_str!("cards.js")),
    ("/map.js", "text/javascript; charset=utf-8", include_str!("map.js")),
    ("/panel.js", "text/javascript; charset=utf-8", include_str!("panel.js")),
    ("/elements.js", "text/javascript; charset=utf-8", include_str!("elements.js")),
];

/// The page may load nothing from elsewhere, and no other page may show it in a frame.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
     frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// The path of the problems as `weft status` words them. This process answers it, not the daemon.
const PROBLEMS: &str = "/v1/problems";

/// The path at which this process arranges the map of services.
const LAYOUT: &str = "/v1/layout";

/// The data that all requests share.
struct Server {
    client: Client,
    /// A client that asks the same daemon, but can change nothing.
    reader: Client,
    /// The expected value of the header `Authorization`.
    authorization: String,
}

/// Serves the page until the command is interrupted.
pub(super) fn ui(client: &Client, args: &UiArgs) -> Result<(), Failure> {
    let token = weft_api::hex::encode(&random_bytes::<16>()?);
    block_on(async {
        let name = client.status().await?.router.name;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
        let listener = TcpListener::bind(address).await.map_err(|error| {
            Failure::Failed(format!("cannot listen on {address}: {error}: set another --port"))
        })?;
        let port = listener.local_addr()?.port();
        let server = Server {
            client: client.clone(),
            reader: client.at(&name),
            authorization: format!("Bearer {token}"),
        };
        output::print(&format!(
            "Open http://127.0.0.1:{port}/#{token}\nFrom another machine, first run there: \
             ssh -L {port}:127.0.0.1:{port} HOST\nStop with Ctrl-C.\n"
        ))?;
        http::serve(&UI, || listener.accept(), router(server), pending::<()>()).await;
        Ok(())
    })
}

fn router(server: Server) -> axum::Router {
    let mut router = axum::Router::new();
    for (path, kind, content) in FILES {
        let headers = [
            (header::CONTENT_TYPE, kind),
            (header::CONTENT_SECURITY_POLICY, SECURITY_POLICY),
            (header::CACHE_CONTROL, "no-store"),
        ];
        router = router.route(path, get(async move || (headers, content)));
    }
    router.route("/v1/{*path}", get(data).post(data)).with_state(Arc::new(server))
}

/// Answers a request for data, from this node or another one.
async fn data(
    State(server): State<Arc<Server>>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let given = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes());
    if given != Some(server.authorization.as_bytes()) {
        let message = "open the address that `weft ui` prints";
        return (StatusCode::FORBIDDEN, axum::Json(json!({"message": message}))).into_response();
    }
    if uri.path() == LAYOUT {
        let arrange = move || layout::arrange(&serde_json::from_slice(&body).ok()?);
        return match tokio::task::spawn_blocking(arrange).await {
            Ok(Some(layout)) => axum::Json(layout).into_response(),
            _ => {
                (StatusCode::BAD_REQUEST, axum::Json(json!({"message": "cannot arrange this map"})))
                    .into_response()
            }
        };
    }
    // The daemon itself ensures that requests below `AT` change nothing.
    let is_below = uri.path().strip_prefix(path::AT).is_some_and(|rest| rest.starts_with('/'));
    let is_safe = is_below || [path::MATRIX, path::FLOWS].contains(&uri.path());
    let client = if is_safe { &server.client } else { &server.reader };
    let target = uri.path_and_query().map_or(uri.path(), |target| target.as_str());
    match ask(client, target, &body).await {
        Ok(answer) => axum::Json(answer).into_response(),
        Err(error) => {
            let message = json!({"message": error.to_string()});
            (StatusCode::BAD_GATEWAY, axum::Json(message)).into_response()
        }
    }
}

async fn ask(client: &Client, target: &str, body: &[u8]) -> Result<Value, ClientError> {
    if target == PROBLEMS {
        let nodes: Vec<_> = client.get(path::NODES).await?;
        return Ok(json!(render::problems(&client.status().await?, &nodes)));
    }
    if body.is_empty() {
        return client.get(target).await;
    }
    let body: Value =
        serde_json::from_slice(body).map_err(|error| ClientError::Protocol(error.to_string()))?;
    client.post(target, &body, CHANGE_TIMEOUT).await
}
