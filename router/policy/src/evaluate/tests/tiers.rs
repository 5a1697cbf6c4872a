//! Tests of the administrator's tier, which precedes NetworkPolicy, and of the baseline, which
//! follows it.

use super::*;
use crate::nft::{Packet, PacketState, PacketVerdict, Payload, Ruleset};
use crate::{Host, MeshAddresses};

/// Adds a ClusterNetworkPolicy for all Pods of the namespace x, which may be invalid. `place` is its tier and priority.
fn tier(cluster: &mut Cluster, name: &str, place: (&str, u32), rules: &str) {
    let text = format!(
        "{{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {{name: {name}}}, \
         spec: {{tier: {}, priority: {}, subject: {{namespaces: {{matchLabels: {{ns: x}}}}}}, {rules}}}}}",
        place.0, place.1
    );
    cluster.add(parse("test", &text).unwrap().objects).unwrap();
}

/// Returns a rule for the ingress from Pods labelled `a`.
fn from_a(action: &str) -> String {
    format!(
        "ingress: [{{action: {action}, from: [{{pods: {{podSelector: {{matchLabels: {{pod: a}}}}}}}}]}}]"
    )
}

fn egress(cluster: &Cluster, to: Endpoint<'_>) -> String {
    let from = Endpoint::Pod(pod(cluster, "x/a"));
    let decision = cluster.evaluate(&Connection::new(from, to, Family::V4, HTTP)).egress;
    format!("{}: {decision}", decision.allowed)
}

const ADMIN: (&str, u32) = ("Admin", 1);
const BASELINE: (&str, u32) = ("Baseline", 0);
const CLOSED: &str = "{podSelector: {}}";
const FROM_B: &str =
    "{podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {pod: b}}}]}]}";

#[test]
fn admin_tier_decides_first() {
    let mut cluster = with(&[CLOSED]);
    tier(&mut cluster, "t", ADMIN, &from_a("Accept"));
    assert_eq!(table(&cluster, "80/tcp"), ["....", "II..", "....", "II.."]);
    let mut cluster = with(&["{podSelector: {}, ingress: [{}]}"]);
    tier(&mut cluster, "t", ADMIN, &from_a("Deny"));
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "....", "II..", "...."]);
}

#[test]
fn pass_leaves_the_decision_to_the_next_tier() {
    // The priority decides, and then the name, whichever policy came first.
    for [passing, accepting] in [[("b", 1), ("a", 2)], [("a", 1), ("b", 1)]] {
        for is_reversed in [false, true] {
            let mut both = [(passing, "Pass"), (accepting, "Accept")];
            both.rotate_left(is_reversed.into());
            let mut cluster = with(&[FROM_B]);
            for ((name, priority), action) in both {
                tier(&mut cluster, name, ("Admin", priority), &from_a(action));
            }
            assert_eq!(table(&cluster, "80/tcp"), ["II..", "....", "II..", "II.."]);
        }
    }
}

#[test]
fn baseline_applies_if_no_policy_isolates() {
    let mut cluster = base();
    tier(&mut cluster, "t", BASELINE, &from_a("Deny"));
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "....", "II..", "...."]);
    put(&mut cluster, "x", "open", "{podSelector: {}, ingress: [{}]}");
    assert_eq!(table(&cluster, "80/tcp"), OPEN);
    let mut cluster = with(&[CLOSED]);
    tier(&mut cluster, "t", BASELINE, &from_a("Accept"));
    assert_eq!(table(&cluster, "80/tcp"), ["II..", "II..", "II..", "II.."]);
}

#[test]
fn rule_with_an_unknown_peer_accepts_nothing_and_otherwise_denies_everything() {
    let closed = ["II..", "II..", "II..", "II.."];
    for (action, policies, expected) in [
        ("Deny", &[][..], closed),
        ("Pass", &[], closed),
        ("Reject", &[], closed),
        ("Accept", &[], OPEN),
        ("Accept", &[CLOSED], closed),
    ] {
        let mut cluster = with(policies);
        let rule = format!("ingress: [{{action: {action}, from: [{{namespaces: {{}}}}, {{}}]}}]");
        tier(&mut cluster, "t", ADMIN, &rule);
        assert_eq!(table(&cluster, "80/tcp"), expected, "{action}");
        assert!(http(&cluster, OWN_NODE, Endpoint::Pod(pod(&cluster, "x/a"))), "probes pass");
    }
}

#[test]
fn named_port_has_any_protocol() {
    let mut cluster = base();
    let rule = "ingress: [{action: Deny, from: [{namespaces: {}}], protocols: [{destinationNamedPort: dns}]}]";
    tier(&mut cluster, "t", ADMIN, rule);
    assert_eq!(table(&cluster, "53/udp"), ["II..", "II..", "II..", "II.."]);
    assert_eq!(table(&cluster, "53/tcp"), OPEN);
}

