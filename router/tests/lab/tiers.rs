//! ClusterNetworkPolicies without Kubernetes, where the random histories do not reach: addresses outside the mesh, the words of
//! the diagnoses, and older nodes.

use serde_json::json;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::policies::{apply, grows, pod};

/// Returns the manifest of a policy for all Pods, in the tier Admin.
pub(crate) fn admin(name: &str, rules: &str) -> String {
    format!(
        "---\n{{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {{name: {name}}}, \
         spec: {{tier: Admin, priority: 5, subject: {{namespaces: {{}}}}, {rules}}}}}\n"
    )
}

const NO_HOSTS: &str = "egress: [{name: away, action: Deny, to: [{nodes: {}}]}]";
const RULE: &str = "rule 0 (away) of Admin policy hosts";

#[test]
fn pods_stay_away_from_all_addresses_of_hosts_also_after_a_restart_alone() {
    let lab = Lab::pair("tierhosts", &[]);
    lab.pod(1, "web");
    lab.pod(2, "far");
    lab.shell(1, "ip address add 192.0.2.1/32 dev lo");
    let inside = |host| {
        let ips = lab.json(host, &["ps", "--json"]).expect("it answers")[0]["ips"][0].clone();
        ips.as_str().and_then(|it| it.split('/').next()).expect("an address").to_owned()
    };
    let hosts = [inside(1), lab.address(1), "192.0.2.1".to_owned(), inside(2), lab.address(2)];
    hosts.iter().for_each(|to| lab.await_ping(1, "web", to));
    let manifest = admin("hosts", NO_HOSTS);
    let preview = lab.weft_ok(1, &["policy", "apply", "--dry-run", "-f", "-"], &manifest);
    for to in ["own node", "node h"] {
        assert!(preview.lines().any(|it| it.contains(to) && it.ends_with(RULE)), "{preview}");
    }
    apply(&lab, &manifest, 1);
    for to in &hosts {
        lab.assert_ping_denied(1, (1, "web"), to);
        lab.await_drop(1, "a drop that names the rule", |drop| {
            drop["destination"] == *to && drop["reason"] == format!("denied for egress: {RULE}")
        });
        let explain = ["policy", "explain", "--from", "web", "--to", to, "--port", "22", "--json"];
        let expected = json!({"verdict": "denied", "reason": RULE, "tier": "Admin", "policy": "hosts", "rule": 0});
        assert_eq!(lab.json(1, &explain).expect("it explains")["egress"], expected, "{to}");
    }
    let bridge = lab.shell(1, "ip -o -6 address show dev weft scope link | grep -o 'fe80[^/]*'");
    let explain =
        ["policy", "explain", "--from", "web", "--to", bridge.trim(), "--port", "22", "--json"];
    assert_eq!(lab.json(1, &explain).expect("it explains")["egress"]["reason"], RULE);
    let trace = lab.weft(2, &["trace", "web", &hosts[1], "22"]);
    assert!(trace.code == 1 && trace.stderr.contains(RULE), "{}", trace.stderr);
    let row = &lab.json(1, &["status", "policy", "--json"]).expect("it counts")[0];
    assert!(row["tier"] == "Admin" && row["denied_packets"].as_u64() >= Some(5), "{row}");
    lab.shell(1, &format!("ping -c 1 -W 5 {}", crate::mesh::address_of(&lab, 1, "web")));

    // The addresses of the other host come from the disk now.
    lab.ok(["kill", "1"]);
    lab.ok(["kill", "2"]);
    lab.shell(1, "nft flush ruleset");
    lab.launch(1, &[]);
    lab.await_status(1, "the rules", |status| status["policy"]["enforcing"] == true);
    lab.assert_ping_denied(1, (1, "web"), &lab.address(2));
    let refused = lab.weft(1, &["policy", "delete", "hosts"]);
    assert!(
        refused.stderr.contains("did you mean ClusterNetworkPolicy/hosts?"),
        "{}",
        refused.stderr
    );
    lab.weft_ok(1, &["policy", "delete", "ClusterNetworkPolicy/hosts"], "");
    lab.await_ping(1, "web", &lab.address(1));
    assert!(
        !lab.ruleset(1, &[]).contains("guarded4"),
        "without such policies, nothing is left of them"
    );
}

#[test]
fn own_node_cannot_resume_a_connection_that_was_cut() {
    assert_cut(&Lab::single("tiercut", &[]), |_| {});
}

