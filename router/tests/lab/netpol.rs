//! The NetworkPolicy tests of Kubernetes, run between Pods of two nodes over TCP, UDP and SCTP.
//!
//! The recorded tests are not part of the project. They are read from `WEFT_CONFORMANCE_DIR`, or else from
//! `../shared/conformance`. `scripts/test` runs this test if they are there. All tests use the same Pods. Each
//! test applies its policies with `weft policy apply`, on both nodes in turn, and deletes them at the end.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::harness::Lab;
use crate::probe::{self, Family, Kind, Prober, Recorder};

/// The number of connections to check. Of the 711 recorded ones, those of a Pod with itself are left out, because the
/// kernel applies no policy to them.
const CELLS: usize = 506;

type Labels = BTreeMap<String, String>;

#[test]
#[ignore = "needs the conformance data"]
fn upstream_tests_pass_between_pods_of_two_nodes() {
    let file = recorded();
    let mut cluster = Cluster::up(&file);
    let tests = file["tests"].as_array().expect("tests");
    let mut cells = 0;
    for test in tests {
        cells += cluster.run(test);
    }
    println!("upstream-netpol.json: {} tests, {cells} cells agree", tests.len());
    assert_eq!((tests.len(), cells), (48, CELLS));
}

fn recorded() -> Value {
    let directory = std::env::var_os("WEFT_CONFORMANCE_DIR").map_or_else(
        || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/conformance"),
        PathBuf::from,
    );
    let path = directory.join("upstream-netpol.json");
    let bytes = std::fs::read(&path).unwrap_or_else(|error| {
        panic!("cannot read {}: {error}: set WEFT_CONFORMANCE_DIR", path.display())
    });
    serde_json::from_slice(&bytes).expect("recorded tests are JSON")
}

struct Pod {
    host: usize,
    prober: Prober,
}

/// Nine Pods in three namespaces, on two nodes.
struct Cluster {
    pods: BTreeMap<String, Pod>,
    /// The Pods' addresses in the recorded policies.
    recorded: BTreeMap<String, String>,
    hosts: Vec<Recorder>,
    /// The last source port in use.
    port: u16,
    /// The number of manifests applied so far.
    applied: usize,
    // Fields are dropped in order. The lab is the last one, because the others use its namespaces.
    lab: Lab,
}

impl Cluster {
    fn up(file: &Value) -> Self {
        let lab = Lab::pair("netpol", &[]);
        let hosts = [1, 2].map(|host| Recorder::new(lab.namespace(host))).into();
        let ips = file["ips"].as_object().expect("addresses of Pods");
        let recorded =
            ips.iter().map(|(name, ip)| (name.clone(), ip.as_str().expect("an address").into()));
        let recorded = recorded.collect();
        let mut cluster =
            Self { pods: BTreeMap::new(), recorded, hosts, port: 20_000, applied: 0, lab };
        for (index, name) in ips.keys().enumerate() {
            let host = 1 + index % 2;
            let namespace = cluster.namespace(host, name);
            cluster.lab.ok(["exec", &host.to_string(), "ip", "netns", "add", &namespace]);
            let address = cluster.attach(host, name, &own_labels(name));
            let pod = Pod { host, prober: Prober::new(&namespace, vec![address]) };
            cluster.pods.insert(name.clone(), pod);
        }
        for name in ["x", "y", "z"] {
            cluster.apply(&namespace(name, [("ns".into(), name.into())].into()));
        }
        cluster
    }

    fn namespace(&self, host: usize, pod: &str) -> String {
        self.lab.pod_namespace(host, &pod.replace('/', ""))
    }

    /// Attaches a Pod and returns its address.
    fn attach(&self, host: usize, pod: &str, labels: &Labels) -> std::net::IpAddr {
        let netns = format!("/run/netns/{}", self.namespace(host, pod));
        let (namespace, name) = pod.split_once('/').expect("a namespace and a name");
        let mut arguments = ["attach", "--netns", &netns, "--namespace", namespace, "--pod", name]
            .map(String::from)
            .to_vec();
        for (key, value) in labels {
            arguments.extend(["--label".into(), format!("{key}={value}")]);
        }
        for port in probe::PORTS {
            for protocol in ["tcp", "udp", "sctp"] {
                let port = format!("serve-{port}-{protocol}={port}/{protocol}");
                arguments.extend(["--port".into(), port]);
            }
        }
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let printed = self.lab.weft_ok(host, &arguments, "");
        let address = printed.trim().split('/').next().expect("an address");
        address.parse().expect("an address")
    }

    /// Changes the labels of a Pod. The Pod is detached and attached again in the same network namespace.
    fn relabel(&mut self, pod: &str, labels: &Labels) {
        let host = self.pods[pod].host;
        let netns = format!("/run/netns/{}", self.namespace(host, pod));
        self.lab.weft_ok(host, &["detach", "--netns", &netns], "");
        let address = self.attach(host, pod, labels);
        self.pods.get_mut(pod).expect("it is there").prober.addresses = vec![address];
    }

