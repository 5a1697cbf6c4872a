//! Hosts as the sources of connections. A host's packets to Pods come from its address in the mesh, but operators name it by
//! the addresses of its Node.

use std::net::IpAddr;
use std::sync::Arc;

use weft_policy::{NetworkPolicy, Peer};

/// The addresses of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostAddresses {
    /// The full name of its node.
    pub(crate) node: String,
    /// The addresses of its Node.
    pub(crate) outside: Vec<IpAddr>,
    /// Its addresses in the mesh.
    pub(crate) inside: Vec<IpAddr>,
}

impl HostAddresses {
    /// Returns whether an address is one of this host's.
    pub(crate) fn has(&self, address: IpAddr) -> bool {
        self.outside.contains(&address) || self.inside.contains(&address)
    }

    /// If `address` is one of this host's, returns the address of the same family from which the host reaches Pods.
    pub(crate) fn source_for(&self, address: IpAddr) -> Option<IpAddr> {
        let is_own = self.has(address);
        self.inside.iter().copied().find(|inside| is_own && inside.is_ipv4() == address.is_ipv4())
    }
}

/// Lets the blocks of a policy's ingress rules treat the inside addresses of hosts like the outside ones.
pub(super) fn add_aliases(policy: &mut Arc<NetworkPolicy>, hosts: &[HostAddresses]) {
    let mut peers = policy.ingress.iter().flatten().flat_map(|rule| &rule.peers);
    if !peers.any(|peer| matches!(peer, Peer::Block(_))) {
        return;
    }
    for peer in Arc::make_mut(policy).ingress.iter_mut().flatten().flat_map(|rule| &mut rule.peers)
    {
        let Peer::Block(block) = peer else { continue };
        for host in hosts {
            host.inside.iter().for_each(|alias| block.add_alias(*alias, &host.outside));
        }
    }
}
