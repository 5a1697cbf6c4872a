//! Tests of the structure of rulesets: shared sets and chains, small changes, and the rules for `nft`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::{Cluster, Family, IpBlock, Object, Peer, Pod, Protocol, Rule, parse};

/// Returns a cluster with the dual-stack Pods web-0, web-1 and db in namespace x. One policy applies to both web Pods,
/// another one to db.
fn example() -> Cluster {
    let mut cluster = Cluster::default();
    for (index, (name, app)) in
        [("web-0", "web"), ("web-1", "web"), ("db", "db")].into_iter().enumerate()
    {
        add_pod(&mut cluster, name, app, index + 1);
    }
    for (name, spec) in [
        (
            "db",
            "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: \
             {app: web}}}], ports: [{port: 5432}]}]}",
        ),
        (
            "web",
            "{podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{to: \
             [{podSelector: {matchLabels: {app: db}}}], ports: [{port: pg}]}]}",
        ),
    ] {
        add_policy(&mut cluster, name, spec);
    }
    cluster
}

fn add_pod(cluster: &mut Cluster, name: &str, app: &str, last: usize) {
    let text = format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{namespace: x, name: {name}, labels: {{app: \
         {app}}}}}, spec: {{containers: [{{ports: [{{name: pg, containerPort: 5432}}]}}]}}, \
         status: {{podIPs: [{{ip: 10.0.0.{last}}}, {{ip: 'fd00::{last}'}}]}}}}"
    );
    cluster.add(parse("test", &text).unwrap().objects).unwrap();
}

fn add_policy(cluster: &mut Cluster, name: &str, spec: &str) {
    let text = format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{namespace: x, name: \
         {name}}}, spec: {spec}}}"
    );
    let objects = parse("test", &text).unwrap().objects;
    assert!(matches!(objects[..], [Object::NetworkPolicy(_)]));
    cluster.add(objects).unwrap();
}

fn compile(cluster: &Cluster) -> Ruleset {
    Ruleset::compile(cluster, "weft", |_| true)
}

/// Returns the names of the commands that change the ruleset of one cluster into that of another.
fn change(before: &Cluster, after: &Cluster) -> Vec<&'static str> {
    let commands = compile(after).transaction_from(Some(&compile(before))).commands;
    let name = |command: &Command| match command {
        Command::Delete => "delete",
        Command::Create => "create",
        Command::AddSet(..) => "add set",
        Command::AddElements(..) => "add elements",
        Command::DeleteElements(..) => "delete elements",
        Command::DeleteSet(..) => "delete set",
        Command::AddChain(..) => "add chain",
        Command::FlushChain(..) => "flush chain",
        Command::AddRule(..) => "add rule",
        Command::DeleteChain(..) => "delete chain",
    };
    commands.iter().map(name).collect()
}

#[test]
fn maps_are_empty_without_policies() {
    let mut cluster = example();
    Arc::make_mut(&mut cluster.policies).clear();
    let ruleset = compile(&cluster);
    let chains = ["drop_egress", "drop_ingress", "drop_untracked", "forward", "judge"];
    assert_eq!(ruleset.chains.keys().collect::<Vec<_>>(), chains);
    let sets =
        ["egress4", "egress6", "ingress4", "ingress6", "isolated4", "isolated6", "receivers"];
    assert_eq!(ruleset.sets.keys().collect::<Vec<_>>(), sets);
    assert!(ruleset.sets.values().all(|set| set.elements.is_empty()));
}

#[test]
fn pods_with_equal_policies_share_a_chain() {
    let ruleset = compile(&example());
    // The chains are those without policies, `output`, one for the egress of both web Pods, and one for the ingress of db.
    assert_eq!(ruleset.chains.len(), 5 + 3);
    let egress = &ruleset.sets["egress4"].elements;
    assert_eq!(egress.len(), 2);
    assert_eq!(egress.values().collect::<BTreeSet<_>>().len(), 1);
    assert_eq!(ruleset.sets["ingress6"].elements.len(), 1);
}

