//! Daemons that take their settings from a ConfigMap, and a member outside their cluster.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::{Cluster, Step};
use crate::harness::{Lab, PATIENCE, eventually};

const NODES: &str = "[{nodeSelector: {site: shop}, config: {gateway-to: 192.168.7.0/24}}]";
const EXITS: &str = "[{name: out, nodeSelector: {way: out}, namespace: shop}]";

const STEPS: [(&str, Step); 5] = [
    ("a Node names its Pod when the daemon works", proof),
    ("settings and exits follow the labels of Nodes", labels),
    ("a Pod keeps its settings, and a new one falls back to them", last_good),
    ("a daemon that cannot start shows on its Node", failure),
    ("a member outside the cluster enforces its policies", outsider),
];

#[test]
#[ignore = "needs an API server"]
fn nodes_follow_their_config_map_and_share_their_policies() {
    let mut cluster = Cluster::start(Lab::on_lan("declared", 3));
    for (name, step) in STEPS {
        println!("step: {name}");
        step(&mut cluster);
    }
}

impl Cluster {
    fn config_map(&self) -> PathBuf {
        self.lab.dir().join("config-map")
    }

    fn declare(&self, key: &str, value: &str) {
        std::fs::create_dir_all(self.config_map()).expect("the lab's directory can be written");
        std::fs::write(self.config_map().join(key), value).expect("the same");
    }

    fn launch_pod(&self, host: usize, pod: &str) {
        let (dir, pod) = (self.config_map().display().to_string(), format!("kube-system/{pod}"));
        self.launch_with(host, &["--config-map", &dir, "--kubernetes-pod", &pod]);
    }

    #[track_caller]
    fn await_node(&self, host: usize, what: &str, is_so: impl Fn(&Value) -> bool) {
        eventually(what, PATIENCE, || {
            let node = self.get(&["node", &format!("n{host}")])?;
            if is_so(&node) { Ok(()) } else { Err(node.to_string()) }
        });
    }

    #[track_caller]
    fn await_proof(&self, host: usize, pod: &str) {
        let what = format!("the proof of {pod:?}");
        self.await_node(host, &what, |it| {
            it["metadata"]["annotations"]["weft.network/proven"] == pod
        });
    }
}

fn reason(node: &Value, kind: &str) -> Value {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|it| it["type"] == kind).map(|it| it["reason"].clone()).unwrap_or_default()
}

fn proof(cluster: &mut Cluster) {
    cluster.declare("nodes", NODES);
    cluster.declare("exits", EXITS);
    // Nothing answers at the second address.
    cluster.node_at(1, &["10.99.0.1", "10.99.0.101"]);
    cluster.node_at(2, &["10.99.0.2", "10.99.0.102"]);
    (1..=2).for_each(|host| cluster.launch_pod(host, "first"));
    for host in 1..=2 {
        cluster.await_proof(host, "first");
        let has_one_row = |rows: &Value| rows.as_array().is_some_and(|it| it.len() == 1);
        cluster.lab.await_json(host, &["status", "connections", "--json"], "one peer", has_one_row);
    }
}

fn labels(cluster: &mut Cluster) {
    let lab = &cluster.lab;
    lab.await_warning(1, "give a Node the labels of its nodeSelector");
    let refused = lab.weft(1, &["exit", "remove", "out"]);
    assert!(refused.code == 1 && refused.stderr.contains("ConfigMap"), "{refused:?}");
    lab.add_lan(2);
    cluster.kubectl(&["label", "node", "n2", "site=shop", "way=out"]);
    assert_eq!(lab.await_routes(1, &["active"])[0]["prefix"], "192.168.7.0/24");
    lab.await_json(1, &["exit", "list", "--json"], "the exit at h2", |rows| {
        rows[0]["nodes"][0]["nickname"] == "h2" && rows[0]["nodes"][0]["state"] == "active"
    });
    cluster.kubectl(&["label", "node", "n2", "site-"]);
    lab.await_routes(1, &[]);
    cluster.await_proof(2, "first");
}

fn last_good(cluster: &mut Cluster) {
    let lab = &cluster.lab;
    cluster.declare("mtu", "14o0");
    lab.ok(["kill", "2"]);
    cluster.launch_pod(2, "first");
    lab.await_status(2, "no warning", |it| it["ready"] == true && it["warnings"] == json!([]));
    lab.ok(["kill", "2"]);
    cluster.launch_pod(2, "second");
    lab.await_warning(2, "its last good settings");
    cluster.await_node(2, "a Node that serves Pods, and names the problem", |node| {
        reason(node, "WeftProblem") == "setting" && reason(node, "NetworkUnavailable") == "WeftIsUp"
    });
    // The warning has taken longer than a proof would.
    cluster.await_proof(2, "");
}

fn failure(cluster: &mut Cluster) {
    let lab = &cluster.lab;
    let ([access, node], dir) = (cluster.flags(2), cluster.config_map().display().to_string());
    let start = || {
        let outcome = lab.run(2, &[&access, &node, "--config-map", &dir]);
        assert!(outcome.code == 1 && outcome.stderr.contains("invalid --mtu"), "{outcome:?}");
    };
    start();
    assert!(cluster.kubectl(&["get", "events"]).contains("weft cannot start"));
    cluster.await_node(2, "the state of the other daemon", |it| {
        reason(it, "WeftProblem") == "setting"
    });
    lab.ok(["kill", "2"]);
    lab.shell(2, &format!("rm $(find {} -name settings)", lab.host_dir(2).display()));
    start();
    cluster.await_node(2, "the failure", |node| {
        reason(node, "WeftProblem") == "cannot-start"
            && reason(node, "NetworkUnavailable") == "WeftIsNotReady"
    });
    cluster.declare("mtu", "");
    cluster.launch_pod(2, "third");
    cluster.await_proof(2, "third");
}

fn outsider(cluster: &mut Cluster) {
    let lab = &cluster.lab;
    lab.launch(3, &["h1"]);
    let db = lab.attach(3, "db", &["--label", "app=db"]).remove(0);
    cluster.kube_pod("web", 1, "web");
    lab.pod(1, "web");
    lab.await_ping(1, "web", &db);
    let await_policies = |count: usize| {
        lab.await_status(3, "the policies", |it| it["policy"]["policies"] == count);
    };
    cluster.apply(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": "closed", "namespace": "default" },
        "spec": { "podSelector": { "matchLabels": { "app": "db" } } },
    }));
    await_policies(1);
    lab.assert_ping_denied(3, (1, "web"), &db);
    let own = "{apiVersion: v1, kind: Namespace, metadata: {name: mine}}";
    lab.weft_ok(3, &["policy", "apply", "-f", "-"], own);
    lab.settle(3);
    cluster.kubectl(&["create", "namespace", "mine"]);
    lab.await_warning(2, "Namespace mine comes from `weft policy apply`");
    lab.weft_ok(3, &["policy", "delete", "mine"], "");
    cluster.kubectl(&["delete", "networkpolicy", "closed"]);
    await_policies(0);
    lab.await_ping(1, "web", &db);
    for host in 1..=3 {
        lab.await_status(host, "no warning", |it| it["warnings"] == json!([]));
    }
}
