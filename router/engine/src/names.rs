//! The names of Pods and nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::dns::NAME_LABEL;
use weft_crypto::PeerName;
use weft_dns::{Decision, Member, Named, Names, Port, Query};
use weft_forwarding::Path;
use weft_gossip::ipam::RingRoute;
use weft_policy::{Isolation, Membership, Pod, Protocol};

use crate::{Engine, Presence, is_virtual};

/// The names of nodes, and the addresses that answers may contain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Directory {
    /// This node, those to which a path works, and those that may be restarting.
    pub nodes: BTreeMap<PeerName, Named>,
    /// The ranges whose owners are not alive: the last address and the owner's state, by the first address.
    absent: BTreeMap<IpAddr, (IpAddr, Presence)>,
    /// The queries that take an exit.
    pub exits: crate::ExitQueries,
}

impl Directory {
    /// Returns the state of the node with an address. Addresses outside the mesh have names only while they are reachable.
    pub fn presence(&self, address: IpAddr) -> Presence {
        let range =
            self.absent.range(..=address).next_back().filter(|(_, (end, _))| address <= *end);
        range.map_or(Presence::Alive, |(_, (_, presence))| *presence)
    }

    /// Answers a query with the addresses of living nodes. Without any, one whose node may only be restarting is better than none.
    pub fn decide<Id: Ord + Clone>(&self, names: &Names<Id>, query: Query<'_>) -> Decision {
        let among = |worst| names.decide(query, |it| self.presence(it) <= worst);
        let found = among(Presence::Alive);
        if found.is_empty() { among(Presence::Missing) } else { found }
    }
}

/// Returns the names of a Pod, or `None` if it has ended. They are its own, and those that it was given by labels.
pub fn pod_names(pod: &Pod) -> Option<Named> {
    let own = format!("{}.{}.pod", pod.name, pod.namespace);
    let given = pod.labels.keys().filter_map(|label| label.strip_prefix(NAME_LABEL));
    let given = given.filter_map(|name| weft_dns::given_name(name).ok());
    let port = |port: &weft_policy::NamedPort| Port {
        name: port.name.to_ascii_lowercase(),
        protocol: match port.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        },
        number: port.number,
    };
    (!pod.finished && !pod.host_network).then(|| Named {
        names: std::iter::once(own).chain(given).collect(),
        addresses: pod.addresses.clone(),
        ports: pod.ports.iter().map(port).collect(),
        member: (!pod.networks.is_empty()).then(|| member(pod).into()),
    })
}

/// Returns the place of a Pod in the networks of its container.
fn member(pod: &Pod) -> Member {
    // Docker searches the networks in this order.
    let mut networks = Vec::from_iter(&pod.networks);
    networks.sort_by_key(|it| (it.isolation == Isolation::Internal, &it.network));
    let network = |it: &Membership| weft_dns::Network {
        name: it.network.clone(),
        is_open: it.isolation == Isolation::Open,
        is_own: it.is_own,
    };
    Member {
        networks: networks.into_iter().map(network).collect(),
        name: pod.name.clone(),
        aliases: pod.aliases.clone(),
        is_unhealthy: pod.is_unhealthy,
    }
}

impl Engine {
    /// Returns the present directory. It changes only together with the [`crate::TablePlan`], or with
    /// [`crate::Mesh::members_generation`].
    pub fn directory(&self) -> Directory {
        let mesh = &self.mesh;
        // Without an address in the mesh, a peer's name resolves to the address of its link. An address that the peer
        // announces could be forged.
        let linked = mesh.links().filter(|(peer, _)| mesh.is_alive(*peer)).map(|(peer, link)| {
            let address = match mesh.paths().selected(peer) {
                Some((Path::Direct(pair), _)) => pair.remote,
                _ => link.address,
            };
            // The address of a peer that was found through a relay may be unknown.
            (peer, Vec::from_iter((!is_virtual(&address)).then(|| address.ip().to_canonical())))
        });
        let expected = mesh.expected_nodes().filter(|it| !mesh.node.host_addresses(*it).is_empty());
        let expected = expected.map(|node| (node, Vec::new()));
        let nodes = expected.chain(linked).chain([(self.name(), self.gateways())]);
        let range = |RingRoute { start, end, owner }| (start, (end, mesh.presence(owner)));
        let ranges = self.routes().into_iter().map(range);
        let borrowers = mesh.node.with_borrowed_nicknames();
        Directory {
            exits: self.networks.forwarding().queries.clone(),
            nodes: nodes
                .map(|(node, addresses)| (node, host(self, node, addresses, &borrowers)))
                .collect(),
            absent: ranges.filter(|(_, (_, presence))| *presence != Presence::Alive).collect(),
        }
    }
}

/// Returns the names of the reachable nodes that are no neighbours. More than half of a node's own neighbours, and at
/// least two, must see it at the same address, so no single node can claim an address.
pub fn distant_names(engine: &Engine) -> BTreeMap<PeerName, Named> {
    let topology = engine.mesh.node.topology();
    let distant = topology.reachable().filter(|node| topology.link(engine.name(), *node).is_none());
    let borrowers = engine.mesh.node.with_borrowed_nicknames();
    let named = distant.map(|node| {
        let mut seen: Vec<IpAddr> = topology.sightings(node).map(|address| address.ip()).collect();
        seen.sort_unstable();
        let agreed = seen.chunk_by(IpAddr::eq).filter(|same| same.len() > (seen.len() / 2).max(1));
        (node, host(engine, node, agreed.flatten().take(1).copied().collect(), &borrowers))
    });
    named.collect()
}

/// Returns the names of a node. Its addresses in the mesh take the place of `addresses`.
fn host(
    engine: &Engine,
    node: PeerName,
    addresses: Vec<IpAddr>,
    borrowers: &BTreeSet<PeerName>,
) -> Named {
    let in_mesh = engine.mesh.node.host_addresses(node);
    let addresses = if in_mesh.is_empty() || node == engine.name() { addresses } else { in_mesh };
    let short = &node.short();
    let nickname = engine.mesh.node.nickname(node).filter(|_| !borrowers.contains(&node));
    let names = [nickname.unwrap_or(short), short];
    let names = names.map(|name| format!("{name}.node")).into();
    Named { names, addresses, ..Named::default() }
}
