//! Random small clusters. They have so few labels, addresses and ports that many rules match.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use weft_policy::{
    Cluster, Expression, Host, IpBlock, Isolation, Labels, Membership, MeshAddresses, NamedPort,
    Namespace, NetworkPolicy, Object, Operator, Peer, Pod, PortMatch, Protocol, Rule, RulePort,
    Selector, Tier, TierAction, TierPolicy, TierRule, Traffic,
};

pub(crate) const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const KEYS: [&str; 2] = ["k", "l"];
const VALUES: [&str; 2] = ["a", "b"];
const PORT_NAMES: [&str; 2] = ["web", "dns"];

/// Returns a cluster of up to eight Pods on two nodes.
pub(crate) fn arbitrary_cluster() -> impl Strategy<Value = Cluster> {
    let namespaces = vec(labels(), NAMESPACES.len());
    let policies = vec(policy(), 0..6);
    let tiers = vec(tier_policy(), 0..5);
    (namespaces, vec(pod(), 1..8), policies, tiers, hosts(), any::<bool>()).prop_map(
        |(namespaces, pods, policies, tiers, hosts, has_networks)| {
            let mesh = MeshAddresses {
                ranges: ["10.0.0.0/24", "fd00::/64"].map(|it| it.parse().unwrap()).into(),
                hosts: ["fd00::77".parse().unwrap()].into(),
                further: [].into(),
                standby: pods
                    .iter()
                    .take(1)
                    .filter(|it| it.is_confined())
                    .map(|it| it.networks.clone())
                    .collect(),
            };
            let mut cluster =
                Cluster { mesh: has_networks.then(|| mesh.clone().into()), ..Cluster::default() };
            cluster.tiers.mesh = Some(mesh.into());
            cluster.tiers.set_hosts(hosts.into());
            for (name, labels) in NAMESPACES.into_iter().zip(namespaces) {
                cluster.add([Object::Namespace(Namespace::new(name, labels))]).unwrap();
            }
            for (index, mut pod) in pods.into_iter().enumerate() {
                pod.name = format!("p{index}");
                for address in &mut pod.addresses {
                    *address = match address {
                        std::net::IpAddr::V4(_) => format!("10.0.0.{index}").parse().unwrap(),
                        std::net::IpAddr::V6(_) => format!("fd00::{index}").parse().unwrap(),
                    };
                }
                pod.mac = pod.mac.map(|_| [10, 88, 0, 0, 0, u8::try_from(index).unwrap()]);
                cluster.add([Object::Pod(pod)]).unwrap();
            }
            for (index, mut policy) in policies.into_iter().enumerate() {
                policy.name = format!("p{index}");
                cluster.add([Object::NetworkPolicy(policy)]).unwrap();
            }
            for (index, policy) in tiers.into_iter().enumerate() {
                cluster.tiers.insert(TierPolicy { name: format!("t{index}"), ..policy });
            }
            cluster
        },
    )
}

/// Returns some of the hosts of the two nodes.
pub(crate) fn hosts() -> impl Strategy<Value = Vec<Host>> {
    let host = |(node, address): (&'static str, &'static str)| {
        option::weighted(
            0.8,
            (labels(), any::<bool>()).prop_map(move |(labels, is_claimed)| {
                let host =
                    Host { labels, ..Host::new(node.into(), node, vec![address.parse().unwrap()]) };
                if is_claimed { host.claimed() } else { host }
            }),
        )
    };
    [("n0", "fd00::77"), ("n1", "192.0.2.1")]
        .map(host)
        .prop_map(|all| all.into_iter().flatten().collect())
}

/// Returns random traffic, mostly to ports in the rules.
pub(crate) fn arbitrary_traffic() -> impl Strategy<Value = Traffic> {
    prop_oneof![
        6 => (protocol(), port_number()).prop_map(|(protocol, port)| Traffic::Port(protocol, port)),
        1 => Just(Traffic::Portless),
        1 => Just(Traffic::Neighbour),
    ]
}

pub(crate) fn labels() -> impl Strategy<Value = Labels> {
    btree_map(select(&KEYS[..]), select(&VALUES[..]), 0..=2).prop_map(|labels| {
        labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    })
}

fn selector() -> impl Strategy<Value = Selector> {
    let operators = [Operator::In, Operator::NotIn, Operator::Exists, Operator::DoesNotExist];
    let expression = (select(&KEYS[..]), select(operators.to_vec()), select(&VALUES[..])).prop_map(
        |(key, operator, value)| Expression {
            key: key.to_owned(),
            operator,
            values: [value.to_owned()].into(),
        },
    );
    (prop_oneof![2 => Just(Labels::new()), 1 => labels()], vec(expression, 0..2))
        .prop_map(|(labels, expressions)| Selector { labels, expressions })
}

