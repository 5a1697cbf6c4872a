//! Requesting addresses for a Pod. An attachment is one interface of one container, and its key is
//! (container, ifname).

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::container::{ContainerState, Description, Membership, Profile, RESERVED, Runtime};
use crate::dns::DnsSettings;
use crate::publish::PublishedPort;

/// The container name under which the daemon keeps the host's own addresses; the interface is the
/// bridge. No runtime uses this name, because container IDs contain no colon.
pub const EXPOSED: &str = "weft:expose";

/// Settings for a Pod's traffic to destinations outside the mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outbound {
    /// Whether this traffic gets the host's address as its source.
    pub masquerade: bool,
    /// Addresses of Pods that are never masqueraded.
    pub exempt: Vec<IpNet>,
}

/// A named port of a Pod, as NetworkPolicy refers to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    /// The name. A Pod can use it once per protocol.
    pub name: String,
    /// The port number.
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
}

/// A request for the addresses of one interface. Repeating it returns the same addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachRequest {
    /// The container's ID, or for `weft attach` the path of the network namespace.
    pub container: String,
    /// The name of the interface inside the Pod.
    pub ifname: String,
    /// The Kubernetes namespace, if there is one.
    pub namespace: Option<String>,
    /// The Pod's name, if there is one.
    pub pod: Option<String>,
    /// The Pod's `metadata.uid`, if the runtime provides it. It distinguishes Pods that had the
    /// same name one after the other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The Pod's labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The Pod's named ports.
    #[serde(default)]
    pub ports: Vec<NamedPort>,
    /// The requested addresses. If empty, the daemon chooses one from each range.
    #[serde(default)]
    pub ips: Vec<IpNet>,
    /// The subnets that the addresses must come from, at most one for each range.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subnets: Vec<IpNet>,
    /// The subnets of other networks. Their addresses are chosen only if the node has no other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<IpNet>,
    /// The MAC address of an existing interface that other software created. Otherwise the MAC
    /// address is derived from the IP address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// The network of the interface, if the runtime names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Whether another CNI plugin creates the interface, and Weft only assigns its addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    /// The hairpin mode of the Pod's port, if the interface is Weft's veth. The daemon then restores the port when other
    /// software changes it, and releases the addresses when the veth is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hairpin: Option<bool>,
    /// Requests gateways to destinations outside the mesh. If the host has no addresses of its own,
    /// it gets them first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbound: Option<Outbound>,
    /// Whether the Pod uses the DNS server of its node. If the host has no addresses of its own, it gets
    /// them first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dns: bool,
    /// The ports of the host that lead to the Pod. They need [`Self::outbound`], for the replies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPort>,
    /// The prefixes outside the mesh that the Pod may use besides its addresses. The mesh routes them to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_addresses: Vec<IpNet>,
    /// The labels and aliases of a container of Docker or Podman.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<Description>,
    /// The networks of which the interface makes its container a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<Membership>,
    /// The daemon derives this from the description.
    #[serde(skip)]
    pub profile: Profile,
}

impl AttachRequest {
    /// Checks that the daemon has isolated the Pod as requested.
    ///
    /// # Errors
    /// A message: the daemon is of a release without networks.
    pub fn check_isolated(&self, attachment: &Attachment) -> Result<(), String> {
        match self.networks.iter().find(|it| !it.is_open() && !attachment.networks.contains(it)) {
            Some(Membership { name, .. }) => Err(format!(
                "the daemon is too old to isolate the network {name}: run `systemctl restart weft`"
            )),
            None => Ok(()),
        }
    }
}

/// A change of a connected Pod, on its node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRequest {
    /// The Pod, by its name or address, or by the name of its interface as `:NAME`.
    pub pod: String,
    /// The labels to set, or without a value to remove.
    #[serde(default)]
    pub labels: BTreeMap<String, Option<String>>,
    /// The aliases to add, as in [`Description`].
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The ports that replace the published ones.
    pub published: Option<Vec<PublishedPort>>,
    /// The present names and health of its container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<ContainerState>,
}