#[test]
fn maps_contain_only_pods_of_the_node() {
    let is_db = |pod: &Pod| pod.name == "db";
    let ruleset = Ruleset::compile(&example(), "weft", is_db);
    assert_eq!(ruleset.sets["egress4"].elements.len(), 0);
    assert_eq!(ruleset.sets["ingress4"].elements.len(), 1);
    // The set of its peers contains both web Pods, although they run on other nodes.
    let sets = ruleset.sets.iter().filter(|(name, _)| name.starts_with("pods4"));
    assert_eq!(sets.map(|(_, set)| set.elements.len()).collect::<Vec<_>>(), [2]);
}

#[test]
fn equal_selectors_share_a_set_and_unused_sets_are_not_created() {
    let mut cluster = example();
    let before = compile(&cluster).sets.len();
    // There are five maps, and for each family sets of the isolated Pods, of the addresses of web, and of the ports
    // named pg at db.
    assert_eq!(before, 5 + 6);
    let spec = "{podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}";
    add_policy(&mut cluster, "more", spec);
    assert_eq!(compile(&cluster).sets.len(), before);
    let named = "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: \
                 10.0.0.0/8}}], ports: [{port: pg}]}]}";
    add_policy(&mut cluster, "named", named);
    assert_eq!(compile(&cluster).sets.len(), before);
}

#[test]
fn duplicate_lines_are_left_out() {
    let mut cluster = example();
    let spec = "{podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], \
                ports: [{port: 5432}]}]}";
    add_policy(&mut cluster, "same", spec);
    let ruleset = compile(&cluster);
    let db = Key::Address("10.0.0.3".parse().unwrap());
    let Some(Value::Jump(chain)) = &ruleset.sets["ingress4"].elements[&db] else { panic!("none") };
    let comments: Vec<_> = ruleset.chains[chain].iter().map(|line| line.comment.as_str()).collect();
    assert_eq!(comments, ["x/db ingress[0]", "x/db ingress[0]", "isolated ingress"]);
}

#[test]
fn added_pod_changes_only_elements() {
    let before = example();
    let mut after = before.clone();
    add_pod(&mut after, "web-2", "web", 9);
    // For each family, the new Pod is a peer of db, isolated, and has a class.
    assert_eq!(change(&before, &after), ["add elements"; 6]);
    assert_eq!(change(&after, &before), ["delete elements"; 6]);
    assert_eq!(change(&before, &before), [""; 0]);
    // A Pod that no policy concerns changes nothing.
    let mut after = before.clone();
    add_pod(&mut after, "other", "other", 9);
    assert_eq!(change(&before, &after), [""; 0]);
}

