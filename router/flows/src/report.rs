//! The answer of one node to a question about flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_api::flows::{EndKind, addresses_text};

use crate::key::{Account, Key, Other};
use crate::{DAY, Omission, Record, Time, Workload, blocks};

/// The namespaces of a member; `None` stands for all.
pub type Namespaces = Option<BTreeSet<String>>;

pub(crate) fn allows(namespaces: &Namespaces, namespace: &str) -> bool {
    namespaces.as_ref().is_none_or(|allowed| allowed.contains(namespace))
}

/// The names that a node has for the addresses of others than Pods.
#[derive(Debug, Default)]
pub struct Places {
    /// The addresses of its own host.
    pub own: BTreeSet<IpAddr>,
    /// Those of its DNS server.
    pub resolvers: Vec<IpAddr>,
    /// The nickname of the node with each address.
    pub nodes: BTreeMap<IpAddr, String>,
    /// The announced networks.
    pub networks: Vec<IpNet>,
}

/// The name of some addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) kind: EndKind,
    pub(crate) name: String,
    /// Whether it is the host of the reporting node.
    pub(crate) is_own: bool,
    /// The addresses of that node's DNS server, if it is one of them.
    pub(crate) resolvers: [Option<IpAddr>; 2],
}

impl Places {
    fn of(&self, block: IpNet) -> Place {
        let node = self.nodes.get(&block.addr()).filter(|_| blocks::is_single(block));
        let around = self
            .networks
            .iter()
            .filter(|network| network.prefix_len() > 0 && network.contains(&block));
        let (kind, name) = match (node, around.max_by_key(|network| network.prefix_len())) {
            (Some(node), _) => (EndKind::Node, node.clone()),
            (None, Some(network)) => (EndKind::Network, network.to_string()),
            (None, None) => (EndKind::Address, addresses_text(block)),
        };
        let resolvers = [0, 1].map(|index| {
            self.resolvers
                .get(index)
                .copied()
                .filter(|_| node.is_some() && self.resolvers.contains(&block.addr()))
        });
        Place { kind, name, resolvers, is_own: node.is_some() && self.own.contains(&block.addr()) }
    }
}

/// A part of a node's record. It has ages instead of times, so the clocks of nodes need not agree.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The seconds that it covers; `None` if the node records nothing.
    pub(crate) covers: Option<u32>,
    /// Whether the node has not counted during a part of them.
    pub(crate) has_paused: bool,
    /// The keys, each with its count and age.
    pub(crate) rows: Vec<(Key, u64, u32)>,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) places: BTreeMap<IpNet, Place>,
    /// The ends of sentences that begin with the node's name.
    pub(crate) gaps: Vec<String>,
}

impl Report {
    /// Returns the report of a node that records nothing, for this reason.
    pub fn without_record(why: &str) -> Self {
        Self { gaps: vec![format!("records no flows: {why}")], ..Self::default() }
    }
}

impl Record {
    /// Returns the rows of the last seconds that have an end in one of these namespaces.
    pub fn report(
        &mut self,
        seconds: Option<u32>,
        namespaces: &Namespaces,
        places: &Places,
        now: Time,
    ) -> Report {
        self.expire(now);
        let start = seconds.map_or(0, |seconds| now.saturating_sub(seconds));
        let visible =
            |id| self.workloads.get(&id).filter(|workload| allows(namespaces, &workload.namespace));
        let mut report = Report {
            covers: Some(now.saturating_sub(start.max(self.began)).min(DAY)),
            ..Report::default()
        };
        let mut named = BTreeSet::new();
        for (key, tally) in self.shares.values().flatten() {
            if tally.last >= start && key.workloads().any(|id| visible(id).is_some()) {
                report.rows.push((key.clone(), tally.since(start), now.saturating_sub(tally.last)));
                named.extend(key.workloads());
                if let Other::Addresses(block) = key.other {
                    report.places.entry(block).or_insert_with(|| places.of(block));
                }
            }
        }
        report.workloads = named.iter().filter_map(|id| self.workloads.get(id).cloned()).collect();
        for ((why, account), tally) in
            self.omissions.iter().filter(|(_, tally)| tally.last >= start)
        {
            report.has_paused |= *why == Omission::Pause;
            let word = if matches!(account, Some(Account::To(_))) { "to" } else { "from" };
            let whose = account.and_then(|account| visible(account.workload()));
            let whose =
                whose.map(|Workload { namespace, name, .. }| format!(" {word} {namespace}/{name}"));
            report.gaps.push(describe(*why, tally.since(start).max(1), &whose.unwrap_or_default()));
        }
        report
    }
}

fn describe(why: Omission, count: u64, whose: &str) -> String {
    let full = "because there are too many different ones";
    match why {
        Omission::Pause if count < 120 => format!("has no record of {count} s before a restart"),
        Omission::Pause => format!("has no record of {} min before a restart", count.div_ceil(60)),
        Omission::Unreported => "may lack short connections, because they came too fast, or net.netfilter.nf_conntrack_events is 0".to_owned(),
        Omission::Answered => format!("left out up to {count} answered connections{whose}, {full}"),
        Omission::Failed => format!("left out up to {count} unanswered or denied connections{whose}, {full}"),
        Omission::Unjudged => format!("left out {count} connections{whose}, because they came too fast"),
        Omission::Unlogged => format!("lacks some denied connections{whose}, because the kernel did not log all"),
    }
}
