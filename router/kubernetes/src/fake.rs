//! A fake API server for failures that a real one does not produce on request: expired versions,
//! garbage, silence, broken streams. Each resource has a script of responses. Requests after its
//! end are never answered.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Frame;
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use crate::access::Dial;
use crate::{Event, Resource};

/// A scripted response.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// The connection is refused.
    Refused,
    /// A status code and a complete body.
    Whole(u16, String),
    /// Status 200 and these lines, followed by a regular end of the stream.
    Lines(Vec<String>),
    /// The same, but the stream stays open without further data.
    LinesThenSilence(Vec<String>),
    /// The same, but then the connection breaks.
    LinesThenBreak(Vec<String>),
}

/// A received request: method, path with query, body, and the time.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) target: String,
    pub(crate) body: Value,
    pub(crate) at: tokio::time::Instant,
}

#[derive(Clone, Default)]
pub(crate) struct Fake {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    scripts: BTreeMap<String, VecDeque<Response>>,
    requests: Vec<Request>,
}

impl Fake {
    /// Appends responses to the script for requests whose path contains `/plural`.
    pub(crate) fn script(&self, plural: &str, responses: impl IntoIterator<Item = Response>) {
        self.state.lock().unwrap().scripts.entry(plural.to_owned()).or_default().extend(responses);
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.state.lock().unwrap().requests.clone()
    }

    pub(crate) fn dial(&self) -> Dial {
        let fake = self.clone();
        Arc::new(move || {
            let fake = fake.clone();
            Ok(Client::new(
                tower::service_fn(move |request| fake.clone().respond(request)),
                "default",
            ))
        })
    }

    async fn respond(
        self,
        request: http::Request<Body>,
    ) -> io::Result<http::Response<UnsyncBoxBody<Bytes, io::Error>>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let received = Request {
            method: head.method.to_string(),
            target: head.uri.to_string(),
            body: serde_json::from_slice(&body).unwrap_or_default(),
            at: tokio::time::Instant::now(),
        };
        let next = {
            let mut state = self.state.lock().unwrap();
            let path = head.uri.path().to_owned();
            let script =
                state.scripts.iter_mut().find(|(plural, _)| path.contains(&format!("/{plural}")));
            let next = script.and_then(|(_, responses)| responses.pop_front());
            state.requests.push(received);
            next
        };
        let Some(next) = next else { return std::future::pending().await };
        let (status, lines, then) = match next {
            Response::Refused => return Err(io::ErrorKind::ConnectionRefused.into()),
            Response::Whole(status, body) => (status, vec![body], stream::empty().boxed()),
            Response::Lines(lines) => (200, lines, stream::empty().boxed()),
            Response::LinesThenSilence(lines) => (200, lines, stream::pending().boxed()),
            Response::LinesThenBreak(lines) => {
                let broken = io::Error::from(io::ErrorKind::ConnectionReset);
                (200, lines, stream::iter([Err(broken)]).boxed())
            }
        };
        let frames = stream::iter(lines).map(|line| Ok(format!("{line}\n"))).chain(then);
        let frames = frames.map(|line: io::Result<String>| Ok(Frame::data(Bytes::from(line?))));
        let body = http_body_util::StreamBody::new(frames).boxed_unsync();
        Ok(http::Response::builder().status(status).body(body).unwrap())
    }
}

/// Returns a list with a resource version.
pub(crate) fn list(version: &str, items: &[Value]) -> Response {
    Response::Whole(200, json!({ "kind": "List", "apiVersion": "v1", "metadata": { "resourceVersion": version }, "items": items }).to_string())
}

/// Returns an error in the API server's format.
pub(crate) fn refusal(code: u16, reason: &str, message: &str) -> Response {
    Response::Whole(code, status(code, reason, message).to_string())
}

pub(crate) fn status(code: u16, reason: &str, message: &str) -> Value {
    json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": code, "reason": reason, "message": message })
}

/// Returns a line of a watch.
pub(crate) fn line(kind: &str, object: Value) -> String {
    json!({ "type": kind, "object": object }).to_string()
}

pub(crate) fn bookmark(version: &str) -> String {
    line(
        "BOOKMARK",
        json!({ "kind": "NetworkPolicy", "apiVersion": "networking.k8s.io/v1", "metadata": { "resourceVersion": version } }),
    )
}

pub(crate) fn policy(name: &str, version: &str) -> Value {
    json!({ "kind": "NetworkPolicy", "apiVersion": "networking.k8s.io/v1", "spec": { "podSelector": {} },
        "metadata": { "namespace": "shop", "name": name, "uid": name, "resourceVersion": version } })
}

/// Starts the watch of one resource on `node-1` with the fake API server.
pub(crate) fn watch(fake: &Fake, resource: Resource) -> mpsc::Receiver<Event> {
    let (sender, events) = mpsc::channel(64);
    let (own, _) = watch::channel(None);
    tokio::spawn(crate::watch::run(resource, "node-1".to_owned(), false, fake.dial(), sender, own));
    events
}