#[test]
fn tightening_is_limited_to_addresses_that_may_be_denied() {
    let nowhere = || Tightening::At(BTreeSet::new());
    let at = |last: usize| {
        let addresses = [format!("10.0.0.{last}"), format!("fd00::{last}")];
        Tightening::At(addresses.iter().map(|address| address.parse().unwrap()).collect())
    };
    let between = |before: &Cluster, after: &Cluster| {
        let local = |pod: &Pod| pod.name != "elsewhere";
        let [before, after] =
            [before, after].map(|cluster| Ruleset::compile(cluster, "weft", local).with_drop_log());
        after.tightening(&before, &after.transaction_from(Some(&before)))
    };
    let before = example();
    assert_eq!(between(&before, &before), nowhere());

    let mut elsewhere = before.clone();
    add_pod(&mut elsewhere, "elsewhere", "web", 9);
    assert_eq!(between(&before, &elsewhere), nowhere(), "a new peer");
    assert_eq!(between(&elsewhere, &before), at(9), "a removed peer");

    let mut here = before.clone();
    add_pod(&mut here, "web-2", "web", 4);
    assert_eq!(between(&before, &here), at(4), "a new isolated Pod");

    let mut wider = before.clone();
    let db =
        Arc::make_mut(&mut wider.policies).get_mut(&("x".to_owned(), "db".to_owned())).unwrap();
    let rules = Arc::make_mut(db).ingress.as_mut().unwrap();
    rules.push(Rule {
        peers: vec![Peer::Block(IpBlock::new("10.9.0.0/16".parse().unwrap(), Vec::new()))],
        ports: Vec::new(),
        usable: true,
    });
    assert_eq!(between(&before, &wider), nowhere(), "a new rule");
    assert_eq!(between(&wider, &before), Tightening::Anywhere, "a deleted rule");

    let mut fewer = before.clone();
    Arc::make_mut(&mut fewer.policies).remove(&("x".to_owned(), "db".to_owned()));
    assert_eq!(between(&before, &fewer), nowhere(), "a deleted policy");
    assert_eq!(between(&fewer, &before), at(3), "a new policy");
    let all = Tightening::At(before.pods.iter().flat_map(|pod| pod.addresses.clone()).collect());
    assert_eq!(between(&Cluster::default(), &before), all);

    let with_networks = Cluster { mesh: Some(Arc::default()), ..before.clone() };
    assert_eq!(between(&before, &with_networks), all, "the first isolated network");
    assert_eq!(between(&with_networks, &before), nowhere(), "the last one");
}

#[test]
fn changed_policy_rewrites_only_its_class() {
    let before = example();
    let mut after = before.clone();
    let db =
        Arc::make_mut(&mut after.policies).get_mut(&("x".to_owned(), "db".to_owned())).unwrap();
    let db = Arc::make_mut(db);
    db.ingress.as_mut().unwrap()[0].ports.clear();
    assert_eq!(change(&before, &after), ["flush chain", "add rule", "add rule", "add rule"]);
    Arc::make_mut(&mut after.policies).remove(&("x".to_owned(), "db".to_owned()));
    let expected = [
        "delete elements",
        "delete elements",
        "delete elements",
        "delete elements",
        "flush chain",
        "delete chain",
        "delete set",
        "delete set",
    ];
    assert_eq!(change(&before, &after), expected);
}

#[test]
fn reused_address_gets_the_class_of_its_new_pod() {
    let mut after = example();
    after.pods.retain(|pod| pod.name != "db");
    add_pod(&mut after, "heir", "web", 3);
    let ruleset = compile(&after);
    let address = Key::Address("10.0.0.3".parse().unwrap());
    assert!(!ruleset.sets["ingress4"].elements.contains_key(&address));
    assert!(ruleset.sets["egress4"].elements.contains_key(&address));
}

#[test]
fn ports_of_a_tier_need_no_set_of_intervals() {
    let manifest = "
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: t}
spec:
  tier: Admin
  priority: 0
  subject: {namespaces: {}}
  egress:
  - action: Deny
    to: [{networks: [192.0.2.0/24]}]
    protocols:
    - tcp: {destinationPort: {number: 22}}
    - tcp: {destinationPort: {range: {start: 90, end: 99}}}
    - tcp: {destinationPort: {number: 443}}
";
    let mut cluster = example();
    cluster.add(parse("test", manifest).unwrap().objects).unwrap();
    let script = compile(&cluster).transaction_from(None).to_string();
    let denials = script.lines().filter(|line| line.contains("\"t egress[0]"));
    let ports = denials.filter_map(|line| line.split_once("dport ")?.1.split_once(" ip daddr"));
    let ports: BTreeSet<_> = ports.map(|(ports, _)| ports).collect();
    assert_eq!(ports, ["90-99", "{ 22, 443 }"].into());
}

