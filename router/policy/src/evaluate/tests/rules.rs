//! The statements R1 to R16.

use std::sync::Arc;

use super::*;

/// Returns the table of ingress rules for all Pods of namespace x.
fn ingress(rules: &str, port: &str) -> Vec<String> {
    table(&with(&[&format!("{{podSelector: {{}}, ingress: [{rules}]}}")]), port)
}

/// Returns the table of egress rules for all Pods of namespace x.
fn egress(rules: &str, port: &str) -> Vec<String> {
    let spec = format!("{{podSelector: {{}}, policyTypes: [Egress], egress: [{rules}]}}");
    table(&with(&[&spec]), port)
}

/// Labels as keys and values.
type Pairs = &'static [(&'static str, &'static str)];

const CLOSED: [&str; 4] = ["II..", "II..", "II..", "II.."];

#[test]
fn r1_rule_needs_one_peer_and_one_port_and_empty_lists_match_all() {
    let rule = "{from: [{podSelector: {matchLabels: {pod: a}}}, {podSelector: {matchLabels: \
                {pod: none}}}], ports: [{port: 80}, {port: 81}]}";
    for port in ["80/tcp", "81/tcp"] {
        assert_eq!(ingress(rule, port), ["....", "II..", "II..", "II.."]);
    }
    assert_eq!(ingress(rule, "82/tcp"), CLOSED);
    for rule in ["{}", "{from: []}", "{ports: []}", "{from: [], ports: []}", "{from: null}"] {
        assert_eq!(ingress(rule, "80/tcp"), OPEN, "{rule}");
        assert_eq!(ingress(rule, "9/sctp"), OPEN, "{rule}");
    }
    let cluster = with(&["{podSelector: {}, ingress: [{from: [], ports: [{port: 80}]}]}"]);
    assert!(http(&cluster, outside("192.0.2.1"), Endpoint::Pod(pod(&cluster, "x/a"))));
}

#[test]
fn r2_pod_selector_applies_to_the_namespace_of_the_policy() {
    let rule = "{from: [{podSelector: {matchLabels: {pod: b}}}]}";
    assert_eq!(ingress(rule, "80/tcp"), ["II..", "....", "II..", "II.."]);
    let rule = "{to: [{podSelector: {matchLabels: {pod: b}}}]}";
    assert_eq!(egress(rule, "80/tcp"), ["E.EE", "E.EE", "....", "...."]);
}

#[test]
fn r3_namespace_selector_matches_all_pods_of_the_namespaces() {
    let rule = "{from: [{namespaceSelector: {matchLabels: {ns: y}}}]}";
    assert_eq!(ingress(rule, "80/tcp"), ["II..", "II..", "....", "...."]);
    assert_eq!(ingress("{from: [{namespaceSelector: {}}]}", "80/tcp"), OPEN);
}

#[test]
fn r4_selectors_of_one_peer_must_both_match() {
    let both = "{from: [{namespaceSelector: {matchLabels: {ns: y}}, podSelector: {matchLabels: \
                {pod: a}}}]}";
    assert_eq!(ingress(both, "80/tcp"), ["II..", "II..", "....", "II.."]);
    let either = "{from: [{namespaceSelector: {matchLabels: {ns: y}}}, {podSelector: \
                  {matchLabels: {pod: a}}}]}";
    assert_eq!(ingress(either, "80/tcp"), ["....", "II..", "....", "...."]);
}

#[test]
fn r5_selector_of_all_namespaces_matches_pods_only() {
    let cluster = with(&["{podSelector: {}, ingress: [{from: [{namespaceSelector: {}}]}]}"]);
    assert_eq!(table(&cluster, "80/tcp"), OPEN);
    assert!(!http(&cluster, outside("192.0.2.1"), Endpoint::Pod(pod(&cluster, "x/a"))));
}

#[test]
fn r6_ip_block_matches_pods_and_its_exceptions_limit_only_itself() {
    let block = "{ipBlock: {cidr: 10.0.0.0/29, except: [10.0.0.2/32, 10.0.0.4/31]}}";
    let from = format!("{{from: [{block}]}}");
    assert_eq!(ingress(&from, "80/tcp"), ["....", "II..", "....", "II.."]);
    let to = format!("{{to: [{block}]}}");
    assert_eq!(egress(&to, "80/tcp"), [".E.E", ".E.E", "....", "...."]);
    let again = format!("{{from: [{block}, {{podSelector: {{matchLabels: {{pod: b}}}}}}]}}");
    assert_eq!(ingress(&again, "80/tcp"), ["....", "....", "....", "II.."]);
    let cluster = with(&[&format!("{{podSelector: {{}}, ingress: [{from}]}}")]);
    let a = Endpoint::Pod(pod(&cluster, "x/a"));
    for (address, allowed) in
        [("10.0.0.6", true), ("10.0.0.7", true), ("10.0.0.5", false), ("10.0.0.8", false)]
    {
        assert_eq!(http(&cluster, outside(address), a), allowed, "{address}");
    }
}