pub(crate) fn pod() -> impl Strategy<Value = Pod> {
    let addresses = prop_oneof![
        Just(vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()]),
        Just(vec!["10.0.0.1".parse().unwrap()]),
        Just(vec!["fd00::1".parse().unwrap()]),
        Just(vec![]),
    ];
    let port = (select(&PORT_NAMES[..]), protocol(), port_number())
        .prop_map(|(name, protocol, number)| NamedPort { name: name.to_owned(), protocol, number });
    (
        (select(&NAMESPACES[..]), labels(), addresses, vec(port, 0..3)),
        (prop::bool::weighted(0.1), prop::bool::weighted(0.1), select(vec!["n0", "n1"])),
        option::weighted(0.8, Just([0; 6])),
        networks(),
    )
        .prop_map(
            |(
                (namespace, labels, addresses, ports),
                (host_network, finished, node),
                mac,
                networks,
            )| Pod {
                mac,
                networks,
                namespace: namespace.to_owned(),
                name: String::new(),
                labels: labels.into(),
                addresses,
                ports,
                host_network,
                finished,
                node: Some(node.to_owned()),
                ..Pod::default()
            },
        )
}

pub(crate) fn networks() -> impl Strategy<Value = Vec<Membership>> {
    let isolation = select(vec![Isolation::Open, Isolation::Isolated, Isolation::Internal]);
    btree_map(select(&VALUES[..]), isolation, 0..=2).prop_map(|all| {
        let membership = |(name, isolation): (&str, _)| Membership {
            network: name.into(),
            isolation,
            is_own: true,
        };
        all.into_iter().map(membership).collect()
    })
}

fn protocol() -> impl Strategy<Value = Protocol> {
    select(Protocol::ALL.to_vec())
}

fn port_number() -> impl Strategy<Value = u16> {
    select(vec![1, 53, 79, 80, 81, 8080, 65535])
}

fn block() -> impl Strategy<Value = IpBlock> {
    let v4 =
        (0u8..16, 28u8..=32, vec((0u8..16, 29u8..=32), 0..3)).prop_map(|(last, length, holes)| {
            let network = |last: u8, length: u8| {
                format!("10.0.0.{last}/{length}").parse::<ipnet::IpNet>().unwrap().trunc()
            };
            let except = holes.into_iter().map(|(last, length)| network(last, length)).collect();
            IpBlock::new(network(last, length), except)
        });
    let v6 = (0u8..16, 124u8..=128).prop_map(|(last, length)| {
        let cidr = format!("fd00::{last:x}/{length}").parse::<ipnet::IpNet>().unwrap().trunc();
        IpBlock::new(cidr, Vec::new())
    });
    let all = select(vec!["0.0.0.0/0", "::/0", "10.0.0.0/24", "fd00::/16"])
        .prop_map(|cidr| IpBlock::new(cidr.parse().unwrap(), Vec::new()));
    prop_oneof![v4, v6, all]
}

pub(crate) fn rule() -> impl Strategy<Value = Rule> {
    let peer = prop_oneof![
        2 => (option::of(selector()), selector())
            .prop_map(|(namespaces, pods)| Peer::Pods { namespaces, pods }),
        1 => block().prop_map(Peer::Block),
    ];
    let range = (port_number(), port_number())
        .prop_map(|(one, other)| PortMatch::Range(one.min(other), one.max(other)));
    let port = prop_oneof![
        1 => Just(PortMatch::Any),
        2 => port_number().prop_map(|port| PortMatch::Range(port, port)),
        1 => range,
        2 => select(&PORT_NAMES[..]).prop_map(|name| PortMatch::Named(name.to_owned())),
    ];
    let port = (protocol(), port).prop_map(|(protocol, port)| RulePort { protocol, port });
    (vec(peer, 0..3), vec(port, 0..3), prop::bool::weighted(0.9))
        .prop_map(|(peers, ports, usable)| Rule { peers, ports, usable })
}

pub(crate) fn policy() -> impl Strategy<Value = NetworkPolicy> {
    let rules = || option::of(vec(rule(), 0..3));
    (select(&NAMESPACES[..]), selector(), rules(), rules()).prop_map(
        |(namespace, subjects, ingress, egress)| NetworkPolicy {
            namespace: namespace.to_owned(),
            name: String::new(),
            subjects,
            ingress,
            egress,
        },
    )
}

pub(crate) fn tier_rule() -> impl Strategy<Value = TierRule> {
    let actions = vec![TierAction::Accept, TierAction::Deny, TierAction::Pass];
    (select(actions), rule(), option::weighted(0.3, selector())).prop_map(
        |(action, mut matching, nodes)| {
            matching.peers.extend(nodes.map(Peer::Nodes));
            TierRule { name: String::new(), action, matching }
        },
    )
}

pub(crate) fn tier_policy() -> impl Strategy<Value = TierPolicy> {
    // Long lists of rules without ports get shortcuts.
    let plain = |(mut rule, has_ports): (TierRule, bool)| {
        rule.matching.ports.retain(|_| has_ports);
        rule.matching.usable = true;
        (!rule.matching.peers.is_empty()).then_some(rule)
    };
    let long = || vec((tier_rule(), prop::bool::weighted(0.3)).prop_map(plain), 5..30);
    let rules = || prop_oneof![9 => vec(tier_rule(), 0..3), 1 => long().prop_map(|all| all.into_iter().flatten().collect())];
    (select(vec![Tier::Admin, Tier::Baseline]), 0u32..3, selector(), selector(), rules(), rules())
        .prop_map(|(tier, priority, namespaces, pods, ingress, egress)| TierPolicy {
            tier,
            name: String::new(),
            priority,
            namespaces,
            pods,
            ingress,
            egress,
        })
}
