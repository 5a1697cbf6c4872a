//! The verdicts for all pairs of Pods on one port.

use std::collections::BTreeMap;

use crate::{
    Cluster, Connection, Decision, Direction, Endpoint, Family, Pod, PortSpec, Traffic, Verdict,
};

/// The verdicts for all pairs of Pods, in the order of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Matrix {
    cells: Vec<Vec<Cell>>,
    decided: Vec<Decided>,
}

/// Pairs of Pods for which the same policies decide in one direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// The direction.
    pub direction: Direction,
    /// The decision.
    pub decision: Decision,
    /// The indices of the sources.
    pub from: Vec<usize>,
    /// The indices of the destinations.
    pub to: Vec<usize>,
}

/// The verdict for two Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cell {
    /// Allowed.
    Allowed,
    /// Denied at the destination.
    Ingress,
    /// Denied at the source.
    Egress,
    /// Denied at both.
    Both,
    /// The destination has no port with the given name.
    NoSuchPort,
}

impl Cell {
    /// Returns the character for this verdict.
    pub const fn symbol(self) -> char {
        match self {
            Self::Allowed => '.',
            Self::Ingress => 'I',
            Self::Egress => 'E',
            Self::Both => 'X',
            Self::NoSuchPort => '?',
        }
    }
}

impl From<&Verdict> for Cell {
    fn from(verdict: &Verdict) -> Self {
        match (verdict.egress.allowed, verdict.ingress.allowed) {
            (true, true) => Self::Allowed,
            (true, false) => Self::Ingress,
            (false, true) => Self::Egress,
            (false, false) => Self::Both,
        }
    }
}

impl Matrix {
    /// Evaluates all pairs. A connection uses IPv4, unless one end has only IPv6 addresses.
    pub fn new(cluster: &Cluster, port: &PortSpec) -> Self {
        let ends: Vec<_> = cluster.all_pods().map(|pod| End::new(cluster, pod)).collect();
        let mut sources = BTreeMap::<_, Vec<usize>>::new();
        let row = |(from, source)| {
            let mut destinations = BTreeMap::<_, Vec<usize>>::new();
            let cell = |(to, destination)| {
                let Some(verdict) = verdict(source, destination, port) else {
                    return Cell::NoSuchPort;
                };
                let cell = Cell::from(&verdict);
                for it in
                    [(Direction::Egress, verdict.egress), (Direction::Ingress, verdict.ingress)]
                {
                    if !cluster.tiers.is_empty() && it.1.is_by_policy() {
                        destinations.entry(it).or_default().push(to);
                    }
                }
                cell
            };
            let cells = ends.iter().enumerate().map(cell).collect();
            destinations.into_iter().for_each(|key| sources.entry(key).or_default().push(from));
            cells
        };
        let cells = ends.iter().enumerate().map(row).collect();
        let decided =
            |(((direction, decision), to), from)| Decided { direction, decision, from, to };
        Self { cells, decided: sources.into_iter().map(decided).collect() }
    }

    /// Returns the policies that decide. They are named only where there are ClusterNetworkPolicies.
    pub fn decided(&self) -> &[Decided] {
        &self.decided
    }

    /// Returns the cells: one row for each source, with one cell for each destination.
    pub fn cells(&self) -> &[Vec<Cell>] {
        &self.cells
    }

    /// Returns the rows as texts with one character for each cell.
    pub fn rows(&self) -> Vec<String> {
        self.cells.iter().map(|row| row.iter().map(|cell| cell.symbol()).collect()).collect()
    }
}

/// A Pod with the policies that select it.
pub(crate) struct End<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) cluster: Cluster,
}

impl<'a> End<'a> {
    pub(crate) fn new(cluster: &Cluster, pod: &'a Pod) -> Self {
        Self { pod, cluster: cluster.seen_by(pod) }
    }

    /// Decides on a connection from this Pod to another.
    fn to(&self, other: &Self, family: Family, traffic: Traffic) -> Verdict {
        let connection =
            Connection::new(Endpoint::Pod(self.pod), Endpoint::Pod(other.pod), family, traffic);
        Verdict {
            egress: self.cluster.decide(Direction::Egress, &connection),
            ingress: other.cluster.decide(Direction::Ingress, &connection),
        }
    }
}

/// Returns the verdict for two Pods; `None` if the destination has no port of that name.
fn verdict(from: &End<'_>, to: &End<'_>, port: &PortSpec) -> Option<Verdict> {
    let (source, destination) = (from.pod, to.pod);
    let traffic = match port {
        PortSpec::Number(number, protocol) => Traffic::Port(*protocol, *number),
        PortSpec::Name(name, protocol) => {
            Traffic::Port(*protocol, destination.numbers(name, *protocol).next()?)
        }
    };
    let only_v6 = |pod: &Pod| {
        !pod.addresses.is_empty() && pod.addresses.iter().all(|address| address.is_ipv6())
    };
    let family = if only_v6(source) || only_v6(destination) { Family::V6 } else { Family::V4 };
    Some(from.to(to, family, traffic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    #[test]
    fn named_port_is_looked_up_at_each_destination() {
        let text = "
{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{ports: [{name: web, containerPort: 80}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b}, spec: {containers: [{ports: [{name: web, containerPort: 81}]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: c}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p}
spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}]}
";
        let mut cluster = Cluster::default();
        cluster.add(parse("test", text).unwrap().objects).unwrap();
        let rows = |port: &str| Matrix::new(&cluster, &port.parse().unwrap()).rows();
        assert_eq!(rows("web/tcp"), [".I?", ".I?", ".I?"]);
        assert_eq!(rows("web/udp"), ["???", "???", "???"]);
        assert_eq!(rows("80/tcp"), ["...", "...", "..."]);
    }

    #[test]
    fn family_is_common_to_both_pods_if_possible() {
        let text = "
{apiVersion: v1, kind: Pod, metadata: {name: a}, status: {podIPs: [{ip: 10.0.0.1}, {ip: 'fd00::1'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b}, status: {podIPs: [{ip: 'fd00::2'}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: c}, status: {podIP: 10.0.0.3}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p}
spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 'fd00::/8'}}]}]}
";
        let mut cluster = Cluster::default();
        cluster.add(parse("test", text).unwrap().objects).unwrap();
        assert_eq!(Matrix::new(&cluster, &"80".parse().unwrap()).rows(), ["I.I", "...", "III"]);
    }
}
