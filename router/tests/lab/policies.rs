//! NetworkPolicies between Pods of two nodes, tested with real sockets. The tests also check the effect of new
//! policies on open connections.

use serde_json::{Value, json};

use crate::harness::{ANSWER, Background, Lab, PATIENCE, Promise, binaries, eventually};
use crate::probe::await_policies;

/// Attaches a Pod with these labels in namespace x. Returns its address.
pub(crate) fn pod(lab: &Lab, host: usize, name: &str, labels: &[&str]) -> String {
    pod_of(lab, host, "x", name, labels)
}

fn pod_of(lab: &Lab, host: usize, namespace: &str, name: &str, labels: &[&str]) -> String {
    let mut arguments = vec!["--namespace", namespace, "--pod", name, "--port", "web=8080/tcp"];
    arguments.extend(labels.iter().flat_map(|label| ["--label", label]));
    lab.attach(host, name, &arguments).swap_remove(0)
}

/// Applies manifests on host 1, and waits until both hosts enforce this number of policies.
pub(crate) fn apply(lab: &Lab, text: &str, policies: usize) {
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], text);
    await_policies(lab, policies);
}

/// Returns the manifest of a policy in namespace x.
pub(crate) fn policy(name: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}, namespace: x}}, spec: {spec}}}\n"
    )
}

fn server(lab: &Lab, host: usize, pod: &str, listen: &str) -> Background {
    lab.podspawn(host, pod, &["socat", &format!("{listen},reuseaddr,fork"), ANSWER])
}

/// Runs a shell command in a Pod and returns its output.
fn run(lab: &Lab, host: usize, pod: &str, line: &str) -> String {
    lab.podexec(host, pod, &["sh", "-c", line]).stdout
}

/// Returns whether a Pod gets a reply from a server.
fn reaches(lab: &Lab, host: usize, pod: &str, to: &str) -> bool {
    run(lab, host, pod, &format!("echo ask | socat -T2 -t2 - {to}")).contains("hello")
}

/// Waits until a Pod gets a reply from a server.
#[track_caller]
fn await_reachable(lab: &Lab, host: usize, pod: &str, to: &str) {
    eventually(&format!("a reply from {to} to {pod}"), PATIENCE, || {
        if reaches(lab, host, pod, to) { Ok(()) } else { Err("no reply".to_owned()) }
    });
}

/// Checks that host `at` drops the packets from a Pod to a server in the Pod `db`.
#[track_caller]
fn assert_blocked(lab: &Lab, at: usize, (host, pod): (usize, &str), to: &str) {
    let port = to.rsplit(':').next().and_then(|rest| rest.split(',').next());
    let port: u16 = port.and_then(|port| port.parse().ok()).expect("a port");
    let packet = json!({"source_pod": format!("x/{pod}"), "destination_pod": "x/db", "port": port});
    let to = to.replace("connect-timeout=1", "connect-timeout=0.2");
    let ask = format!("echo ask | socat -T0.2 -t0.2 - {to}");
    lab.assert_denied(at, &packet, || run(lab, host, pod, &ask).contains("hello"));
}

