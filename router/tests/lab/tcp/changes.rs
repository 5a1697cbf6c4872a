//! UDP goes and returns, and listeners fail, while Pods talk.

use weft_lab::namespace::{inside, run};

use super::{LISTENING, ONLY_HTTPS, sites};
use crate::harness::{Background, Lab, PATIENCE, eventually};
use crate::members::Locked;
use crate::paths::{assert_answered, pings};
use crate::waits::await_text;

/// A TCP connection between the Pods `a` of two hosts, which sends all the time and is never opened again.
struct Flow(
    std::path::PathBuf,
    #[expect(dead_code, reason = "they run until they are dropped")] [Background; 2],
);

impl Flow {
    fn start(lab: &Lab, [from, to]: [usize; 2], address: &str) -> Self {
        let file = lab.host_dir(to).join("received");
        let server = lab.podspawn(
            to,
            "a",
            &["socat", "-u", "TCP-LISTEN:9", &format!("CREATE:{}", file.display())],
        );
        let target = format!("TCP:{address}:9,retry=100,interval=0.1");
        let client = lab.podspawn(
            from,
            "a",
            &["socat", "-u", "EXEC:ping -i 0.02 -w 600 127.0.0.1", &target],
        );
        let flow = Self(file, [server, client]);
        flow.await_progress();
        flow
    }

    #[track_caller]
    fn await_progress(&self) {
        let len = || std::fs::metadata(&self.0).map_or(0, |data| data.len());
        let wanted = len() + 5000;
        eventually("more data", 2 * PATIENCE, || {
            (len() > wanted).then_some(()).ok_or(format!("{} bytes", len()))
        });
    }
}

#[test]
fn connection_outlasts_the_loss_and_the_return_of_udp() {
    let lab = sites("udpgoes", 3, &[3], "accept");
    lab.found(&LISTENING);
    lab.launch(2, &["h1"]);
    lab.launch(3, &["h1"]);
    lab.await_mesh(PATIENCE);
    let (far, _) = (lab.pod(2, "a"), lab.pod(3, "a"));
    lab.await_way([3, 2], "udp", "direct");
    lab.await_streams(3, 0);
    let flow = Flow::start(&lab, [3, 2], &far);
    for (rule, transport, path) in [(ONLY_HTTPS, "tcp", "relay"), ("accept", "udp", "direct")] {
        let pings = pings(&lab, 3, "a", &far);
        flow.await_progress();
        lab.restrict(3, rule);
        lab.await_way([3, 2], transport, path);
        lab.await_way([3, 1], transport, "direct");
        flow.await_progress();
        lab.await_streams(3, usize::from(transport == "tcp"));
        assert_answered(pings);
    }
    lab.assert_stayed_connected([1, 3]);
    lab.assert_stayed_connected([2, 3]);

    // Only gossip has told of the listener.
    lab.ok(["kill", "3"]);
    lab.restrict(3, ONLY_HTTPS);
    lab.launch(3, &["h1"]);
    flow.await_progress();
    lab.await_way([3, 1], "tcp", "direct");
}

#[test]
fn node_learns_why_a_link_ends_that_began_on_a_stream() {
    let lab = sites("tcpclose", 2, &[2], ONLY_HTTPS);
    lab.found(&LISTENING);
    lab.launch(2, &["https://203.0.113.1"]);
    lab.await_way([2, 1], "tcp", "direct");
    lab.restrict(2, "accept");
    lab.await_way([1, 2], "udp", "direct");
    lab.await_streams(2, 0);

    let mesh = Locked::of(lab, 2);
    await_text("is a member", || mesh.lab.weft(2, &["log"]).stdout);
    mesh.signed_on(1, &["revoke", "h2"], "");
    let ending = eventually("the end of the link", PATIENCE, || {
        let log = mesh.lab.log(2);
        log.lines().find(|it| it.contains("peer disconnected")).map(str::to_owned).ok_or(log)
    });
    assert!(ending.contains("the membership of this node was revoked"), "{ending}");
}

#[test]
fn second_listener_takes_over_and_a_stalled_stream_is_replaced() {
    let lab = sites("twolisten", 4, &[4], ONLY_HTTPS);
    lab.found(&LISTENING);
    lab.launch(2, &[&LISTENING[..], &["h1"]].concat());
    lab.launch(3, &["h1"]);
    lab.launch(4, &["https://203.0.113.1"]);
    lab.await_mesh(PATIENCE);
    let (far, _) = (lab.pod(3, "a"), lab.pod(4, "a"));
    lab.await_way([4, 1], "tcp", "direct");
    lab.await_way([4, 2], "tcp", "direct");
    let flow = Flow::start(&lab, [4, 3], &far);

    // The host goes silent, so no end of the TCP connection arrives.
    let via = crate::paths::connection(&lab, 4, 3).expect("a connection")["via"].clone();
    let (dead, other) = if via == crate::paths::name(&lab, 1) { (1, 2) } else { (2, 1) };
    let during = pings(&lab, 4, "a", &far);
    flow.await_progress();
    lab.shell(dead, "nft 'table inet dead { chain in { type filter hook input priority -9; iifname eth0 drop; }; chain out { type filter hook output priority -9; oifname eth0 drop; }; }'");
    await_text(&crate::paths::name(&lab, other), || {
        crate::paths::connection(&lab, 4, 3).map_or(String::new(), |row| row["via"].to_string())
    });
    flow.await_progress();
    assert_answered(during);

    // A middlebox forgets the connection.
    let sockets = lab.shell(4, &format!("ss -Htn state established dst 203.0.113.{other}:443"));
    let port =
        sockets.split_whitespace().nth(2).and_then(|it| it.rsplit(':').next()).expect("a stream");
    let during = pings(&lab, 4, "a", &far);
    flow.await_progress();
    lab.restrict(4, &format!("tcp sport {port} drop; {ONLY_HTTPS}"));
    await_text(&format!("stalled stream url=\"https://203.0.113.{other}:443"), || lab.log(4));
    flow.await_progress();
    assert_answered(during);
}

#[test]
fn stream_on_a_full_shaped_line_leaves_bbr_and_queues_little() {
    let lab = sites("bbr", 2, &[2], ONLY_HTTPS);
    lab.shell(1, "ip route replace $(ip route show default) congctl bbr");
    lab.found(&LISTENING);
    lab.launch(2, &["https://203.0.113.1"]);
    let [_, far] = [1, 2].map(|host| lab.pod(host, "a"));
    lab.await_sized_ping(1, "a", &far, "8000");
    let stream = || lab.shell(1, "ss -Htin state established sport = :443");
    assert!(stream().contains("bbr"), "{}", stream());

    let shaper = "qdisc add dev h2 root tbf rate 500kbit burst 16k latency 200ms";
    run(inside(&lab.switch(), "tc").args(shaper.split(' ')), "").expect("tc works");
    let _pings = lab.podspawn(1, "a", &["ping", "-q", "-i", "0.02", "-s", "2000", &far]);
    await_text("reno", stream);

    let figure = |name| {
        let text = stream();
        text.split_whitespace().find_map(|word| word.strip_prefix(name)?.parse::<u32>().ok())
    };
    let (start, mut unsent) = (figure("bytes_acked:").expect("the stream is open"), 0);
    eventually("200 kB on the full line", PATIENCE, || {
        unsent = unsent.max(figure("notsent:").unwrap_or(0));
        (figure("bytes_acked:") > Some(start + 200_000)).then_some(()).ok_or_else(stream)
    });
    assert!((1..32 << 10).contains(&unsent), "probes wait behind {unsent} bytes");
}
