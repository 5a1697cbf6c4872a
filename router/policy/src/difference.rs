//! The connections between Pods that a change of policies or namespaces allows or denies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::matrix::End;
use crate::{Cluster, Direction, Family, Peer, Pod, PortMatch, Protocol, Rule, Selector, Traffic};

/// The change for all connections from some Pods to some others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The sources, which no policy can tell apart.
    pub from: Vec<&'a Pod>,
    /// The destinations, likewise.
    pub to: Vec<&'a Pod>,
    /// The address family, if the change differs between the two.
    pub family: Option<Family>,
    /// The traffic that is allowed only after the change.
    pub opened: Ports,
    /// The traffic that is allowed only before the change.
    pub closed: Ports,
}

/// A set of protocols and ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports {
    /// Ranges of ports, which are sorted and do not touch.
    ranges: Vec<(Protocol, u16, u16)>,
    /// Whether it includes the protocols without ports.
    others: bool,
}

impl Ports {
    /// Returns whether it contains nothing.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && !self.others
    }

    /// Adds a range that follows all present ones.
    fn push(&mut self, protocol: Protocol, first: u16, last: u16) {
        match self.ranges.last_mut() {
            Some((of, _, end)) if *of == protocol && end.checked_add(1) == Some(first) => {
                *end = last
            }
            _ => self.ranges.push((protocol, first, last)),
        }
    }

    /// Returns the ports that it does not contain.
    fn rest(&self) -> Self {
        let mut rest = Self::default();
        for protocol in Protocol::ALL {
            let mut next = Some(1);
            for (_, first, last) in self.ranges.iter().filter(|(of, ..)| *of == protocol) {
                rest.ranges.extend(
                    next.filter(|next| next < first).map(|next| (protocol, next, first - 1)),
                );
                next = last.checked_add(1);
            }
            rest.ranges.extend(next.map(|next| (protocol, next, u16::MAX)));
        }
        rest
    }
}

impl fmt::Display for Ports {
    /// Writes `TCP/80, UDP/53-54`, `everything` or `everything but TCP/80`. Protocols without ports are allowed only together
    /// with all ports, so they change only as a part of everything.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.others {
            let rest = self.rest();
            return if rest.is_empty() {
                f.write_str("everything")
            } else {
                write!(f, "everything but {rest}")
            };
        }
        let texts = self.ranges.iter().map(|range| match range {
            (protocol, 1, u16::MAX) => protocol.to_string(),
            (protocol, first, last) if first == last => format!("{protocol}/{first}"),
            (protocol, first, last) => format!("{protocol}/{first}-{last}"),
        });
        f.write_str(&texts.collect::<Vec<_>>().join(", "))
    }
}

/// Pods that no policy can tell apart, with their policies before and after.
struct Class<'a> {
    pods: Vec<&'a Pod>,
    ends: [End<'a>; 2],
    /// Whether its policies or the labels of its namespace change.
    is_changed: bool,
}

/// Returns up to `limit` differences for the Pods of `before`, by source and destination.
pub fn differences<'a>(before: &'a Cluster, after: &Cluster, limit: usize) -> Vec<Difference<'a>> {
    let classes = classes(before, after);
    let changed: Vec<_> = classes.iter().filter(|class| class.is_changed).collect();
    let all: Vec<_> = classes.iter().collect();
    let pairs = classes.iter().flat_map(|from| {
        if from.is_changed { &all } else { &changed }.iter().map(move |to| (from, *to))
    });
    // A Pod can always reach itself.
    let pairs = pairs.filter(|(from, to)| from.pods.len() > 1 || !std::ptr::eq(*from, *to));
    pairs.flat_map(|(from, to)| compare(from, to)).take(limit).collect()
}

fn classes<'a>(before: &'a Cluster, after: &Cluster) -> Vec<Class<'a>> {
    let policies = || before.policies.values().chain(after.policies.values());
    let (mut keys, mut blocks) = (BTreeSet::new(), BTreeSet::new());
    let mut selectors: Vec<&Selector> = policies().map(|policy| &policy.subjects).collect();
    let rules = policies().flat_map(|policy| [&policy.ingress, &policy.egress]).flatten().flatten();
    for peer in rules.flat_map(|rule| &rule.peers) {
        match peer {
            Peer::Pods { pods, .. } => selectors.push(pods),
            Peer::Block(block) => drop(blocks.insert(block)),
        }
    }
    for selector in selectors {
        keys.extend(selector.labels.keys().chain(selector.expressions.iter().map(|it| &it.key)));
    }
    let mut alike = BTreeMap::<_, Vec<&Pod>>::new();
    for pod in before.all_pods().filter(|pod| pod.is_selectable()) {
        let labels: Vec<_> = pod.labels.iter().filter(|(key, _)| keys.contains(key)).collect();
        let ports: Vec<_> =
            pod.ports.iter().map(|port| (&port.name, port.protocol, port.number)).collect();
        let within = |address| {
            let blocks: Vec<_> = blocks.iter().filter(|block| block.contains(address)).collect();
            (Family::of(address), blocks)
        };
        let addresses: Vec<_> = pod.addresses.iter().copied().map(within).collect();
        alike.entry((&pod.namespace, labels, ports, addresses)).or_default().push(pod);
    }
    let class = |mut pods: Vec<&'a Pod>| {
        pods.sort_by_key(|pod| &pod.name);
        let pod = *pods.first()?;
        let ends = [before, after].map(|cluster| End::new(cluster, pod));
        let [old, new] = ends
            .each_ref()
            .map(|End { cluster, .. }| (&cluster.policies, cluster.namespaces.get(&pod.namespace)));
        Some(Class { is_changed: old != new, pods, ends })
    };
    let mut classes: Vec<_> = alike.into_values().filter_map(class).collect();
    classes.sort_by_key(|class| class.pods.first().map(|pod| (&pod.namespace, &pod.name)));
    classes
}

