//! Compares the ruleset with the evaluator, and applies transactions, for random dual-stack clusters with all tiers.

pub(crate) mod cluster;
mod edit;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use weft_policy::nft::{
    Packet, PacketState, PacketVerdict, Payload, Ruleset, Selections, Tightening, pod_number,
};
use weft_policy::{Cluster, Connection, Endpoint, Family, FlowState, Pod, PodGroup, Traffic};

use self::cluster::{arbitrary_cluster, arbitrary_traffic};
use self::edit::arbitrary_edit;
use self::table::Kernel;

/// The bridge of the node.
const BRIDGE: &str = "weft";
/// The node whose Pods are local.
const NODE: &str = "n0";

fn is_local(pod: &Pod) -> bool {
    pod.node.as_deref() == Some(NODE)
}

/// Addresses that no Pod has, inside and outside of the blocks that policies name.
const STRANGERS: [&str; 4] = ["10.0.0.77", "192.0.2.1", "fd00::77", "2001:db8::1"];

/// Returns all possible ends with an address of the family: Pods with their own networks, and other addresses.
fn ends(cluster: &Cluster, family: Family) -> Vec<(Endpoint<'_>, IpAddr)> {
    let pods = cluster.pods.iter().filter(|pod| pod.is_selectable()).flat_map(|pod| {
        pod.all_addresses().map(move |address| (Endpoint::PodAt(pod, address), address))
    });
    let strangers = STRANGERS.iter().map(|text| {
        let address = text.parse().unwrap();
        (Endpoint::Address(address), address)
    });
    pods.chain(strangers).filter(|(_, address)| Family::of(*address) == family).collect()
}

/// Returns the expected verdict of the node, which evaluates the ends that are its own Pods, and the denials for
/// connections that it translates.
fn expected(cluster: &Cluster, connection: &Connection<'_>) -> PacketVerdict {
    let verdict = cluster.evaluate(connection);
    let here = |end: Endpoint<'_>| end.pod().is_some_and(is_local);
    let allowed = (!here(connection.source) || verdict.egress.allowed)
        && (!here(connection.destination) || verdict.ingress.allowed)
        && !(connection.state == FlowState::Translated && may_be_denied(cluster, connection));
    if allowed { PacketVerdict::Passed } else { PacketVerdict::Dropped }
}

