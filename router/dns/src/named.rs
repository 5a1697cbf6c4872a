//! A Pod or a node with its names and networks, and the Pods that a client may learn of.

use std::net::IpAddr;

/// The maximum length of a label in bytes (RFC 1035, section 2.3.4).
const MAX_LABEL: usize = 63;

/// The maximum length of a name without its last dot (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;

/// Returns whether this can be one label of a name. Case does not matter.
pub(crate) fn is_label(label: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !label.is_empty() && label.len() <= MAX_LABEL && label.bytes().all(plain)
}

/// Checks a name that an operator gives to a Pod, and returns it in lower case.
///
/// # Errors
/// The reason, as text.
pub fn given_name(text: &str) -> Result<String, &'static str> {
    let name = text.to_ascii_lowercase();
    // A label of Kubernetes has the same limit.
    if name.len() > MAX_LABEL || !name.split('.').all(is_label) {
        return Err("must have at most 63 letters, digits, hyphens and dots, such as web");
    }
    match name.rsplit('.').next() {
        Some("pod" | "node") => {
            Err("must not end with pod or node, which contain the names of Pods and nodes")
        }
        _ => Ok(name),
    }
}

/// Returns whether a container can have this name in a network.
pub fn is_host_name(name: &str) -> bool {
    name.len() <= MAX_NAME && name.split('.').all(is_label)
}

/// A Pod or a node with its names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Named {
    /// The names below the domain. The first one is the answer to reverse queries. Invalid names are ignored.
    pub names: Vec<String>,
    /// The addresses.
    pub addresses: Vec<IpAddr>,
    /// The named ports.
    pub ports: Vec<Port>,
    /// The networks of its container, if it has any.
    pub member: Option<Box<Member>>,
}

/// A named port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The name.
    pub name: String,
    /// The protocol in lower case, such as `tcp`.
    pub protocol: &'static str,
    /// The number.
    pub number: u16,
}

/// A network of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Its name.
    pub name: String,
    /// Whether it is one with all other open networks.
    pub is_open: bool,
    /// Whether the Pod's addresses and aliases belong to it, and not those of another interface of the container.
    pub is_own: bool,
}

/// The place of a Pod in the networks of its container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Member {
    /// The networks, in the order in which they are searched.
    pub networks: Vec<Network>,
    /// The container's name.
    pub name: String,
    /// The names in its own networks, in lower case.
    pub aliases: Vec<String>,
    /// Whether it fails its health check, or is not ready.
    pub is_unhealthy: bool,
}

impl Named {
    pub(crate) fn networks(&self) -> impl Iterator<Item = &Network> + Clone {
        self.member.iter().flat_map(|member| &member.networks)
    }

    fn own_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks().filter(|it| it.is_own)
    }

    pub(crate) fn has_address_in(&self, network: &Network) -> bool {
        self.own_networks().any(|it| it.name == network.name && it.is_open == network.is_open)
    }

    pub(crate) fn is_unhealthy(&self) -> bool {
        self.member.as_ref().is_some_and(|it| it.is_unhealthy)
    }
}

/// The part of the mesh that a client sees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Viewer<'a> {
    /// Its Pod, if that is on networks.
    pub(crate) pod: Option<&'a Named>,
    /// Whether it is the host of this server, which sees all.
    pub(crate) is_host: bool,
}

impl Viewer<'_> {
    /// Returns whether it is on isolated networks alone.
    pub(crate) fn is_confined(self) -> bool {
        self.pod.is_some_and(|pod| pod.networks().all(|it| !it.is_open))
    }

    /// Returns whether it may learn the names and addresses of a Pod.
    pub(crate) fn sees(self, pod: &Named) -> bool {
        let is_open = pod.member.is_none() || pod.own_networks().any(|it| it.is_open);
        self.is_host || is_open && !self.is_confined() || self.common_network(pod).is_some()
    }

    /// Returns whether a Pod is an interface of the client's container.
    pub(crate) fn is(self, pod: &Named) -> bool {
        self.pod.is_some_and(|own| own.names.first() == pod.names.first())
    }

    fn common_network(&self, pod: &Named) -> Option<&Network> {
        self.pod?.networks().find(|network| pod.has_address_in(network))
    }

    /// Returns the name that Docker gives for the address of a Pod in one of the client's networks.
    pub(crate) fn name_of(self, pod: &Named) -> Option<String> {
        let name = format!("{}.{}", pod.member.as_ref()?.name, self.common_network(pod)?.name);
        is_host_name(&name).then_some(name)
    }
}
