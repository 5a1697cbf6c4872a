//! The commands and routes of a healthy mesh: hosts 1 and 2, a Pod on each, and a policy that drops a packet.

use serde_json::Value;

use super::monitor;
use super::survey::{Survey, probe};
use crate::harness::DUAL_STACK;
use crate::waits::CONNECTIONS;

/// The fields whose values programs compare with constants.
const WORDS: [&str; 10] = [
    ".state",
    ".directions[]",
    ".transport",
    ".path",
    ".verdict",
    ".outcome",
    ".kind",
    ".protocol",
    ".code",
    ".matrix[]",
];

const POLICY: &str = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
    "metadata": {"name": "db", "namespace": "shop"},
    "spec": {"podSelector": {"matchLabels": {"tier": "db"}}, "ingress": [{"ports": [{"port": "sql"}]}]}}"#;

const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "solo"}}"#;

/// Starts the mesh, and defines the placeholders.
pub(super) fn start(survey: &mut Survey<'_>) {
    let lab = survey.lab;
    lab.launch(1, &[&["--ipalloc-init", "founder"], &DUAL_STACK[..]].concat());
    lab.launch(2, &DUAL_STACK.iter().copied().chain(["h1"]).collect::<Vec<_>>());
    survey.define("dir", &lab.dir().display().to_string());
    for host in 1..=3 {
        survey.define(&format!("host{host}"), &lab.address(host));
    }
    for host in [1, 2] {
        let is_ready = |status: &Value| status["ready"] == true;
        let status = lab.await_json(host, &["status", "--json"], "readiness", is_ready);
        survey.define(&format!("name{host}"), status["router"]["name"].as_str().expect("a name"));
    }
    let secret = std::fs::read_to_string(lab.dir().join("secret")).expect("the lab has a secret");
    survey.define("secret", secret.trim());
    let command = lab.weft_ok(1, &["token", "new", "--address", &lab.address(1)], "");
    survey.define("token", command.split_whitespace().last().expect("a token"));
}

pub(super) fn survey(survey: &mut Survey<'_>) {
    populate(survey);
    outputs(survey);
    views(survey);
    monitor::survey(survey, 1, "ready", "weft_");
    requests(survey);
    commands(survey);
    failures(survey);
}

/// Creates the Pods and the policy, and waits until the optional fields have values.
fn populate(survey: &mut Survey<'_>) {
    let lab = survey.lab;
    let words = |text: &'static str| text.split(' ').collect::<Vec<_>>();
    let db = words("--namespace shop --pod db --label tier=db --port sql=5432/tcp");
    let db = lab.attach(1, "db", &db).remove(0);
    let app = lab.attach(2, "app", &words("--namespace shop --pod app")).remove(0);
    survey.define("db", &db);
    lab.await_ping(1, "db", &app);
    survey.change(probe("weft expose --json"));
    survey.change(probe("weft policy apply -f -").input(POLICY));
    survey.change(probe("weft connect <host2>"));
    lab.await_status(1, "an isolated Pod", |status| status["policy"]["isolated_pods"] == 1);
    lab.await_status(2, "the policy", |status| status["policy"]["policies"] == 1);
    let explain = words("policy explain --from shop/app --to shop/db --port 5432 --json");
    lab.await_json(1, &explain, "both Pods", |it| it["verdict"] == "allowed");
    let denied = format!("TCP:{db}:23,connect-timeout=60");
    let _sender = lab.podspawn(2, "app", &["socat", "-u", "/dev/null", &denied]);
    lab.await_drop(1, "a denied packet", |packet| packet["port"] == 23);
    lab.await_json(1, &CONNECTIONS, "one measured connection", |rows| {
        let is_measured = |field| rows[0][field].is_u64();
        rows[1].is_null() && ["mtu", "rtt_us", "loss_percent"].into_iter().all(is_measured)
    });
}

