//! The HTTP server on streams in memory, with tokio's paused clock.

use axum::body::Bytes;
use axum::routing::{get, post};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{Mutex, mpsc};

use super::*;

const QUICK: &str = "GET /quick HTTP/1.1\r\nconnection: close\r\n\r\n";
const LONG: &str = "POST /long HTTP/1.1\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
const LONG_WITHOUT_READING: &str =
    "POST /deaf HTTP/1.1\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";

struct Server {
    limits: &'static Limits,
    backlog: mpsc::UnboundedSender<DuplexStream>,
}

impl Server {
    /// Starts a server with the limits of a real listener, and counters of its own.
    fn like(real: &Limits) -> Self {
        let limits = Limits::new("test", real.connections, real.timeout.as_secs(), real.eviction);
        let limits: &Limits = Box::leak(Box::new(limits));
        let long = || sleep(Duration::from_secs(90));
        let app = axum::Router::new()
            .route("/quick", get(async || ()))
            .route("/large", get(async || vec![0_u8; 1 << 20]))
            .route("/long", post(move |_: Bytes| long()))
            .route("/deaf", post(long));
        let (backlog, waiting) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let waiting = &Mutex::new(waiting);
            let accept = || async move {
                let stream = waiting.lock().await.recv().await;
                Ok((stream.ok_or(io::ErrorKind::NotConnected)?, ()))
            };
            http::serve(limits, accept, app, std::future::pending::<()>()).await;
        });
        Self { limits, backlog }
    }

    async fn send(&self, text: &str) -> DuplexStream {
        let (mut client, server) = duplex(4096);
        client.write_all(text.as_bytes()).await.unwrap();
        self.backlog.send(server).unwrap();
        client
    }

    async fn send_many(&self, count: usize, text: &str) -> Vec<DuplexStream> {
        let mut clients = Vec::new();
        for _ in 0..count {
            clients.push(self.send(text).await);
        }
        settle().await;
        clients
    }

    /// Returns the numbers of evictions and of timeouts.
    fn closed(&self) -> (u64, u64) {
        (self.limits.evictions().1, self.limits.timeouts().1)
    }
}

/// Returns when all tasks wait, because the paused clock advances only then.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

async fn is_answered(mut client: DuplexStream) -> bool {
    let mut response = Vec::new();
    timeout(Duration::from_secs(600), client.read_to_end(&mut response)).await.unwrap().unwrap();
    response.starts_with(b"HTTP/1.1 200")
}

#[tokio::test(start_paused = true)]
async fn slow_headers_and_bodies_time_out() {
    for start in
        ["GET /quick HTTP/1.1\r\nx: ", "POST /long HTTP/1.1\r\ncontent-length: 999\r\n\r\n"]
    {
        let server = Server::like(&CONTROL);
        let mut client = server.send(start).await;
        for _ in 0..100 {
            let _ = client.write_all(b"x").await;
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(server.closed(), (0, 1), "{start}");
        assert!(!is_answered(client).await);
    }
}

#[tokio::test(start_paused = true)]
async fn client_that_does_not_read_times_out() {
    let server = Server::like(&STATUS);
    let mut client = server.send(&"GET /large HTTP/1.1\r\n\r\n".repeat(10)).await;
    sleep(2 * STATUS.timeout).await;
    assert_eq!(server.closed(), (0, 1));
    assert!(client.write_all(b"x").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn long_control_calls_beyond_the_limit_are_all_answered() {
    for request in [LONG, LONG_WITHOUT_READING] {
        let server = Server::like(&CONTROL);
        for client in server.send_many(CONTROL.connections + 100, request).await {
            assert!(is_answered(client).await, "{request}");
        }
        assert_eq!(server.closed(), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_is_evicted_before_an_older_busy_one() {
    let server = Server::like(&STATUS);
    let busy = server.send_many(1, LONG).await.remove(0);
    let _idle = server.send_many(3 * STATUS.connections - 1, "").await;
    assert!(is_answered(server.send(QUICK).await).await);
    assert_eq!(server.closed(), (129, 0));
    assert!(is_answered(busy).await);
}

#[tokio::test(start_paused = true)]
async fn busy_clients_neither_keep_out_nor_displace_a_new_one() {
    let server = Server::like(&STATUS);
    let _before = server.send_many(STATUS.connections, LONG).await;
    let mut probe = server.send("").await;
    let _after = server.send_many(STATUS.connections / 4, LONG).await;
    assert_eq!(server.closed(), (17, 0));
    probe.write_all(QUICK.as_bytes()).await.unwrap();
    assert!(is_answered(probe).await);
}
