//! Four Pods with IPv4 and IPv6 in two namespaces on two nodes. The hosts themselves can be tested, too.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;

use crate::harness::{DUAL_STACK, Lab};
use crate::probe::{self, Attempt, Family, Kind, Prober, Recorder};

/// The namespaces. Each has a label `ns` with its name.
pub(super) const X: &str = "x";
pub(super) const Y: &str = "y";

/// The namespace, name and host of each Pod. Each host has a Pod of either namespace. Each Pod has a label `pod` with
/// its name, and the ports `web` (TCP 80, at x/b 81) and `dns` (UDP 81).
pub(super) const PODS: [(&str, &str, usize); 4] =
    [(X, "a", 1), (X, "b", 2), (Y, "a", 2), (Y, "b", 1)];

/// The Pods and the hosts, with their sockets.
pub(super) struct Cluster {
    /// The Pods, followed by the hosts.
    probers: Vec<Prober>,
    hosts: Vec<Recorder>,
    /// The last source port in use.
    port: u16,
    /// The names of the policies in force.
    policies: BTreeSet<String>,
    // Fields are dropped in order. The lab is the last one, because the others use its namespaces.
    pub(super) lab: Lab,
}

impl Cluster {
    /// Returns the index of a host among all Pods and hosts. The indexes 0 to 3 are the Pods, as in [`PODS`].
    pub(super) const fn host(host: usize) -> usize {
        PODS.len() + host - 1
    }

    pub(super) fn up(name: &str) -> Self {
        let lab = Lab::pair(name, &DUAL_STACK);
        let hosts = [1, 2].map(|host| Recorder::new(lab.namespace(host))).into();
        let mut cluster =
            Self { probers: Vec::new(), hosts, port: 20_000, policies: BTreeSet::new(), lab };
        for (namespace, name, host) in PODS {
            let netns = cluster.netns(namespace, name, host);
            cluster.lab.ok(["exec", &host.to_string(), "ip", "netns", "add", &netns]);
            let addresses = cluster.attach(namespace, name, host, &[]);
            cluster.probers.push(Prober::new(&netns, addresses));
        }
        for host in [1, 2] {
            let printed = cluster.lab.weft_ok(host, &["expose"], "");
            let addresses = addresses(&printed);
            cluster.probers.push(Prober::new(&cluster.lab.namespace(host), addresses));
        }
        cluster.label_namespace(X, &[]);
        cluster.label_namespace(Y, &[]);
        cluster
    }

    /// Attaches a Pod whose network namespace exists. Returns its addresses.
    pub(super) fn attach(
        &self,
        namespace: &str,
        name: &str,
        host: usize,
        labels: &[&str],
    ) -> Vec<IpAddr> {
        let netns = format!("/run/netns/{}", self.netns(namespace, name, host));
        let web = if (namespace, name) == (X, "b") { 81 } else { 80 };
        let (web, own) = (format!("web={web}/tcp"), format!("pod={name}"));
        let mut arguments = vec![
            "attach",
            "--netns",
            &netns,
            "--namespace",
            namespace,
            "--pod",
            name,
            "--label",
            &own,
        ];
        arguments.extend(["--port", &web, "--port", "dns=81/udp"]);
        arguments.extend(labels.iter().flat_map(|label| ["--label", label]));
        addresses(&self.lab.weft_ok(host, &arguments, ""))
    }

    /// Returns the name of a Pod's network namespace.
    pub(super) fn netns(&self, namespace: &str, name: &str, host: usize) -> String {
        self.lab.pod_namespace(host, &format!("{namespace}{name}"))
    }

    /// Gives the Pod with this index additional labels. The Pod is detached and attached again in the same network
    /// namespace.
    pub(super) fn relabel(&mut self, pod: usize, labels: &[&str]) {
        let (namespace, name, host) = PODS[pod];
        let netns = format!("/run/netns/{}", self.netns(namespace, name, host));
        self.lab.weft_ok(host, &["detach", "--netns", &netns], "");
        self.probers[pod].addresses = self.attach(namespace, name, host, labels);
        self.lab.settle(1);
    }

    /// Sets the labels of a namespace, in addition to `ns`.
    pub(super) fn label_namespace(&self, name: &str, labels: &[(&str, &str)]) {
        let mut all = json!({ "ns": name });
        for (key, value) in labels {
            all[key] = (*value).into();
        }
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": all}});
        self.lab.weft_ok(1, &["policy", "apply", "-f", "-"], &object.to_string());
        self.lab.settle(1);
    }

    /// Replaces the placeholders in a spec with addresses.
    pub(super) fn with_addresses(&self, spec: &str, family: Family) -> String {
        let (all, one) = match family {
            Family::V4 => ("10.32.0.0/12", "32"),
            Family::V6 => ("fd00:77::/48", "128"),
        };
        let mut text = spec.replace("{all}", all).replace("{one}", one);
        for (index, (namespace, name, _)) in PODS.iter().enumerate() {
            let address = self.probers[index].address(family).to_string();
            text = text.replace(&format!("{{{namespace}/{name}}}"), &address);
        }
        text
    }

    /// Replaces all policies with these, each given by a namespace and a spec. Waits until they are in force on both
    /// nodes.
    pub(super) fn set_policies(&mut self, policies: &[(&str, String)]) {
        let before = std::mem::take(&mut self.policies);
        if !before.is_empty() {
            let names = before.iter().map(String::as_str);
            let arguments: Vec<_> = ["policy", "delete"].into_iter().chain(names).collect();
            self.lab.weft_ok(2, &arguments, "");
            probe::await_policies(&self.lab, 0);
        }
        let mut documents = String::new();
        for (index, (namespace, spec)) in policies.iter().enumerate() {
            documents.push_str(&format!(
                "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: p{index}, namespace: {namespace}}}, spec: {spec}}}\n"
            ));
            self.policies.insert(format!("{namespace}/p{index}"));
        }
        if !policies.is_empty() {
            self.lab.weft_ok(1, &["policy", "apply", "-f", "-"], &documents);
            probe::await_policies(&self.lab, policies.len());
        }
    }

    /// Waits until the Pods reach each other as expected.
    #[track_caller]
    pub(super) fn await_matrix(
        &mut self,
        what: &str,
        kind: Kind,
        port: u16,
        family: Family,
        expected: &[&str; 4],
    ) {
        let pods: Vec<_> = self.probers.iter().take(PODS.len()).collect();
        probe::await_matrix(what, &expected.map(str::to_owned), || {
            probe::matrix(&self.hosts, &pods, kind, port, family, &mut self.port)
        });
    }

    /// Returns for each attempt whether it is allowed.
    pub(super) fn ask(&mut self, attempts: &[Attempt]) -> Vec<bool> {
        let probers: Vec<_> = self.probers.iter().collect();
        probe::ask(&self.hosts, &probers, attempts, &mut self.port)
    }

    /// Returns the address of the Pod or host with this index.
    pub(super) fn address(&self, index: usize, family: Family) -> IpAddr {
        self.probers[index].address(family)
    }
}

/// Parses addresses with prefix lengths, one per line.
fn addresses(printed: &str) -> Vec<IpAddr> {
    let addresses = printed.lines().map(|line| line.split('/').next().unwrap_or_default().parse());
    addresses.collect::<Result<_, _>>().expect("addresses")
}
