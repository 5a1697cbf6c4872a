use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::UdpSocket;
use weft_dns::is_failure;

use super::*;

/// A query for `name.test` with this ID and, after the question, these bytes.
fn query(name: &[u8], id: u8, rest: &[u8]) -> Vec<u8> {
    let header = [0, id, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, u8::try_from(name.len()).unwrap()];
    [&header, name, b"\x04test\0\0\x01\0\x01", rest].concat()
}

/// Returns the answer to a query: one address with a TTL of a minute.
fn answer(query: &[u8]) -> Vec<u8> {
    let mut answer = [query, b"\xc0\x0c\0\x01\0\x01\0\0\0\x3c\0\x04\x0a\0\0\x01"].concat();
    (answer[2], answer[7]) = (0x81, 1);
    answer
}

/// Starts a name server on a loopback address. `reply` handles each query.
async fn serve<F: Future<Output = Vec<u8>> + Send>(
    address: &str,
    reply: impl Fn(Vec<u8>) -> F + Send + 'static,
) {
    let socket = UdpSocket::bind((address, 53)).await.unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            socket.send_to(&reply(buffer[..length].to_vec()).await, from).await.unwrap();
        }
    });
}

fn forwarder(servers: &[&str]) -> (Arc<Forwarder>, tempfile::TempDir) {
    let etc = tempfile::tempdir().unwrap();
    let lines: String = servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    std::fs::write(etc.path().join("resolv.conf"), lines + "options timeout:2 attempts:2\n")
        .unwrap();
    (Arc::new(Forwarder::new(etc.path(), vec![[127, 53, 0, 99].into()])), etc)
}

/// Returns the answer that a name does not exist.
fn denial(query: &[u8]) -> Vec<u8> {
    let mut answer = query.to_vec();
    (answer[2], answer[3]) = (0x81, 3);
    answer
}

#[tokio::test]
#[ignore = "needs root"]
async fn slow_first_server_counts_before_a_second_one_that_does_not_know_the_name() {
    static ASKED_SECOND: Semaphore = Semaphore::const_new(0);
    serve("127.53.0.5", async |query| {
        ASKED_SECOND.acquire().await.unwrap().forget();
        tokio::task::yield_now().await;
        answer(&query)
    })
    .await;
    serve("127.53.0.6", async |query| {
        ASKED_SECOND.add_permits(1);
        denial(&query)
    })
    .await;
    // The first one is this server's own address.
    serve("127.53.0.99", async |query| denial(&query)).await;
    let (forwarder, _etc) = forwarder(&["127.53.0.99", "127.53.0.5", "127.53.0.6"]);
    let query = query(b"a", 1, b"");
    assert_eq!(forwarder.ask(&query, true).await, Some(answer(&query)));
}

#[tokio::test]
#[ignore = "needs root"]
async fn silent_server_is_skipped_until_it_answers_again() {
    let silent = UdpSocket::bind("127.53.0.7:53").await.unwrap();
    serve("127.53.0.8", async |query| denial(&query)).await;
    let (forwarder, _etc) = forwarder(&["127.53.0.7", "127.53.0.8"]);
    let ask = async |number: u8| {
        let query = query(format!("n{number}").as_bytes(), 1, b"");
        forwarder.ask(&query, true).await.unwrap() == answer(&query)
    };
    for number in 0..50 {
        assert!(!ask(number).await);
    }
    let mut buffer = [0; 512];
    let asked = std::iter::from_fn(|| silent.try_recv_from(&mut buffer).ok()).count();
    assert!((1..10).contains(&asked), "{asked}");
    drop(silent);
    serve("127.53.0.7", async |query| answer(&query)).await;
    let revived = async { while !ask(200).await {} };
    tokio::time::timeout(Duration::from_secs(60), revived).await.unwrap();
}