/// An interface with its addresses, as `weft ps --json` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The container's ID, or for `weft attach` the path of the network namespace.
    pub container: String,
    /// The name of the interface inside the Pod.
    pub ifname: String,
    /// The Kubernetes namespace, if there is one.
    pub namespace: Option<String>,
    /// The Pod's name, if there is one.
    pub pod: Option<String>,
    /// The Pod's `metadata.uid`, if the runtime provided it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// The Pod's labels.
    pub labels: BTreeMap<String, String>,
    /// The Pod's named ports.
    #[serde(default)]
    pub ports: Vec<NamedPort>,
    /// The interface's MAC address. It is derived from the first IP address, for example
    /// `0a:58:0a:20:00:01`, unless other software created the interface. For [`EXPOSED`] it is the
    /// bridge's own.
    pub mac: String,
    /// The addresses, each with the prefix length of its range.
    pub ips: Vec<IpNet>,
    /// The network of the interface, if the runtime named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Whether another CNI plugin creates the interface, and Weft only assigns its addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
    /// The hairpin mode of the Pod's port, if the interface is Weft's veth. The daemon then restores the port when other
    /// software changes it, and releases the addresses when the veth is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hairpin: Option<bool>,
    /// The host's addresses that serve as the Pod's default gateways, one for each address family
    /// of the Pod. Empty if the Pod did not ask for gateways.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<IpAddr>,
    /// The addresses that are masqueraded outside the mesh.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub masqueraded: Vec<IpAddr>,
    /// The ports of the host that lead to the Pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<PublishedPort>,
    /// The prefixes outside the mesh that the Pod may use besides its addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_addresses: Vec<IpNet>,
    /// The networks of which the interface makes its container a member. Use [`Self::memberships`] to read them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<Membership>,
    /// The aliases and the health of its container.
    #[serde(flatten)]
    pub profile: Profile,
    /// The reason that the interface was disconnected: its addresses were revoked. It can only be
    /// detached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fenced: Option<String>,
    /// The rules for the interface's port, or the policies that isolate it, that are missing in the
    /// kernel. Checked only if the query names the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unprotected: Option<String>,
    /// Only for [`EXPOSED`]: whether an operator has exposed the host, as opposed to Pods needing its
    /// address. Weft 0.1.0 did not record this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposed: Option<bool>,
}

impl Attachment {
    /// Returns the Pod's namespace, which is `default` if none was given.
    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// Returns the name by which commands know the Pod: `NAMESPACE/NAME`. A Pod without a name has that of its container.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace(), self.pod.as_ref().unwrap_or(&self.container))
    }

    /// Returns its networks. Containers that 0.3.0 has attached have only the name of theirs, which is open.
    pub fn memberships(&self) -> impl Iterator<Item = Membership> {
        let former = self.network.as_deref().filter(|_| self.networks.is_empty());
        let former = former.and_then(Runtime::name_of);
        let former = former.map(|name| Membership { name: name.to_owned(), isolation: None });
        self.networks.iter().cloned().chain(former)
    }

    /// Returns whether this is only a reservation of addresses ([`RESERVED`]).
    pub fn is_reservation(&self) -> bool {
        self.container.starts_with(RESERVED)
    }
}

/// The information that is needed to create the interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachReply {
    /// The attachment, as `weft ps` shows it.
    pub attachment: Attachment,
    /// The bridge for the veth's host end.
    pub bridge: String,
    /// The MTU of the overlay, in bytes of the IP packet.
    pub mtu: u32,
    /// The DNS server of this node, if the Pod can use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsSettings>,
}

/// A filter for attachments. Absent fields match everything, so without `ifname` all interfaces of
/// a container match.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachmentQuery {
    /// The container's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// The name of the interface inside the Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ifname: Option<String>,
    /// The network, as recorded in the attachment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
}

impl AttachmentQuery {
    /// Returns the query for one interface of a container.
    pub fn of(container: &str, ifname: &str) -> Self {
        Self { container: Some(container.into()), ifname: Some(ifname.into()), network: None }
    }
}

/// The result of a detach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetachReply {
    /// The removed attachments; empty if none matched.
    pub detached: Vec<Attachment>,
}