/// Runs the commands that only print JSON.
fn outputs(survey: &mut Survey<'_>) {
    for call in [
        "weft status --json",
        "weft status --json --node h2",
        "weft status nodes --json",
        "weft status connections --json",
        "weft status targets --json",
        "weft status ipam --json",
        "weft status policy --json",
        "weft wait --json",
        "weft report --json",
        "weft ps --json",
        "weft dns list --json",
        "weft ping shop/app --json",
        "weft trace shop/app shop/db sql --json",
        "weft trace shop/app shop/db 23/tcp --json",
        "weft policy get -o json",
        "weft policy get shop/db -o json",
        "weft policy explain --from shop/app --to shop/db --port 5432/tcp --json",
        "weft policy explain --from shop/app --to shop/db --port 23/tcp --json",
        "weft policy drops --json",
        "weft policy drops --all --json",
        "weft status all --json",
        "weft policy get --json",
        "weft policy explain shop/app shop/db 5432 --json",
    ] {
        survey.read(probe(call).pin(&WORDS));
    }
    // Either host may have dialled. This table has both ends of the connection.
    survey.read(probe("weft status peers --json").pin(&[".direction"]));
    survey.read(probe("weft status topology --json").pin(&[".direction"]));
    survey.read(probe("weft policy matrix -f - --port 53/udp --json").input(POD).pin(&WORDS));
    // The missing file fails one check on every machine. The results of the others vary.
    survey.read(probe("weft check --json --config <dir>/none --bin-dir <dir> --conf-dir <dir>"));
    survey.read(probe("weft check --all --json --config <dir>/none --conf-dir <dir>"));
}

