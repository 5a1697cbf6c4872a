//! The work that a Pod does on a node, and its answer. Both are JSON.

use std::fmt;
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The places at which the Pod has the host's root and the volumes of the DaemonSet.
pub(crate) const HOST: &str = "/host";
pub(crate) const DATA_DIR: &str = "/var/lib/weft";
pub(crate) const VOLUMES: [(&str, &str); 4] = [
    ("state", DATA_DIR),
    ("run", "/run/weft"),
    ("cni-bin", "/opt/cni/bin"),
    ("cni-conf", "/etc/cni/net.d"),
];

/// A network from which a cluster can move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Network {
    Weave,
    Flannel,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Weave { "Weave Net" } else { "Flannel" })
    }
}

/// The directories for CNI on a host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dirs {
    pub(crate) conf: PathBuf,
    pub(crate) bin: PathBuf,
}

/// A task with the settings of Weft that it needs.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) task: Task,
    pub(crate) dirs: Dirs,
    pub(crate) bridge: String,
}

/// A task. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Returns [`Facts`], and changes nothing. The ports are those that Weft would like.
    Inspect {
        udp: u16,
        tcp: u16,
    },
    /// Checks that the daemon reaches these nodes.
    Reach(Vec<String>),
    /// Lets the runtime give new Pods to Weft, or to the old network again.
    Switch,
    Unswitch,
    /// Removes the old network, which had these ranges.
    RemoveOld(Network, Vec<IpNet>),
    /// Removes Weft with its state. It fails while a daemon runs.
    Wipe,
}

/// The result of [`Task::Inspect`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Facts {
    /// The first configuration of another network that the runtime has, and that network if it is a known one.
    pub(crate) other: Option<(PathBuf, Option<Network>)>,
    /// Whether that is the Flannel within k3s, which only k3s can turn off.
    pub(crate) is_embedded: bool,
    pub(crate) old_ranges: Vec<IpNet>,
    /// The destinations of the routes of other software.
    pub(crate) routes: Vec<IpNet>,
    /// The [`ports_from`] the desired ones that are in use.
    pub(crate) udp: Vec<u16>,
    pub(crate) tcp: Vec<u16>,
    /// The ranges by which the running kube-proxy recognises Pods, if it tells.
    pub(crate) proxy: Option<Vec<IpNet>>,
}

/// Returns a port, and those that Weft takes if it is in use.
pub(crate) fn ports_from(first: u16) -> impl Iterator<Item = u16> {
    (first..=u16::MAX).step_by(10).take(20)
}
