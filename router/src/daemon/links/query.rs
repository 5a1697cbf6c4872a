//! Queries: a member reads data of another one. `weft status --node` and similar commands use them.
//!
//! Each query has a stream of its own, so it never delays gossip. See `docs/dev/protocol/control.md`, section 9.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quinn::{Connection, ReadToEndError, RecvStream, SendStream};
use tokio::time::timeout;
use weft_crypto::PeerName;

use super::frame::Throttle;

/// The maximum number of streams that a peer may open: that of the frames, and one for each query at a time.
pub(super) const MAX_STREAMS: u8 = 5;

/// The maximum length of a query, in bytes.
const MAX_QUERY: usize = 4 << 10;

/// The maximum length of an answer, in bytes. It has room for the status of a thousand nodes.
pub(in crate::daemon) const MAX_ANSWER: usize = 4 << 20;

/// The maximum time for a query. Clients wait longer for the daemon.
const DEADLINE: Duration = Duration::from_secs(5);

/// The number of bytes of gossip as which a query counts in the limit for a peer. This allows 16 queries a second.
const COST: usize = 1 << 20;

/// The number of bytes of gossip as which each byte of an answer counts. This allows 2 MiB of answers a second.
const COST_OF_BYTE: usize = 8;

/// A request for data, or the answer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::daemon) struct Query {
    /// The path of the control API.
    pub(in crate::daemon) path: String,
    /// The body of the request as JSON; empty for data that needs no request.
    pub(in crate::daemon) body: Vec<u8>,
}

/// The answer to a query, as the control API would give it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::daemon) struct Answer {
    /// The HTTP status.
    pub(in crate::daemon) status: u16,
    /// The JSON.
    pub(in crate::daemon) body: Vec<u8>,
}

/// A function that answers the queries of a peer.
pub(in crate::daemon) type Answerer =
    Arc<dyn Fn(PeerName, Query) -> Pin<Box<dyn Future<Output = Answer> + Send>> + Send + Sync>;

/// The reason why a query has no answer.
#[derive(Debug, thiserror::Error)]
pub(in crate::daemon) enum QueryError {
    #[error("no answer within {} s", DEADLINE.as_secs())]
    TimedOut,
    #[error("the answer is malformed")]
    Malformed,
    #[error("{0}")]
    Connection(#[from] quinn::ConnectionError),
    #[error("{0}")]
    Write(#[from] quinn::WriteError),
    #[error("{0}")]
    Read(#[from] ReadToEndError),
}

impl Query {
    /// Returns the query as it is sent: the path, a line feed, and the body.
    fn encode(&self) -> Vec<u8> {
        [self.path.as_bytes(), b"\n", &self.body].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let (path, body) = (bytes.get(..end)?, bytes.get(end + 1..)?);
        Some(Self { path: String::from_utf8(path.to_vec()).ok()?, body: body.to_vec() })
    }
}

/// Sends queries to one peer.
#[derive(Debug, Clone)]
pub(in crate::daemon) struct QuerySender(pub(super) Connection);

impl QuerySender {
    /// Sends a query and waits for the answer.
    pub(in crate::daemon) async fn ask(&self, query: &Query) -> Result<Answer, QueryError> {
        let exchange = async {
            let (mut send, mut recv) = self.0.open_bi().await?;
            send.write_all(&query.encode()).await?;
            // This fails only if the stream has ended already.
            let _ = send.finish();
            let bytes = recv.read_to_end(MAX_ANSWER + 2).await?;
            let (status, body) = bytes.split_first_chunk().ok_or(QueryError::Malformed)?;
            Ok(Answer { status: u16::from_le_bytes(*status), body: body.to_vec() })
        };
        timeout(DEADLINE, exchange).await.unwrap_or(Err(QueryError::TimedOut))
    }
}

/// Answers the queries of a peer, one at a time, until the connection ends. While `enabled` is false, there are no
/// answers.
pub(super) async fn serve(
    peer: PeerName,
    connection: Connection,
    enabled: Arc<AtomicBool>,
    answerer: Answerer,
) {
    let mut limit = Throttle::default();
    while let Ok((send, recv)) = connection.accept_bi().await {
        limit.wait_for(COST).await;
        if enabled.load(Ordering::Relaxed)
            && let Some(answer) = find_answer(peer, recv, &answerer).await
        {
            limit.wait_for(answer.body.len() * COST_OF_BYTE).await;
            // A peer that does not read its answer only delays its own next one.
            let _ = timeout(DEADLINE, send_answer(send, &answer)).await;
        }
    }
}

/// Returns the answer to a query, or `None` if the query is malformed or incomplete.
async fn find_answer(peer: PeerName, mut recv: RecvStream, answerer: &Answerer) -> Option<Answer> {
    let query = timeout(DEADLINE, recv.read_to_end(MAX_QUERY)).await.ok()?.ok()?;
    Some(answerer(peer, Query::decode(&query)?).await)
}

async fn send_answer(mut send: SendStream, answer: &Answer) -> Result<(), quinn::WriteError> {
    send.write_all(&answer.status.to_le_bytes()).await?;
    send.write_all(&answer.body).await?;
    // This fails only if the stream has ended already.
    let _ = send.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_of_queries_is_unchanged() {
        let query = Query { path: "/v1/status".to_owned(), body: b"{\n}".to_vec() };
        assert_eq!(query.encode(), b"/v1/status\n{\n}");
        assert_eq!(Query::decode(&query.encode()), Some(query));
        for malformed in [&b""[..], b"/v1/status", b"\xff\n"] {
            assert_eq!(Query::decode(malformed), None);
        }
    }
}
