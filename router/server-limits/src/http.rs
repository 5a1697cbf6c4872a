//! An HTTP server within the limits of a listener.

use std::io;
use std::pin::pin;

use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tower::ServiceExt;

use super::{Activity, Limits, Slots};

/// The maximum size of a connection's buffers in bytes, and so of a request's header.
const MAX_BUFFER: usize = 64 << 10;

/// Serves the connections that `accept` returns. When `stop` ends, it completes the current requests and returns.
pub async fn serve<S, A, F>(
    limits: &'static Limits,
    accept: impl Fn() -> F,
    app: axum::Router,
    stop: impl Future,
) where
    F: Future<Output = io::Result<(S, A)>>,
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let stopping = watch::Sender::new(());
    let mut slots = Slots::new(limits);
    let admit = async {
        loop {
            let (stream, _) = super::accept(&accept).await;
            let slot = slots.take().await;
            let connection = connection(stream, app.clone(), slot.activity(), stopping.subscribe());
            tokio::spawn(slot.run(connection));
        }
    };
    tokio::select! {
        () = admit => {}
        _ = stop => {}
    }
    stopping.send_replace(());
    stopping.closed().await;
}

async fn connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    app: axum::Router,
    activity: Activity,
    mut stopping: watch::Receiver<()>,
) {
    let service = service_fn(move |request: Request<Incoming>| {
        let (app, activity) = (app.clone(), activity.clone());
        let reading = Reading(activity.clone());
        let request = request.map(|body| {
            body.map_frame(move |frame| {
                let _owned_by_the_body = &reading;
                frame
            })
        });
        async move {
            let response = app.oneshot(request).await;
            activity.idle();
            response
        }
    });
    let mut builder = http1::Builder::new();
    builder.max_buf_size(MAX_BUFFER);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    // Errors concern only this client.
    tokio::select! {
        _ = connection.as_mut() => return,
        _ = stopping.changed() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

/// Marks the connection as busy when the body of a request is dropped. A route drops it before its handler runs: after
/// reading all of it, or at once if the handler takes none.
struct Reading(Activity);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.busy();
    }
}
