//! The queue with a paused clock, and both ends of streams on loopback.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_websockets::Message;
use weft_config::Proxy;

use super::*;

fn parts(message: &[u8]) -> Vec<&[u8]> {
    Datagrams::parse(message).unwrap().collect()
}

#[test]
fn message_is_refused_unless_its_lengths_add_up() {
    assert_eq!(parts(b"\x01\0a\x02\0bc"), [&b"a"[..], b"bc"]);
    for bad in [&b"\x01"[..], b"\x02\0a", b"\0\0", b"\x01\0a\0"] {
        assert!(Datagrams::parse(bad).is_none(), "{bad:?}");
    }
    assert!(!Queue::default().push(&[1; 65_536], Class::Data));
}

#[tokio::test(start_paused = true)]
async fn control_overtakes_and_late_packets_are_dropped() {
    let queue = Queue::default();
    assert!((1..=2).all(|n| queue.push(&[n; 1400], Class::Data)));
    assert!(queue.push(b"probe", Class::Control));
    assert_eq!(parts(&queue.pop().await), [b"probe"]);
    assert_eq!(parts(&queue.pop().await), [[1; 1400]]);
    tokio::time::advance(2 * queue::MAX_WAIT).await;
    assert!(queue.push(&[3; 1400], Class::Data));
    assert_eq!(parts(&queue.pop().await), [[3; 1400]]);

    let taken = (0..10_000).filter(|_| queue.push(&[4; 1400], Class::Data)).count();
    assert_eq!(taken, 1496);
    assert!(queue.push(b"probe", Class::Control));
}

#[tokio::test(start_paused = true)]
async fn messages_are_long_only_while_the_stream_is_quick() {
    let queue = Queue::default();
    let count = async || {
        (0..100).for_each(|_| assert!(queue.push(&[1; 1400], Class::Data)));
        let count = parts(&queue.pop().await).len();
        while tokio::time::timeout(Duration::ZERO, queue.pop()).await.is_ok() {}
        count
    };
    (0..1000).for_each(|_| queue.handle_written(usize::MAX, Duration::ZERO));
    assert_eq!(count().await, 44);
    (0..10).for_each(|_| queue.handle_written(1, Duration::from_millis(50)));
    assert_eq!(count().await, 1);
}

fn dial(address: SocketAddr, pass: &str) -> Dial {
    let url = format!("https://{address}/weft").parse().unwrap();
    Dial { url, pass: pass.to_owned(), is_allowed: Box::new(|_| true) }
}

/// Starts a listener that echoes datagrams. Returns its address, and the ends of its streams.
fn echo() -> (SocketAddr, mpsc::UnboundedReceiver<Ended>) {
    let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (address, (sender, ends)) = (listener.local_addr().unwrap(), mpsc::unbounded_channel());
    let serve = move |connection: Connection| {
        let sender = sender.clone();
        async move {
            let queue = Queue::default();
            let reply =
                |all: Datagrams<'_>| all.for_each(|it| assert!(queue.push(it, Class::Control)));
            let _ = sender.send(connection.run(&queue, reply).await);
        }
    };
    runtime().unwrap().spawn(listener.serve(|pass| pass == "right", serve));
    (address, ends)
}

/// Starts a server that gives the same answer to every request, with or without TLS.
async fn canned(answer: &'static str, has_tls: bool) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    async fn reply(mut socket: impl AsyncReadExt + AsyncWriteExt + Unpin, answer: &str) {
        let _ = socket.read(&mut [0; 4096]).await;
        let _ = socket.write_all(format!("{answer}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await;
        let _ = socket.shutdown().await;
    }
    tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        match has_tls {
            true => reply(tls::acceptor().unwrap().accept(socket).await.unwrap(), answer).await,
            false => reply(socket, answer).await,
        }
    });
    address
}

