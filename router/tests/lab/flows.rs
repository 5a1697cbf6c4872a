//! The record of flows: `weft flows`, the dry run, and `weft policy suggest`.

mod projects;

use std::net::{TcpListener, TcpStream, UdpSocket};

use socket2::{Domain, Socket, Type};
use weft_api::flows::FlowList;
use weft_netio::netns::Netns;

use crate::harness::{Background, Lab, PATIENCE, Promise, eventually};
use crate::members::Locked;
use crate::policies::{apply, policy};
use crate::probe::open;
use crate::waits::await_text;

pub(crate) struct Pod {
    netns: Netns,
    address: String,
}

impl Pod {
    /// Attaches the Pod `NAMESPACE/NAME`. Its label `app` is the name up to the first dash.
    pub(crate) fn new(lab: &Lab, host: usize, full_name: &str) -> Self {
        Self::with(lab, host, full_name, &[])
    }

    fn with(lab: &Lab, host: usize, full_name: &str, flags: &[&str]) -> Self {
        let (namespace, name) = full_name.split_once('/').expect("a namespace");
        let label = format!("app={}", name.split('-').next().unwrap_or(name));
        let address = lab
            .attach(
                host,
                name,
                &[&["--namespace", namespace, "--pod", name, "--label", &label], flags].concat(),
            )
            .swap_remove(0);
        lab.settle(host);
        Self { netns: open(&lab.pod_namespace(host, name)), address }
    }

    /// Opens a connection, and returns its two ends.
    pub(crate) fn connect(&self, to: &Self, port: u16) -> [TcpStream; 2] {
        let server = to
            .netns
            .run(|| TcpListener::bind((&*to.address, port)))
            .flatten()
            .expect("a free port");
        let client = self.netns.run(|| TcpStream::connect_timeout(&server.local_addr()?, PATIENCE));
        let ends =
            [client.flatten().expect("a connection"), server.accept().expect("its other end").0];
        // A child process of another thread may hold the listener for a moment longer.
        Socket::from(server).shutdown(std::net::Shutdown::Both).expect("it listens");
        ends
    }

    /// Sends SYNs until they are answered, or the socket is dropped.
    pub(crate) fn dial(&self, to: &Self, port: u16) -> Socket {
        let socket = self
            .netns
            .run(|| Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None))
            .flatten()
            .expect("a socket");
        let _ = socket.connect(
            &std::net::SocketAddr::new(to.address.parse().expect("an address"), port).into(),
        );
        socket
    }

    fn send(&self, to: &Self, ports: impl IntoIterator<Item = u16>) {
        let socket = self.netns.run(|| UdpSocket::bind("0.0.0.0:0")).flatten().expect("a socket");
        ports.into_iter().for_each(|port| drop(socket.send_to(b"x", (&*to.address, port))));
    }
}

pub(crate) fn read(lab: &Lab, host: usize, filters: &str) -> Result<FlowList, String> {
    let arguments =
        Vec::from_iter(["flows", "--json"].into_iter().chain(filters.split_whitespace()));
    serde_json::from_value(lab.json(host, &arguments)?).map_err(|error| error.to_string())
}

#[track_caller]
fn await_flows(lab: &Lab, host: usize, filters: &str, expected: &[&str]) -> FlowList {
    eventually(&format!("the flows {expected:?}"), PATIENCE, || {
        let list = read(lab, host, filters)?;
        let lines = list.flows.iter().map(|flow| {
            format!("{} {} {} {} {}", flow.from, flow.to, flow.port, flow.outcome, flow.connections)
        });
        let lines = Vec::from_iter(lines);
        if lines == expected { Ok(list) } else { Err(format!("{lines:?} {:?}", list.coverage)) }
    })
}

const CLOSED: &str = "{podSelector: {matchLabels: {app: db}}}";

