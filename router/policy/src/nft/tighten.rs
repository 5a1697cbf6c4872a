//! Finds the addresses for which a change may deny connections that were allowed. Only their established connections
//! must be checked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Action, Command, Key, Line, Match, Ruleset, Transaction};

/// The places where a new ruleset may deny connections that the old one allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tightening {
    /// These addresses. If there are none, everything stays allowed.
    At(BTreeSet<IpAddr>),
    /// These addresses, and connections to these ranges of ports at any address.
    AtPorts(BTreeSet<IpAddr>, Vec<(u16, u16)>),
    /// All addresses.
    Anywhere,
}

/// The effect of a set on the packets that match it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// All lines that use the set allow the packet.
    Allows,
    /// All of them drop it.
    Denies,
    /// They differ, or jump to other chains.
    Mixed,
}

impl Ruleset {
    /// Returns where `transaction`, which turned `old` into this ruleset, may deny connections that were allowed.
    ///
    /// For a packet that opens a connection, the first line of a chain that matches decides, and both
    /// directions must allow it. The transaction can be seen as the following steps. A change that fits none
    /// of them counts as a tightening.
    ///
    /// 1. Sets change, with the old lines. Adding an element to a set that only allows, or deleting one from a
    ///    set that only denies, never denies more. Other changes affect packets from or to the element's
    ///    address. No old line uses a new set.
    /// 2. Lines change, with the new sets. Adding lines that allow, or deleting lines that deny, never denies
    ///    more if the other lines keep their order. Only new members of a map lead to a new chain. A new map
    ///    is still empty here, and the lookup in one that is deleted could only deny.
    /// 3. Maps change. An address that is deleted is no longer isolated. At an address that is added, or that
    ///    gets another chain, connections may be denied.
    /// 4. Unused sets and chains are deleted, which has no effect on packets.
    pub fn tightening(&self, old: &Self, transaction: &Transaction) -> Tightening {
        let mut at = BTreeSet::new();
        let mut chains = BTreeSet::new();
        let mut effects = None;
        for command in &transaction.commands {
            match command {
                Command::Delete | Command::Create => return Tightening::Anywhere,
                Command::AddElements(set, elements) | Command::DeleteElements(set, elements) => {
                    let harmless = match command {
                        Command::AddElements(..) => Effect::Allows,
                        _ => Effect::Denies,
                    };
                    let effects = effects.get_or_insert_with(|| old.effects(self));
                    if effects.get(set.as_str()).is_none_or(|effect| *effect == harmless) {
                        continue;
                    }
                    for (key, _) in elements {
                        if let Key::Prefix(_) = key {
                            return Tightening::Anywhere;
                        }
                        // Receivers get each packet evaluated by itself, so they have no established flows.
                        at.extend(key.address());
                    }
                }
                Command::FlushChain(chain) | Command::AddRule(chain, _) => {
                    chains.insert(chain);
                }
                Command::AddSet(..)
                | Command::DeleteSet(_)
                | Command::AddChain(_)
                | Command::DeleteChain(_) => {}
            }
        }
        let comes_or_goes = |map: &str| old.sets.contains_key(map) != self.sets.contains_key(map);
        let mut ports = Vec::new();
        for (before, after) in
            chains.into_iter().filter_map(|it| old.chains.get(it).zip(self.chains.get(it)))
        {
            if only_allows_more(before, after, comes_or_goes) {
                continue;
            }
            // Connections to other ports pass the chain as if these lines were not there.
            let [before, after] = [(before, after), (after, before)].map(|(lines, others)| {
                let is_kept = |line: &Line| {
                    others.iter().any(|it| it.matches == line.matches && it.action == line.action)
                };
                let (changed, rest): (Vec<_>, Vec<_>) =
                    lines.iter().cloned().partition(|it| ports_of(it).is_some() && !is_kept(it));
                ports.extend(changed.iter().filter_map(ports_of).flatten().copied());
                rest
            });
            if !only_allows_more(&before, &after, comes_or_goes) {
                return Tightening::Anywhere;
            }
        }
        if ports.is_empty() { Tightening::At(at) } else { Tightening::AtPorts(at, ports) }
    }

    /// Returns the effect of each set that lines use, and of each map here or in `next`. A Pod in a map is isolated.
    fn effects<'a>(&'a self, next: &'a Self) -> BTreeMap<&'a str, Effect> {
        let maps = self.chains.values().chain(next.chains.values()).flatten().filter_map(map_of);
        let mut effects: BTreeMap<_, _> = maps.map(|map| (map, Effect::Denies)).collect();
        for line in self.chains.values().flatten() {
            let effect = match &line.action {
                Action::Accept | Action::Return => Effect::Allows,
                Action::Drop(_) => Effect::Denies,
                _ => Effect::Mixed,
            };
            for matching in &line.matches {
                if let Match::Address(_, _, set) | Match::NamedPort(_, set) = matching {
                    let known = effects.entry(set.as_str()).or_insert(effect);
                    if *known != effect {
                        *known = Effect::Mixed;
                    }
                }
            }
        }
        effects
    }
}

