//! The client of the daemon's socket: HTTP/1.1 and JSON over a Unix socket, one connection per
//! call.
//!
//! A call is one short exchange with a process on the same machine, so there is no connection pool
//! and no retry. [`with_retry`] waits for a daemon that restarts.

pub mod last_error;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
pub use hyper::{Method, StatusCode};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::Instant;
use weft_api::attach::{
    AttachReply, AttachRequest, Attachment, AttachmentQuery, ChangeRequest, DetachReply,
};
use weft_api::diagnosis::Diagnosis;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::path;
use weft_api::status::Status;

/// The time limit of a call that waits for nothing but the daemon itself.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit of a call that asks for addresses. The daemon waits up to 30 s for an address
/// before it reports why there is none, and that reason must reach the caller.
pub const ATTACH_TIMEOUT: Duration = Duration::from_secs(35);

/// The time limit of a change for which the daemon waits for the disk and for the kernel.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for which plugins wait for a daemon that does not answer. A restart takes a second or two, and runtimes wait for
/// minutes.
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest response that is read. 64 MiB holds the attachments of far more Pods than fit on a
/// node, and bounds the memory that a faulty server can use.
const MAX_RESPONSE: usize = 64 << 20;

/// The reason that a call failed. Unless a variant says otherwise, the daemon may have carried the
/// request out. Every request of the API may be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// There was no connection, so the request was not sent.
    #[error("{}", unreachable(.socket, .source))]
    Unreachable {
        /// The socket that was tried.
        socket: PathBuf,
        /// The error of the connection attempt.
        source: io::Error,
    },
    /// The connection ended before the response was complete, for example because the daemon was
    /// killed.
    #[error("the weft daemon closed the connection before it answered, try again: {0}")]
    Interrupted(String),
    /// The daemon refused the request or failed to carry it out.
    #[error("{}", .0.message)]
    Api(ErrorBody),
    /// The response does not follow the API of this version.
    #[error(
        "unexpected answer from the weft daemon, check that it has the version of this program: {0}"
    )]
    Protocol(String),
    /// The daemon did not answer in time.
    #[error("the weft daemon did not answer within {} s: see its log", .0.as_secs())]
    Timeout(Duration),
}

impl ClientError {
    /// Returns whether the same call may succeed a moment later, because the daemon may be
    /// restarting.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { source, .. } => {
                matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
            }
            Self::Interrupted(_) => true,
            Self::Api(_) | Self::Protocol(_) | Self::Timeout(_) => false,
        }
    }

    /// Returns the cause with its fixes.
    pub fn diagnosis(&self) -> Diagnosis {
        match self {
            Self::Unreachable { socket, source } => unreachable(socket, source),
            other => other.to_string().into(),
        }
    }

    /// Returns whether no daemon listens on the socket.
    pub fn is_unreachable(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

fn unreachable(socket: &Path, source: &io::Error) -> Diagnosis {
    let cause = format!("the weft daemon is not reachable at {}", socket.display());
    match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            let cause = match last_error::read(socket) {
                Some(error) => format!("{cause}, because it has failed ({error})"),
                None => cause,
            };
            Diagnosis::new(cause).advise("start it with `systemctl start weft` or `weft launch`")
        }
        io::ErrorKind::PermissionDenied => {
            format!("{cause}: permission denied, run this command as root").into()
        }
        _ => format!("{cause}: {source}").into(),
    }
}

/// Repeats `attempt` while the daemon seems to be restarting, for this time at most.
pub async fn with_retry<T, F: Future<Output = Result<T, ClientError>>>(
    limit: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, ClientError> {
    // Each pause is twice as long as the one before.
    const FIRST_PAUSE: Duration = Duration::from_millis(20);
    const LAST_PAUSE: Duration = Duration::from_millis(500);
    let (deadline, mut pause) = (Instant::now() + limit, FIRST_PAUSE);
    loop {
        match attempt().await {
            Err(error) if error.is_transient() && Instant::now() + pause <= deadline => {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(LAST_PAUSE);
            }
            outcome => return outcome,
        }
    }
}

/// A client of one daemon. It holds no connection, so cloning and keeping it costs nothing.
///
/// Every call can fail with any [`ClientError`]. Only the calls with several callers have a method. The documentation of
/// [`weft_api::path`] lists the types of all others.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
    /// The path below which another node answers; empty for the daemon itself.
    prefix: String,
    /// The time limit of a deletion, and of a change to a Pod.
    change_timeout: Duration,
}