#[test]
fn each_connection_is_listed_once_with_its_outcome() {
    let lab = Lab::pair("flows", &[]);
    let [db, near, far, job] = [(1, "x/db"), (1, "x/web-1"), (2, "x/web-2"), (1, "x/job")]
        .map(|(host, name)| Pod::new(&lab, host, name));
    let out = lab.dir().join("follow");
    let _follow = Background::logged(
        &mut lab.weft_command(2, &["flows", "--follow", "--port", "80"]).unwrap(),
        &out,
    );
    for web in [&near, &far, &far] {
        web.connect(&db, 80);
    }
    let _refused = far.dial(&db, 81);
    far.send(&db, [82]);
    job.connect(&db, 80);
    lab.weft_ok(
        1,
        &["detach", "--netns", &format!("/run/netns/{}", lab.pod_namespace(1, "job"))],
        "",
    );
    // The packets of a trace are no flows, or a suggestion would allow them.
    lab.weft(2, &["trace", "x/web-2", "x/db", "22"]);
    let mut all = vec![
        "x/job x/db 80/tcp answered 1",
        "x/web x/db 80/tcp answered 3",
        "x/web x/db 81/tcp unanswered 1",
        "x/web x/db 82/udp unanswered 1",
    ];
    await_flows(&lab, 2, "", &all);
    await_text("x/job -> x/db  80/tcp  answered  +1", || std::fs::read_to_string(&out).unwrap());

    let preview =
        lab.weft_ok(2, &["policy", "apply", "--dry-run", "-f", "-"], &policy("db", CLOSED));
    assert_eq!(
        preview.matches("ingress: no rule of x/db allows it").count(),
        all.len(),
        "{preview}"
    );
    apply(&lab, &policy("db", CLOSED), 1);
    lab.weft(2, &["trace", "x/web-2", "x/db", "23"]);
    let _denied = [&near, &far].map(|web| web.dial(&db, 83));
    // This is unanswered at last when the denied connections have repeated their SYNs.
    far.send(&near, [84]);
    all.insert(3, "x/web x/db 83/tcp denied 2");
    all.push("x/web x/web 84/udp unanswered 1");
    assert_eq!(await_flows(&lab, 1, "", &all).coverage.gaps, [""; 0]);
    let denied = await_flows(
        &lab,
        1,
        "-n x --from x/web-2 --to 10.32.0.0/12 --outcome denied --since 1h",
        &all[3..4],
    );
    assert_eq!(denied.flows[0].rule.as_deref(), Some("isolated for ingress by x/db"));
}

#[test]
fn record_outlasts_restarts_and_names_its_gaps() {
    let lab = Lab::pair("flowrest", &[]);
    let [db, web] = ["x/db", "x/web"].map(|name| Pod::new(&lab, 2, name));
    (0..3).for_each(|_| drop(web.connect(&db, 80)));
    lab.ok(["kill", "2"]);
    assert_eq!(await_flows(&lab, 1, "", &[]).coverage.silent_nodes, ["h2"]);
    let _pool = web.connect(&db, 81);
    lab.launch(2, &["h1"]);
    await_flows(&lab, 1, "", &["x/web x/db 80/tcp answered 3", "x/web x/db 81/tcp answered 1"]);

    let file = lab.dir().join("h1/data/flows");
    eventually("the first saving", PATIENCE, || file.metadata().map_err(|error| error.to_string()));
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &[]);
    await_text("h1: has no record of", || format!("{:?}", read(&lab, 1, "")));

    lab.ok(["kill", "1"]);
    let suggestion = lab.weft_ok(2, &["policy", "suggest", "x"], "");
    assert!(suggestion.contains("# the record is incomplete: h1: did not answer"), "{suggestion}");
    lab.ok(["kill", "2"]);
    lab.launch(2, &["--record-flows", "off"]);
    let gaps = await_flows(&lab, 2, "", &[]).coverage.gaps;
    assert!(gaps.contains(&"h2: records no flows: record-flows is off".to_owned()), "{gaps:?}");

    lab.weft_ok(2, &["member", "remove", "h1", "--force"], "");
    await_text("h1: did not answer (it has left the mesh", || format!("{:?}", read(&lab, 2, "")));
}

#[test]
fn scan_hides_no_flow_of_another_pod() {
    let lab = Lab::pair("flowscan", &[]);
    let [db, web, scanner] = ["x/db", "x/web", "x/scanner"].map(|name| Pod::new(&lab, 1, name));
    apply(&lab, &policy("db", CLOSED), 1);
    for _ in 0..5 {
        scanner.send(&web, 1..2000);
        db.connect(&web, 80);
        scanner.send(&db, 1..2000);
        web.send(&db, [81]);
    }
    await_flows(&lab, 2, "--from db", &["x/db x/web 80/tcp answered 5"]);
    let gaps = await_flows(&lab, 2, "--from web", &["x/web x/db 81/udp denied 5"]).coverage.gaps;
    assert!(gaps.len() >= 2 && gaps.iter().all(|gap| gap.contains("from x/scanner")), "{gaps:?}");
}

#[test]
fn denied_stream_hides_no_other_denial_of_its_pod() {
    let lab = Lab::pair("flowstream", &[]);
    let [db, web] = ["x/db", "x/web"].map(|name| Pod::new(&lab, 1, name));
    web.connect(&db, 79);
    apply(&lab, &policy("db", CLOSED), 1);
    web.send(&db, [80; 1000].into_iter().chain([81]));
    let all = ["x/web x/db 80/udp denied 1", "x/web x/db 81/udp denied 1"];
    assert_eq!(await_flows(&lab, 1, "--port udp", &all).coverage.gaps, [""; 0]);
}

