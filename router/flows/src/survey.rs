//! The reports of all nodes, joined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::diagnosis::few;
use weft_api::flows::{Coverage, EndKind, FlowList, RunningWorkload};
use weft_policy::{Cluster, Pod};

use crate::key::Other;
use crate::lines::{sum, undo_nat};
use crate::record::MAX_ROWS;
use crate::report::{Place, allows};
use crate::row::{Peer, Row};
use crate::workload::{Title, name_of};
use crate::{DAY, Namespaces, Report};

/// The maximum number of rows of all nodes.
const MAX_SURVEYED: usize = 200_000;

/// The maximum number of sentences about one node's gaps, and the maximum length of any text from it.
const MAX_GAPS: usize = 8;
const MAX_TEXT: usize = 512;

/// The seconds by which a node's record may be shorter than the others' without a remark.
const TOLERANCE: u32 = 600;

/// The flows of the mesh, as far as one node may see them.
#[derive(Debug, Default)]
pub struct Survey {
    /// The Pods and policies that this node knows, the ranges of the mesh, and this node's namespaces.
    pub(crate) cluster: Cluster,
    pub(crate) ranges: Vec<IpNet>,
    pub(crate) namespaces: Namespaces,
    pub(crate) rows: Vec<Row>,
    /// The seconds that each node covers.
    covers: Vec<(String, u32)>,
    silent: BTreeSet<String>,
    /// Whether a node has answered that it records nothing.
    lacks_record: bool,
    /// The ends of sentences about gaps, each with the nodes for which it holds.
    gaps: BTreeMap<String, BTreeSet<String>>,
}

impl Survey {
    /// Begins a survey by a node with these namespaces.
    pub fn new(cluster: Cluster, ranges: Vec<IpNet>, namespaces: Namespaces) -> Self {
        Self { cluster, ranges, namespaces, ..Self::default() }
    }

    /// Notes that a node did not answer.
    pub fn add_silent(&mut self, nickname: &str, why: &str) {
        self.silent.insert(nickname.to_owned());
        self.add_gap(nickname, format!("did not answer ({why})"));
    }

    fn add_gap(&mut self, nickname: &str, text: String) {
        self.gaps.entry(text).or_default().insert(nickname.to_owned());
    }

    /// Adds the report of a node. It is believed only about the Pods of its own namespaces.
    pub fn add(&mut self, node: &str, nickname: &str, namespaces: &Namespaces, report: Report) {
        let is_short = |text: &String| text.len() <= MAX_TEXT;
        self.covers.extend(report.covers.map(|seconds| (nickname.to_owned(), seconds.min(DAY))));
        self.lacks_record |= report.covers.is_none();
        let room = MAX_ROWS.min(MAX_SURVEYED - self.rows.len());
        let more = [
            (report.gaps.len() > MAX_GAPS, "has further gaps"),
            (
                report.rows.len() > room,
                "has more flows than fit here: shorten the period with --since",
            ),
        ];
        let more =
            more.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
        for text in report.gaps.into_iter().filter(is_short).take(MAX_GAPS).chain(more) {
            self.add_gap(nickname, text);
        }
        let workloads = report
            .workloads
            .into_iter()
            .filter(|one| is_short(&one.namespace) && is_short(&one.name));
        let workloads = BTreeMap::from_iter(workloads.map(|one| (one.id, Arc::new(one))));
        let [node, nickname] = [node, nickname].map(Arc::<str>::from);
        self.rows.extend(report.rows.into_iter().take(room).filter_map(|(key, count, age)| {
            let own =
                workloads.get(&key.own).filter(|own| allows(namespaces, &own.namespace))?.clone();
            let peer = match key.other {
                Other::Workload(id) => Peer::Workload(workloads.get(&id)?.clone()),
                Other::Addresses(block) => Peer::Addresses(
                    block.trunc(),
                    report.places.get(&block).filter(|place| is_short(&place.name))?.clone(),
                ),
            };
            // A listing also finds the flows of Pods that have ended.
            if let (0, Peer::Addresses(block, Place { kind: EndKind::Address, .. })) =
                (count, &peer)
                && self.ranges.iter().any(|range| range.contains(block))
            {
                return None;
            }
            let vouches_for_peer =
                matches!(&peer, Peer::Workload(peer) if allows(namespaces, &peer.namespace));
            // No sum of such counts overflows.
            Some(Row {
                key,
                node: node.clone(),
                nickname: nickname.clone(),
                own,
                peer,
                vouches_for_peer,
                count: count.min(1 << 40),
                is_partial: report.has_paused,
                age,
            })
        }));
    }

    pub(crate) fn coverage(&self) -> Coverage {
        let covers_s = self.covers.iter().map(|(_, seconds)| *seconds).max().unwrap_or_default();
        let mut gaps = self.gaps.clone();
        for (node, seconds) in
            self.covers.iter().filter(|(_, seconds)| seconds + TOLERANCE < covers_s)
        {
            gaps.entry(format!("has recorded only for {} min", seconds / 60))
                .or_default()
                .insert(node.clone());
        }
        let gaps = gaps.iter().map(|(text, nodes)| format!("{}: {text}", few(nodes))).collect();
        Coverage { covers_s, silent_nodes: self.silent.iter().cloned().collect(), gaps }
    }

    /// Returns the present Pods of each workload.
    pub(crate) fn running(&self) -> BTreeMap<Title<'_>, Vec<&Pod>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for pod in self.cluster.all_pods().filter(|pod| pod.is_selectable()) {
            all.entry((&*pod.namespace, name_of(pod))).or_default().push(pod);
        }
        all
    }

    /// Returns all flows.
    pub fn list(&self) -> FlowList {
        let visible = self
            .running()
            .into_iter()
            .filter(|((namespace, _), _)| allows(&self.namespaces, namespace));
        let workloads = visible.map(|((namespace, name), pods)| RunningWorkload {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            // A container has a Pod for each of its interfaces.
            pods: BTreeSet::from_iter(pods.iter().map(|pod| (&pod.node, &pod.name))).len(),
            names: pods.iter().map(|pod| pod.name.clone()).collect(),
            addresses: pods.iter().flat_map(|pod| &pod.addresses).copied().collect(),
        });
        let flows = sum(undo_nat(&self.rows, self.lacks_record || !self.silent.is_empty()));
        FlowList { flows, workloads: workloads.collect(), coverage: self.coverage() }
    }
}