/// Sends the requests that change nothing.
fn views(survey: &mut Survey<'_>) {
    let question = r#"{"from": "shop/app", "to": "shop/db", "port": "5432/TCP"}"#;
    for (call, body) in [
        ("GET /v1/status", ""),
        ("GET /v1/status/nodes", ""),
        ("GET /v1/status/connections", ""),
        ("GET /v1/status/peers", ""),
        ("GET /v1/status/targets", ""),
        ("GET /v1/status/ipam", ""),
        ("GET /v1/status/policy", ""),
        ("GET /v1/attachments", ""),
        ("GET /v1/dataplane/drops", ""),
        ("GET /v1/members", ""),
        ("GET /v1/members/log", ""),
        ("GET /v1/metrics", ""),
        ("GET /v1/names", ""),
        ("GET /v1/objects", ""),
        ("GET /v1/progress", ""),
        ("POST /v1/confirm", "{}"),
        ("GET /v1/settings", ""),
        ("POST /v1/settings/check", r#"{"draft": {"name": "new.toml", "text": "bridge = 'lo'"}}"#),
        ("GET /v1/traffic", ""),
        ("GET /v1/traffic/history", ""),
        ("GET /v1/at/h2/attachments?ifname=eth0", ""),
        ("POST /v1/at/h2/policy/explain", question),
        ("POST /v1/policy/explain", question),
        ("POST /v1/hop", r#"{"from": null, "to": "127.0.0.1", "port": "80/tcp"}"#),
        (
            "POST /v1/trace",
            r#"{"id": 1, "from": "shop/app", "to": "224.0.0.251", "port": "80/udp"}"#,
        ),
        ("POST /v1/policy/matrix", r#"{"port": "23/TCP"}"#),
        ("POST /v1/policy/drops", r#"{"after": 0}"#),
        ("POST /v1/ping", r#"{"target": "shop/app"}"#),
        (
            "POST /v1/members/orders",
            r#"{"remove": {"peers": ["h2"], "force": false}, "merge": null}"#,
        ),
    ] {
        survey.read(probe(call).input(body).pin(&WORDS));
    }
}

/// Sends the requests that change something. A field with a default would be ignored if the daemon no longer knew it,
/// so the pinned values show its effect.
fn requests(survey: &mut Survey<'_>) {
    let attach = r#"{"container": "one", "ifname": "net1", "namespace": "shop", "pod": "one", "uid": "u-1",
        "labels": {"tier": "cache"}, "ports": [{"name": "kv", "port": 6379, "protocol": "TCP"}],
        "ips": ["10.32.9.1/12", "fd00:77::9:1/48"], "network": "blue",
        "outbound": {"masquerade": true, "exempt": ["fd00:77::/48"]}, "dns": true}"#;
    let external = r#"{"container": "two", "ifname": "net1", "namespace": null, "pod": null, "labels": {},
        "ports": [], "ips": [], "subnets": ["10.32.9.8/30"], "mac": "02:00:00:00:00:02", "external": true}"#;
    let apply = r#"{"objects": [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "attic"}}]}"#;
    let echoed = [".namespace", ".pod", ".uid", ".network", ".port", ".ips[]", ".masqueraded[]"];
    survey.change(probe("POST /v1/attachments").input(attach).pin(&echoed));
    let request = probe("POST /v1/attachments").when("external").input(external);
    survey.change(request.pin(&[".mac", ".external"]));
    survey.read(probe("GET /v1/attachments?network=blue").pin(&[".container"]));
    for (call, body) in [
        ("POST /v1/names", r#"{"name": "sql", "address": "<db>", "remove": false}"#),
        ("DELETE /v1/attachments?container=one&ifname=net1&network=blue", ""),
        ("DELETE /v1/attachments?container=two", ""),
        ("POST /v1/objects", apply),
        ("POST /v1/objects/delete", r#"{"objects": [{"kind": "Namespace", "name": "attic"}]}"#),
        ("DELETE /v1/expose", ""),
        ("POST /v1/expose/address", "{}"),
        ("POST /v1/expose", "{}"),
        ("POST /v1/connect", r#"{"peers": ["<host2>", "<host3>:7000"], "replace": true}"#),
        ("POST /v1/forget", r#"{"peers": ["<host3>:7000"]}"#),
        ("POST /v1/secrets/reload", "{}"),
        ("POST /v1/members/log", r#"{"statements": []}"#),
        // A valid permit names its node and a time, so no snapshot can contain one.
        ("POST /v1/members/permits", r#"{"permit": "00"}"#),
    ] {
        survey.change(probe(call).input(body).pin(&WORDS));
    }
}

/// Runs commands whose exit code is the result. They fail if an argument is gone, or if a new one is required.
fn commands(survey: &mut Survey<'_>) {
    let namespace = survey.lab.pod_namespace(1, "spare");
    survey.lab.ok(["exec", "1", "ip", "netns", "add", &namespace]);
    survey.define("netns", &format!("/run/netns/{namespace}"));
    for call in [
        "weft attach --netns <netns> --namespace shop --pod spare --label a=b --port p=1/udp --json",
        "weft detach --netns <netns>",
        "weft completions bash",
        "weft connect <host3>:7000",
        "weft forget <host3>:7000",
        "weft dns add store <db>",
        "weft dns remove store <db>",
        "weft ipam check",
        "weft routes bird --as 65001 --neighbor <host3> --neighbor-as 65002",
        "weft hide",
        "weft policy delete shop/db",
        "weft secret new",
        "weft secret reload",
        "weft status --wait",
        "weft token new --ttl 30m --name edge --policies --address <host1>",
        "weft version",
        "weft expose --address-only --json",
        "weft token new --nickname shop --namespaces shop --outside-sources on --address <host1>",
    ] {
        survey.change(probe(call));
    }
    survey.read(probe("weft token list --json").pin(&[".nickname", ".policies", ".namespaces[]"]));
    survey.read(probe("GET /v1/tokens").pin(&[".outside_sources"]));
    let tokens = survey.lab.json(1, &["token", "list", "--json"]).expect("there are tokens");
    for (index, name) in ["token1", "token2"].into_iter().enumerate() {
        survey.define(name, tokens[index]["id"].as_str().expect("a token has an ID"));
    }
    survey.change(probe("weft token cancel <token1>"));
    survey.change(probe("POST /v1/tokens/cancel").input(r#"{"ids": ["<token2>"]}"#));
}

/// Provokes each exit code, and the errors of the socket that need no special state.
fn failures(survey: &mut Survey<'_>) {
    for call in [
        "weft rmpeer nobody",
        "weft member remove nobody",
        "weft token cancel 0123456789",
        "weft status --no-such-flag",
        "weft launch --config <dir>/none",
        "weft status --socket <dir>/none",
        "GET /v1/at/nobody/status",
        "GET /v1/no-such-route",
        "DELETE /v1/attachments",
    ] {
        survey.read(probe(call).pin(&WORDS));
    }
    let refused = probe("POST /v1/reset").when("with Pods").input(r#"{"force": false}"#);
    survey.change(refused.pin(&WORDS));
}
