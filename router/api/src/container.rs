//! The containers of Docker and Podman: what their runtime knows about them, and the addresses that they get back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The beginning of the container name of a reservation. Docker requests an address before it names the container.
/// The container's own attachment then replaces the reservation. Otherwise the reservation expires after a minute.
pub const RESERVED: &str = "weft:reserved:";

/// The label with the project of Compose, which is the container's namespace.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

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