/// Returns whether a ClusterNetworkPolicy denies the destination's ingress, or might if that Pod were known.
fn may_be_denied(cluster: &Cluster, connection: &Connection<'_>) -> bool {
    let ingress = Cluster { mesh: None, ..cluster.clone() }.evaluate(connection).ingress;
    let is_unknown = matches!((connection.destination, &cluster.tiers.mesh), (Endpoint::Address(address), Some(mesh))
        if mesh.ranges.iter().any(|range| range.contains(&address)) && !mesh.hosts.contains(&address));
    let mut rules = cluster.tiers.policies().iter().flat_map(|policy| &policy.ingress);
    !ingress.allowed && ingress.rule().is_some()
        || is_unknown
            && connection.source.pod().is_some()
            && connection.traffic != Traffic::Neighbour
            && rules.any(|rule| rule.action != weft_policy::TierAction::Accept)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct(
            "proptest-regressions/random.txt",
        ))),
        ..ProptestConfig::default()
    })]

    #[test]
    fn ruleset_agrees_with_the_evaluator(
        cluster in arbitrary_cluster(),
        traffics in prop::collection::vec(arbitrary_traffic(), 1..6),
    ) {
        let ruleset = Ruleset::compile(&cluster, BRIDGE, is_local);
        for family in [Family::V4, Family::V6] {
            let ends = ends(&cluster, family);
            for &(source, from) in &ends {
                for &(destination, to) in &ends {
                    for &traffic in &traffics {
                        check(&cluster, &ruleset, (source, from), (destination, to), family, traffic)?;
                    }
                }
            }
        }
    }

    /// A change may deny a connection to the own node only where [`Tightening`] says so.
    #[test]
    fn rules_for_the_own_node_agree_with_the_evaluator(
        before in arbitrary_cluster(),
        edit in arbitrary_edit(),
        traffics in prop::collection::vec(arbitrary_traffic(), 1..6),
    ) {
        let mut after = before.clone();
        edit.apply(&mut after);
        let [old, new] = [&before, &after].map(|it| Ruleset::compile(it, BRIDGE, is_local));
        let tightening = new.tightening(&old, &new.transaction_from(Some(&old)));
        for family in [Family::V4, Family::V6] {
            let ends = ends(&after, family);
            let own = ends.iter().filter(|(end, _)| end.pod().is_some_and(is_local));
            let hosts = || ends.iter().filter(|(end, _)| end.pod().is_none());
            for (&(source, from), &(_, to)) in own.flat_map(|pod| hosts().map(move |host| (pod, host))) {
                for &traffic in &traffics {
                    let asked = Connection::new(source, Endpoint::OwnNode(to), family, traffic);
                    let packet = Packet {
                        from: BRIDGE.into(),
                        to: String::new(),
                        state: PacketState::New,
                        source: from,
                        destination: to,
                        payload: payload(traffic, family),
                        receiver: None,
                    };
                    let [was, is] = [&old, &new].map(|it| it.run_to_host(&packet));
                    prop_assert_eq!(is, expected(&after, &asked), "{:?}\n{:#?}", packet, new);
                    let is_missed = matches!(&tightening, Tightening::At(at) if !at.contains(&from));
                    prop_assert!(!is_missed || was == is || is == PacketVerdict::Passed, "{:?}", packet);
                }
            }
        }
    }

    /// A broadcast or multicast packet needs the egress of its source, and for each copy the ingress of the Pod
    /// that receives it.
    #[test]
    fn policies_of_every_multicast_receiver_are_evaluated(
        cluster in arbitrary_cluster(),
        traffics in prop::collection::vec(arbitrary_traffic(), 1..6),
    ) {
        let ruleset = Ruleset::compile(&cluster, BRIDGE, is_local);
        for (family, group) in [(Family::V4, "224.0.0.251"), (Family::V6, "ff02::fb")] {
            let group = group.parse().unwrap();
            let local = cluster.pods.iter().filter(|pod| pod.is_selectable() && is_local(pod));
            for (pod, mac) in local.filter_map(|pod| Some((pod, pod.mac?))) {
                for &(source, from) in &ends(&cluster, family) {
                    for &traffic in &traffics {
                        let verdict = |destination| {
                            cluster.evaluate(&Connection::new(source, destination, family, traffic))
                        };
                        let sent = !source.pod().is_some_and(is_local)
                            || verdict(Endpoint::Address(group)).egress.allowed;
                        let allowed = sent && verdict(Endpoint::Pod(pod)).ingress.allowed;
                        let packet = Packet {
                            from: BRIDGE.into(),
                            to: BRIDGE.into(),
                            state: PacketState::New,
                            source: from,
                            destination: group,
                            payload: payload(traffic, family),
                            // The table at the ports sets no receiver for these packets.
                            receiver: (traffic != Traffic::Neighbour).then_some(pod_number(mac)),
                        };
                        let expected = if allowed { PacketVerdict::Passed } else { PacketVerdict::Dropped };
                        prop_assert_eq!(ruleset.run(&packet), expected, "{:?}\n{:#?}", packet, ruleset);
                    }
                }
            }
        }
    }

    #[test]
    fn transaction_turns_one_ruleset_into_another(
        before in arbitrary_cluster(),
        after in arbitrary_cluster(),
    ) {
        let [before, after] =
            [before, after].map(|cluster| Ruleset::compile(&cluster, BRIDGE, is_local));
        let mut kernel = Kernel::default();
        kernel.apply(&before.transaction_from(None));
        prop_assert_eq!(&kernel, &Kernel::with(&before));
        kernel.apply(&after.transaction_from(Some(&before)));
        prop_assert_eq!(&kernel, &Kernel::with(&after));
        prop_assert_eq!(after.transaction_from(Some(&after)).commands, []);
        // It also replaces an unknown content.
        kernel.apply(&before.transaction_from(None));
        prop_assert_eq!(&kernel, &Kernel::with(&before));
    }

    #[test]
    fn recompiling_after_changes_gives_the_same_ruleset(
        mut cluster in arbitrary_cluster(),
        edits in prop::collection::vec(arbitrary_edit(), 1..8),
    ) {
        let (mut selections, mut groups) = (Selections::default(), Vec::<PodGroup>::new());
        for edit in edits {
            edit.apply(&mut cluster);
            // Groups that have not changed stay at their place in memory, as in the daemon.
            let group = |pods: &[std::sync::Arc<Pod>]| {
                let new = PodGroup::from(pods);
                let known = groups.iter().position(|known| *known == new);
                known.map_or(new, |at| groups.remove(at))
            };
            groups = cluster.pods.chunks(2).map(group).collect();
            let grouped = Cluster { pods: Vec::new(), others: groups.clone(), ..cluster.clone() };
            let ruleset = Ruleset::recompile(&mut selections, &grouped, BRIDGE, is_local);
            prop_assert_eq!(ruleset, Ruleset::compile(&cluster, BRIDGE, is_local));
        }
    }

    #[test]
    fn ruleset_that_follows_excerpts_equals_a_new_one(
        mut cluster in arbitrary_cluster(),
        edits in prop::collection::vec(arbitrary_edit(), 1..8),
    ) {
        let compile = |cluster: &Cluster| Ruleset::compile(cluster, BRIDGE, is_local);
        let grouped = |cluster: &Cluster| {
            let (pods, others): (Vec<_>, Vec<_>) = cluster.pods.iter().cloned().partition(|pod| is_local(pod));
            Cluster { pods, others: others.chunks(2).map(PodGroup::from).collect(), ..cluster.clone() }
        };
        for edit in edits {
            let (before, mut ruleset) = (cluster.clone(), compile(&cluster));
            edit.apply(&mut cluster);
            let Some([old, new]) = ruleset.excerpts(&grouped(&before), &grouped(&cluster), is_local).map(|both| both.each_ref().map(compile)) else { continue };
            let transaction = new.transaction_from(Some(&old));
            if transaction.holds_for_whole() {
                prop_assert_eq!(&transaction, &compile(&cluster).transaction_from(Some(&ruleset)));
                ruleset.apply(&transaction, new);
                prop_assert_eq!(ruleset, compile(&cluster));
            }
        }
    }

    /// Only connections of the addresses that [`Tightening`] names may lose their permission, because the others are
    /// not checked.
    #[test]
    fn nothing_is_denied_outside_of_a_tightening(
        mut before in arbitrary_cluster(),
        edits in prop::collection::vec(arbitrary_edit(), 1..4),
        traffics in prop::collection::vec(arbitrary_traffic(), 1..6),
        without_networks in 0..4_usize,
    ) {
        let mut after = before.clone();
        if let Some(cluster) = [&mut before, &mut after].get_mut(without_networks) {
            cluster.mesh = None;
        }
        for edit in edits {
            edit.apply(&mut after);
        }
        let [old, new] = [&before, &after].map(|cluster| {
            Ruleset::compile(cluster, BRIDGE, is_local).with_drop_log()
        });
        let transaction = new.transaction_from(Some(&old));
        let (addresses, ports) = match new.tightening(&old, &transaction) {
            Tightening::At(addresses) => (addresses, Vec::new()),
            Tightening::AtPorts(addresses, ports) => (addresses, ports),
            Tightening::Anywhere => return Ok(()),
        };
        let is_named = |port| ports.iter().any(|(first, last)| (*first..=*last).contains(&port));
        let traffics = Vec::from_iter(traffics.into_iter().filter(|it| !matches!(it, Traffic::Port(_, port) if is_named(*port))));
        for family in [Family::V4, Family::V6] {
            let ends = both_ends(&before, &after, family);
            for &(source, from) in &ends {
                for &(destination, to) in &ends {
                    if addresses.contains(&from) || addresses.contains(&to) {
                        continue;
                    }
                    for &traffic in &traffics {
                        let allowed = |cluster, at: usize| {
                            let asked = Connection::new(source[at], destination[at], family, traffic);
                            expected(cluster, &asked) == PacketVerdict::Passed
                        };
                        prop_assert!(
                            !allowed(&before, 0) || allowed(&after, 1),
                            "{} to {} {:?}, {:?}", from, to, traffic, transaction
                        );
                    }
                }
            }
        }
    }
}

