//! Detects that the API server accepted a watch. [`kube::runtime::watcher()`] does not report a
//! resumed watch, so a recovered watch would look broken until one of its objects changes.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kube::Client;
use kube::client::Body;
use tokio::sync::watch;
use tokio::time::Instant;

/// The minimum time between two watches of one client. It applies if an API server or a proxy
/// accepts a watch and ends it at once.
const PACE: Duration = Duration::from_secs(1);

/// Returns an equivalent client, and a counter of the watches that the API server accepted from it.
pub(crate) fn count_watches(client: Client) -> (Client, watch::Receiver<u64>) {
    let (opened, seen) = watch::channel(0);
    let opened = Arc::new(opened);
    let last: Arc<Mutex<Option<Instant>>> = Arc::default();
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let (client, opened, last) = (client.clone(), opened.clone(), last.clone());
        async move {
            if !is_watch(&request) {
                return client.send(request).await;
            }
            tokio::time::sleep_until(next_start(&last)).await;
            let response = client.send(request).await?;
            if response.status().is_success() {
                opened.send_modify(|count| *count += 1);
            }
            Ok(response)
        }
    });
    (Client::new(service, namespace), seen)
}

/// Returns the time at which the next watch may start.
fn next_start(last: &Mutex<Option<Instant>>) -> Instant {
    let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    let next_start = last.map_or(now, |before| now.max(before + PACE));
    *last = Some(next_start);
    next_start
}

fn is_watch<B>(request: &http::Request<B>) -> bool {
    let query = request.uri().query().unwrap_or_default();
    query.split('&').any(|parameter| parameter == "watch=true")
}
