//! Daemons that watch a real kube-apiserver, which runs on host 1.
//!
//! `scripts/test` installs the API server, and then runs this test. There is no kubelet. The test writes Nodes and Pods as
//! a kubelet would.

mod declared;

use serde_json::{Value, json};
use weft_lab::apiserver::ApiServer;

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::mesh::address_of;

type Step = fn(&mut Cluster);

/// The steps of the test. They run in this order on the same cluster.
const STEPS: [(&str, Step); 6] = [
    ("two daemons without targets form one ring and update their Node objects", one_ring),
    ("a NetworkPolicy is enforced and follows changes of labels", policies),
    (
        "a ClusterNetworkPolicy is enforced once its definition exists, and follows the labels of Nodes",
        tiers,
    ),
    ("an annotation gives a Pod the further addresses that its node allows", annotation),
    ("policies stay in force without the API server, even after a restart", outage),
    ("both daemons warn about a Node that was deleted while its daemon runs", deleted_node),
];

#[test]
#[ignore = "needs an API server"]
fn daemons_follow_a_real_api_server() {
    let mut cluster = Cluster::start(Lab::on_lan("kube", 2));
    for (name, step) in STEPS {
        println!("step: {name}");
        step(&mut cluster);
    }
}

fn one_ring(cluster: &mut Cluster) {
    for host in 1..=2 {
        cluster.node(host);
        cluster.launch(host);
    }
    cluster.lab.await_mesh(PATIENCE);
    for host in 1..=2 {
        cluster.lab.await_status(host, "a daemon that watches the API", |status| {
            status["kubernetes"]["state"] == "watching" && status["warnings"] == json!([])
        });
        let status = cluster.lab.status(host).expect("it answers");
        assert_eq!(status["kubernetes"]["node"], format!("n{host}"));
        let name = status["router"]["name"].clone();
        eventually("the Node's annotation and condition", PATIENCE, || {
            let node = cluster.get(&["node", &format!("n{host}")])?;
            let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
            let up = conditions
                .iter()
                .any(|c| c["type"] == "NetworkUnavailable" && c["status"] == "False");
            let annotated = node["metadata"]["annotations"]
                .as_object()
                .is_some_and(|all| all.values().any(|value| *value == name));
            if up && annotated { Ok(()) } else { Err(format!("{}", node["metadata"])) }
        });
    }
}

fn policies(cluster: &mut Cluster) {
    cluster.kube_pod("web", 1, "web");
    cluster.kube_pod("client", 2, "friend");
    let web = cluster.lab.pod(1, "web");
    let client = cluster.lab.pod(2, "client");
    cluster.lab.await_ping(2, "client", &web);
    cluster.apply(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": "friends", "namespace": "default" },
        "spec": {
            "podSelector": { "matchLabels": { "app": "web" } },
            "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "app": "friend" } } }] }],
        },
    }));
    for host in 1..=2 {
        cluster.lab.await_status(host, "the policy", |status| status["policy"]["policies"] == 1);
    }
    cluster.lab.await_ping(2, "client", &web);
    // The label of a Pod on the other node changes, and this node applies the change.
    cluster.kubectl(&["label", "pod", "client", "app=stranger", "--overwrite"]);
    // `weft wait` does not cover events that the API server has yet to send. The first drop shows that this one has arrived.
    let packet = json!({"source": client, "destination": web});
    let before = cluster.lab.last_drop(1, &packet);
    eventually("the first dropped ping", PATIENCE, || {
        cluster.lab.podexec(2, "client", &["ping", "-n", "-c", "1", "-W", "0.2", &web]);
        if cluster.lab.last_drop(1, &packet) > before { Ok(()) } else { Err("no drop".to_owned()) }
    });
    cluster.lab.assert_ping_denied(1, (2, "client"), &web);
    cluster.kubectl(&["label", "pod", "client", "app=friend", "--overwrite"]);
    cluster.lab.await_ping(2, "client", &web);
    // The command line cannot change policies of the API.
    let refused = cluster.lab.weft(1, &["policy", "delete", "default/friends"]);
    assert_eq!(refused.code, 1);
    assert!(refused.stderr.contains("use `kubectl delete`"), "{}", refused.stderr);
    assert!(cluster.lab.weft(1, &["policy", "get"]).stdout.contains("default/friends"));
}