#[test]
fn r7_ip_block_matches_only_its_own_family() {
    let allowed = |cidr: &str, family| {
        let peer = format!("{{ipBlock: {{cidr: '{cidr}'}}}}");
        let cluster = with(&[&format!("{{podSelector: {{}}, ingress: [{{from: [{peer}]}}]}}")]);
        let ends = [pod(&cluster, "y/a"), pod(&cluster, "x/a")].map(Endpoint::Pod);
        cluster.evaluate(&Connection::new(ends[0], ends[1], family, HTTP)).is_allowed()
    };
    for (cidr, v4, v6) in [
        ("0.0.0.0/0", true, false),
        ("::/0", false, true),
        ("10.0.0.3/32", true, false),
        ("fd00::3/128", false, true),
        ("10.0.0.99/24", true, false),
        ("10.0.0.2/32", false, false),
    ] {
        assert_eq!((allowed(cidr, Family::V4), allowed(cidr, Family::V6)), (v4, v6), "{cidr}");
    }
}

#[test]
fn r8_default_protocol_is_tcp_and_protocol_alone_matches_all_ports() {
    for (port, allowed) in
        [("80/tcp", true), ("81/tcp", false), ("80/udp", false), ("80/sctp", false)]
    {
        assert_eq!(ingress("{ports: [{port: 80}]}", port) == OPEN, allowed, "{port}");
    }
    for (port, allowed) in [("80/udp", true), ("1/udp", true), ("80/tcp", false)] {
        assert_eq!(ingress("{ports: [{protocol: UDP}]}", port) == OPEN, allowed, "{port}");
    }
    assert_eq!(ingress("{ports: [{}]}", "9/tcp"), OPEN);
}

#[test]
fn r9_port_range_includes_both_ends() {
    for (port, allowed) in [(79, false), (80, true), (85, true), (90, true), (91, false)] {
        let rows = ingress("{ports: [{port: 80, endPort: 90}]}", &format!("{port}/tcp"));
        assert_eq!(rows == OPEN, allowed, "{port}");
    }
    assert_eq!(ingress("{ports: [{port: 80, endPort: 80}]}", "80/tcp"), OPEN);
    assert_eq!(ingress("{ports: [{port: 1, endPort: 65535}]}", "65535/tcp"), OPEN);
}

#[test]
fn r10_named_port_is_looked_up_at_the_destination_with_its_protocol() {
    let mut cluster = with(&["{podSelector: {}, ingress: [{ports: [{port: web}]}]}"]);
    assert_eq!(table(&cluster, "80/tcp"), OPEN);
    assert_eq!(table(&cluster, "53/tcp"), CLOSED);
    // On this Pod, the name stands for another number.
    Arc::make_mut(&mut cluster.pods[1]).ports[0].number = 8080;
    assert_eq!(table(&cluster, "80/tcp"), [".I..", ".I..", ".I..", ".I.."]);
    assert_eq!(table(&cluster, "8080/tcp"), ["I...", "I...", "I...", "I..."]);
    // A name belongs to one protocol.
    assert_eq!(ingress("{ports: [{port: dns}]}", "53/tcp"), CLOSED);
    assert_eq!(ingress("{ports: [{port: dns, protocol: UDP}]}", "53/udp"), OPEN);
    // In egress, the name is looked up at the peer, or at any Pod if the rule has no peers.
    // Addresses have no named ports.
    let spec = "{podSelector: {}, policyTypes: [Egress], egress: [{ports: [{port: web}]}]}";
    let mut cluster = with(&[spec]);
    Arc::make_mut(&mut cluster.pods[3]).ports.clear();
    assert_eq!(table(&cluster, "80/tcp"), ["...E", "...E", "....", "...."]);
    assert!(!http(&cluster, Endpoint::Pod(pod(&cluster, "x/a")), outside("192.0.2.1")));
}