fn compare<'a>(from: &Class<'a>, to: &Class<'a>) -> Vec<Difference<'a>> {
    let has = |class: &Class<'_>, family| {
        class.ends[0].pod.addresses.iter().any(|address| Family::of(*address) == family)
    };
    let families = [Family::V4, Family::V6]
        .into_iter()
        .filter(|family| has(from, *family) && has(to, *family));
    let mut found: Vec<_> =
        families.map(|family| (Some(family), changes(from, to, family))).collect();
    found.dedup_by(|(_, one), (_, other)| one == other);
    if let [(family, _)] = found.as_mut_slice() {
        *family = None;
    }
    found.retain(|(_, changes)| !changes.iter().all(Ports::is_empty));
    let difference = |(family, [opened, closed]): (_, [Ports; 2])| {
        let (from, to) = (from.pods.clone(), to.pods.clone());
        Difference { from, to, family, opened, closed }
    };
    found.into_iter().map(difference).collect()
}

/// Returns the opened and the closed ports. Verdicts change only at ports that a rule names, so one port stands for
/// each range between them.
fn changes(from: &Class<'_>, to: &Class<'_>, family: Family) -> [Ports; 2] {
    let mut starts = BTreeSet::from(Protocol::ALL.map(|protocol| (protocol, 1)));
    let rules = rules(from, Direction::Egress).chain(rules(to, Direction::Ingress));
    for port in rules.flat_map(|rule| &rule.ports) {
        let ranges = match &port.port {
            PortMatch::Any => Vec::new(),
            PortMatch::Range(first, last) => vec![(*first, *last)],
            PortMatch::Named(name) => {
                to.ends[0].pod.numbers(name, port.protocol).map(|it| (it, it)).collect()
            }
        };
        let edges = ranges.into_iter().flat_map(|(first, last)| [Some(first), last.checked_add(1)]);
        starts.extend(edges.flatten().map(|start| (port.protocol, start)));
    }
    let verdicts =
        |traffic| [0, 1].map(|at| from.ends[at].to(&to.ends[at], family, traffic).is_allowed());
    let [was, is] = verdicts(Traffic::Portless);
    let [mut opened, mut closed] =
        [is && !was, was && !is].map(|others| Ports { ranges: Vec::new(), others });
    let mut starts = starts.into_iter().peekable();
    while let Some((protocol, first)) = starts.next() {
        let last =
            starts.peek().filter(|(of, _)| *of == protocol).map_or(u16::MAX, |(_, next)| next - 1);
        match verdicts(Traffic::Port(protocol, first)) {
            [false, true] => opened.push(protocol, first, last),
            [true, false] => closed.push(protocol, first, last),
            _ => {}
        }
    }
    [opened, closed]
}

fn rules<'a>(class: &'a Class<'_>, direction: Direction) -> impl Iterator<Item = &'a Rule> {
    let policies = class.ends.iter().flat_map(|end| end.cluster.policies.values());
    policies.filter_map(move |policy| policy.rules(direction)).flatten()
}

#[cfg(test)]
mod tests {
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

    fn lines(before: &[&str], after: &[&str]) -> Vec<String> {
        let line = |it: Difference<'_>| {
            format!(
                "{}*{} > {}*{} {:?} +{} -{}",
                it.from[0].name,
                it.from.len(),
                it.to[0].name,
                it.to.len(),
                it.family,
                it.opened,
                it.closed
            )
        };
        differences(&cluster(before), &cluster(after), 9).into_iter().map(line).collect()
    }

    #[test]
    fn changed_ports_are_listed_for_pods_that_are_alike() {
        let db = |ingress: &str| {
            format!("{{podSelector: {{matchLabels: {{app: db}}}}, ingress: [{ingress}]}}")
        };
        let sql = db("{ports: [{port: sql}]}");
        assert_eq!(lines(&[], &[&sql]), ["web-1*2 > db*1 None + -everything but TCP/5432"]);
        assert_eq!(lines(&[&sql], &[&sql]), [""; 0]);
        let others = db("{ports: [{port: 80, endPort: 90}, {port: 91}, {protocol: UDP}]}");
        assert_eq!(lines(&[&sql], &[&others]), ["web-1*2 > db*1 None +TCP/80-91, UDP -TCP/5432"]);
        let one = db("{from: [{ipBlock: {cidr: 10.0.0.3/32}}]}");
        assert_eq!(lines(&[&db("")], &[&one]), ["web-2*1 > db*1 Some(V4) +everything -"]);
        let mute = "{podSelector: {matchLabels: {app: web}}, policyTypes: [Egress]}";
        assert_eq!(
            lines(&[&sql], &[&sql, mute]),
            ["web-1*2 > db*1 None + -TCP/5432", "web-1*2 > web-1*2 None + -everything"]
        );
    }
}