/// Returns the addresses that can be an end of a connection before or after a change, each with the endpoints that have
/// it before and after. The addresses of nodes are left out.
fn both_ends<'a>(
    before: &'a Cluster,
    after: &'a Cluster,
    family: Family,
) -> Vec<([Endpoint<'a>; 2], IpAddr)> {
    let of_node = [before, after].into_iter().flat_map(|cluster| {
        let of_node = cluster.pods.iter().filter(|pod| !pod.is_selectable());
        of_node.flat_map(|pod| pod.all_addresses())
    });
    let of_node: BTreeSet<IpAddr> = of_node.collect();
    let [before, after] = [before, after].map(|cluster| -> BTreeMap<IpAddr, Endpoint<'a>> {
        ends(cluster, family).into_iter().map(|(end, address)| (address, end)).collect()
    });
    let addresses: BTreeSet<IpAddr> = before.keys().chain(after.keys()).copied().collect();
    let end = |ends: &BTreeMap<IpAddr, Endpoint<'a>>, address| {
        ends.get(&address).copied().unwrap_or(Endpoint::Address(address))
    };
    addresses
        .difference(&of_node)
        .map(|&address| ([end(&before, address), end(&after, address)], address))
        .collect()
}

fn payload(traffic: Traffic, family: Family) -> Payload {
    match traffic {
        Traffic::Port(protocol, port) => Payload::Port(protocol, port),
        Traffic::Portless => Payload::Icmp(8),
        Traffic::Neighbour if family == Family::V6 => Payload::Icmp(135),
        Traffic::Neighbour => Payload::Igmp,
    }
}

fn check(
    cluster: &Cluster,
    ruleset: &Ruleset,
    (source, from): (Endpoint<'_>, IpAddr),
    (destination, to): (Endpoint<'_>, IpAddr),
    family: Family,
    traffic: Traffic,
) -> Result<(), TestCaseError> {
    let payload = payload(traffic, family);
    for (state, flow) in [
        (PacketState::New, FlowState::New),
        (PacketState::Translated, FlowState::Translated),
        (PacketState::Established, FlowState::Established),
    ] {
        let mut connection = Connection::new(source, destination, family, traffic);
        connection.state = flow;
        let packet = Packet {
            from: BRIDGE.into(),
            to: BRIDGE.into(),
            state,
            source: from,
            destination: to,
            payload,
            receiver: None,
        };
        let got = ruleset.run(&packet);
        prop_assert_eq!(got, expected(cluster, &connection), "{:?}\n{:#?}", packet, ruleset);
    }
    Ok(())
}