#[test]
fn pass_rule_skips_the_rest_of_its_tier() {
    use crate::{Rule, Selector, Tier, TierAction, TierPolicy, TierRule};
    let mut cluster = example();
    let matching = Rule { peers: Vec::new(), ports: Vec::new(), usable: true };
    let rule = |action| TierRule { name: String::new(), action, matching: matching.clone() };
    cluster.tiers.insert(TierPolicy {
        tier: Tier::Admin,
        name: "t".into(),
        priority: 0,
        namespaces: Selector::default(),
        pods: Selector::default(),
        ingress: vec![rule(TierAction::Pass), rule(TierAction::Deny)],
        egress: Vec::new(),
    });
    let ruleset = compile(&cluster);
    let packet = |source: &str, destination: &str, port| Packet {
        from: "weft".into(),
        to: "weft".into(),
        state: PacketState::New,
        source: source.parse().unwrap(),
        destination: destination.parse().unwrap(),
        payload: Payload::Port(Protocol::Tcp, port),
        receiver: None,
    };
    assert_eq!(ruleset.run(&packet("10.0.0.1", "10.0.0.3", 5432)), PacketVerdict::Passed);
    assert_eq!(ruleset.run(&packet("10.0.0.1", "10.0.0.3", 5433)), PacketVerdict::Dropped);
    assert_eq!(ruleset.run(&packet("10.0.0.3", "10.0.0.2", 1)), PacketVerdict::Passed);
}

#[test]
fn traffic_of_other_interfaces_passes() {
    let ruleset = compile(&example());
    let mut packet = Packet {
        from: "eth0".into(),
        to: "eth1".into(),
        state: PacketState::New,
        source: "192.0.2.1".parse().unwrap(),
        destination: "10.0.0.3".parse().unwrap(),
        payload: Payload::Icmp(8),
        receiver: None,
    };
    assert_eq!(ruleset.run(&packet), PacketVerdict::Passed);
    packet.to = "weft".into();
    assert_eq!(ruleset.run(&packet), PacketVerdict::Dropped);
    packet.state = PacketState::Related;
    assert_eq!(ruleset.run(&packet), PacketVerdict::Passed);
    // Connection tracking also marks the connections that its helpers expect as related. They are not allowed.
    packet.payload = Payload::Port(Protocol::Tcp, 5432);
    assert_eq!(ruleset.run(&packet), PacketVerdict::Dropped);
}

#[test]
fn comments_are_truncated_to_the_kernel_limit() {
    let mut cluster = example();
    let policy =
        Arc::make_mut(&mut cluster.policies).remove(&("x".to_owned(), "db".to_owned())).unwrap();
    let name = "n".repeat(253);
    let long = crate::NetworkPolicy { name: name.clone(), ..(*policy).clone() };
    Arc::make_mut(&mut cluster.policies).insert(("x".to_owned(), name), long.into());
    let longest = compile(&cluster).chains.values().flatten().map(|line| line.comment.len()).max();
    assert_eq!(longest, Some(127));
}

#[test]
fn line_is_written_in_the_language_of_nft() {
    let matches = vec![
        Match::Address(End::Source, Family::V4, "pods4_1".into()),
        Match::Ports(Protocol::Tcp, vec![(80, 80), (90, 99)]),
    ];
    let comment = "x/db ingress[0]".into();
    let line = Line { counted: true, comment, ..Line::new(matches, Action::Return) };
    assert_eq!(
        line.to_string(),
        "ip saddr @pods4_1 tcp dport { 80, 90-99 } counter return comment \"x/db ingress[0]\""
    );
}