#[tokio::test]
async fn stream_carries_datagrams_and_ends_at_a_bad_message() {
    let (address, mut ends) = echo();
    let bad = [
        Message::binary(&b"\x09\0a"[..]),
        Message::text("hello"),
        Message::binary(vec![1; 200_000]),
    ];
    for (count, bad) in (1..).zip(bad) {
        let mut socket = dial(address, "right").open(None).await.unwrap().socket;
        socket.send(Message::binary(&b"\x02\0hi"[..])).await.unwrap();
        assert_eq!(parts(socket.next().await.unwrap().unwrap().as_payload()), [b"hi"]);
        let _ = socket.send(bad).await;
        assert!(matches!(ends.recv().await, Some(Ended::Invalid(_))));
        assert_eq!(COUNTERS.bad_messages.load(Ordering::Relaxed), count);
    }
}

#[tokio::test]
async fn listener_is_an_empty_web_server_to_strangers() {
    let (address, _ends) = echo();
    let error = dial(address, "wrong").open(None).await.unwrap_err().to_string();
    assert!(error.contains("no listener of this mesh (it answers 404 Not Found)"), "{error}");
    let socket = TcpStream::connect(address).await.unwrap();
    let mut socket =
        tls::connector().unwrap().connect("x".try_into().unwrap(), socket).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    let _ = socket.read_to_string(&mut answer).await;
    assert!(
        answer.starts_with("HTTP/1.1 404") && !answer.to_lowercase().contains("weft"),
        "{answer}"
    );
}

#[tokio::test]
async fn each_failure_of_a_dial_names_its_cause() {
    const PORTAL: &str = "HTTP/1.1 302 Found\r\nlocation: http://login.hotel.example/?a=b";
    for (answer, has_tls, cause) in [
        ("HTTP/1.1 200 OK", false, "does not answer with TLS"),
        ("HTTP/1.1 200 OK", true, "is no listener of this mesh (it answers 200 OK)"),
        ("HTTP/1.1 101 Switching Protocols", true, "is no listener of this mesh"),
        ("HTTP/1.1 502 Bad Gateway", true, "does not reach the listener"),
        ("HTTP/1.1 426 Upgrade Required", true, "does not pass WebSockets"),
        ("SSH-2.0-OpenSSH", true, "is no listener of this mesh"),
        (PORTAL, true, "sends callers to login.hotel.example: log in"),
    ] {
        let error =
            dial(canned(answer, has_tls).await, "").open(None).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{answer}: {error}");
    }
    let (listener, _ends) = echo();
    for (answer, user, cause) in [
        ("HTTP/1.1 407 No", "", "wants a password"),
        ("HTTP/1.1 407 No", "me:hunter2@", "refuses the user name or the password"),
        ("HTTP/1.1 403 No", "me:hunter2@", "refuses connections to 127.0.0.1:"),
        ("HTTP/1.1 503 No", "", "cannot reach 127.0.0.1:"),
        ("SSH-2.0-OpenSSH", "", "is no HTTP proxy"),
        (PORTAL, "", "captive portal"),
    ] {
        let proxy: Proxy = format!("{user}{}", canned(answer, false).await).parse().unwrap();
        let error = dial(listener, "right").open_by(Some(&proxy)).await.unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{answer}: {error}");
    }
    let forbidden = Dial { is_allowed: Box::new(|_| false), ..dial(listener, "right") };
    assert!(
        forbidden
            .open(None)
            .await
            .unwrap_err()
            .to_string()
            .contains("cannot be those of another host")
    );
}

#[tokio::test]
async fn dial_goes_round_a_proxy_that_fails_or_excepts_the_listener() {
    let (listener, _ends) = echo();
    let mut proxy: Proxy = canned("HTTP/1.1 403 No", false).await.to_string().parse().unwrap();
    let dial = dial(listener, "right");
    assert_eq!(dial.open(Some(&proxy)).await.unwrap().remote, listener);
    assert!(dial.applicable(&proxy).is_some());
    proxy.exceptions = "example.com, 127.0.0.0/8".to_owned();
    assert!(dial.applicable(&proxy).is_none());
}
