//! Truth tables for the statements in docs/dev/conformance.md. The names of the tests begin with the number of the
//! statement: S for selection and isolation, R for rules, C for connections.

use std::sync::Arc;

use super::*;
use crate::{Labels, Matrix, Namespace, Object, parse};

mod connections;
mod rules;
mod selection;
mod tiers;

/// Returns a cluster with the namespaces x and y, each with the Pods a and b. Their addresses are 10.0.0.1 to 10.0.0.4
/// and fd00::1 to fd00::4. They have the ports `web` (80, TCP) and `dns` (53, UDP), and their names as the label `pod`.
/// The namespaces have their names as the label `ns`.
fn base() -> Cluster {
    let mut cluster = Cluster::default();
    for (index, (namespace, name)) in
        [("x", "a"), ("x", "b"), ("y", "a"), ("y", "b")].into_iter().enumerate()
    {
        let ns = Namespace::new(namespace, labels(&[("ns", namespace)]));
        Arc::make_mut(&mut cluster.namespaces).insert(namespace.to_owned(), ns);
        let pod = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: {namespace}, \
             labels: {{pod: {name}}}}}, spec: {{containers: [{{ports: [{{name: web, \
             containerPort: 80}}, {{name: dns, containerPort: 53, protocol: UDP}}]}}]}}, status: \
             {{podIPs: [{{ip: 10.0.0.{n}}}, {{ip: 'fd00::{n}'}}]}}}}",
            n = index + 1
        );
        cluster.add(parse("test", &pod).unwrap().objects).unwrap();
    }
    cluster
}

/// Returns the cluster of [`base`] with policies `p0`, `p1` and so on in namespace x.
fn with(specs: &[&str]) -> Cluster {
    let mut cluster = base();
    for (index, spec) in specs.iter().enumerate() {
        put(&mut cluster, "x", &format!("p{index}"), spec);
    }
    cluster
}

/// Adds a policy, which may be invalid.
fn put(cluster: &mut Cluster, namespace: &str, name: &str, spec: &str) {
    let text = format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}, \
         namespace: {namespace}}}, spec: {spec}}}"
    );
    let objects = parse("test", &text).unwrap().objects;
    assert!(matches!(objects[..], [Object::NetworkPolicy(_)]));
    cluster.add(objects).unwrap();
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns the rows of the [`Matrix`] for a port, in the order x/a, x/b, y/a, y/b.
fn table(cluster: &Cluster, port: &str) -> Vec<String> {
    Matrix::new(cluster, &port.parse().unwrap()).rows()
}

fn pod<'a>(cluster: &'a Cluster, name: &str) -> &'a Pod {
    cluster.pods.iter().find(|pod| pod.full_name() == name).unwrap()
}

fn outside(address: &str) -> Endpoint<'static> {
    Endpoint::Address(address.parse().unwrap())
}

const OWN_NODE: Endpoint<'_> = Endpoint::OwnNode(IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)));

const HTTP: Traffic = Traffic::Port(Protocol::Tcp, 80);

/// Returns whether an HTTP connection over IPv4 is allowed.
fn http(cluster: &Cluster, source: Endpoint<'_>, destination: Endpoint<'_>) -> bool {
    cluster.evaluate(&Connection::new(source, destination, Family::V4, HTTP)).is_allowed()
}

const OPEN: [&str; 4] = ["....", "....", "....", "...."];