#[test]
fn every_drop_is_logged_and_counted_for_its_policies() {
    let ruleset = compile(&example()).with_drop_log();
    let mut drops = Vec::new();
    for line in ruleset.chains.values().flatten() {
        if let Action::Drop(reason) = line.action {
            assert!(line.counted);
            drops.push((reason, line.policies.join(" ")));
            let log = format!(" packets log prefix \"{reason}\" group 6783");
            let (last, logs) = ruleset.chains[&format!("drop_{reason}")].split_last().unwrap();
            assert_eq!(
                (&*last.to_string(), logs.len()),
                ("counter drop", if reason == "untracked" { 1 } else { 2 })
            );
            assert!(logs.iter().all(|rule| rule.to_string().contains(&log)), "{logs:?}");
        }
    }
    drops.sort();
    // There are four drops of untracked segments, one for each end and family, and one drop for each of the two
    // classes.
    let mut expected = vec![("egress", "x/web".to_owned()), ("ingress", "x/db".to_owned())];
    expected.extend([const { ("untracked", String::new()) }; 4]);
    assert_eq!(drops, expected);
}

#[test]
fn c5_established_connection_continues_until_it_is_cut() {
    let mut cluster = example();
    let packet = |state| Packet {
        from: "weft".into(),
        to: "weft".into(),
        state,
        source: "10.0.0.1".parse().unwrap(),
        destination: "10.0.0.3".parse().unwrap(),
        payload: Payload::Port(Protocol::Tcp, 5432),
        receiver: None,
    };
    let verdicts = |cluster: &Cluster| {
        let ruleset = compile(cluster);
        [PacketState::New, PacketState::Established].map(|state| ruleset.run(&packet(state)))
    };
    assert_eq!(verdicts(&cluster), [PacketVerdict::Passed, PacketVerdict::Passed]);
    let policy =
        Arc::make_mut(&mut cluster.policies).get_mut(&("x".to_owned(), "db".to_owned())).unwrap();
    let policy = Arc::make_mut(policy);
    policy.ingress = Some(Vec::new());
    assert_eq!(verdicts(&cluster), [PacketVerdict::Dropped, PacketVerdict::Passed]);
    // A connection that was cut is no longer tracked. If either end is isolated, its next segment is dropped before the
    // classes of the Pods are evaluated, so that it does not count as a new connection.
    let ruleset = compile(&cluster);
    let midway: Vec<_> = ruleset.chains[JUDGE]
        .iter()
        .filter(|line| line.action == Action::Drop("untracked"))
        .filter_map(|line| match &line.matches[..] {
            [Match::Untracked, Match::Address(end, Family::V4, set)] => Some((*end, set.as_str())),
            _ => None,
        })
        .collect();
    assert_eq!(midway, [(End::Source, "isolated4"), (End::Destination, "isolated4")]);
    let db = Key::Address(packet(PacketState::New).destination);
    assert!(ruleset.sets["isolated4"].elements.contains_key(&db));
}

#[test]
fn c10_restart_replaces_the_ruleset_in_one_transaction() {
    let ruleset = compile(&example());
    let commands = ruleset.transaction_from(None).commands;
    assert_eq!(commands[..2], [Command::Delete, Command::Create]);
    assert!(!commands[2..].contains(&Command::Delete));
    let chains = commands.iter().filter(|command| matches!(command, Command::AddChain(_))).count();
    assert_eq!(chains, ruleset.chains.len());
    assert_eq!(ruleset.transaction_from(Some(&ruleset)).commands, []);
}

#[test]
fn c15_ruleset_does_not_depend_on_the_order_of_events() {
    let forwards = example();
    // Policies and namespaces are sorted. Pods are in the order in which they were added.
    let mut backwards = forwards.clone();
    backwards.pods.reverse();
    assert_ne!(backwards.pods, forwards.pods);
    assert_eq!(compile(&forwards), compile(&backwards));
    // A policy that arrives later leads to the same ruleset.
    let late =
        Arc::make_mut(&mut backwards.policies).remove(&("x".to_owned(), "web".to_owned())).unwrap();
    let before = compile(&backwards);
    assert_ne!(before, compile(&forwards));
    Arc::make_mut(&mut backwards.policies).insert(("x".to_owned(), "web".to_owned()), late);
    assert_ne!(compile(&forwards).transaction_from(Some(&before)).commands, []);
    assert_eq!(compile(&backwards), compile(&forwards));
}
