//! The connections of Pods that a change of policies or namespaces allows or denies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::matrix::End;
use crate::{
    Cluster, Connection, Decision, Direction, Endpoint, Family, Host, IpBlock, Peer, Pod,
    PortMatch, Ports, Protocol, Rule, Selector, Traffic, Verdict, nft,
};

/// A change for all connections from some Pods to a destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The sources, which no policy can tell apart.
    pub from: Vec<&'a Pod>,
    /// The destination.
    pub to: Destination<'a>,
    /// The address family, if the change differs between the two.
    pub family: Option<Family>,
    /// The traffic.
    pub ports: Ports,
    /// Whether it is allowed after the change. Before it, the opposite holds.
    pub allowed: bool,
    /// The policies that decide so. They are named only where there are ClusterNetworkPolicies.
    pub by: Vec<(Direction, Decision)>,
}

/// The destination of a [`Difference`]. All but Pods occur only if a ClusterNetworkPolicy names networks or nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination<'a> {
    /// Pods that no policy can tell apart.
    Pods(Vec<&'a Pod>),
    /// The node on which each source runs.
    OwnNode,
    /// Hosts that no policy can tell apart, for the Pods of other nodes.
    Hosts(Vec<&'a Host>),
    /// A network, without the Pods, hosts and smaller named networks in it.
    Network(IpNet),
}

/// Pods that no policy can tell apart, with their policies before and after.
struct Class<'a> {
    pods: Vec<&'a Pod>,
    ends: [End<'a>; 2],
    /// Whether its policies or the labels of its namespace change.
    is_changed: bool,
}

impl Class<'_> {
    /// Returns whether these hosts are only the one on which all its Pods run.
    fn is_all_on(&self, hosts: &[&Host]) -> bool {
        matches!(hosts, [only] if self.pods.iter().all(|pod| pod.node.as_ref() == Some(&only.node)))
    }
}

/// The traffic whose verdict changes, by the new verdict and its reasons.
type Changes = BTreeMap<(bool, Vec<(Direction, Decision)>), Ports>;

/// Returns up to `limit` differences for the Pods of `before`, by source and destination.
pub fn differences<'a>(before: &'a Cluster, after: &Cluster, limit: usize) -> Vec<Difference<'a>> {
    let peers: BTreeSet<_> = [before, after].into_iter().flat_map(Cluster::peers).collect();
    let classes = classes(before, after, &peers);
    let names_rules = !before.tiers.is_empty() || !after.tiers.is_empty();
    let outside = outside(before, after, &peers);
    let changed: Vec<_> = classes.iter().filter(|class| class.is_changed).collect();
    let all: Vec<_> = classes.iter().collect();
    let found = classes.iter().flat_map(|from| {
        let others = if from.is_changed { &all } else { &changed }.iter();
        // A Pod can always reach itself.
        let others = others.filter(move |to| from.pods.len() > 1 || !std::ptr::eq(from, **to));
        let to_pods = others.flat_map(move |to| {
            let (pod, to_pods) = (to.ends[0].pod, Destination::Pods(to.pods.clone()));
            let end = |family| has(pod, family).then_some(Endpoint::Pod(pod));
            compare(from, &to_pods, Some(to), end, names_rules)
        });
        let to_others =
            outside.iter().filter(|_| from.is_changed).flat_map(move |(to, addresses)| {
                let end = |family| match to {
                    Destination::OwnNode => {
                        let host = before.tiers.host_of(from.ends[0].pod.node.as_deref())?;
                        first(&host.addresses, family).map(Endpoint::OwnNode)
                    }
                    Destination::Hosts(all) if from.is_all_on(all) => None,
                    _ => first(addresses, family).map(Endpoint::Address),
                };
                compare(from, to, None, end, names_rules)
            });
        to_pods.chain(to_others)
    });
    found.take(limit).collect()
}

fn has(pod: &Pod, family: Family) -> bool {
    first(&pod.addresses, family).is_some()
}

fn first(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|it| Family::of(*it) == family)
}

