//! Tests of the faults in ClusterNetworkPolicies, and of what remains of a policy with one.

use super::*;
use crate::{Object, parse};

const HEAD: &str = "tier: Baseline, priority: 7, subject: {namespaces: {matchLabels: {a: b}}}";

fn read_in(version: &str, spec: &str) -> (TierPolicy, Vec<String>) {
    let text = format!(
        "{{apiVersion: {version}, kind: {CLUSTER_POLICY}, metadata: {{name: a.b}}, spec: {{{spec}}}}}"
    );
    let parsed = parse("test", &text).unwrap();
    let [Object::ClusterNetworkPolicy(policy)] = &parsed.objects[..] else { panic!("{parsed:?}") };
    (
        policy.clone(),
        parsed.faults.iter().map(|it| format!("{}: {}", it.field, it.message)).collect(),
    )
}

#[test]
fn both_versions_have_the_same_fields() {
    let spec = format!(
        "{HEAD}, egress: [{{name: n, action: Pass, to: [{{nodes: {{}}}}, {{networks: [10.0.0.0/8, '::/0']}}], \
         protocols: [{{udp: {{destinationPort: {{number: 53}}}}}}, {{sctp: {{destinationPort: {{range: {{start: 1, end: 9}}}}}}}}]}}]"
    );
    let [(beta, faults), alpha] = VERSIONS.map(|version| read_in(version, &spec));
    assert_eq!((&beta, &faults[..]), (&alpha.0, &alpha.1[..]));
    assert_eq!((beta.tier, beta.priority, faults.len()), (Tier::Baseline, 7, 0));
    let block = |cidr: &str| Peer::Block(IpBlock::new(cidr.parse().unwrap(), Vec::new()));
    let port = |protocol, first, last| RulePort { protocol, port: PortMatch::Range(first, last) };
    let matching = Rule {
        peers: vec![Peer::Nodes(Selector::default()), block("10.0.0.0/8"), block("::/0")],
        ports: vec![port(Protocol::Udp, 53, 53), port(Protocol::Sctp, 1, 9)],
        usable: true,
    };
    assert_eq!(beta.egress, [TierRule { name: "n".into(), action: TierAction::Pass, matching }]);
    let (_, faults) = read_in("policy.networking.k8s.io/v1alpha1", HEAD);
    assert_eq!(faults, ["apiVersion: must be policy.networking.k8s.io/v1beta1"]);
}

#[test]
fn rule_with_a_fault_is_unusable() {
    let all = "to: [{namespaces: {}}]";
    for (rule, fault) in [
        ("to: [{domainNames: [a.example]}]", "to[0].domainNames: is not supported"),
        (
            "to: [{namespaces: {}}, {}]",
            "to[1]: must have exactly one of namespaces, pods, nodes, networks",
        ),
        ("to: [{namespaces: {}, nodes: {}}]", "to[0]: must have exactly one"),
        ("to: [{serviceAccounts: {}}]", "to[0]: must have exactly one"),
        ("to: [{pods: {namespaceSelector: {}}}]", "to[0].pods.podSelector: is missing"),
        ("to: [{networks: []}]", "to[0].networks: must have 1 to 25"),
        ("to: [{networks: [10.0.0.1/8]}]", "did you mean 10.0.0.0/8?"),
        ("to: [{networks: [10.0.0.1]}]", "did you mean 10.0.0.1/32?"),
        ("to: [{ipBlock: {cidr: 10.0.0.0/8}}]", "write networks"),
        ("to: []", "to: must have a peer"),
        ("from: [{namespaces: {}}]", "to: must have a peer"),
        (
            "to: [{nodes: {}}], protocols: [{destinationNamedPort: web}]",
            "must not have destinationNamedPort",
        ),
        (&format!("{all}, protocols: []"), "protocols: must not be empty"),
        (
            &format!("{all}, protocols: [{{tcp: {{}}}}]"),
            "tcp.destinationPort: must be {number: 80}",
        ),
        (
            &format!("{all}, protocols: [{{icmp: {{}}}}]"),
            "protocols[0]: must have exactly one of tcp",
        ),
        (
            &format!("{all}, protocols: [{{tcp: {{destinationPort: 80}}}}]"),
            "destinationPort: must be {number: 80}",
        ),
        (
            &format!("{all}, protocols: [{{tcp: {{destinationPort: {{number: 0}}}}}}]"),
            "number: must be a number",
        ),
        (
            &format!(
                "{all}, protocols: [{{tcp: {{destinationPort: {{range: {{start: 8, end: 8}}}}}}}}]"
            ),
            "end: must be greater than start, 8",
        ),
        (&format!("{all}, ports: [{{port: 80}}]"), "ports: is not a known field: write protocols"),
    ] {
        let (policy, faults) =
            read_in(VERSIONS[0], &format!("{HEAD}, egress: [{{action: Pass, {rule}}}]"));
        assert!(faults.first().is_some_and(|it| it.contains(fault)), "{rule}: {faults:?}");
        assert!(policy.egress[0].fails_closed(), "{rule}");
    }
    let (_, faults) = read_in(
        VERSIONS[0],
        &format!("{HEAD}, ingress: [{{action: Allow, from: [{{networks: []}}]}}]"),
    );
    assert!(
        faults[0].ends_with("did you mean Accept?") && faults[1].contains("cannot be a source"),
        "{faults:?}"
    );
}

#[test]
fn policy_at_an_unknown_place_only_denies() {
    let rules = "egress: [{action: Accept, to: [{nodes: {}}]}, {action: Pass, to: [{nodes: {}}]}]";
    for (wrong, right, place) in [
        ("tier: baseline", "tier: Baseline", (Tier::Admin, 7, 1)),
        ("priority: 1001", "priority: 7", (Tier::Baseline, 0, 1)),
        ("subject: {nodes:", "subject: {namespaces:", (Tier::Baseline, 7, 0)),
    ] {
        let (policy, faults) =
            read_in(VERSIONS[0], &format!("{}, {rules}", HEAD.replace(right, wrong)));
        assert!(!faults.is_empty(), "{wrong}");
        assert_eq!((policy.tier, policy.priority, policy.namespaces.labels.len()), place);
        let rules: Vec<_> =
            policy.egress.iter().map(|it| (it.action, it.matching.usable)).collect();
        assert_eq!(rules, [(TierAction::Accept, false), (TierAction::Deny, true)]);
    }
}

#[test]
fn too_many_rules_are_a_fault_that_changes_none() {
    let rules = vec!["{action: Accept, to: [{nodes: {}}]}"; MAX_LIST + 1].join(", ");
    let (policy, faults) = read_in(VERSIONS[0], &format!("{HEAD}, egress: [{rules}]"));
    assert_eq!(faults, ["spec.egress: must have at most 25 elements"]);
    assert!(policy.egress.iter().all(|it| it.matching.usable));
}
