//! The content of an nftables table, and the smallest change from one content to another.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_layout::Mac;
use weft_layout::rules::TableId;

use super::rule::{Line, Stage};
use super::{LOG_BURST, LOG_GROUP, TOTAL_LOG_BURST, is_denial};
use crate::Protocol;

/// The content of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// Its identity.
    pub id: &'static TableId,
    /// Its sets and maps by name.
    pub sets: BTreeMap<String, Set>,
    /// The rules of its chains by name, in the order of their stages.
    pub chains: BTreeMap<String, Vec<Line>>,
}

/// A set or a map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Set {
    /// Its type in the language of `nft`, for example `type ipv4_addr : verdict`. That of a map contains a colon.
    pub kind: String,
    /// Its elements, in a map with their values.
    pub elements: BTreeMap<Key, Option<Value>>,
}

/// The key of an element, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// An address.
    Address(IpAddr),
    /// An address in a set of unnamed payload, which `nft` takes for a number.
    Raw(IpAddr),
    /// All addresses from the first to the last one.
    Range(IpAddr, IpAddr),
    /// All addresses from the first to the last one, in a map of unnamed payload.
    RawRange(IpAddr, IpAddr),
    /// All addresses with a prefix. The prefixes of a set do not overlap.
    Prefix(IpNet),
    /// The number of a Pod; see [`super::pod_number`].
    Pod(u32),
    /// A packet's mark.
    Mark(u32),
    /// The number of a protocol.
    Protocol(Protocol),
    /// A port of a protocol.
    Port(u16),
    /// The name of an interface.
    Interface(String),
    /// A MAC address.
    Mac([u8; 6]),
    /// Several parts.
    All(Vec<Key>),
}

impl Key {
    /// Returns the address that it is or begins with.
    pub(super) fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => Some(*address),
            Self::All(parts) => parts.first()?.address(),
            _ => None,
        }
    }
}

/// The value of an element in a map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A jump to this chain.
    Jump(String),
    /// The number of a Pod.
    Pod(u32),
    /// A packet's mark.
    Mark(u32),
    /// A MAC address.
    Mac([u8; 6]),
    /// An address and a port.
    Target(IpAddr, u16),
}

/// Changes of a table that take effect all together or not at all. `Display` writes the input of `nft -f -`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// The table.
    pub table: &'static TableId,
    /// In the order that the kernel needs: sets and chains are created before rules and elements refer to them, and deleted
    /// afterwards.
    pub commands: Vec<Command>,
}

/// Elements of a set with their values.
pub type Elements = Vec<(Key, Option<Value>)>;

/// A command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Deletes the table, if there is one.
    Delete,
    /// Creates the table.
    Create,
    /// Creates an empty set or map of this type.
    AddSet(String, String),
    /// Adds elements to a set or map.
    AddElements(String, Elements),
    /// Deletes elements from a set or map.
    DeleteElements(String, Elements),
    /// Deletes a set.
    DeleteSet(String),
    /// Creates an empty chain. A base chain is attached to its hook.
    AddChain(String),
    /// Deletes the rules of a chain.
    FlushChain(String),
    /// Appends a rule to a chain.
    AddRule(String, String),
    /// Deletes an empty chain.
    DeleteChain(String),
}

impl Transaction {
    /// Returns the transaction that deletes a table, if there is one.
    pub fn deletion(table: &'static TableId) -> Self {
        Self { table, commands: vec![Command::Delete] }
    }
}

impl Table {
    /// Creates a table without sets and chains.
    pub fn new(id: &'static TableId) -> Self {
        Self { id, sets: BTreeMap::new(), chains: BTreeMap::new() }
    }

    /// Adds a set with these keys, or an empty map. `kind` is as in [`Set::kind`].
    pub fn add_set(&mut self, name: &str, kind: &str, keys: impl IntoIterator<Item = Key>) {
        let elements = keys.into_iter().map(|key| (key, None)).collect();
        self.sets.insert(name.to_owned(), Set { kind: kind.to_owned(), elements });
    }

    /// Adds an element to a set or map, if the table has one of this name.
    pub fn insert(&mut self, set: &str, key: Key, value: Option<Value>) {
        if let Some(set) = self.sets.get_mut(set) {
            set.elements.insert(key, value);
        }
    }

    /// Appends lines to their stages of a chain, and creates the chain if it is missing.
    pub fn append(&mut self, chain: &str, lines: impl IntoIterator<Item: Into<Line>>) {
        let chain = self.chains.entry(chain.to_owned()).or_default();
        for line in lines.into_iter().map(Into::<Line>::into) {
            chain.insert(chain.partition_point(|other| other.stage <= line.stage), line);
        }
    }