/// Returns for each address the peers that name it by a block, and the peers that name a host with these labels.
fn naming<'a>(
    peers: &BTreeSet<&'a Peer>,
    addresses: &[IpAddr],
    host: Option<&Host>,
) -> Vec<(Option<Family>, Vec<&'a Peer>)> {
    let by = |names: &dyn Fn(&Peer) -> bool| peers.iter().copied().filter(|it| names(it)).collect();
    let within = |address: &IpAddr| {
        (
            Some(Family::of(*address)),
            by(&|it| matches!(it, Peer::Block(it) if it.contains(*address))),
        )
    };
    let selects =
        |host: &Host| (None, by(&|it| matches!(it, Peer::Nodes(it) if it.matches(&host.labels))));
    addresses.iter().map(within).chain(host.map(selects)).collect()
}

fn classes<'a>(before: &'a Cluster, after: &Cluster, peers: &BTreeSet<&Peer>) -> Vec<Class<'a>> {
    let mut selectors: Vec<&Selector> = Vec::new();
    for cluster in [before, after] {
        selectors.extend(cluster.policies.values().map(|policy| &policy.subjects));
        selectors.extend(cluster.tiers.policies().iter().map(|policy| &policy.pods));
    }
    selectors.extend(peers.iter().filter_map(|peer| match peer {
        Peer::Pods { pods, .. } => Some(pods),
        Peer::Block(_) | Peer::Nodes(_) => None,
    }));
    let keys: BTreeSet<_> = selectors.into_iter().flat_map(Selector::keys).collect();
    let others: BTreeSet<_> =
        peers.iter().copied().filter(|it| !matches!(it, Peer::Pods { .. })).collect();
    let mut alike = BTreeMap::<_, Vec<&Pod>>::new();
    for pod in before.all_pods().filter(|pod| pod.is_selectable()) {
        let labels: Vec<_> = pod.labels.iter().filter(|(key, _)| keys.contains(key)).collect();
        let ports: Vec<_> =
            pod.ports.iter().map(|port| (&port.name, port.protocol, port.number)).collect();
        let host = before.tiers.host_of(pod.node.as_deref());
        let places = (
            naming(&others, &pod.addresses, None),
            host.map(|host| naming(&others, &host.addresses, Some(host))),
        );
        alike.entry((&pod.namespace, labels, ports, places)).or_default().push(pod);
    }
    let class = |mut pods: Vec<&'a Pod>| {
        pods.sort_by_key(|pod| &pod.name);
        let pod = *pods.first()?;
        let ends = [before, after].map(|cluster| End::new(cluster, pod));
        let [old, new] = ends.each_ref().map(|End { cluster, .. }| {
            (&cluster.policies, cluster.tiers.policies(), cluster.namespaces.get(&pod.namespace))
        });
        Some(Class { is_changed: old != new, pods, ends })
    };
    let mut classes: Vec<_> = alike.into_values().filter_map(class).collect();
    classes.sort_by_key(|class| class.pods.first().map(|pod| (&pod.namespace, &pod.name)));
    classes
}

/// Returns the destinations other than Pods, each with addresses that stand for it.
fn outside<'a>(
    before: &'a Cluster,
    after: &Cluster,
    peers: &BTreeSet<&Peer>,
) -> Vec<(Destination<'a>, Vec<IpAddr>)> {
    let of_tiers = [before, after].map(|it| it.tiers.policies()).into_iter().flatten();
    let named = of_tiers.flat_map(|it| it.peers()).filter(|it| !matches!(it, Peer::Pods { .. }));
    let named: BTreeSet<_> = named.collect();
    if named.is_empty() {
        return Vec::new();
    }
    let mut alike = BTreeMap::<_, Vec<&Host>>::new();
    for host in before.tiers.hosts.iter() {
        alike.entry(naming(peers, &host.addresses, Some(host))).or_default().push(host);
    }
    let hosts = alike.into_values().filter_map(|all| {
        let addresses = all.first()?.addresses.clone();
        Some((Destination::Hosts(all), addresses))
    });
    let cidr = |it: &&Peer| if let Peer::Block(block) = it { Some(block.cidr) } else { None };
    let mut known: Vec<IpNet> =
        before.tiers.hosts.iter().flat_map(|it| &it.addresses).map(|it| (*it).into()).collect();
    known.extend(before.tiers.mesh.iter().flat_map(|mesh| mesh.inside()));
    let networks = named.iter().filter_map(cidr).filter_map(|network| {
        let smaller = named.iter().filter_map(cidr).filter(|it| !it.contains(&network));
        let rest = IpBlock::new(network, smaller.chain(known.iter().copied()).collect());
        Some((Destination::Network(network), vec![nft::prefixes_of(&rest).first()?.addr()]))
    });
    [(Destination::OwnNode, Vec::new())].into_iter().chain(hosts).chain(networks).collect()
}

