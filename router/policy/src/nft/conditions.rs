//! The conditions of a policy's rule as matches of nftables, and the sets that these use.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::compiler::{Compiler, FAMILIES, addresses, digit, hash, other_end, type_of};
use super::selections::Scope;
use super::{End, Key, Keys, Match, pod_number, prefixes};
use crate::{
    Direction, Family, IpBlock, MeshAddresses, NamedPort, Peer, Pod, PortMatch, Protocol, Rule,
    Selector,
};

/// The packets for which a chain decides.
#[derive(Debug, Clone, Copy)]
pub(super) enum Place<'a> {
    /// Those that the host forwards to or from a Pod.
    Forward(Direction),
    /// Those from a Pod to the host of this node.
    OwnNode(Option<&'a str>),
    /// Those that the host has translated to a Pod of any node.
    Sender,
}

impl Place<'_> {
    pub(super) const fn direction(self) -> Direction {
        match self {
            Self::Forward(direction) => direction,
            Self::OwnNode(_) => Direction::Egress,
            Self::Sender => Direction::Ingress,
        }
    }
}

/// The names of a rule's ports, each with its protocols.
type PortNames<'a> = BTreeMap<&'a str, BTreeSet<Protocol>>;

/// The Pods whose named ports a set contains.
enum Named<'a> {
    /// The Pods of this node.
    Local,
    /// All Pods.
    Everywhere,
    /// The Pods that a peer selects.
    Selected(Scope<'a>),
}

impl<'a> Compiler<'a> {
    /// Returns the conditions of a rule as alternatives. Each is a list of matches that must all hold.
    pub(super) fn conditions(
        &mut self,
        rule: &Rule,
        own: Option<&'a str>,
        place: Place<'_>,
    ) -> Vec<Vec<Match>> {
        let (fixed, named) = ports(rule, own.is_none());
        let whose = match place {
            Place::Forward(Direction::Ingress) => Named::Local,
            Place::Forward(Direction::Egress) | Place::Sender => Named::Everywhere,
            Place::OwnNode(node) => return self.own_node_conditions(rule, &fixed, node),
        };
        let direction = place.direction();
        let mut conditions = Vec::new();
        if rule.peers.is_empty() {
            conditions.extend(fixed.iter().map(|port| port.iter().cloned().collect()));
            for (name, protocol) in &named {
                for &keys in destinations(direction) {
                    conditions.push(vec![self.named(&whose, name, protocol, keys)]);
                }
            }
        }
        let other = other_end(direction);
        for peer in &rule.peers {
            let scope = match peer {
                Peer::Pods { namespaces, pods } => {
                    // With a selector of namespaces, the namespace of the policy does not matter, so
                    // that policies of all namespaces share the set.
                    let own = own.filter(|_| namespaces.is_none());
                    Some(Scope { own, namespaces: namespaces.as_ref(), pods })
                }
                Peer::Block(_) | Peer::Nodes(_) => None,
            };
            // In egress, the set of a named port contains the addresses already.
            let by_address = !fixed.is_empty() || direction == Direction::Ingress;
            for family in FAMILIES {
                let address = match peer {
                    Peer::Block(block) if Family::of(block.cidr.addr()) != family => continue,
                    Peer::Block(_) if by_address && own.is_none() => {
                        Some(self.blocks(rule, family))
                    }
                    Peer::Block(block) if by_address => Some(self.block(block, family)),
                    Peer::Pods { .. } if by_address => {
                        scope.map(|scope| self.pods_set(scope, family))
                    }
                    Peer::Nodes(nodes) if by_address => Some(self.nodes(nodes, family)),
                    Peer::Block(_) | Peer::Pods { .. } | Peer::Nodes(_) => None,
                };
                let address = address.map(|set| Match::Address(other, family, set));
                for port in &fixed {
                    conditions.push(address.iter().chain(port).cloned().collect());
                }
                for (name, protocol) in &named {
                    match (direction, scope) {
                        (Direction::Ingress, _) => {
                            for keys in [Keys::Addresses(family), Keys::Receivers] {
                                let port = self.named(&whose, name, protocol, keys);
                                conditions.push(address.iter().cloned().chain([port]).collect());
                            }
                        }
                        (Direction::Egress, Some(scope)) => {
                            let whose = Named::Selected(scope);
                            let keys = Keys::Addresses(family);
                            conditions.push(vec![self.named(&whose, name, protocol, keys)]);
                        }
                        // A block of addresses has no named ports.
                        (Direction::Egress, None) => {}
                    }
                }
            }
        }
        conditions
    }