#[test]
fn policies_are_enforced_between_pods_of_two_nodes() {
    let lab = Lab::pair("policy", &[]);
    let server_ip = pod(&lab, 1, "db", &["app=db"]);
    let _web = pod(&lab, 2, "web", &["app=web"]);
    let _other = pod(&lab, 2, "other", &["app=other"]);
    let _near = pod(&lab, 1, "near", &["app=web"]);
    let _tcp = server(&lab, 1, "db", "TCP-LISTEN:8080");
    let _tcp2 = server(&lab, 1, "db", "TCP-LISTEN:8081");
    let _udp = server(&lab, 1, "db", "UDP-LISTEN:5353");
    let tcp = format!("TCP:{server_ip}:8080,connect-timeout=1");
    let tcp2 = format!("TCP:{server_ip}:8081,connect-timeout=1");
    let udp = format!("UDP:{server_ip}:5353");
    for to in [&tcp, &tcp2, &udp] {
        await_reachable(&lab, 2, "web", to);
        await_reachable(&lab, 2, "other", to);
    }

    // Deny all ingress.
    apply(&lab, &policy("db", "{podSelector: {matchLabels: {app: db}}}"), 1);
    for to in [&tcp, &udp] {
        assert_blocked(&lab, 1, (2, "web"), to);
        assert_blocked(&lab, 1, (1, "near"), to);
    }
    let isolated = lab.status(1).expect("it answers")["policy"]["isolated_pods"].clone();
    assert_eq!(isolated, 1);
    lab.await_drop(1, "a drop with the names of the Pods", |drop| {
        drop["source_pod"] == "x/web"
            && drop["destination_pod"] == "x/db"
            && drop["port"] == 8080
            && drop["reason"] == "isolated for ingress by x/db"
    });

    // Allow Pods with a label, on a named port.
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: \
                {matchLabels: {app: web}}}], ports: [{port: web}]}]}";
    apply(&lab, &policy("db", spec), 1);
    await_reachable(&lab, 2, "web", &tcp);
    await_reachable(&lab, 1, "near", &tcp);
    for (from, to) in [("web", &tcp2), ("web", &udp), ("other", &tcp)] {
        assert_blocked(&lab, 1, (2, from), to);
    }
    let explained = ["policy", "explain", "--from", "x/other", "--to", "x/db", "--port", "web/tcp"];
    let explained = lab.json(1, &[&explained[..], &["--json"]].concat()).expect("it explains");
    assert_eq!(explained["verdict"], "denied");
    assert_eq!(explained["ingress"]["isolated_by"][0], "x/db");
    let rows = lab.json(1, &["status", "policy", "--json"]).expect("it counts");
    assert_eq!((&rows[0]["name"], &rows[0]["local_pods"]), (&"db".into(), &1.into()));
    assert!(rows[0]["allowed_packets"].as_u64() > Some(0), "{rows}");
    assert!(rows[0]["denied_packets"].as_u64() > Some(0), "{rows}");

    // Deny egress, which the source's node enforces. Allow ingress to a range of UDP ports.
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{ipBlock: {cidr: \
                10.32.0.0/12}}], ports: [{port: 5000, endPort: 6000, protocol: UDP}]}]}";
    let egress = "{podSelector: {matchLabels: {app: other}}, policyTypes: [Egress]}";
    apply(&lab, &format!("{}{}", policy("db", spec), policy("other", egress)), 2);
    await_reachable(&lab, 2, "web", &udp);
    assert_blocked(&lab, 2, (2, "other"), &udp);
    assert_blocked(&lab, 1, (2, "web"), &tcp);

    // Send a datagram of 4 KB in fragments.
    let big =
        format!("head -c 4000 /dev/zero | tr '\\0' x | socat -u -b 4000 - UDP:{server_ip}:5354");
    let got = lab.dir().join("got");
    let sink = format!("OPEN:{},creat,append", got.display());
    let _sink = lab.podspawn(1, "db", &["socat", "-u", "UDP-RECV:5354", &sink]);
    eventually("a datagram of 4 KB", PATIENCE, || {
        run(&lab, 2, "web", &big);
        let size = std::fs::metadata(&got).map(|data| data.len()).unwrap_or(0);
        if size >= 4000 { Ok(()) } else { Err(format!("{size} bytes")) }
    });

    // The rules stay in force while the daemon is dead, and after its restart.
    lab.ok(["kill", "1", "-9"]);
    Promise::Isolation.check(|| assert!(!reaches(&lab, 1, "near", &tcp), "killed"));
    assert!(reaches(&lab, 1, "near", &udp), "killed");
    lab.launch(1, &[]);
    assert_blocked(&lab, 1, (1, "near"), &tcp);
    await_reachable(&lab, 1, "near", &udp);
    await_reachable(&lab, 2, "web", &udp);

    let deleted = lab.weft(2, &["policy", "delete", "x/db", "x/other"]);
    assert_eq!(deleted.code, 0, "{}", deleted.stderr);
    await_reachable(&lab, 2, "other", &tcp);
}

/// Starts a connection that sends a line twenty times a second. The received lines are written to `got`.
fn stream(lab: &Lab, to: &str, port: u16, got: &std::path::Path) -> [Background; 2] {
    let sink = format!("OPEN:{},creat,append", got.display());
    let listen = format!("TCP-LISTEN:{port},reuseaddr");
    let server = lab.podspawn(1, "db", &["socat", "-u", &listen, &sink]);
    let send = format!(
        "while sleep 0.05; do echo line; done | socat -u - TCP:{to}:{port},retry=100,interval=0.1"
    );
    [server, lab.podspawn(2, "web", &["sh", "-c", &send])]
}

fn size(path: &std::path::Path) -> u64 {
    std::fs::metadata(path).map(|data| data.len()).unwrap_or(0)
}

