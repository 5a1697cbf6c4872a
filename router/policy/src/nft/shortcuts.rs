//! Saves look-ups in long chains. The kernel tries one line after the other, and a look-up in a set costs far more than a
//! comparison of ports.
//!
//! Lines that only look up an address form groups. One look-up in the union of their sets tells whether any of them matches. If so,
//! a chain with the whole group decides. Otherwise only the other lines between them remain.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::compiler::{digit, hash};
use super::{Action, Key, Line, Match, Ruleset, Set};

/// The least and the greatest number of look-ups in a group.
const SMALLEST: usize = 4;
const LARGEST: usize = 16;

/// Returns the only match of a line, if that looks up an address, and the line ends its chain.
fn lookup(line: &Line) -> Option<&Match> {
    match (&line.matches[..], &line.action) {
        ([only @ Match::Address(..)], Action::Return | Action::Drop(_) | Action::Goto(_)) => {
            Some(only)
        }
        _ => None,
    }
}

impl Ruleset {
    /// Creates a chain that decides like these lines.
    pub(super) fn add_with_shortcuts(&mut self, name: &str, lines: &[Line]) {
        let mut count = 0;
        let groups = lines.split_inclusive(|line| {
            count += usize::from(lookup(line).is_some());
            lookup(line).is_some() && count % LARGEST == 0
        });
        let mut main = Vec::new();
        for (number, group) in groups.enumerate() {
            let lookups: Vec<_> = group.iter().filter_map(lookup).collect();
            if lookups.len() < SMALLEST {
                main.extend_from_slice(group);
                continue;
            }
            let chain = format!("{name}_{number}");
            let unions = self.unions(&lookups);
            main.extend(
                unions.into_iter().map(|it| Line::new(vec![it], Action::Goto(chain.clone()))),
            );
            main.extend(group.iter().filter(|line| lookup(line).is_none()).cloned());
            self.chains.insert(chain, group.to_vec());
        }
        self.chains.insert(name.to_owned(), main);
    }

    /// Returns look-ups of which one succeeds exactly if one of these does. There is one for each kind of set.
    fn unions(&mut self, lookups: &[&Match]) -> Vec<Match> {
        let mut by_kind = BTreeMap::<_, BTreeSet<&String>>::new();
        for lookup in lookups {
            if let Match::Address(end, family, name) = lookup
                && let Some(set) = self.sets.get(name)
            {
                by_kind.entry((*end, *family, set.kind.clone())).or_default().insert(name);
            }
        }
        let union = |((end, family, kind), names): (_, BTreeSet<&String>)| {
            let name = format!("any{}_{}", digit(family), hash(&names));
            if !self.sets.contains_key(&name) {
                let keys = names
                    .iter()
                    .filter_map(|it| self.sets.get(*it))
                    .flat_map(|it| it.elements.keys());
                let elements = merged(keys).map(|key| (key, None)).collect();
                self.sets.insert(name.clone(), Set { kind, elements });
            }
            Match::Address(end, family, name)
        };
        by_kind.into_iter().map(union).collect()
    }
}

/// Returns these keys, with prefixes merged so that none overlap.
fn merged<'a>(keys: impl Iterator<Item = &'a Key>) -> impl Iterator<Item = Key> {
    let (mut prefixes, mut others) = (Vec::new(), Vec::new());
    for key in keys {
        match key {
            Key::Prefix(prefix) => prefixes.push(*prefix),
            other => others.push(other.clone()),
        }
    }
    IpNet::aggregate(&prefixes).into_iter().map(Key::Prefix).chain(others)
}
