//! The table of policies, `inet weft_policy`. docs/dev/policy.md describes its chains, sets and maps.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::selections::{Scope, Selections, Update};
use super::{
    Action, BASE, End, Key, Keys, Line, Match, POLICIES, Ruleset, Value, networks, pod_number,
    prefixes,
};
use crate::{
    Cluster, Direction, Family, IpBlock, Peer, Pod, PolicyRef, PortMatch, Protocol, Rule, Selector,
    Tier, TierAction,
};

/// Both address families.
pub(super) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
/// The map from receivers of broadcast and multicast packets to the classes of their ingress.
const RECEIVERS: &str = "receivers";
/// The longest comment of a rule. The kernel stores 128 bytes with the terminating zero.
const COMMENT_MAX: usize = 127;
/// The length of a hash in a name: 128 bits, so that no one can construct two selectors with the same name.
const HASH_DIGITS: usize = 32;
/// The reason for dropping TCP segments outside of tracked connections.
pub(super) const UNTRACKED: &str = "untracked";

impl Ruleset {
    /// Compiles the ruleset of a node with the bridge `bridge`. `is_local` returns whether a Pod runs on that node.
    pub fn compile(cluster: &Cluster, bridge: &str, is_local: impl Fn(&Pod) -> bool) -> Self {
        Self::recompile(&mut Selections::default(), cluster, bridge, is_local)
    }

    /// Like [`Self::compile`], but matches only the groups of Pods that changed since the last call with `selections`.
    pub fn recompile(
        selections: &mut Selections,
        cluster: &Cluster,
        bridge: &str,
        is_local: impl Fn(&Pod) -> bool,
    ) -> Self {
        let mut before = std::mem::take(selections);
        let mut compiler = Compiler {
            cluster,
            pods: Update::new(&mut before, cluster, is_local),
            ruleset: Self::new(&POLICIES),
        };
        compiler.base(bridge);
        for direction in [Direction::Egress, Direction::Ingress] {
            compiler.members(direction);
        }
        cluster.mesh.iter().for_each(|mesh| compiler.networks(mesh));
        *selections = compiler.pods.next;
        compiler.ruleset
    }

    /// Answers TCP segments outside of tracked connections with a reset, so that their sender does not wait in vain.
    #[must_use]
    pub fn with_resets(mut self) -> Self {
        let reset = Line::from("meta l4proto 6 reject with tcp reset".to_owned());
        self.chain(&format!("drop_{UNTRACKED}")).insert(0, reset);
        self
    }
}

pub(super) struct Compiler<'a> {
    cluster: &'a Cluster,
    pub(super) pods: Update<'a>,
    pub(super) ruleset: Ruleset,
}