#[test]
fn r11_named_port_matches_no_ip_block() {
    let rule = "{to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: web}]}";
    assert_eq!(egress(rule, "80/tcp"), ["EEEE", "EEEE", "....", "...."]);
    // In ingress, the destination is the selected Pod, which has named ports.
    let rule = "{from: [{ipBlock: {cidr: 10.0.0.1/32}}], ports: [{port: web}]}";
    assert_eq!(ingress(rule, "80/tcp"), ["....", "II..", "II..", "II.."]);
}

#[test]
fn r12_port_is_that_of_the_pod() {
    // Policies are evaluated after the translation of a Service's port. If port 8080 of a Service
    // leads to port 80 of the Pod, a rule for port 8080 does not allow the connection.
    assert_eq!(ingress("{ports: [{port: 8080}]}", "80/tcp"), CLOSED);
}

#[test]
fn r13_protocols_are_distinguished() {
    for allowed in ["TCP", "UDP", "SCTP"] {
        for asked in ["tcp", "udp", "sctp"] {
            let rule = format!("{{ports: [{{port: 80, protocol: {allowed}}}]}}");
            let open = ingress(&rule, &format!("80/{asked}")) == OPEN;
            assert_eq!(open, allowed.eq_ignore_ascii_case(asked), "{allowed} {asked}");
        }
    }
}

#[test]
fn r14_traffic_without_ports_needs_a_rule_without_ports() {
    let echo = |cluster: &Cluster, from: &str| {
        let ends = [pod(cluster, from), pod(cluster, "x/a")].map(Endpoint::Pod);
        let ping = Connection::new(ends[0], ends[1], Family::V4, Traffic::Portless);
        cluster.evaluate(&ping).is_allowed()
    };
    let rule = "from: [{podSelector: {matchLabels: {pod: b}}}]";
    let ports = format!("{{podSelector: {{}}, ingress: [{{{rule}, ports: [{{port: 80}}]}}]}}");
    assert!(!echo(&with(&[&ports]), "x/b"));
    let without = with(&[&format!("{{podSelector: {{}}, ingress: [{{{rule}}}]}}")]);
    assert!(echo(&without, "x/b") && !echo(&without, "y/b"));
    assert!(!echo(&with(&["{podSelector: {}}"]), "x/b"));
    assert!(echo(&base(), "x/b"));
}

#[test]
fn r15_all_requirements_of_a_selector_must_match() {
    let matches = |selector: &str, pairs: &[(&str, &str)]| {
        let mut cluster = with(&[&format!("{{podSelector: {selector}}}")]);
        Arc::make_mut(&mut cluster.pods[0]).labels = labels(pairs).into();
        !http(&cluster, outside("192.0.2.1"), Endpoint::Pod(pod(&cluster, "x/a")))
    };
    let key = |operator: &str| format!("{{matchExpressions: [{{key: k, operator: {operator}}}]}}");
    let selectors = [
        key("In, values: [v, w]"),
        key("NotIn, values: [v, w]"),
        key("Exists"),
        key("DoesNotExist"),
    ];
    let truth: [(Pairs, [bool; 4]); 5] = [
        (&[], [false, true, false, true]),
        (&[("k", "v")], [true, false, true, false]),
        (&[("k", "w"), ("l", "x")], [true, false, true, false]),
        (&[("k", "")], [false, true, true, false]),
        (&[("l", "v")], [false, true, false, true]),
    ];
    for (labels, expected) in truth {
        assert_eq!(selectors.each_ref().map(|text| matches(text, labels)), expected, "{labels:?}");
    }
    let all = "{matchLabels: {k: v}, matchExpressions: [{key: l, operator: Exists}, {key: m, \
               operator: DoesNotExist}]}";
    assert!(matches(all, &[("k", "v"), ("l", "")]));
    assert!(!matches(all, &[("k", "w"), ("l", "")]));
    assert!(!matches(all, &[("k", "v")]));
    assert!(!matches(all, &[("k", "v"), ("l", ""), ("m", "")]));
    assert!(matches("{}", &[]) && matches("{}", &[("k", "v")]));
}

#[test]
fn r16_namespace_has_a_label_with_its_name() {
    let rule = "{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: y}}}]}";
    let mut cluster = with(&[&format!("{{podSelector: {{}}, ingress: [{rule}]}}")]);
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "....", "...."]);
    // This also holds for a namespace without a manifest.
    Arc::make_mut(&mut cluster.namespaces).clear();
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "....", "...."]);
    // Another namespace cannot have this label.
    let claims = Namespace::new("z", labels(&[("kubernetes.io/metadata.name", "y")]));
    assert_eq!(claims.labels["kubernetes.io/metadata.name"], "z");
}