#[test]
fn nodes_and_networks_cover_the_own_node_unless_a_network_policy_comes_first() {
    let own = "true: the other end is the Pod's own node";
    for (peer, is_own_named) in [
        ("{nodes: {}}", true),
        ("{nodes: {matchLabels: {kubernetes.io/hostname: one}}}", true),
        ("{nodes: {matchLabels: {kubernetes.io/hostname: two}}}", false),
        ("{networks: [192.0.2.0/24]}", true),
        ("{networks: [192.0.3.0/24]}", false),
        ("{namespaces: {}}", false),
    ] {
        for place in [ADMIN, BASELINE] {
            let mut cluster = base();
            // The own node counts with all its addresses, also with unlisted ones.
            cluster.tiers.hosts = [Host::new("1".into(), "one", Vec::new())].into();
            Arc::make_mut(&mut cluster.pods[0]).node = Some("1".into());
            tier(
                &mut cluster,
                "t",
                place,
                &format!("egress: [{{name: away, action: Deny, to: [{peer}]}}]"),
            );
            let denied = format!("false: rule 0 (away) of {} policy t", place.0);
            assert_eq!(
                egress(&cluster, OWN_NODE),
                if is_own_named { &denied } else { own },
                "{peer}"
            );
            put(&mut cluster, "x", "mute", "{podSelector: {}, policyTypes: [Egress]}");
            let expected = if is_own_named && place == ADMIN { &denied } else { own };
            assert_eq!(egress(&cluster, OWN_NODE), expected, "{peer}");
        }
    }
}

#[test]
fn unknown_address_of_the_mesh_does_not_get_past_a_rule_that_might_deny_it() {
    let unknown = "false: rule 0 of Admin policy t cannot decide, because no known Pod or host has the other address";
    let open = "true: no policy isolates the Pod";
    for (action, expected) in [("Deny", unknown), ("Pass", unknown), ("Accept", open)] {
        let mut cluster = base();
        let (ranges, hosts) = (vec!["10.0.0.0/24".parse().unwrap()], [[10, 0, 0, 8].into()].into());
        cluster.tiers.mesh =
            Some(MeshAddresses { ranges, hosts, further: [].into(), standby: Vec::new() }.into());
        let rule = format!(
            "egress: [{{action: {action}, to: [{{namespaces: {{matchLabels: {{ns: z}}}}}}]}}]"
        );
        tier(&mut cluster, "t", ADMIN, &rule);
        assert_eq!(egress(&cluster, outside("10.0.0.9")), expected);
        for known in ["10.0.0.8", "10.0.0.255", "10.0.1.9"] {
            assert_eq!(egress(&cluster, outside(known)), open, "{known}");
        }
    }
}

#[test]
fn decision_names_the_rules_that_passed_it_on() {
    let mut cluster = base();
    tier(&mut cluster, "a", ADMIN, "egress: [{action: Pass, to: [{networks: [0.0.0.0/0]}]}]");
    tier(&mut cluster, "b", BASELINE, "egress: [{action: Deny, to: [{networks: [0.0.0.0/0]}]}]");
    assert_eq!(
        egress(&cluster, outside("192.0.2.9")),
        "false: rule 0 of Baseline policy b; passed on by rule 0 of Admin policy a"
    );
}

#[test]
fn network_of_all_addresses_has_pods_whose_address_is_unknown() {
    for (network, expected) in [("0.0.0.0/0", "EEEE"), ("'::/0'", "...."), ("10.0.0.0/8", "....")] {
        let mut cluster = base();
        cluster.pods.iter_mut().for_each(|pod| Arc::make_mut(pod).addresses.clear());
        tier(
            &mut cluster,
            "t",
            ADMIN,
            &format!("egress: [{{action: Deny, to: [{{networks: [{network}]}}]}}]"),
        );
        assert_eq!(table(&cluster, "80/tcp")[0], expected, "{network}");
    }
}

#[test]
fn policy_without_effect_has_warnings() {
    let mut cluster = base();
    cluster.tiers.hosts = [Host::new("1".into(), "one", Vec::new())].into();
    tier(&mut cluster, "a", ADMIN, "egress: [{action: Deny, to: [{nodes: {}}, {namespaces: {}}]}]");
    tier(
        &mut cluster,
        "b",
        ADMIN,
        "egress: [{action: Deny, to: [{nodes: {matchLabels: {name: one}}}]}]",
    );
    tier(&mut cluster, "c", ADMIN, "egress: []");
    let why: Vec<_> =
        cluster.tiers.policies().iter().map(|it| cluster.why_tier_unused(it)).collect();
    let rule = "egress rule 0 of ClusterNetworkPolicy b names nodes, but none has these labels";
    assert_eq!(why, [None, Some(rule.into()), Some("ClusterNetworkPolicy c has no rules".into())]);
}

#[test]
fn claim_under_a_pass_needs_both_the_following_rules_and_the_later_tiers() {
    let address = "192.0.2.9".parse().unwrap();
    for (following, later, is_allowed) in
        [("Accept", "Accept", true), ("Accept", "Deny", false), ("Deny", "Accept", false)]
    {
        let rule = |action| format!("{{action: {action}, to: [{{networks: [192.0.2.0/24]}}]}}");
        let mut cluster = base();
        cluster.tiers.set_hosts([Host::new("9".into(), "nine", vec![address]).claimed()].into());
        tier(
            &mut cluster,
            "first",
            ADMIN,
            &format!("egress: [{{action: Pass, to: [{{nodes: {{}}}}]}}, {}]", rule(following)),
        );
        tier(&mut cluster, "last", BASELINE, &format!("egress: [{}]", rule(later)));
        let decision = egress(&cluster, Endpoint::Address(address));
        assert_eq!(decision.starts_with("true"), is_allowed, "{following}, {later}: {decision}");
        let packet = Packet {
            from: "weft".into(),
            to: "eth0".into(),
            state: PacketState::New,
            source: pod(&cluster, "x/a").addresses[0],
            destination: address,
            payload: Payload::Port(Protocol::Tcp, 80),
            receiver: None,
        };
        let verdict = Ruleset::compile(&cluster, "weft", |_| true).run(&packet);
        assert_eq!(verdict != PacketVerdict::Dropped, is_allowed, "{following}, {later}");
    }
}
