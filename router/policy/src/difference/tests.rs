//! Tests of the preview of changes.

use super::*;
use crate::parse;

fn cluster(specs: &[&str]) -> Cluster {
    let pods = [("db", "db"), ("web-1", "web"), ("web-2", "web")].into_iter().zip(1..).map(|((name, app), number)| {
        format!(
            "{{kind: Pod, apiVersion: v1, metadata: {{name: {name}, labels: {{app: {app}, id: {name}}}}}, \
             spec: {{containers: [{{ports: [{{name: sql, containerPort: 5432}}]}}]}}, \
             status: {{podIPs: [{{ip: 10.0.0.{number}}}, {{ip: 'fd00::{number}'}}]}}}}"
        )
    });
    let policies = specs.iter().enumerate().map(|(number, spec)| {
        format!("{{kind: NetworkPolicy, apiVersion: networking.k8s.io/v1, metadata: {{name: p{number}}}, spec: {spec}}}")
    });
    let mut cluster = Cluster::default();
    cluster
        .add(
            parse("test", &pods.chain(policies).collect::<Vec<_>>().join("\n---\n"))
                .unwrap()
                .objects,
        )
        .unwrap();
    cluster
}

fn describe(before: &Cluster, after: &Cluster) -> Vec<String> {
    let line = |it: Difference<'_>| {
        let to = match &it.to {
            Destination::Pods(pods) => format!("{}*{}", pods[0].name, pods.len()),
            Destination::OwnNode => "own node".to_owned(),
            Destination::Hosts(hosts) => format!("{}*{}", hosts[0].name, hosts.len()),
            Destination::Network(network) => network.to_string(),
        };
        let (from, sign) = (&it.from[0].name, if it.allowed { '+' } else { '-' });
        let by: String = it.by.iter().map(|(_, by)| format!(" by {by}")).collect();
        format!("{from}*{} > {to} {:?} {sign}{}{by}", it.from.len(), it.family, it.ports)
    };
    differences(before, after, 20).into_iter().map(line).collect()
}

fn lines(before: &[&str], after: &[&str]) -> Vec<String> {
    describe(&cluster(before), &cluster(after))
}

#[test]
fn changed_ports_are_listed_for_pods_that_are_alike() {
    let db = |ingress: &str| {
        format!("{{podSelector: {{matchLabels: {{app: db}}}}, ingress: [{ingress}]}}")
    };
    let sql = db("{ports: [{port: sql}]}");
    assert_eq!(lines(&[], &[&sql]), ["web-1*2 > db*1 None -everything but TCP/5432"]);
    assert_eq!(lines(&[&sql], &[&sql]), [""; 0]);
    let others = db("{ports: [{port: 80, endPort: 90}, {port: 91}, {protocol: UDP}]}");
    assert_eq!(
        lines(&[&sql], &[&others]),
        ["web-1*2 > db*1 None +TCP/80-91, UDP", "web-1*2 > db*1 None -TCP/5432"]
    );
    let one = db("{from: [{ipBlock: {cidr: 10.0.0.3/32}}]}");
    assert_eq!(lines(&[&db("")], &[&one]), ["web-2*1 > db*1 Some(V4) +everything"]);
    let mute = "{podSelector: {matchLabels: {app: web}}, policyTypes: [Egress]}";
    assert_eq!(
        lines(&[&sql], &[&sql, mute]),
        ["web-1*2 > db*1 None -TCP/5432", "web-1*2 > web-1*2 None -everything"]
    );
}

#[test]
fn tiers_show_their_rules_and_the_networks_and_nodes_that_they_name() {
    let mut before = cluster(&[]);
    let host = |(name, address): (&str, &str)| Host {
        node: name.into(),
        name: name.into(),
        labels: [("name".into(), name.into())].into(),
        addresses: vec![address.parse().unwrap()],
    };
    before.tiers.hosts = [("h1", "192.0.2.1"), ("h2", "192.0.2.2")].map(host).into();
    before.pods.iter_mut().for_each(|it| std::sync::Arc::make_mut(it).node = Some("h1".into()));
    let policy = "{kind: ClusterNetworkPolicy, apiVersion: policy.networking.k8s.io/v1beta1, metadata: {name: c}, spec: {
        tier: Admin, priority: 1, subject: {pods: {podSelector: {matchLabels: {app: db}}}}, egress: [
          {action: Accept, to: [{networks: [172.16.0.0/24]}]},
          {action: Deny, name: lan, to: [{networks: [172.16.0.0/12]}]},
          {action: Deny, to: [{nodes: {matchLabels: {name: h1}}}, {networks: [192.0.2.2/32]}], protocols: [{tcp: {destinationPort: {number: 22}}}]},
          {action: Deny, to: [{namespaces: {}}]}]}}";
    let mut after = before.clone();
    after.add(parse("test", policy).unwrap().objects).unwrap();
    assert_eq!(
        describe(&before, &after),
        [
            "db*1 > web-1*2 None -everything by rule 3 of Admin policy c",
            "db*1 > own node None -TCP/22 by rule 2 of Admin policy c",
            "db*1 > h2*1 None -TCP/22 by rule 2 of Admin policy c",
            "db*1 > 172.16.0.0/12 None -everything by rule 1 (lan) of Admin policy c",
        ]
    );
}