impl Client {
    /// Returns a client of the daemon that listens on `socket`.
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, prefix: String::new(), change_timeout: DEFAULT_TIMEOUT }
    }

    /// Returns a client that waits up to [`CHANGE_TIMEOUT`] for deletions and for changes to Pods. Plugins do not use
    /// this, because a runtime waits for them.
    #[must_use]
    pub fn patient(self) -> Self {
        Self { change_timeout: CHANGE_TIMEOUT, ..self }
    }

    /// Returns a client of the daemon that `WEFT_SOCKET` names, or of the one at the default path.
    pub fn from_env() -> Self {
        let socket = std::env::var_os(path::SOCKET_ENV)
            .filter(|value| !value.is_empty())
            .map_or_else(|| PathBuf::from(path::DEFAULT_SOCKET), PathBuf::from);
        Self::new(socket)
    }

    /// Returns a client that asks another node through this daemon, which must be connected to it. Such a client can
    /// read data, but change nothing.
    #[must_use]
    pub fn at(&self, node: &str) -> Self {
        let mut prefix = format!("{}/", path::AT);
        percent_encode(node, &mut prefix);
        Self { prefix, ..self.clone() }
    }

    /// Returns the path of the daemon's socket.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Sends a `GET` request for `path`, which may contain a query.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::GET, path, Bytes::new(), DEFAULT_TIMEOUT).await
    }

    /// Sends `body` as JSON in a `POST` request to `path` and waits up to `timeout` for the
    /// response.
    pub async fn post<Q: Serialize + Sync, T: DeserializeOwned>(
        &self,
        path: &str,
        body: &Q,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).map_err(|error| {
            ClientError::Protocol(format!("cannot encode the request: {error}"))
        })?;
        self.call(Method::POST, path, body.into(), timeout).await
    }

    /// Sends a `DELETE` request for `path`, which may contain a query.
    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call(Method::DELETE, path, Bytes::new(), self.change_timeout).await
    }

    /// Returns the node's status.
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.get(path::STATUS).await
    }

    /// Returns this node's attachments that match `query`. The default query matches all.
    pub async fn attachments(
        &self,
        query: &AttachmentQuery,
    ) -> Result<Vec<Attachment>, ClientError> {
        self.get(&with_query(path::ATTACHMENTS, query)).await
    }

    /// Reserves addresses for an interface. Repeating the call returns the same addresses.
    ///
    /// # Errors
    /// Any [`ClientError`]; after a [`ClientError::Timeout`] or [`ClientError::Interrupted`] the
    /// reservation may exist, and [`Client::detach`] releases it.
    pub async fn attach(
        &self,
        request: &AttachRequest,
        timeout: Duration,
    ) -> Result<AttachReply, ClientError> {
        self.post(path::ATTACHMENTS, request, timeout).await
    }

    /// Releases the addresses of the matching attachments. It is no error if none matches.
    pub async fn detach(&self, query: &AttachmentQuery) -> Result<DetachReply, ClientError> {
        self.delete(&with_query(path::ATTACHMENTS, query)).await
    }

    /// Changes a connected Pod.
    pub async fn change(&self, request: &ChangeRequest) -> Result<AttachReply, ClientError> {
        self.post(path::CHANGE_ATTACHMENT, request, self.change_timeout).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let (status, answer) = tokio::time::timeout(timeout, self.exchange(method, path, body))
            .await
            .map_err(|_| ClientError::Timeout(timeout))??;
        if status.is_success() {
            serde_json::from_slice(&answer)
                .map_err(|error| ClientError::Protocol(format!("{path}: {error}")))
        } else {
            Err(ClientError::Api(failure(status, path, &answer)))
        }
    }

    /// Returns the path of a request for this client's node.
    fn uri(&self, path: &str) -> String {
        match path.strip_prefix("/v1") {
            Some(rest) if !self.prefix.is_empty() => format!("{}{rest}", self.prefix),
            _ => path.to_owned(),
        }
    }

    /// Sends a request, and returns the status and the body of the response. It has no time limit, and the server may be any.
    pub async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ClientError> {
        let (response, _driver) = self.send(method, path, body).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE).collect().await;
        let body = body.map_err(|error| match error.is::<LengthLimitError>() {
            true => {
                ClientError::Protocol(format!("the response is longer than {MAX_RESPONSE} bytes"))
            }
            false => ClientError::Interrupted(error.to_string()),
        })?;
        Ok((status, body.to_bytes()))
    }

    /// Sends a `GET` request to any server, and passes each line of the response to `handle` until it ends.
    pub async fn follow(
        &self,
        path: &str,
        mut handle: impl FnMut(&[u8]),
    ) -> Result<(), ClientError> {
        let (response, _driver) = self.send(Method::GET, path, Bytes::new()).await?;
        let (mut body, mut rest) = (response.into_body(), Vec::new());
        while let Some(frame) = body.frame().await.filter(|_| rest.len() < MAX_RESPONSE) {
            rest.extend(frame.map_err(broken)?.into_data().unwrap_or_default());
            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                handle(rest.drain(..=end).as_slice());
            }
        }
        Ok(())
    }

    /// Sends a request. The connection ends when the set with its task is dropped.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(Response<Incoming>, JoinSet<hyper::Result<()>>), ClientError> {
        let stream = UnixStream::connect(&self.socket)
            .await
            .map_err(|source| ClientError::Unreachable { socket: self.socket.clone(), source })?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
        // The sender and the body report the connection's errors too.
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(self.uri(path))
            .header(HOST, "weft")
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .map_err(|error| ClientError::Protocol(format!("bad request path: {error}")))?;
        Ok((sender.send_request(request).await.map_err(broken)?, driver))
    }
}