#[test]
fn limited_member_sees_only_the_flows_of_its_namespaces() {
    let mesh = Locked::new("flowlock", 2);
    let lab = &mesh.lab;
    mesh.signed_on(1, &["member", "set", "h2", "--namespaces", "default,shop"], "");
    let [vault, clerk, web] =
        ["bank/vault", "bank/clerk", "shop/web"].map(|name| Pod::new(lab, 1, name));
    clerk.connect(&vault, 80);
    web.connect(&clerk, 80);
    let all = ["bank/clerk bank/vault 80/tcp answered 1", "shop/web bank/clerk 80/tcp answered 1"];
    await_flows(lab, 1, "", &all);
    await_flows(lab, 2, "", &all[1..]);
    for (path, expected) in
        [("flows/report", "clerk"), ("flows", "only answer"), ("policy/suggest", "only answer")]
    {
        let socket = lab.host_dir(2).join("weft.sock");
        let answer = lab.shell(
            2,
            &format!(
                "curl -s --unix-socket {} --json {{}} localhost/v1/at/h1/{path}",
                socket.display()
            ),
        );
        Promise::Isolation
            .check(|| assert!(answer.contains(expected) && !answer.contains("vault"), "{answer}"));
    }
}

/// Gives the address of a Pod with an open connection to another Pod. h2 restarts after the turn of the named Pod.
fn pass_on_address(name: &str, restart_after: Option<&str>) {
    let lab = Lab::pair(name, &[]);
    let [db, near] = ["x/db", "x/near"].map(|name| Pod::new(&lab, 2, name));
    // Only a listing on h2 finds the old flows there. It also renews the age of this connection.
    let await_listing = |port| {
        let _open = near.connect(&db, port);
        let last_seen = || {
            let row = format!("x/near x/db {port}/tcp answered 1");
            let list = await_flows(&lab, 2, &format!("--port {port}"), &[&row]);
            list.coverage.covers_s.saturating_sub(list.flows[0].age_s)
        };
        let opened = last_seen();
        eventually("a listing", 4 * PATIENCE, || {
            (last_seen() > opened + 2).then_some(()).ok_or("none yet".to_owned())
        });
    };
    let mut open = Vec::new();
    for (name, port) in [("one", 81), ("two", 82)] {
        let job = Pod::with(&lab, 1, &format!("x/{name}"), &["--ip", "10.32.5.5/12"]);
        job.connect(&db, port);
        open.push(job.connect(&db, port));
        await_flows(
            &lab,
            1,
            &format!("--from {name}"),
            &[&format!("x/{name} x/db {port}/tcp answered 2")],
        );
        if name == "one" {
            lab.weft_ok(
                1,
                &["detach", "--netns", &format!("/run/netns/{}", lab.pod_namespace(1, name))],
                "",
            );
        }
        if restart_after == Some(name) {
            lab.settle(1);
            lab.ok(["kill", "2"]);
            lab.launch(2, &["h1"]);
            lab.await_mesh(PATIENCE);
            await_listing(84);
        }
    }
    await_listing(83);
    await_flows(&lab, 1, "--port 81", &["x/one x/db 81/tcp answered 2"]);
}

#[test]
fn successor_at_an_address_inherits_no_flow() {
    pass_on_address("flowheir", None);
}

#[test]
fn successor_at_an_address_inherits_no_flow_across_a_restart() {
    pass_on_address("flowheir2", Some("one"));
}

#[test]
fn successor_at_an_address_inherits_no_flow_at_a_later_restart() {
    pass_on_address("flowheir3", Some("two"));
}

#[test]
fn connection_to_a_port_of_another_host_is_listed_once_and_stays_allowed() {
    let lab = Lab::on_lan("flownat", 2).with_pair(&[]);
    let [web, db] = [(1, "x/web"), (2, "x/db")]
        .map(|(host, name)| Pod::with(&lab, host, name, &["--publish", "8080:80"]));
    let _server = db.netns.run(|| TcpListener::bind("0.0.0.0:80")).flatten().unwrap();
    let inside = lab.weft_ok(2, &["expose", "--address-only"], "");
    let connect = |from: &Netns, host: &str| {
        let server = format!("{host}:8080").parse().unwrap();
        from.run(|| TcpStream::connect_timeout(&server, PATIENCE)).flatten().unwrap();
    };
    let call =
        || ["10.99.0.2", inside.split('/').next().unwrap()].map(|host| connect(&web.netns, host));
    call();
    connect(&web.netns, "10.99.0.2");
    connect(&open(&lab.namespace(1)), "10.99.0.2");
    await_flows(
        &lab,
        1,
        "",
        &["x/web x/db 80/tcp answered 3", "node h1 (10.99.0.1) x/db 80/tcp answered 1"],
    );
    apply(&lab, &lab.weft_ok(1, &["policy", "suggest", "x"], ""), 3);
    lab.settle(1);
    call();
}