fn tiers(cluster: &mut Cluster) {
    let name = "clusternetworkpolicies.policy.networking.k8s.io";
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    cluster.apply(&json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": "policy.networking.k8s.io", "scope": "Cluster",
            "names": {"kind": "ClusterNetworkPolicy", "plural": "clusternetworkpolicies"},
            "versions": [{"name": "v1alpha2", "served": true, "storage": true, "schema": schema}],
        },
    }));
    cluster.kubectl(&["wait", "--for", "condition=Established", &format!("crd/{name}")]);
    cluster.lab.ok(["kill", "1"]);
    cluster.launch_with(1, &["--feature-level", "4"]);
    let rules = "egress: [{action: Deny, to: [{nodes: {matchLabels: {role: vault}}}]}]";
    let file = cluster.lab.dir().join("tier.yaml");
    std::fs::write(&file, crate::tiers::admin("vault", rules))
        .expect("the lab's directory can be written");
    cluster.kubectl(&["apply", "-f", &file.display().to_string()]);
    cluster.lab.await_warning(2, "ClusterNetworkPolicies may not be in force for the Pods of");
    for host in 1..=2 {
        let (node, to) = (format!("n{host}"), cluster.lab.address(host));
        cluster.lab.await_ping(2, "client", &to);
        cluster.kubectl(&["label", "node", &node, "role=vault"]);
        eventually("the new label", PATIENCE, || {
            let explain =
                ["policy", "explain", "--from", "client", "--to", &to, "--port", "22", "--json"];
            let answer = cluster.lab.json(2, &explain)?;
            if answer["verdict"] == "denied" { Ok(()) } else { Err(answer.to_string()) }
        });
        cluster.lab.assert_ping_denied(2, (2, "client"), &to);
    }
    cluster.kubectl(&["delete", "crd", name]);
    cluster.lab.await_ping(2, "client", &cluster.lab.address(2));
    cluster.lab.ok(["kill", "1"]);
    cluster.launch(1);
    cluster.lab.await_status(2, "no warning", |status| status["warnings"] == json!([]));
}

fn annotation(cluster: &mut Cluster) {
    let annotate = |value: &str| {
        let pair = format!("weft.internal/allowed-addresses={value}");
        cluster.kubectl(&["annotate", "pod", "client", &pair, "--overwrite"]);
    };
    annotate("192.0.2.10");
    assert_eq!(cluster.lab.await_routes(1, &["active"])[0]["prefix"], "192.0.2.10/32");
    annotate("192.0.2.10, 198.51.100.0/24");
    cluster.lab.await_warning(2, "198.51.100.0/24 is not within the setting annotated-addresses");
    cluster.lab.await_routes(1, &[]);
    annotate("");
    cluster.lab.await_status(2, "no warning", |status| status["warnings"] == json!([]));
}

fn outage(cluster: &mut Cluster) {
    cluster.kube_pod("later", 2, "stranger");
    let web = address_of(&cluster.lab, 1, "web");
    cluster.lab.await_metric(2, "weft_kubernetes_watching", 5.0);
    cluster.server.stop();
    for host in 1..=2 {
        cluster.lab.await_status(host, "the loss of the API server", |status| {
            status["kubernetes"]["state"] == "away"
        });
    }
    cluster.lab.await_ping(2, "client", &web);
    cluster.lab.ok(["kill", "2"]);
    cluster.launch(2);
    // The daemon still knows the policy and the labels of the new Pod from before the restart.
    cluster.lab.await_ping(2, "client", &web);
    cluster.lab.pod(2, "later");
    Promise::Durability.check(|| {
        assert_eq!(cluster.lab.status(2).expect("it answers")["policy"]["policies"], 1);
    });
    cluster.lab.assert_ping_denied(1, (2, "later"), &web);
    cluster.server.serve();
    for host in 1..=2 {
        cluster.lab.await_status(host, "a new connection to the API server", |status| {
            status["kubernetes"]["state"] == "watching"
        });
    }
    cluster.kubectl(&["label", "pod", "later", "app=friend", "--overwrite"]);
    cluster.lab.await_ping(2, "later", &web);
}