/// The policies that apply to a Pod in one direction. Pods with equal classes share a chain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Class(Vec<(Tier, PolicyRef)>);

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
    fn base(&mut self, bridge: &str) {
        let line = |matches, action, comment: &str| Line {
            comment: comment.to_owned(),
            ..Line::new(matches, action)
        };
        let elsewhere = vec![Match::NotFrom(bridge.to_owned()), Match::NotTo(bridge.to_owned())];
        let mut lines = vec![
            line(Vec::new(), Action::LookupReceiver(RECEIVERS.to_owned()), ""),
            line(vec![Match::Established], Action::Accept, "established"),
            line(elsewhere, Action::Accept, "not a Pod's"),
            line(vec![Match::RelatedError], Action::Accept, "ICMP errors"),
            line(vec![Match::NeighbourDiscovery], Action::Accept, "neighbour discovery"),
            line(vec![Match::Igmp], Action::Accept, "IGMP"),
        ];
        self.ruleset.add_set(RECEIVERS, &format!("{} : verdict", type_of(Keys::Receivers)), []);
        for family in FAMILIES {
            // A connection that was cut must not be resumed from its other end.
            for end in [End::Source, End::Destination] {
                let matches =
                    vec![Match::Untracked, Match::Address(end, family, isolated_name(family))];
                let action = Action::Drop(UNTRACKED);
                let line = line(matches, action, "TCP without a tracked connection");
                lines.push(Line { counted: true, ..line });
            }
            self.ruleset.add_set(&isolated_name(family), type_of(Keys::Addresses(family)), []);
        }
        if self.cluster.mesh.is_some() {
            lines.insert(
                0,
                line(Vec::new(), Action::LookupReceiver(networks::RECEIVERS.into()), ""),
            );
            lines.extend(networks::lookups());
        }
        for direction in [Direction::Egress, Direction::Ingress] {
            for family in FAMILIES {
                let map = map_name(direction, family);
                let kind = format!("{} : verdict", type_of(Keys::Addresses(family)));
                self.ruleset.add_set(&map, &kind, []);
                let action = Action::Lookup(own_end(direction), family, map);
                lines.push(line(Vec::new(), action, ""));
            }
        }
        self.ruleset.chains.insert(BASE.to_owned(), lines);
        for reason in [Direction::Ingress.as_str(), Direction::Egress.as_str(), UNTRACKED] {
            self.ruleset.chains.insert(format!("drop_{reason}"), vec!["drop".to_owned().into()]);
        }
    }

    /// Adds the node's Pods to the maps of a direction, and creates the chains that these lead to.
    fn members(&mut self, direction: Direction) {
        let mut chains = BTreeMap::new();
        for pod in self.pods.local.clone() {
            let class = self.class(direction, pod);
            if class.0.is_empty() {
                continue;
            }
            let chain =
                chains.entry(class).or_insert_with_key(|it| self.chain(direction, it)).clone();
            let (ruleset, jump) = (&mut self.ruleset, Some(Value::Jump(chain)));
            if let Some(mac) = pod.mac.filter(|_| direction == Direction::Ingress) {
                ruleset.insert(RECEIVERS, Key::Pod(pod_number(mac)), jump.clone());
            }
            for address in pod.all_addresses() {
                let family = Family::of(address);
                ruleset.insert(&map_name(direction, family), Key::Address(address), jump.clone());
                ruleset.insert(&isolated_name(family), Key::Address(address), None);
            }
        }
    }

    fn class(&self, direction: Direction, pod: &Pod) -> Class {
        let mut class = self.tier_class(Tier::Admin, direction, pod);
        let isolating = self.cluster.isolating(pod, direction);
        let isolating: Vec<_> = isolating.map(|policy| (Tier::Namespace, policy.into())).collect();
        // The baseline applies only if no NetworkPolicy isolates the Pod.
        if isolating.is_empty() {
            class.extend(self.tier_class(Tier::Baseline, direction, pod));
        }
        class.extend(isolating);
        Class(class)
    }

    /// Returns the policies of a tier that have rules for the Pod, in the order of evaluation.
    fn tier_class(&self, tier: Tier, direction: Direction, pod: &Pod) -> Vec<(Tier, PolicyRef)> {
        let mut policies = self.cluster.selecting(tier, pod);
        policies.retain(|policy| !policy.rules(direction).is_empty());
        policies.into_iter().map(|policy| (tier, policy.into())).collect()
    }

    /// Creates the chain of a class and returns its name.
    fn chain(&mut self, direction: Direction, class: &Class) -> String {
        let prefix = match direction {
            Direction::Ingress => "in",
            Direction::Egress => "out",
        };
        let name = format!("{prefix}_{}", hash(class));
        let after_pass = format!("{name}_pass");
        let mut admin = Vec::new();
        let mut rest = Vec::new();
        let mut isolating = Vec::new();
        for (tier, policy) in &class.0 {
            match tier {
                Tier::Admin => self.tier_lines(*tier, policy, direction, &after_pass, &mut admin),
                Tier::Baseline => self.tier_lines(*tier, policy, direction, "", &mut rest),
                Tier::Namespace => {
                    let namespace = policy.namespace.as_deref().unwrap_or_default();
                    isolating.push(format!("{namespace}/{}", policy.name));
                    self.policy_lines(policy, direction, &mut rest);
                }
            }
        }
        if !isolating.is_empty() {
            rest.push(Line {
                counted: true,
                comment: comment("isolated", direction, None),
                policies: isolating,
                ..Line::new(Vec::new(), Action::Drop(direction.as_str()))
            });
        }
        let passes = |line: &Line| line.action == Action::Goto(after_pass.clone());
        if admin.iter().any(passes) {
            admin.push(Line::new(Vec::new(), Action::Goto(after_pass.clone())));
            self.ruleset.chains.insert(after_pass, rest);
        } else {
            admin.append(&mut rest);
        }
        self.ruleset.chains.insert(name.clone(), admin);
        name
    }

    fn policy_lines(&mut self, policy: &PolicyRef, direction: Direction, lines: &mut Vec<Line>) {
        let cluster = self.cluster;
        let key = (policy.namespace.clone().unwrap_or_default(), policy.name.clone());
        let Some(policy) = cluster.policies.get(&key) else { return };
        let name = format!("{}/{}", policy.namespace, policy.name);
        for (index, rule) in policy.rules(direction).unwrap_or_default().iter().enumerate() {
            if !rule.usable {
                continue;
            }
            let comment = comment(&name, direction, Some(index));
            for matches in self.conditions(rule, Some(&policy.namespace), direction) {
                // The same line of an earlier policy makes this one unreachable.
                if lines.iter().all(|line| line.matches != matches) {
                    lines.push(Line {
                        counted: true,
                        comment: comment.clone(),
                        policies: vec![name.clone()],
                        ..Line::new(matches, Action::Return)
                    });
                }
            }
        }
    }

    fn tier_lines(
        &mut self,
        tier: Tier,
        policy: &PolicyRef,
        direction: Direction,
        after_pass: &str,
        lines: &mut Vec<Line>,
    ) {
        let known = self.cluster.tier(tier).iter().find(|known| known.name == policy.name);
        let Some(policy) = known else { return };
        for (index, rule) in policy.rules(direction).iter().enumerate() {
            let action = match rule.action {
                TierAction::Accept => Action::Return,
                TierAction::Deny => Action::Drop(direction.as_str()),
                TierAction::Pass if tier == Tier::Baseline => Action::Return,
                TierAction::Pass => Action::Goto(after_pass.to_owned()),
            };
            let conditions = if rule.matching.usable {
                self.conditions(&rule.matching, None, direction)
            } else if rule.action == TierAction::Deny {
                vec![Vec::new()]
            } else {
                continue;
            };
            let comment = comment(&policy.name, direction, Some(index));
            lines.extend(conditions.into_iter().map(|matches| Line {
                counted: true,
                comment: comment.clone(),
                ..Line::new(matches, action.clone())
            }));
        }
    }

    /// Returns the conditions of a rule as alternatives. Each is a list of matches that must all hold.
    fn conditions(
        &mut self,
        rule: &'a Rule,
        own: Option<&'a str>,
        direction: Direction,
    ) -> Vec<Vec<Match>> {
        let (fixed, named) = ports(rule);
        let mut conditions = Vec::new();
        if rule.peers.is_empty() {
            conditions.extend(fixed.iter().map(|port| port.iter().cloned().collect()));
            for &(name, protocol) in &named {
                let whose = match direction {
                    Direction::Ingress => Named::Local,
                    Direction::Egress => Named::Everywhere,
                };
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
                Peer::Block(_) => None,
            };
            // In egress, the set of a named port contains the addresses already.
            let by_address = !fixed.is_empty() || direction == Direction::Ingress;
            for family in FAMILIES {
                let address = match peer {
                    Peer::Block(block) if Family::of(block.cidr.addr()) != family => continue,
                    Peer::Block(block) if by_address => Some(self.block(block, family)),
                    Peer::Pods { .. } if by_address => scope.map(|scope| self.pods(scope, family)),
                    Peer::Block(_) | Peer::Pods { .. } => None,
                };
                let address = address.map(|set| Match::Address(other, family, set));
                for port in &fixed {
                    conditions.push(address.iter().chain(port).cloned().collect());
                }
                for &(name, protocol) in &named {
                    match (direction, scope) {
                        (Direction::Ingress, _) => {
                            for keys in [Keys::Addresses(family), Keys::Receivers] {
                                let port = self.named(&Named::Local, name, protocol, keys);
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

    /// Returns the name of the set with the addresses of the Pods in a scope.
    fn pods(&mut self, scope: Scope<'_>, family: Family) -> String {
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

    /// Returns a match for the ports that have this name at some Pods.
    fn named(&mut self, whose: &Named<'_>, name: &str, protocol: Protocol, keys: Keys) -> Match {
        let key = match whose {
            Named::Local => hash(&("local", name, protocol)),
            Named::Everywhere => hash(&("everywhere", name, protocol)),
            Named::Selected(scope) => hash(&(scope, name, protocol)),
        };
        let kind = match keys {
            Keys::Addresses(family) => digit(family),
            Keys::Receivers => 'r',
        };
        let set = format!("ports{kind}_{key}");
        if !self.ruleset.sets.contains_key(&set) {
            let ports_of = |pod: &Pod| {
                let ports = keys_of(pod, keys).flat_map(|key| {
                    let port = move |number| {
                        Key::All([key.clone(), Key::Protocol(protocol), Key::Port(number)].into())
                    };
                    pod.numbers(name, protocol).map(port)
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
fn ports(rule: &Rule) -> (Vec<Option<Match>>, Vec<(&str, Protocol)>) {
    if rule.ports.is_empty() {
        return (vec![None], Vec::new());
    }
    let mut fixed = Vec::new();
    let mut named = BTreeSet::new();
    for protocol in Protocol::ALL {
        let mut all = false;
        let mut ranges = Vec::new();
        for port in rule.ports.iter().filter(|port| port.protocol == protocol) {
            match &port.port {
                PortMatch::Any => all = true,
                PortMatch::Range(first, last) => ranges.push((*first, *last)),
                PortMatch::Named(name) => {
                    named.insert((name.as_str(), protocol));
                }
            }
        }
        if all {
            fixed.push(Some(Match::Protocol(protocol)));
        } else if !ranges.is_empty() {
            fixed.push(Some(Match::Ports(protocol, merged(ranges))));
        }
    }
    (fixed, named.into_iter().collect())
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

pub(super) fn addresses(pod: &Pod, family: Family) -> impl Iterator<Item = std::net::IpAddr> + '_ {
    pod.all_addresses().filter(move |&address| Family::of(address) == family)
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

/// Returns the end of the Pod that the policies of a direction select.
pub(super) const fn own_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Destination,
        Direction::Egress => End::Source,
    }
}

pub(super) const fn other_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Source,
        Direction::Egress => End::Destination,
    }
}

pub(super) const fn type_of(keys: Keys) -> &'static str {
    match keys {
        Keys::Addresses(Family::V4) => "type ipv4_addr",
        Keys::Addresses(Family::V6) => "type ipv6_addr",
        Keys::Receivers => "type classid",
    }
}

pub(super) fn map_name(direction: Direction, family: Family) -> String {
    format!("{}{}", direction.as_str(), digit(family))
}

pub(super) fn isolated_name(family: Family) -> String {
    format!("isolated{}", digit(family))
}

pub(super) const fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// Returns a comment like `default/web ingress[0]`, truncated to the maximum length. Only characters of Kubernetes names
/// are kept, so that no name can end the comment in a script for `nft`.
fn comment(name: &str, direction: Direction, index: Option<usize>) -> String {
    let index = index.map(|index| format!("[{index}]")).unwrap_or_default();
    let end = format!(" {}{index}", direction.as_str());
    let room = COMMENT_MAX.saturating_sub(end.len());
    let allowed = |letter: &char| letter.is_ascii_alphanumeric() || "-._:/".contains(*letter);
    let mut text: String = name.chars().filter(allowed).take(room).collect();
    text.push_str(&end);
    text
}

/// Returns a name for a value. `Debug` quotes strings, so different values have different texts.
pub(super) fn hash(value: &impl std::fmt::Debug) -> String {
    let mut text = data_encoding::HEXLOWER.encode(&Sha256::digest(format!("{value:?}")));
    text.truncate(HASH_DIGITS);
    text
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