    /// Appends lines to this stage of a chain. Without lines, no chain is created.
    pub fn add(&mut self, chain: &str, stage: Stage, lines: impl IntoIterator<Item: Into<Line>>) {
        for line in lines {
            self.append(chain, [Line { stage, ..line.into() }]);
        }
    }

    /// Adds the sets of another part of the table, and appends its rules.
    pub fn merge(&mut self, part: Self) {
        self.sets.extend(part.sets);
        part.chains.into_iter().for_each(|(chain, rules)| self.append(&chain, rules));
    }

    /// Lets each base chain call its [parts](weft_layout::rules::Hook::parts).
    #[must_use]
    pub fn linked(mut self) -> Self {
        for hook in self.id.hooks {
            let parts = hook.parts.iter().filter(|part| self.chains.contains_key(**part));
            let jumps: Vec<_> = parts.map(|part| format!("jump {part}")).collect();
            self.add(hook.chain, Stage::Parts, jumps);
        }
        self
    }

    /// Returns the transaction that turns `old` into this content. `None` means an unknown state of the kernel.
    ///
    /// A chain is rewritten if one of its rules changes, and loses its counters then.
    pub fn transaction_from(&self, old: Option<&Self>) -> Transaction {
        let mut commands = Vec::new();
        if old.is_none() {
            commands.extend([Command::Delete, Command::Create]);
        }
        let nothing = Self::new(self.id);
        let old = old.unwrap_or(&nothing);
        let sets = self.sets.iter().filter(|(name, _)| !old.sets.contains_key(*name));
        commands.extend(sets.map(|(name, set)| Command::AddSet(name.clone(), set.kind.clone())));
        let chains = self.chains.keys().filter(|name| !old.chains.contains_key(*name));
        commands.extend(chains.cloned().map(Command::AddChain));
        for (name, set) in &self.sets {
            let none = BTreeMap::new();
            let before = old.sets.get(name).map_or(&none, |set| &set.elements);
            let (gone, new) = (missing(before, &set.elements), missing(&set.elements, before));
            if !gone.is_empty() {
                commands.push(Command::DeleteElements(name.clone(), gone));
            }
            if !new.is_empty() {
                commands.push(Command::AddElements(name.clone(), new));
            }
        }
        for (name, rules) in &self.chains {
            let before = old.chains.get(name);
            if before == Some(rules) {
                continue;
            }
            if before.is_some_and(|rules| !rules.is_empty()) {
                commands.push(Command::FlushChain(name.clone()));
            }
            let add = |rule: &Line| Command::AddRule(name.clone(), rule.to_string());
            commands.extend(rules.iter().map(add));
        }
        // A chain cannot be deleted while a map leads to it.
        for (name, set) in old.sets.iter().filter(|(name, _)| !self.sets.contains_key(*name)) {
            let mut jumps = missing(&set.elements, &BTreeMap::new());
            jumps.retain(|(_, value)| matches!(value, Some(Value::Jump(_))));
            commands
                .extend((!jumps.is_empty()).then(|| Command::DeleteElements(name.clone(), jumps)));
        }
        // Rules of unused chains may refer to other chains and to sets.
        let unused: Vec<_> =
            old.chains.keys().filter(|name| !self.chains.contains_key(*name)).collect();
        commands.extend(unused.iter().map(|name| Command::FlushChain((*name).clone())));
        commands.extend(unused.into_iter().cloned().map(Command::DeleteChain));
        let unused = old.sets.keys().filter(|name| !self.sets.contains_key(*name));
        commands.extend(unused.cloned().map(Command::DeleteSet));
        Transaction { table: self.id, commands }
    }

    /// Lets each chain `drop_REASON` log some of its packets to [`LOG_GROUP`], with the reason as prefix.
    ///
    /// Denials have a limit for each source, so that a scan hides no other Pod's. A connection is logged once in 10 s, so that a
    /// stream does not use up that limit.
    #[must_use]
    pub fn with_drop_log(mut self) -> Self {
        let limit = format!("limit rate 20/second burst {LOG_BURST} packets");
        for name in Vec::from_iter(self.chains.keys().cloned()) {
            let Some(reason) = name.strip_prefix("drop_") else { continue };
            let log = format!("log prefix \"{reason}\" group {LOG_GROUP}");
            if !is_denial(reason) {
                self.add(&name, Stage::Log, [format!("{limit} {log}")]);
                continue;
            }
            for (ip, address) in [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")] {
                let ends =
                    format!("{address} . inet_service . {address} . inet_service . inet_proto");
                for (set, key) in [("logged", address), ("repeated", &ends)] {
                    let kind = format!(
                        "type {key}; size 4096; flags dynamic,timeout; timeout 10s; gc-interval 1m"
                    );
                    self.sets
                        .insert(format!("{set}_{ip}"), Set { kind, elements: BTreeMap::new() });
                }
                let ends = format!("{ip} saddr . th sport . {ip} daddr . th dport . meta l4proto");
                let of_all = format!("limit rate 200/second burst {TOTAL_LOG_BURST} packets");
                let limits = format!("update @logged_{ip} {{ {ip} saddr {limit} }} {of_all}");
                // A full set ends the rule, so this one is written last.
                let rule = format!(
                    "{ends} != @repeated_{ip} {limits} {log} add @repeated_{ip} {{ {ends} }}"
                );
                self.add(&name, Stage::Log, [rule]);
            }
        }
        self
    }
}