/// Converts an error on a connected socket. Unless the response is not HTTP, the server has gone
/// away.
fn broken(error: hyper::Error) -> ClientError {
    if error.is_parse() {
        ClientError::Protocol(error.to_string())
    } else {
        ClientError::Interrupted(error.to_string())
    }
}

/// Returns the error in a failed response. If the response lacks the body that the API promises,
/// the error names the HTTP status.
fn failure(status: StatusCode, path: &str, answer: &[u8]) -> ErrorBody {
    serde_json::from_slice(answer).unwrap_or_else(|_| ErrorBody {
        code: match status {
            StatusCode::NOT_FOUND => ErrorCode::NotFound,
            StatusCode::CONFLICT => ErrorCode::Conflict,
            StatusCode::SERVICE_UNAVAILABLE => ErrorCode::NotReady,
            status if status.is_client_error() => ErrorCode::Invalid,
            _ => ErrorCode::Internal,
        },
        message: format!("the weft daemon answered {path} with {status}"),
    })
}

fn with_query(path: &str, query: &AttachmentQuery) -> String {
    let pairs =
        [("container", &query.container), ("ifname", &query.ifname), ("network", &query.network)];
    let mut text = String::from(path);
    for (key, value) in pairs {
        if let Some(value) = value {
            let separator = if text.len() == path.len() { '?' } else { '&' };
            text.push_str(&format!("{separator}{key}="));
            percent_encode(value, &mut text);
        }
    }
    text
}

/// Percent-encodes all but the unreserved characters (RFC 3986, section 2.3).
pub fn percent_encode(value: &str, text: &mut String) {
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            text.push(char::from(byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_values_are_percent_encoded() {
        let all = AttachmentQuery::default();
        assert_eq!(with_query("/v1/attachments", &all), "/v1/attachments");
        let one = AttachmentQuery {
            container: Some("/run/netns/a b&c=ü".into()),
            ifname: Some("eth0".into()),
            network: None,
        };
        assert_eq!(
            with_query("/v1/attachments", &one),
            "/v1/attachments?container=%2Frun%2Fnetns%2Fa%20b%26c%3D%C3%BC&ifname=eth0"
        );
    }

    #[test]
    fn other_nodes_are_asked_through_the_daemon() {
        let client = Client::new("/run/w.sock".into());
        assert_eq!(client.uri("/v1/status?a=b"), "/v1/status?a=b");
        assert_eq!(client.at("h 2").uri("/v1/status?a=b"), "/v1/at/h%202/status?a=b");
    }

    #[test]
    fn response_without_error_body_is_reported_by_its_status() {
        let body = failure(StatusCode::SERVICE_UNAVAILABLE, "/v1/status", b"<html>");
        assert_eq!(body.code, ErrorCode::NotReady);
        assert_eq!(
            body.message,
            "the weft daemon answered /v1/status with 503 Service Unavailable"
        );
        let body = failure(StatusCode::IM_A_TEAPOT, "/v1/status", b"");
        assert_eq!(body.code, ErrorCode::Invalid);
    }

    #[test]
    fn unreachable_daemon_error_says_what_to_do() {
        let text = |kind: io::ErrorKind| {
            ClientError::Unreachable { socket: "/run/w.sock".into(), source: kind.into() }
                .to_string()
        };
        assert_eq!(
            text(io::ErrorKind::NotFound),
            "the weft daemon is not reachable at /run/w.sock: start it with `systemctl start weft` \
             or `weft launch`"
        );
        assert_eq!(
            text(io::ErrorKind::PermissionDenied),
            "the weft daemon is not reachable at /run/w.sock: permission denied, run this command \
             as root"
        );
    }
}
