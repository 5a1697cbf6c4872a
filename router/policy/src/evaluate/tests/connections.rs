//! The statements C1 to C14, as far as they concern the evaluator.

use std::sync::Arc;

use super::*;

/// Isolates all Pods of namespace x in both directions, and allows nothing.
const CLOSED: &str = "{podSelector: {}, policyTypes: [Ingress, Egress]}";

#[test]
fn c1_replies_and_icmp_errors_of_allowed_connections_pass() {
    let cluster = with(&[CLOSED]);
    let [a, b] = [pod(&cluster, "x/a"), pod(&cluster, "y/a")].map(Endpoint::Pod);
    for (source, destination) in [(a, b), (b, a)] {
        for traffic in [HTTP, Traffic::Portless] {
            let mut packet = Connection::new(source, destination, Family::V4, traffic);
            assert!(!cluster.evaluate(&packet).is_allowed());
            packet.state = FlowState::Established;
            assert!(cluster.evaluate(&packet).is_allowed());
        }
    }
}

#[test]
fn c2_only_the_pods_own_node_is_always_allowed() {
    let cluster = with(&[CLOSED]);
    let a = Endpoint::Pod(pod(&cluster, "x/a"));
    assert!(http(&cluster, OWN_NODE, a) && http(&cluster, a, OWN_NODE));
    assert!(!http(&cluster, outside("192.0.2.1"), a) && !http(&cluster, a, outside("192.0.2.1")));
}

#[test]
fn c3_policies_apply_to_a_pod_that_connects_to_itself() {
    assert_eq!(table(&with(&[CLOSED]), "80/tcp"), ["XXEE", "XXEE", "II..", "II.."]);
    let own = "{podSelector: {matchLabels: {pod: a}}, ingress: [{from: [{podSelector: \
               {matchLabels: {pod: a}}}]}]}";
    assert_eq!(table(&with(&[own]), "80/tcp"), ["....", "I...", "I...", "I..."]);
}

#[test]
fn c4_host_network_pod_is_treated_as_a_node() {
    let open_to_pods = "{podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]}";
    let mut cluster = with(&[open_to_pods]);
    Arc::make_mut(&mut cluster.pods[1]).host_network = true;
    Arc::make_mut(&mut cluster.pods[1]).node = Some("n1".into());
    // No policy isolates this Pod, and no selector matches it as a peer.
    assert_eq!(table(&cluster, "80/tcp"), ["....", "I...", "....", "...."]);
    // A block that contains its address, which is the node's, matches it.
    let block = "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.2/32}}]}]}";
    put(&mut cluster, "x", "block", block);
    assert_eq!(table(&cluster, "80/tcp"), OPEN);
    // For the Pods on the same node, it counts as their own node.
    let mut cluster = with(&[CLOSED]);
    Arc::make_mut(&mut cluster.pods[1]).host_network = true;
    assert_eq!(table(&cluster, "80/tcp"), ["XEEE", "I...", "I...", "I..."]);
    Arc::make_mut(&mut cluster.pods[1]).node = Some("n1".into());
    Arc::make_mut(&mut cluster.pods[0]).node = Some("n1".into());
    assert_eq!(table(&cluster, "80/tcp"), ["X.EE", "....", "I...", "I..."]);
    // Its named ports are ignored.
    let named = "{podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: web}]}]}";
    let mut cluster = with(&[named]);
    Arc::make_mut(&mut cluster.pods[3]).host_network = true;
    assert_eq!(table(&cluster, "80/tcp"), ["...E", "...E", "....", "...."]);
}

#[test]
fn c6_pod_without_address_is_isolated() {
    let mut cluster = with(&[CLOSED]);
    Arc::make_mut(&mut cluster.pods[0]).addresses.clear();
    assert_eq!(table(&cluster, "80/tcp"), ["XXEE", "XXEE", "II..", "II.."]);
}

#[test]
fn c7_finished_pod_is_neither_subject_nor_peer() {
    let from_pods = "{podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]}";
    let mut cluster = with(&[from_pods]);
    Arc::make_mut(&mut cluster.pods[2]).finished = true;
    assert_eq!(table(&cluster, "80/tcp"), ["....", "....", "II..", "...."]);
    // It is not isolated either, because another Pod may get its address.
    Arc::make_mut(&mut cluster.pods[0]).finished = true;
    assert_eq!(table(&cluster, "80/tcp"), [".I..", "....", ".I..", "...."]);
}