    /// Returns the conditions of a rule for packets to the host of a node. `nodes` stands for all its addresses.
    fn own_node_conditions(
        &mut self,
        rule: &Rule,
        fixed: &[Option<Match>],
        node: Option<&str>,
    ) -> Vec<Vec<Match>> {
        let mut addresses = Vec::from_iter(rule.peers.is_empty().then_some(None));
        for peer in &rule.peers {
            match peer {
                Peer::Nodes(nodes) if self.cluster.tiers.selects_host(nodes, node) => {
                    addresses.push(None)
                }
                Peer::Block(block) => {
                    let family = Family::of(block.cidr.addr());
                    let set = self.blocks(rule, family);
                    addresses.push(Some(Match::Address(End::Destination, family, set)));
                }
                Peer::Nodes(_) | Peer::Pods { .. } => {}
            }
        }
        let both = |address: &Option<Match>, port| address.iter().chain(port).cloned().collect();
        addresses.iter().flat_map(|it| fixed.iter().map(move |port| both(it, port))).collect()
    }

    /// Returns the name of the set with the addresses of the hosts that a selector matches.
    fn nodes(&mut self, nodes: &Selector, family: Family) -> String {
        let name = format!("nodes{}_{}", digit(family), hash(nodes));
        if !self.ruleset.sets.contains_key(&name) {
            let all = self.cluster.tiers.addresses_of(nodes).filter(|it| Family::of(*it) == family);
            self.ruleset.add_set(&name, type_of(Keys::Addresses(family)), all.map(Key::Address));
        }
        name
    }

    /// Returns the name of the set with the addresses of all hosts in the mesh.
    pub(super) fn hosts_set(&mut self, mesh: &MeshAddresses, family: Family) -> String {
        let name = format!("hosts{}", digit(family));
        let hosts = mesh.hosts.iter().copied().filter(|it| Family::of(*it) == family);
        self.ruleset.add_set(&name, type_of(Keys::Addresses(family)), hosts.map(Key::Address));
        name
    }

    /// Returns the name of the set with the addresses of the Pods in a scope.
    pub(super) fn pods_set(&mut self, scope: Scope<'_>, family: Family) -> String {
        let name = format!("pods{}_{}", digit(family), hash(&scope));
        if !self.ruleset.sets.contains_key(&name) {
            let keys_of = |pod: &Pod| addresses(pod, family).map(Key::Address).collect();
            let keys = self.pods.keys(&name, scope, keys_of);
            self.ruleset.add_set(&name, type_of(Keys::Addresses(family)), keys);
        }
        name
    }

    /// Returns the name of the set with the addresses of a block.
    fn block(&mut self, block: &IpBlock, family: Family) -> String {
        let name = format!("block{}_{}", digit(family), hash(block));
        if !self.ruleset.sets.contains_key(&name) {
            let kind = format!("{}; flags interval", type_of(Keys::Addresses(family)));
            self.ruleset.add_set(&name, &kind, prefixes::of(block).into_iter().map(Key::Prefix));
        }
        name
    }

    /// Returns the name of the set with the addresses of all blocks of a rule.
    fn blocks(&mut self, rule: &Rule, family: Family) -> String {
        let blocks = rule.peers.iter().filter_map(|peer| match peer {
            Peer::Block(block) if Family::of(block.cidr.addr()) == family => Some(block),
            _ => None,
        });
        let all = IpNet::aggregate(&blocks.flat_map(prefixes::of).collect());
        let name = format!("block{}_{}", digit(family), hash(&all));
        let kind = format!("{}; flags interval", type_of(Keys::Addresses(family)));
        self.ruleset.add_set(&name, &kind, all.into_iter().map(Key::Prefix));
        name
    }