/// Returns the ports to which a line is limited.
fn ports_of(line: &Line) -> Option<&Vec<(u16, u16)>> {
    line.matches.iter().find_map(|matching| match matching {
        Match::Ports(_, ports) if !ports.is_empty() => Some(ports),
        _ => None,
    })
}

/// Returns the map in which a line looks a Pod up.
fn map_of(line: &Line) -> Option<&str> {
    match &line.action {
        Action::Lookup(_, _, map) | Action::LookupReceiver(map) => Some(map),
        _ => None,
    }
}

/// Returns whether the new lines differ from the old ones only in added lines that allow and deleted lines that deny.
/// It may return false although that is the case, but never true if it is not. Lookups in maps that come or go do not count.
fn only_allows_more(old: &[Line], new: &[Line], comes_or_goes: impl Fn(&str) -> bool) -> bool {
    let counts = |line: &&Line| !map_of(line).is_some_and(&comes_or_goes);
    let allows = |line: &Line| matches!(line.action, Action::Accept | Action::Return);
    let denies = |line: &Line| matches!(line.action, Action::Drop(_));
    let mut old = old.iter().filter(counts).peekable();
    for line in new.iter().filter(counts) {
        loop {
            match old.peek() {
                Some(known) if known.matches == line.matches && known.action == line.action => {
                    old.next();
                    break;
                }
                _ if allows(line) => break,
                Some(known) if denies(known) => {
                    old.next();
                }
                _ => return false,
            }
        }
    }
    old.all(denies)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    fn line(port: u16, action: Action) -> Line {
        Line::new(vec![Match::Ports(Protocol::Tcp, vec![(port, port)])], action)
    }

    #[test]
    fn adding_lines_that_allow_or_deleting_lines_that_deny_is_no_tightening() {
        let chain = |lines: &[(u16, Action)]| -> Vec<Line> {
            lines.iter().map(|(port, action)| line(*port, action.clone())).collect()
        };
        let (allow, deny) = (Action::Return, Action::Drop("ingress"));
        let pass = Action::Goto("p".into());
        let before = [(1, allow.clone()), (2, deny.clone()), (3, pass.clone()), (4, deny.clone())];
        let with = |at: usize, new: (u16, Action)| {
            let mut lines = before.to_vec();
            lines.insert(at, new);
            chain(&lines)
        };
        let without = |at: usize| {
            let mut lines = before.to_vec();
            lines.remove(at);
            chain(&lines)
        };
        let before = chain(&before);
        let only_allows_more = |old: &[Line], new: &[Line]| only_allows_more(old, new, |_| false);
        assert!(only_allows_more(&before, &before));
        for at in 0..=4 {
            assert!(only_allows_more(&before, &with(at, (9, allow.clone()))), "{at}");
            assert!(only_allows_more(&before, &with(at, (9, Action::Accept))), "{at}");
            assert!(!only_allows_more(&before, &with(at, (9, deny.clone()))), "{at}");
            assert!(!only_allows_more(&before, &with(at, (9, pass.clone()))), "{at}");
        }
        assert!(!only_allows_more(&before, &without(0)), "one that allows");
        assert!(only_allows_more(&before, &without(1)));
        assert!(!only_allows_more(&before, &without(2)), "one that leads elsewhere");
        assert!(only_allows_more(&before, &without(3)));
        let swapped: Vec<Line> = [1, 0, 2, 3].map(|at: usize| before[at].clone()).into();
        assert!(!only_allows_more(&before, &swapped), "denied first");
        assert!(!only_allows_more(&chain(&[(1, pass)]), &[]));
    }

    #[test]
    fn effect_of_a_set_is_mixed_if_its_lines_differ() {
        let asking = |action| Line {
            matches: vec![Match::Address(super::super::End::Source, crate::Family::V4, "s".into())],
            ..line(1, action)
        };
        let effect = |actions: &[Action]| {
            let lines = actions.iter().cloned().map(asking).collect();
            let mut ruleset = Ruleset::compile(&crate::Cluster::default(), "weft", |_| true);
            ruleset.chains.insert("c".to_owned(), lines);
            ruleset.effects(&ruleset).get("s").copied()
        };
        assert_eq!(effect(&[Action::Return, Action::Accept]), Some(Effect::Allows));
        assert_eq!(
            effect(&[Action::Drop("ingress"), Action::Drop("egress")]),
            Some(Effect::Denies)
        );
        assert_eq!(effect(&[Action::Return, Action::Drop("ingress")]), Some(Effect::Mixed));
        assert_eq!(effect(&[Action::Goto("p".into())]), Some(Effect::Mixed));
    }
}
