//! The state of a cluster, as far as plans depend on it.

use std::collections::BTreeMap;
use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_config::Pairs;
use weft_config::overrides::Overrides;

use crate::ranges;
use crate::task::{Dirs, Facts, Network};

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Cluster {
    pub(crate) weft: Daemons,
    /// The nodes that the DaemonSet selects, and the names of the others.
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) unselected: Vec<String>,
    pub(crate) pods: Vec<Pod>,
    /// The keys of the ConfigMap `weft`, and those that earlier commands have replaced.
    pub(crate) declared: Pairs,
    pub(crate) overrides: Overrides,
    pub(crate) moving: Option<Move>,
    /// The range for Pods that kubeadm was given.
    pub(crate) pod_ranges: Vec<IpNet>,
    /// The ranges and the addresses of the Services.
    pub(crate) services: Vec<IpNet>,
    pub(crate) proxy: Option<Proxy>,
    /// The NetworkPolicies, each with the ranges in its `ipBlock`s.
    pub(crate) policies: Vec<(Name, Vec<IpNet>)>,
    pub(crate) old_daemons: Vec<(Network, Name)>,
}

impl Cluster {
    /// Returns the value that a setting has outside of a move.
    pub(crate) fn setting(&self, key: &str) -> String {
        self.overrides.value(&self.declared, key).to_owned()
    }

    /// Returns the overrides that give settings these values.
    pub(crate) fn overrides_for(&self, wanted: &[(&str, &str)]) -> Overrides {
        let mut overrides = self.overrides.clone();
        wanted.iter().for_each(|(key, value)| overrides.set(&self.declared, key, value));
        overrides
    }

    /// Returns the ranges with which any daemon has run.
    pub(crate) fn mesh_ranges(&self) -> Vec<IpNet> {
        let all = self.nodes.values().flat_map(|node| node.ranges.iter().copied());
        std::collections::BTreeSet::from_iter(all).into_iter().collect()
    }

    pub(crate) fn pods_in(&self, ranges: &[IpNet]) -> Vec<&Pod> {
        self.pods.iter().filter(|pod| pod.is_in(ranges)).collect()
    }

    pub(crate) fn facts(&self) -> impl Iterator<Item = (&String, &Facts)> {
        self.nodes.iter().map(|(name, node)| (name, &node.facts))
    }

    /// Returns the UDP port of the mesh, and the host and the port of `status-addr`.
    pub(crate) fn ports(&self) -> (u16, String, u16) {
        let status = self.setting("status-addr");
        let (host, port) = status.rsplit_once(':').unwrap_or(("127.0.0.1", ""));
        (
            self.setting("port").parse().unwrap_or(6783),
            host.to_owned(),
            port.parse().unwrap_or(6782),
        )
    }
}

/// The DaemonSet of Weft.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Daemons {
    pub(crate) uid: String,
    pub(crate) dirs: Dirs,
    pub(crate) secret: Name,
    /// Whether its Pods mount the overrides and the move.
    pub(crate) reads_overrides: bool,
    /// Whether a command keeps its Pods off all nodes.
    pub(crate) is_stopped: bool,
    /// The number of nodes on which it wants a Pod.
    pub(crate) desired: usize,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Node {
    /// Whether its kubelet does not answer. A node without a network is not Ready either, but answers.
    pub(crate) is_silent: bool,
    pub(crate) addresses: Vec<IpNet>,
    /// The ranges that its daemon has published.
    pub(crate) ranges: Vec<IpNet>,
    pub(crate) facts: Facts,
}

/// The ConfigMap of kube-proxy.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Proxy {
    pub(crate) ranges: Vec<IpNet>,
    /// Whether it recognises Pods in another way.
    pub(crate) has_other_mode: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Name {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// A Pod that has or will get an address.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Pod {
    pub(crate) name: Name,
    pub(crate) uid: String,
    pub(crate) node: String,
    pub(crate) owner: Owner,
    /// The UID of its controller, or else its own.
    pub(crate) group: String,
    pub(crate) addresses: Vec<IpNet>,
    pub(crate) health: Health,
    pub(crate) has_empty_dir: bool,
    /// Whether a disruption budget forbids its eviction now.
    pub(crate) is_protected: bool,
}

impl Pod {
    pub(crate) fn is_in(&self, ranges: &[IpNet]) -> bool {
        self.addresses.iter().any(|address| ranges::cover(ranges, address))
    }

    /// Returns whether another Pod takes its place when it is deleted.
    pub(crate) fn is_replaced(&self) -> bool {
        matches!(self.owner, Owner::Controller | Owner::Job)
    }
}

impl fmt::Display for Pod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Owner {
    #[default]
    Controller,
    Job,
    Kubelet,
    Nobody,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Health {
    #[default]
    Ready,
    Unready,
    Ending,
}

/// A move that has begun: the ConfigMap `weft-migration`, which release 0.4.0 has written too. [`weft_config::overrides`] reads it
/// for the daemons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) network: Network,
    pub(crate) old: String,
    /// The settings `ipalloc-range`, `port` and `status-addr` during the move, and before it.
    pub(crate) range: String,
    pub(crate) port: String,
    pub(crate) status: String,
    pub(crate) former_range: String,
    pub(crate) former_port: String,
    pub(crate) former_status: String,
    /// The former `clusterCIDR` in the ConfigMap of kube-proxy.
    pub(crate) proxy_range: String,
    #[serde(default)]
    pub(crate) phase: Phase,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// Both networks work, so the cluster can go either way.
    #[default]
    Beside,
    /// The old network is being removed, or is gone.
    Removal,
    Moved,
    /// Weft is being removed, or is gone.
    Undoing,
    Undone,
}