fn deleted_node(cluster: &mut Cluster) {
    cluster.kubectl(&["delete", "node", "n2"]);
    for (host, words) in [
        (1, "Node n2 was deleted from Kubernetes, but"),
        (2, "the Kubernetes API has no Node n2 for this node"),
    ] {
        cluster.lab.await_warning(host, words);
    }
    assert_eq!(cluster.lab.status(1).expect("it answers")["ipam"]["removals"], json!([]));
    cluster.node(2);
    for host in 1..=2 {
        cluster.lab.await_status(host, "no warning", |status| status["warnings"] == json!([]));
    }
}

/// Hosts with an API server on the first one. The fields are dropped in order, so the API server ends first.
pub(crate) struct Cluster {
    pub(crate) server: ApiServer,
    pub(crate) lab: Lab,
}

impl Cluster {
    pub(crate) fn start(lab: Lab) -> Self {
        let dir = lab.dir().join("kube");
        std::fs::create_dir_all(&dir).expect("the lab's directory can be written");
        let server = ApiServer::start(dir, Some(lab.namespace(1)), &lab.address(1));
        Self { server, lab }
    }

    fn launch(&self, host: usize) {
        self.launch_with(host, &["--annotated-addresses", "192.0.2.0/24"]);
    }

    /// Returns the flags that make a host a node of the cluster.
    fn flags(&self, host: usize) -> [String; 2] {
        let kubeconfig = self.server.kubeconfig("admin");
        [format!("--kubeconfig={}", kubeconfig.display()), format!("--kubernetes-node=n{host}")]
    }

    pub(crate) fn launch_with(&self, host: usize, arguments: &[&str]) {
        let flags = self.flags(host);
        self.lab.launch(host, &[&flags.each_ref().map(String::as_str), arguments].concat());
    }

    #[track_caller]
    pub(crate) fn kubectl(&self, arguments: &[&str]) -> String {
        self.server.kubectl(arguments).unwrap_or_else(|why| panic!("{why}"))
    }

    fn get(&self, what: &[&str]) -> Result<Value, String> {
        let text = self.server.kubectl(&[&["get", "-o", "json"], what].concat())?;
        serde_json::from_str(&text).map_err(|e| e.to_string())
    }

    #[track_caller]
    pub(crate) fn apply(&self, object: &Value) {
        let file = self.lab.dir().join("object.json");
        std::fs::write(&file, object.to_string()).expect("the lab's directory can be written");
        self.kubectl(&["apply", "-f", &file.display().to_string()]);
    }

    /// Creates a Node as a kubelet would.
    fn node(&self, host: usize) {
        self.node_at(host, &[&self.lab.address(host)]);
    }

    pub(crate) fn node_at(&self, host: usize, addresses: &[&str]) {
        let name = format!("n{host}");
        self.apply(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } }));
        let addresses = Vec::from_iter(
            addresses.iter().map(|it| json!({ "type": "InternalIP", "address": it })),
        );
        let patch = json!({ "status": { "addresses": addresses } }).to_string();
        self.kubectl(&["patch", "node", &name, "--subresource", "status", "-p", &patch]);
    }

    /// Creates a Pod that is already assigned to a host.
    pub(crate) fn kube_pod(&self, name: &str, host: usize, app: &str) {
        let container = json!({ "name": "c", "image": "none" });
        self.apply(&json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "namespace": "default", "labels": { "app": app } },
            "spec": {
                "nodeName": format!("n{host}"), "containers": [container],
                "tolerations": [{ "operator": "Exists" }],
            },
        }));
    }
}