/// Returns the elements that are missing in another set, or have another value there.
fn missing(
    elements: &BTreeMap<Key, Option<Value>>,
    other: &BTreeMap<Key, Option<Value>>,
) -> Elements {
    if elements == other {
        return Elements::new();
    }
    let mut other = other.iter().peekable();
    let is_missing = |element: &(&Key, &Option<Value>)| {
        while other.next_if(|it| it < element).is_some() {}
        other.peek() != Some(element)
    };
    elements.iter().filter(is_missing).map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let table = self.table;
        for command in &self.commands {
            match command {
                // Deleting a missing table fails, so it is created first.
                Command::Delete => writeln!(f, "add table {table}\ndelete table {table}"),
                Command::Create => writeln!(f, "add table {table}"),
                Command::AddSet(name, kind) => {
                    let word = if kind.contains(" : ") { "map" } else { "set" };
                    writeln!(f, "add {word} {table} {name} {{ {kind}; }}")
                }
                Command::AddElements(set, elements) => {
                    writeln!(f, "add element {table} {set} {{ {} }}", Listed(elements))
                }
                Command::DeleteElements(set, elements) => {
                    writeln!(f, "delete element {table} {set} {{ {} }}", Listed(elements))
                }
                Command::DeleteSet(name) => writeln!(f, "delete set {table} {name}"),
                Command::AddChain(name) => {
                    let hook = table.hook(name);
                    let hook = hook.map(|hook| format!(" {{ type {hook}; policy accept; }}"));
                    writeln!(f, "add chain {table} {name}{}", hook.unwrap_or_default())
                }
                Command::FlushChain(name) => writeln!(f, "flush chain {table} {name}"),
                Command::AddRule(chain, rule) => writeln!(f, "add rule {table} {chain} {rule}"),
                Command::DeleteChain(name) => writeln!(f, "delete chain {table} {name}"),
            }?;
        }
        Ok(())
    }
}

/// Elements with commas between them.
struct Listed<'a>(&'a Elements);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (key, value)) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            match value {
                None => write!(f, "{comma}{key}"),
                Some(Value::Jump(chain)) => write!(f, "{comma}{key} : jump {chain}"),
                Some(Value::Pod(number)) => write!(f, "{comma}{key} : {}", Key::Pod(*number)),
                Some(Value::Mark(mark)) => write!(f, "{comma}{key} : {}", Key::Mark(*mark)),
                Some(Value::Target(address, port)) => {
                    write!(f, "{comma}{key} : {address} . {port}")
                }
                Some(Value::Mac(mac)) => write!(f, "{comma}{key} : {}", Key::Mac(*mac)),
            }?;
        }
        Ok(())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "{address}"),
            Self::Raw(IpAddr::V4(address)) => write!(f, "{:#010x}", u32::from(*address)),
            Self::Raw(IpAddr::V6(address)) => write!(f, "{:#034x}", u128::from(*address)),
            Self::Range(first, last) if first == last => write!(f, "{first}"),
            Self::Range(first, last) => write!(f, "{first}-{last}"),
            Self::RawRange(first, last) if first == last => write!(f, "{}", Self::Raw(*first)),
            Self::RawRange(first, last) => write!(f, "{}-{}", Self::Raw(*first), Self::Raw(*last)),
            Self::Prefix(prefix) => write!(f, "{prefix}"),
            // A packet's priority has two numbers of 16 bits.
            Self::Pod(number) => write!(f, "{:x}:{:x}", number >> 16, number & 0xffff),
            Self::Mark(mark) => write!(f, "{mark:#x}"),
            Self::Protocol(protocol) => write!(f, "{}", protocol.number()),
            Self::Port(port) => write!(f, "{port}"),
            Self::Interface(name) => write!(f, "\"{name}\""),
            Self::Mac(mac) => write!(f, "{}", Mac::new(*mac)),
            Self::All(parts) => {
                for (index, part) in parts.iter().enumerate() {
                    write!(f, "{}{part}", if index == 0 { "" } else { " . " })?;
                }
                Ok(())
            }
        }
    }
}