    /// Returns a match for the ports that have this name at some Pods.
    fn named(
        &mut self,
        whose: &Named<'_>,
        name: &str,
        protocols: &BTreeSet<Protocol>,
        keys: Keys,
    ) -> Match {
        let key = match whose {
            Named::Local => hash(&("local", name, protocols)),
            Named::Everywhere => hash(&("everywhere", name, protocols)),
            Named::Selected(scope) => hash(&(scope, name, protocols)),
        };
        let kind = match keys {
            Keys::Addresses(family) => digit(family),
            Keys::Receivers => 'r',
        };
        let set = format!("ports{kind}_{key}");
        if !self.ruleset.sets.contains_key(&set) {
            let ports_of = |pod: &Pod| {
                let named = |it: &&NamedPort| it.name == name && protocols.contains(&it.protocol);
                let ports = keys_of(pod, keys).flat_map(|key| {
                    pod.ports.iter().filter(named).map(move |it| {
                        Key::All(
                            [key.clone(), Key::Protocol(it.protocol), Key::Port(it.number)].into(),
                        )
                    })
                });
                ports.collect::<Vec<_>>()
            };
            let everywhere = Scope { own: None, namespaces: None, pods: &Selector::default() };
            let ports = match whose {
                Named::Local => self.pods.local.iter().copied().flat_map(ports_of).collect(),
                Named::Everywhere => self.pods.keys(&set, everywhere, ports_of),
                Named::Selected(scope) => self.pods.keys(&set, *scope, ports_of),
            };
            let kind = format!("{} . inet_proto . inet_service", type_of(keys));
            self.ruleset.add_set(&set, &kind, ports);
        }
        Match::NamedPort(keys, set)
    }
}

/// Returns the ports of a rule: the numbered ones as one match for each protocol (`None` means any port of any
/// protocol), and the named ones.
///
/// In a tier, each range is a match of its own. The kernel may miss the intervals of a new set, which would lift a `Deny`.
fn ports(rule: &Rule, is_in_tier: bool) -> (Vec<Option<Match>>, PortNames<'_>) {
    if rule.ports.is_empty() {
        return (vec![None], PortNames::new());
    }
    let mut fixed = Vec::new();
    let mut named = PortNames::new();
    for protocol in Protocol::ALL {
        let mut all = false;
        let mut ranges = Vec::new();
        for port in rule.ports.iter().filter(|port| port.protocol == protocol) {
            match &port.port {
                PortMatch::Any => all = true,
                PortMatch::Range(first, last) => ranges.push((*first, *last)),
                PortMatch::Named(name) => {
                    named.entry(name).or_default().insert(protocol);
                }
            }
        }
        if all {
            fixed.push(Some(Match::Protocol(protocol)));
            continue;
        }
        let (apart, together): (Vec<_>, Vec<_>) =
            merged(ranges).into_iter().partition(|(first, last)| is_in_tier && first != last);
        fixed.extend((!together.is_empty()).then_some(Some(Match::Ports(protocol, together))));
        fixed.extend(apart.into_iter().map(|range| Some(Match::Ports(protocol, vec![range]))));
    }
    (fixed, named)
}

/// Sorts the ranges and merges those that touch or overlap.
fn merged(mut ranges: Vec<(u16, u16)>) -> Vec<(u16, u16)> {
    ranges.sort_unstable();
    let mut merged: Vec<(u16, u16)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if u32::from(first) <= u32::from(*end) + 1 => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// Returns the keys of a Pod in a set with this kind of keys.
fn keys_of(pod: &Pod, keys: Keys) -> impl Iterator<Item = Key> + '_ {
    let (family, mac) = match keys {
        Keys::Addresses(family) => (Some(family), None),
        Keys::Receivers => (None, pod.mac),
    };
    let addresses = family.into_iter().flat_map(|family| addresses(pod, family));
    addresses.map(Key::Address).chain(mac.map(|mac| Key::Pod(pod_number(mac))))
}

/// Returns the keys by which a packet shows its destination. In egress, only the address is known.
const fn destinations(direction: Direction) -> &'static [Keys] {
    match direction {
        Direction::Ingress => {
            &[Keys::Addresses(Family::V4), Keys::Addresses(Family::V6), Keys::Receivers]
        }
        Direction::Egress => &[Keys::Addresses(Family::V4), Keys::Addresses(Family::V6)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_touch_or_overlap_are_merged() {
        assert_eq!(merged(vec![(80, 80), (1, 9), (10, 20)]), [(1, 20), (80, 80)]);
        assert_eq!(merged(vec![(1, 100), (5, 6), (101, 101)]), [(1, 101)]);
        assert_eq!(merged(vec![(1, 1), (3, 3)]), [(1, 1), (3, 3)]);
        assert_eq!(merged(vec![(65535, 65535), (1, 65535)]), [(1, 65535)]);
    }
}
