//! Names of Pods, and the DNS server that knows them.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The beginning of a label that gives a name to a Pod: the Pod with the label `dns.weft.internal/web` has the name
/// `web`. The value does not matter.
pub const NAME_LABEL: &str = "dns.weft.internal/";

/// The DNS server of a Pod's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsSettings {
    /// Its addresses, one for each address family of the Pod.
    pub servers: Vec<IpAddr>,
    /// The domains in which the Pod looks up short names: those of the mesh and of the Pod's
    /// namespace, and then those of the host.
    pub search: Vec<String>,
}

/// A name with one of its addresses, as `weft dns list --json` prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedAddress {
    /// The complete name, such as `web.weft.internal`.
    pub name: String,
    /// The address.
    pub address: IpAddr,
    /// Whether packets can be sent to the address now. Otherwise it is not in any answer.
    pub reachable: bool,
}

/// A request to change the names of a Pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRequest {
    /// The name below the domain, such as `web`.
    pub name: String,
    /// The address of a Pod on this node.
    pub address: IpAddr,
    /// Whether to remove the name.
    #[serde(default)]
    pub remove: bool,
}