/// Returns an error unless the file grows within three seconds.
pub(crate) fn grows(path: &std::path::Path) -> Result<(), String> {
    let before = size(path);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(3);
    while std::time::Instant::now() < deadline {
        if size(path) > before {
            return Ok(());
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    Err("nothing arrives".to_owned())
}

/// Checks that host 1 has dropped a packet of a [`stream`], and that nothing arrives after that.
#[track_caller]
fn assert_cut(lab: &Lab, port: u16, got: &std::path::Path) {
    lab.await_drop(1, "a dropped packet of the stream", |drop| drop["port"] == port);
    Promise::Isolation.check(|| assert!(grows(got).is_err(), "the stream still arrives"));
}

#[test]
fn newly_denied_connections_are_cut_or_kept_as_configured() {
    for (option, kept) in [("cut", false), ("keep", true)] {
        let lab = Lab::pair(&format!("est{option}"), &["--policy-established", option]);
        let to = pod(&lab, 1, "db", &["app=db"]);
        pod(&lab, 2, "web", &["app=web"]);
        let got = lab.dir().join("stream");
        let deny = format!("TCP:{to}:9001,connect-timeout=1");
        let _other = server(&lab, 1, "db", "TCP-LISTEN:9001");
        await_reachable(&lab, 2, "web", &deny);
        let _stream = stream(&lab, &to, 9000, &got);
        eventually("a stream", PATIENCE, || grows(&got));
        apply(&lab, &policy("db", "{podSelector: {matchLabels: {app: db}}}"), 1);
        assert_blocked(&lab, 1, (2, "web"), &deny);
        if kept {
            grows(&got).expect("it is kept");
        } else {
            assert_cut(&lab, 9000, &got);
        }
    }
}

#[test]
fn changed_label_cuts_only_connections_that_are_now_denied() {
    let lab = Lab::pair("estpeer", &[]);
    let to = pod(&lab, 1, "db", &["app=db"]);
    pod_of(&lab, 2, "y", "web", &["app=web"]);
    let namespace = |tier: &str| {
        format!(
            "---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: y, labels: {{tier: {tier}}}}}}}\n"
        )
    };
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{namespaceSelector: \
                {matchLabels: {tier: front}}}]}, {from: [{ipBlock: {cidr: 10.32.0.0/12}}], ports: \
                [{port: 9100}]}]}";
    apply(&lab, &format!("{}{}", namespace("front"), policy("db", spec)), 1);
    let (by_peer, by_block) = (lab.dir().join("peer"), lab.dir().join("block"));
    let _streams = [stream(&lab, &to, 9000, &by_peer), stream(&lab, &to, 9100, &by_block)];
    for got in [&by_peer, &by_block] {
        eventually("a stream", PATIENCE, || grows(got));
    }
    // A policy that allows more affects neither connection.
    let wider = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {}}], \
                 ports: [{port: 1}]}]}";
    apply(&lab, &policy("wider", wider), 2);
    for got in [&by_peer, &by_block] {
        grows(got).expect("it is still allowed");
    }
    apply(&lab, &namespace("back"), 2);
    assert_cut(&lab, 9000, &by_peer);
    grows(&by_block).expect("the address block still allows it");
}

/// Returns a Pod's link-local address with its interface.
fn link_local(lab: &Lab, host: usize, pod: &str) -> String {
    let show = ["ip", "-6", "-json", "address", "show", "dev", "eth0", "scope", "link"];
    let listed = run(lab, host, pod, &show.join(" "));
    let listed: Value = serde_json::from_str(&listed).expect("ip prints JSON");
    format!("{}%eth0", listed[0]["addr_info"][0]["local"].as_str().expect("it has one"))
}

#[test]
fn policies_apply_to_link_local_addresses() {
    // Pods have these addresses even in an IPv4-only mesh.
    let lab = Lab::pair("linklocal", &[]);
    pod(&lab, 1, "db", &["app=db"]);
    pod(&lab, 1, "near", &["app=web"]);
    pod(&lab, 2, "far", &["app=web"]);
    pod(&lab, 2, "other", &["app=other"]);
    let _server = server(&lab, 1, "db", "TCP6-LISTEN:8080");
    let db = format!("TCP6:[{}]:8080,connect-timeout=1", link_local(&lab, 1, "db"));
    let clients = [(1, "near"), (2, "far"), (2, "other")];
    for (host, client) in clients {
        await_reachable(&lab, host, client, &db);
    }
    apply(&lab, &policy("db", "{podSelector: {matchLabels: {app: db}}}"), 1);
    for (host, client) in clients {
        assert_blocked(&lab, 1, (host, client), &db);
    }
    // Selectors match these addresses, too.
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: \
                {matchLabels: {app: web}}}]}]}";
    apply(&lab, &policy("db", spec), 1);
    await_reachable(&lab, 1, "near", &db);
    await_reachable(&lab, 2, "far", &db);
    assert_blocked(&lab, 1, (2, "other"), &db);
    let spec = "{podSelector: {matchLabels: {app: web}}, policyTypes: [Egress]}";
    apply(&lab, &policy("web", spec), 2);
    assert_blocked(&lab, 1, (1, "near"), &db);
    assert_blocked(&lab, 2, (2, "far"), &db);
}

