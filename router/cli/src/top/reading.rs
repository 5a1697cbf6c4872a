//! The data of one moment, and the tables that show what happened between two of them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use weft_api::nodes::{NodeState, NodeStatus};
use weft_api::path;
use weft_api::traffic::Traffic;
use weft_client::Client;

use super::super::render::table::{grouped, rate, table};
use super::super::render::{clean, is_unhealthy, node_label, node_row};
use super::super::{Failure, block_on};

/// The maximum number of nodes whose Pods and drops are shown.
const MAX_NODES: usize = 64;

/// The data of one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Reading {
    pub(super) nodes: Vec<NodeStatus>,
    /// The traffic of each node that answered, by its full name.
    pub(super) traffic: BTreeMap<String, Traffic>,
}

/// Asks this node's daemon, and through it all others.
pub(super) fn read(client: &Client) -> Result<Reading, Failure> {
    block_on(async {
        let nodes: Vec<NodeStatus> = client.get(path::NODES).await?;
        let names =
            nodes.iter().filter(|node| is_reachable(node)).filter_map(|node| node.peer.clone());
        let ask = |name: String| async {
            let traffic: Option<Traffic> = client.at(&name).get(path::TRAFFIC).await.ok();
            Some((name, traffic?))
        };
        let traffic = join_all(names.take(MAX_NODES).map(ask)).await;
        let traffic = traffic.into_iter().flatten().collect();
        Ok(Reading { nodes, traffic })
    })
}

/// A table of `weft top`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    Nodes,
    Pods,
    Drops,
}

impl View {
    pub(super) const ALL: [Self; 3] = [Self::Nodes, Self::Pods, Self::Drops];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Nodes => "Nodes",
            Self::Pods => "Pods",
            Self::Drops => "Drops",
        }
    }
}

/// A row of a table, with the number by which the rows are sorted. The highest comes first.
type Row<const N: usize> = (u64, [String; N]);

impl Reading {
    /// Returns a table, with the rates since an earlier reading.
    pub(super) fn table(&self, view: View, before: &Self) -> String {
        match view {
            View::Nodes => {
                let headings =
                    ["NODE", "STATE", "PATH", ">RTT", ">LOSS", ">SENT", ">RECEIVED", "DETAIL"];
                sorted_table(headings, self.node_rows(before))
            }
            View::Pods => {
                let headings = ["POD", "NODE", "ADDRESS", ">SENT", ">RECEIVED"];
                sorted_table(headings, self.pod_rows(before))
            }
            View::Drops => {
                let headings = ["NODE", ">PER SECOND", ">TOTAL", "REASON"];
                sorted_table(headings, self.drop_rows(before))
            }
        }
    }

    /// Returns this node's rates of sent and received bits a second.
    pub(super) fn own_rates(&self, before: &Self) -> [u64; 2] {
        let rates = self.rates_to_peers(before).into_values();
        rates.fold([0, 0], |[sent, received], [more, also]| [sent + more, received + also])
    }

    fn own(&self) -> Option<&String> {
        self.nodes.iter().find(|node| node.state == NodeState::Own)?.peer.as_ref()
    }

    /// Returns the traffic of a node in both readings.
    fn traffic_of<'a>(
        &'a self,
        name: &str,
        before: &'a Self,
    ) -> Option<(&'a Traffic, &'a Traffic)> {
        let now = self.traffic.get(name)?;
        Some((now, before.traffic.get(name).unwrap_or(now)))
    }

    fn rates_to_peers(&self, before: &Self) -> BTreeMap<String, [u64; 2]> {
        let traffic = self.own().and_then(|own| self.traffic_of(own, before));
        let Some((now, then)) = traffic else { return BTreeMap::new() };
        let rates = now.peers.iter().map(|peer| {
            let earlier = then.peers.iter().find(|earlier| earlier.peer == peer.peer);
            let earlier = earlier.map_or([peer.sent, peer.received], |it| [it.sent, it.received]);
            let rates = per_second([peer.sent, peer.received], earlier, now, then);
            (peer.peer.clone(), rates.map(|bytes| bytes * 8))
        });
        rates.collect()
    }

    fn node_rows(&self, before: &Self) -> Vec<Row<8>> {
        let rates = self.rates_to_peers(before);
        let rows = self.nodes.iter().map(|node| {
            let [title, state, path, rtt, .., detail] = node_row(node, &self.nodes, true);
            let known = node.peer.as_ref().and_then(|peer| rates.get(peer));
            let [sent, received] = known.map_or_else(Default::default, |it| it.map(rate));
            let loss = node.loss_percent.map(|loss| format!("{loss} %")).unwrap_or_default();
            // Nodes with problems come first.
            let total = known.map_or(0, |[sent, received]| sent + received);
            let order = if has_problem(node) { u64::MAX } else { total };
            (order, [title, state, path, rtt, loss, sent, received, detail])
        });
        rows.collect()
    }

    fn pod_rows(&self, before: &Self) -> Vec<Row<5>> {
        let mut rows = Vec::new();
        for (name, now, then) in self.each_node(before) {
            for pod in &now.pods {
                let earlier = then.pods.iter().find(|it| it.address == pod.address);
                let earlier = earlier.map_or([pod.sent, pod.received], |it| [it.sent, it.received]);
                let rates = per_second([pod.sent, pod.received], earlier, now, then);
                let [sent, received] = rates.map(|bytes| bytes * 8);
                let (title, address) = (clean(&pod.pod), clean(&pod.address));
                let row = [title, name.clone(), address, rate(sent), rate(received)];
                rows.push((sent + received, row));
            }
        }
        rows
    }

    fn drop_rows(&self, before: &Self) -> Vec<Row<4>> {
        let mut rows = Vec::new();
        for (name, now, then) in self.each_node(before) {
            for drop in now.drops.iter().filter(|it| !it.normal) {
                let earlier = then.drops.iter().find(|it| it.reason == drop.reason);
                let earlier = earlier.map_or(0, |it| it.packets);
                let [rate] = per_second([drop.packets], [earlier], now, then);
                let (total, meaning) = (grouped(drop.packets), clean(&drop.meaning));
                rows.push((rate, [name.clone(), grouped(rate), total, meaning]));
            }
        }
        rows
    }

    /// Returns the label and the traffic of each node that answered, and its traffic in the earlier reading.
    fn each_node<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (String, &'a Traffic, &'a Traffic)> {
        self.nodes.iter().filter_map(|node| {
            let (now, then) = self.traffic_of(node.peer.as_ref()?, before)?;
            Some((node_label(node), now, then))
        })
    }
}

/// Returns whether a node needs the operator's attention.
pub(super) fn has_problem(node: &NodeStatus) -> bool {
    !is_reachable(node) || is_unhealthy(node)
}

fn is_reachable(node: &NodeStatus) -> bool {
    matches!(node.state, NodeState::Own | NodeState::Reachable)
}

/// Returns how much counters grew in a second. A counter that starts again has a rate of 0.
fn per_second<const N: usize>(
    now: [u64; N],
    then: [u64; N],
    reading: &Traffic,
    earlier: &Traffic,
) -> [u64; N] {
    let millis = reading.time_ms.saturating_sub(earlier.time_ms).max(1);
    std::array::from_fn(|at| now[at].saturating_sub(then[at]).saturating_mul(1000) / millis)
}

fn sorted_table<const N: usize>(headings: [&'static str; N], mut rows: Vec<Row<N>>) -> String {
    rows.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    table(headings, rows.into_iter().map(|(_, row)| row))
}