#[test]
fn c8_verdict_follows_changes_of_labels_and_namespaces() {
    let from_b = "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {team: \
                  t}}, podSelector: {matchLabels: {pod: b}}}]}]}";
    let mut cluster = with(&[from_b]);
    let closed = ["II..", "II..", "II..", "II.."];
    assert_eq!(table(&cluster, "80/tcp"), closed);
    let y = Arc::make_mut(&mut cluster.namespaces).get_mut("y").unwrap();
    y.labels.insert("team".into(), "t".into());
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "II..", "...."]);
    Arc::make_mut(&mut cluster.pods[2]).labels = labels(&[("pod", "b")]).into();
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "....", "...."]);
    Arc::make_mut(&mut cluster.namespaces).remove("y");
    assert_eq!(table(&cluster, "80/tcp"), closed);
}

#[test]
fn c9_deleting_the_last_policy_ends_isolation() {
    let mut cluster = with(&[CLOSED, "{podSelector: {}}"]);
    Arc::make_mut(&mut cluster.policies).remove(&("x".to_owned(), "p0".to_owned()));
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "II..", "II.."]);
    Arc::make_mut(&mut cluster.policies).remove(&("x".to_owned(), "p1".to_owned()));
    assert_eq!(table(&cluster, "80/tcp"), OPEN);
}

#[test]
fn c11_service_address_is_like_any_other_address() {
    // Policies are evaluated after the translation of a Service's address to that of a Pod. So
    // selectors match only Pods.
    let to_pods =
        "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}]}]}";
    let cluster = with(&[to_pods]);
    let a = Endpoint::Pod(pod(&cluster, "x/a"));
    assert!(http(&cluster, a, Endpoint::Pod(pod(&cluster, "y/a"))));
    assert!(!http(&cluster, a, outside("10.96.0.10")));
}

#[test]
fn c12_denied_egress_includes_dns() {
    let spec = "{podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: 80}]}]}";
    assert_eq!(table(&with(&[spec]), "53/udp"), ["EEEE", "EEEE", "....", "...."]);
}

#[test]
fn c13_address_families_are_decided_separately() {
    let v6_only = with(&["{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: '::/0'}}]}]}"]);
    let [a, b] = [pod(&v6_only, "x/a"), pod(&v6_only, "y/a")].map(Endpoint::Pod);
    let allowed =
        |source, family| v6_only.evaluate(&Connection::new(source, a, family, HTTP)).is_allowed();
    assert!(allowed(b, Family::V6) && !allowed(b, Family::V4));
    assert!(allowed(outside("2001:db8::1"), Family::V6));
    assert!(!allowed(outside("192.0.2.1"), Family::V4));
}

#[test]
fn c14_neighbour_discovery_always_passes() {
    let cluster = with(&[CLOSED]);
    let [a, b] = [pod(&cluster, "x/a"), pod(&cluster, "y/a")].map(Endpoint::Pod);
    for (source, destination) in [(a, b), (b, a)] {
        let packet = Connection::new(source, destination, Family::V6, Traffic::Neighbour);
        assert!(cluster.evaluate(&packet).is_allowed());
    }
}

#[test]
fn decision_names_policy_and_rule() {
    let cluster = with(&[
        "{podSelector: {}}",
        "{podSelector: {}, ingress: [{ports: [{port: 1}]}, {from: [{podSelector: {}}]}]}",
    ]);
    let [a, b] = [pod(&cluster, "x/a"), pod(&cluster, "y/a")].map(Endpoint::Pod);
    let json = |source, destination| {
        let verdict = cluster.evaluate(&Connection::new(source, destination, Family::V4, HTTP));
        serde_json::to_value(verdict).unwrap()
    };
    assert_eq!(
        json(a, a),
        serde_json::json!({
            "egress": {"allowed": true, "reason": "not-isolated"},
            "ingress": {
                "allowed": true, "reason": "rule", "tier": "namespace",
                "policy": {"namespace": "x", "name": "p1"}, "rule": 1,
            },
        })
    );
    assert_eq!(
        json(b, a)["ingress"],
        serde_json::json!({
            "allowed": false, "reason": "no-rule",
            "policies": [{"namespace": "x", "name": "p0"}, {"namespace": "x", "name": "p1"}],
        })
    );
    assert_eq!(json(OWN_NODE, a)["ingress"]["reason"], "own-node");
    assert_eq!(json(OWN_NODE, a)["egress"]["reason"], "not-a-pod");
}
