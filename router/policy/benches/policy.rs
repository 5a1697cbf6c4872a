//! Measures the cost of policies: compiling and loading rulesets.
//!
//! `cargo bench -p weft-policy --bench policy -- COMMAND`:
//!
//! - `rulesets`: prints JSON with the size of the ruleset, and the time to compile, load and change it, for each number
//!   of Pods and policies. It loads the rulesets with `nft` and leaves a table behind, so run it in a temporary network
//!   namespace: `unshare -n`.
//!
//! `scripts/bench policy` creates a table from the results.

// A benchmark reads the clock, and panics if it fails.
#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::unwrap_used,
    clippy::print_stderr
)]

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use serde_json::json;
use weft_policy::nft::Ruleset;
use weft_policy::{Cluster, PortMatch, parse};

const PODS: [usize; 3] = [100, 1_000, 10_000];
const POLICIES: [usize; 3] = [10, 100, 1_000];

/// The number of Pods in a namespace, and on the node that gets the ruleset. By default, Kubernetes allows about as
/// many on a node.
const OF_NAMESPACE: usize = 100;
const LOCAL: usize = 100;

/// The number of measurements for each figure, of which the median is taken.
const TIMES: usize = 7;

fn main() {
    // Cargo adds an argument of its own.
    let given: Vec<String> = std::env::args().skip(1).filter(|given| given != "--bench").collect();
    match given.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["rulesets"] => rulesets(),
        _ => {
            eprintln!("usage: policy rulesets");
            std::process::exit(2);
        }
    }
}

fn rulesets() {
    let sizes =
        PODS.iter().flat_map(|pods| POLICIES.iter().map(move |policies| (*pods, *policies)));
    let rows: Vec<_> = sizes.map(|(pods, policies)| ruleset(pods, policies)).collect();
    println!("{}", json!(rows));
}

fn ruleset(pods: usize, policies: usize) -> serde_json::Value {
    let cluster = cluster(pods, policies);
    let compile = |cluster: &Cluster| {
        Ruleset::compile(cluster, "weft", |pod| pod.node.as_deref() == Some("here"))
    };
    let ruleset = compile(&cluster);
    let whole = ruleset.transaction_from(None).to_string();
    // In the changed cluster, a policy of one of this node's Pods has another port.
    let mut changed = cluster.clone();
    let policy = Arc::make_mut(&mut changed.policies).values_mut().next().unwrap();
    for rule in Arc::make_mut(policy).ingress.iter_mut().flatten() {
        for port in &mut rule.ports {
            port.port = PortMatch::Range(7, 7);
        }
    }
    let after = compile(&changed);
    let there = after.transaction_from(Some(&ruleset)).to_string();
    let back = ruleset.transaction_from(Some(&after)).to_string();

    let compile_ms = median(|| drop(compile(&cluster)));
    let text_ms = median(|| drop(ruleset.transaction_from(None).to_string()));
    let load_ms = median(|| nft(&whole));
    let difference_ms = median(|| {
        drop(after.transaction_from(Some(&ruleset)).to_string());
    });
    let mut forth = true;
    let change_ms = median(|| {
        nft(if forth { &there } else { &back });
        forth = !forth;
    });
    let sets = ruleset.sets.values().filter(|set| !set.kind.ends_with("verdict"));
    let elements = ruleset.sets.values().map(|set| set.elements.len());
    json!({
        "pods": pods, "policies": policies, "chains": ruleset.chains.len(), "sets": sets.count(),
        "elements": elements.sum::<usize>(), "bytes": whole.len(),
        "compile_ms": compile_ms, "text_ms": text_ms, "load_ms": load_ms,
        "difference_ms": difference_ms, "change_ms": change_ms,
    })
}

/// Returns a cluster of dual-stack Pods, of which the first [`LOCAL`] run on this node. The policies are distributed
/// evenly over the namespaces. Each has selectors, a named port, a range of ports, and a block with an exception.
fn cluster(pods: usize, policies: usize) -> Cluster {
    let namespaces = pods.div_ceil(OF_NAMESPACE);
    let mut text = String::new();
    for namespace in 0..namespaces {
        text.push_str(&format!(
            "---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: n{namespace}, labels: {{tier: t{}}}}}}}\n",
            namespace % 7
        ));
    }
    for pod in 0..pods {
        let (high, low) = (pod / 250, pod % 250 + 1);
        let node = if pod < LOCAL { "here" } else { "there" };
        text.push_str(&format!(
            "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: p{pod}, namespace: n{}, labels: {{app: a{}}}}}, \
             spec: {{nodeName: {node}, containers: [{{ports: [{{name: web, containerPort: 8080}}]}}]}}, \
             status: {{podIPs: [{{ip: 10.32.{high}.{low}}}, {{ip: 'fd00::{high:x}:{low:x}'}}]}}}}\n",
            pod % namespaces,
            pod / namespaces % 10
        ));
    }
    for policy in 0..policies {
        let third = policy % 256;
        text.push_str(&format!(
            "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p{policy}, namespace: n{}}}, \
             spec: {{podSelector: {{matchLabels: {{app: a{}}}}}, policyTypes: [Ingress, Egress], \
             ingress: [{{from: [{{podSelector: {{matchLabels: {{app: a{}}}}}}}], ports: [{{port: web}}, {{port: 9000, endPort: 9100}}]}}, \
             {{from: [{{ipBlock: {{cidr: 192.168.{third}.0/24, except: [192.168.{third}.7/32]}}}}]}}], \
             egress: [{{to: [{{namespaceSelector: {{matchLabels: {{tier: t{}}}}}}}]}}]}}}}\n",
            policy % namespaces,
            policy / namespaces % 10,
            (policy / namespaces + 1) % 10,
            policy % 7
        ));
    }
    let parsed = parse("bench", &text).expect("manifests");
    assert_eq!(parsed.faults, []);
    let mut cluster = Cluster::default();
    cluster.add(parsed.objects).expect("no object occurs twice");
    cluster
}

fn median(mut work: impl FnMut()) -> f64 {
    let mut times: Vec<f64> = (0..TIMES)
        .map(|_| {
            let begun = Instant::now();
            work();
            begun.elapsed().as_secs_f64() * 1e3
        })
        .collect();
    times.sort_by(f64::total_cmp);
    times[TIMES / 2]
}

fn nft(commands: &str) {
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .spawn()
        .expect("nft is installed: apt-get install nftables");
    child.stdin.take().unwrap().write_all(commands.as_bytes()).unwrap();
    assert!(
        child.wait().unwrap().success(),
        "nft refused the ruleset: run this as root in a new network namespace"
    );
}