/// Compares the connections to a destination. `end` returns it for each family that it has.
fn compare<'a, 'b>(
    from: &Class<'a>,
    to: &Destination<'a>,
    receiver: Option<&Class<'_>>,
    end: impl Fn(Family) -> Option<Endpoint<'b>>,
    names_rules: bool,
) -> Vec<Difference<'a>> {
    let source = from.ends[0].pod;
    let families = [Family::V4, Family::V6].into_iter().filter(|it| has(source, *it));
    let changes_in = |family| {
        let asked = Connection::new(Endpoint::Pod(source), end(family)?, family, Traffic::Portless);
        Some((Some(family), changes(from, receiver, asked, names_rules)))
    };
    let mut found: Vec<_> = families.filter_map(changes_in).collect();
    found.dedup_by(|(_, one), (_, other)| one == other);
    if let [(family, _)] = found.as_mut_slice() {
        *family = None;
    }
    let rows = found.into_iter().flat_map(|(family, changes)| {
        changes.into_iter().rev().map(move |((allowed, by), ports)| Difference {
            from: from.pods.clone(),
            to: to.clone(),
            family,
            ports,
            allowed,
            by,
        })
    });
    rows.collect()
}

/// Returns the changes for one pair of ends. Verdicts change only at ports that a rule names, so one port stands for
/// each range between them.
fn changes(
    from: &Class<'_>,
    to: Option<&Class<'_>>,
    asked: Connection<'_>,
    names_rules: bool,
) -> Changes {
    let mut starts = BTreeSet::from(Protocol::ALL.map(|protocol| (protocol, 1)));
    let arriving = to.into_iter().flat_map(|to| rules(to, Direction::Ingress));
    for port in rules(from, Direction::Egress).chain(arriving).flat_map(|rule| &rule.ports) {
        let ranges = match &port.port {
            PortMatch::Any => Vec::new(),
            PortMatch::Range(first, last) => vec![(*first, *last)],
            PortMatch::Named(name) => {
                let pod = asked.destination.pod().into_iter();
                pod.flat_map(|it| it.numbers(name, port.protocol)).map(|it| (it, it)).collect()
            }
        };
        let edges = ranges.into_iter().flat_map(|(first, last)| [Some(first), last.checked_add(1)]);
        starts.extend(edges.flatten().map(|start| (port.protocol, start)));
    }
    let change = |traffic| {
        let asked = Connection { traffic, ..asked };
        let [was, is] = [0, 1].map(|at| Verdict {
            egress: from.ends[at].cluster.decide(Direction::Egress, &asked),
            ingress: to.unwrap_or(from).ends[at].cluster.decide(Direction::Ingress, &asked),
        });
        let allowed = Some(is.is_allowed()).filter(|it| *it != was.is_allowed())?;
        let mut by = vec![(Direction::Egress, is.egress), (Direction::Ingress, is.ingress)];
        by.retain(|(_, it)| names_rules && it.allowed == allowed && it.is_by_policy());
        Some((allowed, by))
    };
    let mut changes = Changes::new();
    if let Some(key) = change(Traffic::Portless) {
        changes.entry(key).or_default().others = true;
    }
    let mut starts = starts.into_iter().peekable();
    while let Some((protocol, first)) = starts.next() {
        let last =
            starts.peek().filter(|(of, _)| *of == protocol).map_or(u16::MAX, |(_, next)| next - 1);
        if let Some(key) = change(Traffic::Port(protocol, first)) {
            changes.entry(key).or_default().push(protocol, first, last);
        }
    }
    changes
}

fn rules<'a>(class: &'a Class<'_>, direction: Direction) -> impl Iterator<Item = &'a Rule> {
    class.ends.iter().flat_map(move |end| end.cluster.rules(direction))
}

#[cfg(test)]
mod tests;
