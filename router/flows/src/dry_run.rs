//! Finds the recorded connections that other policies would deny.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::{IpAdd, IpNet};
use itertools::iproduct;
use weft_api::flows::{FlowList, Outcome};
use weft_policy::{Cluster, Connection, Endpoint, Family, Pod};

use crate::key::traffic_of;
use crate::lines::{Line, sum};
use crate::row::{Peer, Row};
use crate::workload::Title;
use crate::{Survey, Workload, blocks};

/// The maximum number of Pods that stand for an end.
const REPLICAS: usize = 4;

impl Survey {
    /// Returns the flows that the policies of `before` allow, and those of `after` deny.
    pub fn denied_by(&self, before: &Cluster, after: &Cluster) -> FlowList {
        // The networks of containers have let these connections pass, and do not change.
        let [before, after] =
            [before, after].map(|cluster| Cluster { mesh: None, ..cluster.clone() });
        let (running, edges) = (self.running(), self.edges([&before, &after]));
        let denial = |row: &Row| {
            let own = stand_ins(&running, &row.own, &row.node);
            let pods;
            let others: Vec<_> = match &row.peer {
                Peer::Workload(peer) => {
                    pods = stand_ins(&running, peer, "");
                    pods.iter().map(|pod| Endpoint::Pod(pod)).collect()
                }
                Peer::Addresses(block, place) if place.is_own => {
                    vec![Endpoint::OwnNode(block.addr())]
                }
                Peer::Addresses(block, _) => {
                    let inside = edges
                        .range(block.network()..=block.broadcast())
                        .copied()
                        .chain([block.network()]);
                    inside
                        .filter(|edge| blocks::covers(*block, (*edge).into(), &self.ranges))
                        .map(Endpoint::Address)
                        .collect()
                }
            };
            let family = if row.key.is_ipv6 { Family::V6 } else { Family::V4 };
            iproduct!(&own, others).find_map(|(own, other)| {
                let (from, to) = row.key.side.order(Endpoint::Pod(own), other);
                let connection = Connection::new(from, to, family, traffic_of(row.key.port));
                let denial = |cluster: &Cluster| {
                    let verdict = cluster.evaluate(&connection);
                    let egress =
                        cluster.dns_denial(own, &row.resolvers()).unwrap_or(verdict.egress);
                    [("egress", egress), ("ingress", verdict.ingress)]
                        .into_iter()
                        .find(|(_, decision)| !decision.allowed)
                };
                let (direction, why) = denial(&after)?;
                denial(&before).is_none().then(|| format!("{direction}: {why}"))
            })
        };
        let passed = self.rows.iter().filter(|row| row.key.outcome != Outcome::Denied);
        let flows = sum(passed.filter_map(|row| Some(Line::new(row, Some(denial(row)?)))));
        FlowList { flows, workloads: Vec::new(), coverage: self.coverage() }
    }

    /// Returns the addresses whose verdict may differ from that of the address before them.
    fn edges(&self, clusters: [&Cluster; 2]) -> BTreeSet<IpAddr> {
        let mut all = [&blocks::PRIVATE[..], &self.ranges].concat();
        for peer in clusters.into_iter().flat_map(Cluster::peers) {
            if let weft_policy::Peer::Block(block) = peer {
                all.extend(block.except.iter().chain([&block.cidr]));
            }
        }
        let next = |block: &IpNet| match block.broadcast() {
            IpAddr::V4(last) => IpAddr::from(last.saturating_add(1)),
            IpAddr::V6(last) => IpAddr::from(last.saturating_add(1)),
        };
        all.iter().flat_map(|block| [block.network(), next(block)]).collect()
    }
}

/// Returns some present Pods of a workload, preferably with its recorded labels and on this node. If all have ended, as those of
/// a job do, it returns one like them.
fn stand_ins<'a>(
    running: &BTreeMap<Title<'_>, Vec<&'a Pod>>,
    workload: &Workload,
    node: &str,
) -> Vec<Cow<'a, Pod>> {
    let Workload { namespace, name, labels, .. } = workload;
    let Some(pods) = running.get(&workload.title()) else {
        let (namespace, name, node) = (namespace.clone(), name.clone(), Some(node.to_owned()));
        return vec![Cow::Owned(Pod {
            namespace,
            name,
            node,
            labels: labels.clone().into(),
            ..Pod::default()
        })];
    };
    let fit = |pod: &Pod| {
        (
            labels.iter().all(|(key, value)| pod.labels.get(key) == Some(value)),
            pod.node.as_deref() == Some(node),
        )
    };
    let best = pods.iter().map(|pod| fit(pod)).max();
    pods.iter()
        .copied()
        .filter(|pod| Some(fit(pod)) == best)
        .take(REPLICAS)
        .map(Cow::Borrowed)
        .collect()
}