#[test]
fn policies_of_each_receiver_apply_to_broadcast_and_multicast() {
    let lab = Lab::pair("groups", &[]);
    let source = pod(&lab, 1, "web", &["app=web"]);
    let receivers = [(1, "near"), (1, "neardb"), (2, "far"), (2, "fardb")];
    let mut files = Vec::new();
    let mut servers = Vec::new();
    for (host, name) in receivers {
        pod(&lab, host, name, &[if name.ends_with("db") { "app=db" } else { "app=open" }]);
        let file = lab.dir().join(name);
        let sink = format!("OPEN:{},creat,append", file.display());
        for port in [5000, 5001] {
            let source = format!("UDP4-RECV:{port},ip-add-membership=239.1.2.3:eth0");
            servers.push(lab.podspawn(host, name, &["socat", "-u", &source, &sink]));
        }
        files.push(file);
    }
    let spec = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: \
                {matchLabels: {app: web}}}], ports: [{port: 5001, protocol: UDP}]}]}";
    apply(&lab, &policy("db", spec), 1);
    let groups = ["255.255.255.255", "10.47.255.255", "224.0.0.1", "239.1.2.3"];
    let read = |file: &std::path::PathBuf| std::fs::read_to_string(file).unwrap_or_default();
    for group in groups {
        let send = |port: u16| {
            // A socket that is bound to an address needs no route to 255.255.255.255.
            let to = format!("UDP4-DATAGRAM:{group}:{port},broadcast,bind={source}");
            run(&lab, 1, "web", &format!("echo {group}:{port} | socat -u - {to}"));
        };
        eventually(&format!("a packet to {group} at all Pods that allow it"), PATIENCE, || {
            send(5000);
            send(5001);
            for (file, (_, name)) in files.iter().zip(receivers) {
                let ports: &[u16] = if name.ends_with("db") { &[5001] } else { &[5000, 5001] };
                for port in ports {
                    let line = format!("{group}:{port}");
                    if !read(file).contains(&line) {
                        return Err(format!("no {line} at {name}"));
                    }
                }
            }
            Ok(())
        });
    }
    for (host, name) in [(1, "x/neardb"), (2, "x/fardb")] {
        lab.await_drop(host, "a drop that names the receiver", |drop| {
            drop["destination_pod"] == name
                && drop["destination"] == "224.0.0.1"
                && drop["reason"] == "isolated for ingress by x/db"
        });
    }
    for file in [&files[1], &files[3]] {
        Promise::Isolation.check(|| assert!(!read(file).contains(":5000"), "{}", read(file)));
    }
}

#[test]
fn policy_drops_follow_prints_each_drop_once_and_immediately() {
    let lab = Lab::single("follow", &[]);
    let to = pod(&lab, 1, "db", &["app=db"]);
    pod(&lab, 1, "web", &["app=web"]);
    let deny = policy("db", "{podSelector: {matchLabels: {app: db}}}");
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &deny);
    lab.await_status(1, "an isolated Pod", |status| status["policy"]["isolated_pods"] == 1);
    let follow = |options: &str, file: &str| {
        let (weft, socket) = (binaries().join("weft"), lab.host_dir(1).join("weft.sock"));
        let line = format!(
            "WEFT_SOCKET={} exec {} policy drops --follow {options} >{}",
            socket.display(),
            weft.display(),
            lab.dir().join(file).display()
        );
        lab.spawn(1, &["sh", "-c", &line])
    };
    let read = |file: &str| std::fs::read_to_string(lab.dir().join(file)).unwrap_or_default();
    let drops = || -> Vec<Value> {
        let text = read("json");
        text.lines().map(|line| serde_json::from_str(line).expect("one object per line")).collect()
    };
    let send = |port: u16| run(&lab, 1, "web", &format!("echo x | socat -u - UDP:{to}:{port}"));
    let _followers = [follow("--json", "json"), follow("", "text")];
    // Each drop must be printed before the test causes the next one.
    for (number, port) in [5001, 5002, 5003].into_iter().enumerate() {
        send(port);
        eventually("the printed drop", PATIENCE, || {
            let printed = drops();
            if printed.len() == number + 1 { Ok(()) } else { Err(format!("{printed:?}")) }
        });
        let printed = &drops()[number];
        assert_eq!(printed["source_pod"], "x/web", "{printed}");
        assert_eq!(printed["destination_pod"], "x/db", "{printed}");
        assert_eq!(
            (&printed["protocol"], &printed["port"]),
            (&"UDP".into(), &port.into()),
            "{printed}"
        );
        assert_eq!(printed["reason"], "isolated for ingress by x/db", "{printed}");
    }
    eventually("the same drops as text", PATIENCE, || {
        let text = read("text");
        let line = format!("-> x/db ({to}) port 5003: isolated for ingress by x/db");
        let right = text.lines().count() == 3 && text.contains(&line);
        if right { Ok(()) } else { Err(text) }
    });
}