    fn apply(&mut self, object: &Value) {
        self.applied += 1;
        let (host, object) = (1 + self.applied % 2, object.to_string());
        self.lab.weft_ok(host, &["policy", "apply", "-f", "-"], &object);
    }

    /// Runs one recorded test. Returns the number of connections that were checked.
    fn run(&mut self, test: &Value) -> usize {
        let name = test["name"].as_str().expect("a name");
        let mut policies: BTreeMap<String, String> = BTreeMap::new();
        let (mut relabelled, mut namespaces) = (Vec::new(), Vec::new());
        let mut cells = 0;
        for step in test["steps"].as_array().expect("steps") {
            for key in ["CreatePolicy", "UpdatePolicy"] {
                let Some(policy) = step.get(key) else { continue };
                let policy = self.translated(policy);
                let name = |key: &str| policy["metadata"][key].as_str().expect("a name");
                let name = format!("{}/{}", name("namespace"), name("name"));
                self.apply(&policy);
                policies.insert(name, policy.to_string());
            }
            if step.get("DeleteAllPolicies").is_some() {
                self.delete(std::mem::take(&mut policies).keys());
            }
            if let Some(add) = step.get("AddPodLabels") {
                let pod = add["pod"].as_str().expect("a Pod").to_owned();
                let mut labels = own_labels(&pod);
                labels.extend(self::labels(&add["labels"]));
                self.relabel(&pod, &labels);
                relabelled.push(pod);
            }
            if let Some(set) = step.get("SetNsLabel") {
                let text = |key: &str| set[key].as_str().expect("text").to_owned();
                let name = text("namespace");
                let labels = [("ns".into(), name.clone()), (text("key"), text("value"))];
                self.apply(&namespace(&name, labels.into()));
                namespaces.push(name);
            }
            if let Some(check) = step.get("Check") {
                probe::await_policies(&self.lab, policies.len());
                cells += self.check(name, check);
            }
        }
        self.delete(policies.keys());
        for pod in relabelled {
            self.relabel(&pod, &own_labels(&pod));
        }
        for name in namespaces {
            self.apply(&namespace(&name, [("ns".into(), name.clone())].into()));
        }
        probe::await_policies(&self.lab, 0);
        cells
    }

    fn delete<'a>(&self, names: impl Iterator<Item = &'a String>) {
        let names: Vec<_> = names.map(String::as_str).collect();
        if !names.is_empty() {
            self.lab.weft_ok(1, &[&["policy", "delete"], &names[..]].concat(), "");
        }
    }

    /// Returns a recorded policy with the Pods' real addresses. Adds the kind, which some recorded policies lack.
    fn translated(&self, policy: &Value) -> Value {
        let mut text = policy.to_string();
        for (name, recorded) in &self.recorded {
            let here = self.pods[name].prober.address(Family::V4);
            text = text.replace(&format!("\"{recorded}/32\""), &format!("\"{here}/32\""));
        }
        let mut policy: Value = serde_json::from_str(&text).expect("still JSON");
        policy["kind"] = "NetworkPolicy".into();
        policy["apiVersion"] = "networking.k8s.io/v1".into();
        policy
    }

    /// Compares the connections between all pairs of Pods with the recorded result. Returns their number.
    fn check(&mut self, test: &str, check: &Value) -> usize {
        let kind = match check["Protocol"].as_str() {
            Some("TCP") => Kind::Tcp,
            Some("UDP") => Kind::Udp,
            Some("SCTP") => Kind::Sctp,
            other => panic!("{test}: protocol {other:?}"),
        };
        let port = check["Port"].as_u64().and_then(|port| port.try_into().ok()).expect("a port");
        let rows = |key: &str| -> Vec<String> {
            serde_json::from_value(check[key].clone()).expect("a list of texts")
        };
        let pods: Vec<_> = rows("Pods").iter().map(|name| &self.pods[name].prober).collect();
        let mut expected = rows("Expected");
        for (index, row) in expected.iter_mut().enumerate() {
            row.replace_range(index..=index, "-");
        }
        probe::await_matrix(test, &expected, || {
            probe::matrix(&self.hosts, &pods, kind, port, Family::V4, &mut self.port)
        });
        pods.len() * (pods.len() - 1)
    }
}

fn own_labels(pod: &str) -> Labels {
    let (_, name) = pod.split_once('/').expect("a namespace and a name");
    [("pod".to_owned(), name.to_owned())].into()
}

fn labels(value: &Value) -> Labels {
    serde_json::from_value(value.clone()).expect("labels")
}

fn namespace(name: &str, labels: Labels) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}
