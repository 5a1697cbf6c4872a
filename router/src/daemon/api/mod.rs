//! The control socket, and the status port with metrics and health checks.
//!
//! The HTTP handlers have no state. Each one sends a command to the event loop, and returns its reply. A new request
//! needs a method of the component that serves it, its types in `weft-api`, and a route in `views` or `control`.

mod answer;
mod control;
mod done;
mod flows;
mod members;
mod objects;
mod remote;
mod settings;
mod status;
mod trace;
mod views;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_crypto::PeerName;
use weft_engine::Caller;

use super::components::Components;

pub(super) use answer::answerer;
pub(super) use control::router;
pub(super) use settings::reload_on_hangup;

pub(super) use status::serve as serve_status;

/// A function that the event loop runs between two events.
pub(super) type Command = Box<dyn FnOnce(&mut Components) + Send>;

/// Sends commands from the HTTP handlers to the event loop.
#[derive(Debug, Clone)]
pub(super) struct CommandSender(pub(super) mpsc::Sender<Command>);

/// An error response with an [`ErrorBody`].
#[derive(Debug)]
struct ApiError(ErrorBody);

type ApiResult<T> = Result<Json<T>, ApiError>;

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.code.http_status())
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(self.0)).into_response()
    }
}

impl CommandSender {
    /// Runs a command that sends a reply at any time.
    async fn request<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Components, oneshot::Sender<T>) + Send + 'static,
    ) -> ApiResult<T> {
        let (sender, reply) = oneshot::channel();
        let command: Command = Box::new(move |node| command(node, sender));
        // If the event loop has ended, it drops the command and with it the sender.
        let _ = self.0.send(command).await;
        let stopping = |_| not_ready("weft is stopping: try again after its restart".to_owned());
        reply.await.map(Json).map_err(stopping)
    }

    /// Returns data of the node.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Components) -> T + Send + 'static,
    ) -> ApiResult<T> {
        // Sending fails if the client has disconnected.
        self.request(|node, reply| drop(reply.send(read(node)))).await
    }

    /// Makes a call that may fail.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Components, Caller<T>) + Send + 'static,
    ) -> ApiResult<T> {
        let command = |node: &mut Components, reply: oneshot::Sender<_>| {
            // Sending fails if the client has disconnected.
            call(node, Caller::new(|result| drop(reply.send(result))));
        };
        let Json(result) = self.request(command).await?;
        result.map(Json).map_err(ApiError)
    }

    /// Waits for a connection to a node. In a large mesh, there may be none yet.
    async fn connect(
        &self,
        find: impl FnOnce(&Components) -> Result<PeerName, ErrorBody> + Send + 'static,
    ) -> Result<(), ApiError> {
        let connect = move |parts: &mut Components, caller: Caller<()>| match find(parts) {
            Ok(peer) => parts.engine.mesh.await_session(caller, peer, parts.clock.now()),
            Err(error) => caller.send(Err(error)),
        };
        self.call(connect).await.map(drop)
    }
}

/// Creates a route that returns data of the node.
fn read<T: Serialize + Send + 'static>(read: fn(&Components) -> T) -> MethodRouter<CommandSender> {
    get(async move |State(commands): State<CommandSender>| commands.read(read).await)
}

/// Creates a route that passes the content of a request to a call.
fn call<R, T>(call: fn(&mut Components, R, Caller<T>)) -> MethodRouter<CommandSender>
where
    R: DeserializeOwned + Send + 'static,
    T: Serialize + Send + 'static,
{
    post(async move |State(commands): State<CommandSender>, request: JsonBody<R>| -> ApiResult<T> {
        let Json(request) = request.map_err(unreadable)?;
        commands.call(move |node, caller| call(node, request, caller)).await
    })
}

/// The content of a request, or the reason why it is invalid.
type JsonBody<T> = Result<Json<T>, JsonRejection>;

fn invalid(message: String) -> ApiError {
    ApiError(ErrorBody { code: ErrorCode::Invalid, message })
}

fn not_ready(message: String) -> ApiError {
    ApiError(ErrorBody { code: ErrorCode::NotReady, message })
}

/// Returns the error for a request that cannot be read.
fn unreadable(error: JsonRejection) -> ApiError {
    invalid(match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => format!(
            "the request is too long: the limit is 2 MiB, and {} MiB for policies and namespaces",
            objects::MAX_REQUEST >> 20
        ),
        _ => error.body_text(),
    })
}
