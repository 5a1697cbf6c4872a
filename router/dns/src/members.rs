//! The names that containers have within their networks, and the Pods that a client may learn of.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::names::{Named, Names, insert, is_label, remove};

/// The maximum length of a name without its last dot (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;

/// Returns whether a container can have this name in a network.
pub fn is_host_name(name: &str) -> bool {
    name.len() <= MAX_NAME && name.split('.').all(is_label)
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
    fn networks(&self) -> impl Iterator<Item = &Network> + Clone {
        self.member.iter().flat_map(|member| &member.networks)
    }

    fn own_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks().filter(|it| it.is_own)
    }

    fn has_address_in(&self, network: &Network) -> bool {
        self.own_networks().any(|it| it.name == network.name && it.is_open == network.is_open)
    }

    pub(crate) fn is_unhealthy(&self) -> bool {
        self.member.as_ref().is_some_and(|it| it.is_unhealthy)
    }
}

/// The hosts of each alias, in any network.
#[derive(Debug)]
pub(crate) struct Aliases<Id>(BTreeMap<String, Vec<Id>>);

impl<Id: Ord + Clone> Aliases<Id> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn add(&mut self, id: &Id, host: &Named) {
        let aliases = host.member.iter().flat_map(|it| &it.aliases);
        aliases.for_each(|alias| insert(&mut self.0, alias.clone(), id));
    }

    pub(crate) fn remove(&mut self, id: &Id, host: &Named) {
        let aliases = host.member.iter().flat_map(|it| &it.aliases);
        aliases.for_each(|alias| remove(&mut self.0, alias, id));
    }
}

/// The part of the mesh that a client sees.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Viewer<'a> {
    /// Its Pod, if that is on networks.
    pod: Option<&'a Named>,
    /// Whether it is the host of this server, which sees all.
    is_host: bool,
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

impl<Id: Ord + Clone> Names<Id> {
    pub(crate) fn viewer(&self, client: IpAddr, is_host: bool) -> Viewer<'_> {
        Viewer { pod: self.hosts_at(client).find(|it| it.member.is_some()), is_host }
    }

    /// Returns the Pods that a name in lower case stands for in the client's networks, and whether that network is open. The name
    /// is an alias, or an alias with the name of its network. As with Docker, the first network that has it counts.
    pub(crate) fn find_alias(&self, viewer: Viewer<'_>, name: &str) -> Option<(Vec<&Named>, bool)> {
        let networks = viewer.pod?.networks();
        let splits = name.rmatch_indices('.').map(|(at, _)| name.split_at(at));
        std::iter::once((name, "")).chain(splits).find_map(|(alias, rest)| {
            let ids = self.aliases.0.get(alias)?;
            let is_meant = |it: &&Network| {
                rest.strip_prefix('.').is_none_or(|name| name.eq_ignore_ascii_case(&it.name))
            };
            networks.clone().filter(is_meant).find_map(|network| {
                let hosts = ids.iter().filter_map(|id| self.host(id));
                let hosts: Vec<_> = hosts.filter(|it| it.has_address_in(network)).collect();
                (!hosts.is_empty()).then_some((hosts, network.is_open))
            })
        })
    }
}