#[tokio::test]
async fn hosts_file_is_followed() {
    let (forwarder, etc) = forwarder(&["127.53.0.99"]);
    let query = query(b"Nas", 1, b"");
    assert_eq!(forwarder.ask(&query, true).await, None);
    std::fs::write(etc.path().join("hosts"), "127.0.1.1 nas.test\n192.0.2.7 x nas.test # y\n")
        .unwrap();
    assert!(forwarder.ask(&query, true).await.unwrap().ends_with(&[192, 0, 2, 7]));
}

#[tokio::test]
#[ignore = "needs root"]
async fn same_questions_share_one_answer() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    serve("127.53.0.1", async |query| {
        ASKED.fetch_add(1, Ordering::Relaxed);
        answer(&query)
    })
    .await;
    // The first name server does not exist.
    let (forwarder, _file) = forwarder(&["127.53.0.9", "127.53.0.1"]);
    let queries = [(b"a", 1), (b"A", 2), (b"a", 3)].map(|(name, id)| query(name, id, b""));
    let answers = queries.each_ref().map(|query| forwarder.ask(query, true));
    let answers = futures_util::future::join_all(answers).await;
    for (query, found) in queries.iter().zip(answers) {
        assert_eq!(found, Some(answer(query)));
    }
    assert_eq!(forwarder.ask(&queries[0], true).await, Some(answer(&queries[0])));
    assert_eq!(ASKED.load(Ordering::Relaxed), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn abandoned_queries_do_not_block_their_question() {
    serve("127.53.0.4", async |query| answer(&query)).await;
    let (forwarder, _file) = forwarder(&["127.53.0.4"]);
    // This polls the query once, and drops it.
    futures_util::FutureExt::now_or_never(forwarder.ask(&query(b"a", 1, b""), true));
    assert!(lock(&forwarder.pending).is_empty());
    let query = query(b"a", 1, b"");
    assert_eq!(forwarder.ask(&query, true).await, Some(answer(&query)));
}

#[tokio::test]
#[ignore = "needs root"]
async fn forged_answers_are_ignored() {
    serve("127.53.0.2", async |query| {
        let mut forged = answer(&query);
        forged[1] ^= 1;
        forged
    })
    .await;
    let (forwarder, _file) = forwarder(&["127.53.0.2"]);
    assert_eq!(forwarder.ask(&query(b"a", 1, b""), true).await, None);
}

#[tokio::test]
#[ignore = "needs root"]
async fn loop_of_name_servers_ends() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let (forwarder, _file) = forwarder(&["127.53.0.3"]);
    let first = forwarder.clone();
    let socket = UdpSocket::bind("127.53.0.3:53").await.unwrap();
    // A name server that asks the forwarder again, each time with a slightly different message.
    tokio::spawn(async move {
        let (socket, mut buffer) = (Arc::new(socket), [0; 512]);
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let round = u8::try_from(ASKED.fetch_add(1, Ordering::Relaxed)).unwrap();
            let (forwarder, socket) = (first.clone(), socket.clone());
            let received = buffer[..length].to_vec();
            tokio::spawn(async move {
                let again = query(b"A", 0, &[round]);
                assert!(forwarder.ask(&again, true).await.is_none_or(|it| is_failure(&it)));
                socket.send_to(&weft_dns::failure(&received, false).unwrap(), from).await.unwrap();
            });
        }
    });
    let found = forwarder.ask(&query(b"a", 1, b""), true).await;
    assert!(found.is_none_or(|answer| is_failure(&answer)));
    let rounds = ASKED.load(Ordering::Relaxed);
    assert!(rounds <= 4, "{rounds} rounds");
}

#[tokio::test]
#[ignore = "needs root"]
async fn server_without_edns_is_asked_again_without_it() {
    serve("127.53.0.10", async |query| match query[11] {
        0 => answer(&query),
        _ => [&query[..2], b"\x80\x01\0\0\0\0\0\0\0\0"].concat(),
    })
    .await;
    let (forwarder, _file) = forwarder(&["127.53.0.10"]);
    let mut extended = query(b"a", 1, b"\0\0\x29\x04\xd0\0\0\0\0\0\0");
    extended[11] = 1;
    assert_eq!(forwarder.ask(&extended, true).await, Some(answer(&query(b"a", 1, b""))));
}