#[test]
fn connection_is_cut_although_tracking_takes_its_server_for_the_client() {
    assert_cut(&Lab::single("tierturn", &[]), |lab| {
        eventually("a flow from the server's port", PATIENCE, || {
            lab.exec(1, &["conntrack", "-D", "-p", "tcp", "--dport", "9000"]);
            let flows = lab.shell(1, "conntrack -L -p tcp --sport 9000");
            if flows.contains("ASSURED") { Ok(()) } else { Err(flows) }
        });
    });
}

/// Checks that a Deny ends a Pod's connection to its own node. `before` runs while it is open.
fn assert_cut(lab: &Lab, before: impl Fn(&Lab)) {
    lab.pod(1, "web");
    let lines = "SYSTEM:while sleep 0.05; do echo line; done";
    let _server = lab.spawn(1, &["socat", "TCP-LISTEN:9000,reuseaddr", lines]);
    let got = lab.dir().join("got");
    let (from, to) = (
        format!("TCP:{}:9000,retry=100,interval=0.1", lab.address(1)),
        format!("CREATE:{}", got.display()),
    );
    let _client = lab.podspawn(1, "web", &["socat", "-u", &from, &to]);
    eventually("a stream", PATIENCE, || grows(&got));
    before(lab);
    let rule = format!("egress: [{{action: Deny, to: [{{networks: [{}/32]}}]}}]", lab.address(1));
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &admin("lan", &rule));
    // The host's own segments are refused, so its server gives up.
    eventually("the end of the server's socket", PATIENCE, || {
        let sockets = lab.shell(1, "ss -Htn state established '( sport = :9000 )'");
        if sockets.trim().is_empty() { Ok(()) } else { Err(sockets) }
    });
    Promise::Isolation.check(|| assert!(grows(&got).is_err(), "the stream still arrives"));
}

#[test]
fn policy_is_refused_while_a_node_would_ignore_it() {
    let lab = Lab::up("tierlevel", 2);
    let (manifest, file) = (admin("hosts", NO_HOSTS), lab.dir().join("policy.yaml"));
    std::fs::write(&file, &manifest).expect("the lab's directory can be written");
    let refusal = |host| {
        let outcome = lab.weft(host, &["policy", "apply", "-f", &file.display().to_string()]);
        assert_eq!(outcome.code, 1, "{}", outcome.stdout);
        outcome.stderr
    };
    lab.launch(2, &["h1", "--feature-level", "4"]);
    assert!(refusal(2).contains("has not reached its mesh"));
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.await_mesh(PATIENCE);
    pod(&lab, 1, "web", &[]);
    let why = refusal(1);
    assert!(why.contains("would be ignored by") && why.contains("(h2)"), "{why}");
    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    lab.await_mesh(PATIENCE);
    lab.settle(2);
    apply(&lab, &manifest, 1);
    for host in 1..=2 {
        lab.await_status(host, "the feature level", |status| {
            let mut features = status["upgrade"]["features"].as_array().into_iter().flatten();
            features.any(|it| it["name"] == "tiers" && it["in_use"] == true)
        });
    }
    std::fs::write(
        &file,
        admin("names", "egress: [{action: Accept, to: [{domainNames: [a.example]}]}]"),
    )
    .expect("the lab's directory can be written");
    assert!(refusal(1).contains("domainNames: is not supported"));
}

#[test]
fn first_node_accepts_a_policy_before_its_first_pod() {
    let lab = Lab::up("tierfirst", 1);
    lab.launch(1, &[]);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &admin("hosts", NO_HOSTS));
    lab.pod(1, "web");
    lab.assert_ping_denied(1, (1, "web"), &lab.address(1));
}

#[test]
fn matrix_names_the_rule_that_keeps_a_pod_from_a_node() {
    let lab = Lab::up("tiermatrix", 1);
    let objects = "
{apiVersion: v1, kind: Node, metadata: {name: n}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {nodeName: n}, status: {podIP: 10.32.0.2}}
---
{apiVersion: v1, kind: Pod, metadata: {name: agent}, spec: {nodeName: n, hostNetwork: true}, status: {podIP: 192.0.2.1}}
";
    let input = objects.to_owned() + &admin("hosts", NO_HOSTS);
    let command = ["policy", "matrix", "-f", "-", "--port", "22/tcp"];
    let table = lab.weft_ok(1, &command, &input);
    assert!(table.ends_with(&format!("\n1     2   egress     denied   {RULE}\n")), "{table}");
    let json = lab.weft_ok(1, &[&command[..], &["--json"]].concat(), &input);
    let json: serde_json::Value = serde_json::from_str(&json).expect("it is JSON");
    let row = &json["decisions"][0];
    assert_eq!([&row["from"], &row["to"]], [&json!([0]), &json!([1])], "{json}");
    assert!(row.to_string().contains(r#""tier":"Admin""#), "{json}");
}
