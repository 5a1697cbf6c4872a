//! The containers of Docker and Podman: what their runtime knows about them, and the addresses that they get back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The beginning of the container name of a reservation. Docker requests an address before it names the container.
/// The container's own attachment then replaces the reservation. Otherwise the reservation expires after a minute.
pub const RESERVED: &str = "weft:reserved:";

/// The label with the project of Compose, which is the container's namespace.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

/// The label of a container whose name is meant to exist on several hosts.
pub const REPLICA_LABEL: &str = "weft.internal/replica";

/// The entry of [`Profile::unmapped_labels`] for a container whose labels are unknown.
pub const ALL_LABELS: &str = "*";

/// The option of a network that says whether it is isolated.
pub const ISOLATE: &str = "isolate";

/// A runtime that has a network driver of Weft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runtime {
    /// Docker.
    Docker,
    /// Podman with netavark.
    Podman,
}

impl Runtime {
    /// Returns the runtime of an attachment's network.
    pub fn of(network: Option<&str>) -> Option<Self> {
        [Self::Docker, Self::Podman]
            .into_iter()
            .find(|it| network.is_some_and(|name| name.starts_with(it.prefix())))
    }

    /// Returns the name that attachments have for a network of this runtime. No network of CNI has a colon in its name.
    pub fn network(self, name: &str) -> String {
        format!("{}{name}", self.prefix())
    }

    /// Returns the runtime's own name for the network of an attachment.
    pub fn name_of(network: &str) -> Option<&str> {
        network.strip_prefix(Self::of(Some(network))?.prefix())
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Docker => "docker:",
            Self::Podman => "podman:",
        }
    }
}

/// A container as its runtime describes it. The daemon derives the Pod's namespace, labels and names from that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Description {
    /// The labels, in any syntax.
    pub labels: BTreeMap<String, String>,
    /// The container's further names on the network.
    pub aliases: Vec<String>,
    /// The names that count in its network, but not below the mesh's domain: its short ID and its host name.
    pub host_names: Vec<String>,
    /// The subnets that its network was given.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<IpNet>,
    /// Whether the runtime cannot tell the labels.
    pub lacks_labels: bool,
    /// Whether a [`ContainerState`] will tell when it is ready.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unready: bool,
}

/// The part of a container's description that changes while it runs, or that Docker tells only after the start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerState {
    /// Its name.
    pub name: String,
    /// Its further names on the network.
    pub aliases: Vec<String>,
    /// The names as in [`Description::host_names`].
    pub host_names: Vec<String>,
    /// Whether it fails its health check.
    pub unhealthy: bool,
    /// Whether it is starting, paused or stopping.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unready: bool,
}

/// The result of turning a container's description into a Pod, apart from its namespace and labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Profile {
    /// The names by which the members of its networks find it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Whether it fails its health check. Its names then lead to it only if they have no healthy Pod.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unhealthy: bool,
    /// Whether it is starting, paused or stopping, which has the same effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unready: bool,
    /// The subnets that its network was given.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<IpNet>,
    /// The keys of the labels that the Pod lacks, or has with an empty value, because no policy could name them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmapped_labels: Vec<String>,
    /// The names that DNS cannot have.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmapped_names: Vec<String>,
}

/// The separation of a network from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// All open networks are one, together with the Pods that have no network.
    Open,
    /// Only members reach and resolve its members.
    Isolated,
    /// Like `Isolated`, and it leads nowhere else.
    Internal,
}

/// A network of which a Pod is a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Its name, which means the same network on all hosts.
    pub name: String,
    /// Its isolation. In a request, `None` stands for the host's default. In an attachment, that default was open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
}

impl Membership {
    /// Returns the membership in a network of a runtime, from the value of its option [`ISOLATE`] and from `--internal`.
    ///
    /// # Errors
    /// A message: the value is invalid, or contradicts `--internal`.
    pub fn from_options(name: &str, isolate: Option<&str>, internal: bool) -> Result<Self, String> {
        let read = |text| {
            weft_input::switch(text)
                .map_err(|_| format!("the option {ISOLATE} must be true or false, not {text:?}"))
        };
        let isolation = match (isolate.map(read).transpose()?, internal) {
            (Some(false), true) => {
                return Err(format!(
                    "an internal network is always isolated: remove {ISOLATE}=false"
                ));
            }
            (_, true) => Some(Isolation::Internal),
            (isolate, false) => {
                isolate.map(|it| if it { Isolation::Isolated } else { Isolation::Open })
            }
        };
        Ok(Self { name: name.to_owned(), isolation })
    }

    /// Returns whether the network is open.
    pub fn is_open(&self) -> bool {
        matches!(self.isolation, None | Some(Isolation::Open))
    }
}

/// A free address that a Pod with this name gets back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptAddress {
    /// The address.
    pub address: IpAddr,
    /// The Pod's namespace.
    pub namespace: String,
    /// The Pod's name.
    pub pod: String,
    /// The network of its interface, if the runtime named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
}
