//! Collects the sets and rules for networks, and divides them among the tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_layout::rules::{FamilyWords, TableId};
use weft_policy::nft::{Key, Set, Table, Value};

/// The sets and rules so far. New sets have the selected address family.
pub(super) struct Builder {
    sets: BTreeMap<String, Set>,
    chains: BTreeMap<String, Vec<String>>,
    pub(super) family: FamilyWords,
}

impl Builder {
    pub(super) fn new() -> Self {
        Self { sets: BTreeMap::new(), chains: BTreeMap::new(), family: FamilyWords::V4 }
    }

    pub(super) fn select(&mut self, range: &IpNet) -> &'static str {
        self.family = FamilyWords::of(range.addr());
        self.family.ip
    }

    pub(super) fn is_selected(&self, address: IpAddr) -> bool {
        FamilyWords::of(address) == self.family
    }

    /// Adds a set or map, and returns the word that refers to it.
    pub(super) fn set(
        &mut self,
        name: &str,
        rest: &str,
        elements: BTreeMap<Key, Option<Value>>,
    ) -> String {
        let (name, kind) = (format!("{name}_{}", self.family.ip), self.family.address_type);
        self.sets.insert(name.clone(), Set { kind: format!("type {kind}{rest}"), elements });
        format!("@{name}")
    }

    pub(super) fn prefixes(&mut self, name: &str, prefixes: impl Iterator<Item = IpNet>) -> String {
        let prefixes =
            IpNet::aggregate(&prefixes.filter(|prefix| self.is_selected(prefix.addr())).collect());
        let elements = prefixes.into_iter().map(|prefix| (Key::Prefix(prefix), None));
        self.set(name, "; flags interval", elements.collect())
    }

    pub(super) fn addresses(&mut self, name: &str, addresses: &BTreeSet<IpAddr>) -> String {
        let addresses = addresses.iter().filter(|address| self.is_selected(**address));
        self.set(name, "", addresses.map(|address| (Key::Address(*address), None)).collect())
    }

    pub(super) fn rule(&mut self, chain: &str, rule: impl Into<String>) {
        self.chains.entry(chain.to_owned()).or_default().push(rule.into());
    }

    pub(super) fn has(&self, chain: &str) -> bool {
        self.chains.contains_key(chain)
    }

    /// Returns the base chains of a table and their parts, with the chains and sets that they use.
    pub(super) fn part(&self, id: &'static TableId) -> Option<Table> {
        let mut table = Table::new(id);
        let roots = id.hooks.iter().flat_map(|hook| hook.parts.iter().copied().chain([hook.chain]));
        let mut pending: Vec<&str> = roots.filter(|chain| self.has(chain)).collect();
        while let Some(chain) = pending.pop() {
            let rules = self.chains.get(chain).map_or(&[][..], Vec::as_slice);
            if table.chains.contains_key(chain) {
                continue;
            }
            table.append(chain, rules.iter().map(String::as_str));
            let mut words = rules.iter().flat_map(|rule| rule.split(' '));
            while let Some(word) = words.next() {
                if ["jump", "goto"].contains(&word) {
                    pending.extend(words.next());
                } else if let Some((name, set)) =
                    word.strip_prefix('@').and_then(|name| self.sets.get_key_value(name))
                {
                    table.sets.entry(name.clone()).or_insert_with(|| set.clone());
                }
            }
        }
        Some(table).filter(|table| !table.chains.is_empty())
    }
}
