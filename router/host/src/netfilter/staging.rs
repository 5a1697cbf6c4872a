//! Puts sets of intervals into the kernel before the rules that use them.
//!
//! Newer kernels publish the content of such a set some time after the rules of the same transaction. Until then a new set
//! matches nothing, and a rule that denies what it contains lets packets pass. So new sets get an earlier transaction, and a table
//! is replaced around the sets that it has. Their unchanged elements stay, because older kernels miss an interval while it is
//! replaced by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use tracing::warn;
use weft_policy::nft::{Command, Elements, Key, TableId, Transaction, Value};

use super::content::{Interval, has_intervals, intervals};
use super::netlink::{DUMP, Netfilter, Request, number, text};
use super::objects::{chains, list, table_flags};
use super::transaction::{NftError, encode, run};

/// The message, attributes and flags of a set (`linux/netfilter/nf_tables.h`).
const GET_SET: u8 = 10;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const ANONYMOUS: u32 = 1;
const INTERVAL: u32 = 4;
const MAP: u32 = 8;

/// Executes transactions with `nft`. They take effect together or not at all, but a failure may leave unused sets. Returns the
/// number of the kernel's transactions.
pub(crate) fn execute(
    netlink: &mut Netfilter,
    transactions: &[Transaction],
) -> Result<u32, NftError> {
    let (whole, mut count) =
        (transactions.iter().map(Transaction::to_string).collect::<String>(), 0);
    let mut run = |script: &str| run(script).map(|()| count += 1);
    let why = match Stages::of(netlink, transactions) {
        Ok(Stages { sets, rules }) if rules != whole => {
            match [sets, rules].iter().filter(|it| !it.is_empty()).try_for_each(|it| run(it)) {
                // Other software may have given a set another type.
                Err(NftError::Refused(why)) => why,
                outcome => return outcome.map(|()| count),
            }
        }
        Ok(_) => return run(&whole).map(|()| count),
        Err(error) => error.to_string(),
    };
    run(&whole)?;
    warn!(why, "replaced rules together with their sets, so a denial may have missed some packets");
    Ok(count)
}

/// Two scripts that together have the effect of some transactions.
#[derive(Debug, Default)]
struct Stages {
    /// Creates sets that nothing uses yet. It may be empty.
    sets: String,
    /// Does all the rest.
    rules: String,
}

impl Stages {
    fn of(netlink: &mut Netfilter, transactions: &[Transaction]) -> io::Result<Self> {
        let mut stages = Self::default();
        transactions.iter().try_for_each(|it| stages.add(netlink, it))?;
        Ok(stages)
    }

    fn add(&mut self, netlink: &mut Netfilter, transaction: &Transaction) -> io::Result<()> {
        let (table, filled) = (transaction.table, filled_sets(&transaction.commands));
        let (mut commands, mut kept) = (&transaction.commands[..], BTreeSet::new());
        if let [Command::Delete, Command::Create, rest @ ..] = commands {
            // A missing or disabled table protects nothing.
            if filled.is_empty() || table_flags(netlink, table)? != Some(0) {
                self.rules += &transaction.to_string();
                return Ok(());
            }
            self.rules += &format!("flush table {table}\n");
            for (set, flags) in named_sets(netlink, table)? {
                if flags & INTERVAL != 0 && filled.contains(&set) {
                    kept.insert(set);
                    continue;
                }
                if flags & MAP != 0 {
                    // A chain cannot be deleted while a map leads to it.
                    self.rules += &format!("flush map {table} {set}\n");
                }
                self.rules += &script(table, [Command::DeleteSet(set)]);
            }
            chains(netlink, table, |it, _| {
                self.rules += &script(table, [Command::DeleteChain(it)])
            })?;
            commands = rest;
        }
        for command in commands {
            match command {
                Command::AddSet(set, _) if kept.contains(set) => {}
                Command::AddElements(set, wanted) if kept.contains(set) => {
                    let found = intervals(netlink, table, set)?;
                    self.rules += &script(table, corrections(set, &found, wanted));
                }
                Command::AddSet(set, _) | Command::AddElements(set, _) if filled.contains(set) => {
                    self.sets += &script(table, [command.clone()]);
                }
                _ => self.rules += &script(table, [command.clone()]),
            }
        }
        Ok(())
    }
}

fn script(table: &'static TableId, commands: impl IntoIterator<Item = Command>) -> String {
    Transaction { table, commands: commands.into_iter().collect() }.to_string()
}

/// Returns the names of the sets of intervals that these commands create and fill.
fn filled_sets(commands: &[Command]) -> BTreeSet<&String> {
    let (mut created, mut filled) = (BTreeSet::new(), BTreeSet::new());
    for command in commands {
        match command {
            Command::AddSet(set, kind) if has_intervals(kind) => _ = created.insert(set),
            Command::AddElements(set, _) if created.contains(set) => _ = filled.insert(set),
            _ => {}
        }
    }
    filled
}

/// Returns the flags of each set and map of a table that is no part of a rule.
fn named_sets(netlink: &mut Netfilter, table: &TableId) -> io::Result<BTreeMap<String, u32>> {
    let mut sets = BTreeMap::new();
    list(netlink, Request::tables(GET_SET, DUMP, table.family as u8), table.name, |set| {
        sets.insert(text(set, SET_NAME), number(set, SET_FLAGS).unwrap_or_default());
    })?;
    sets.retain(|_, flags| *flags & ANONYMOUS == 0);
    Ok(sets)
}

/// Returns the commands that turn the found elements of a set into the wanted ones.
fn corrections(set: &str, found: &BTreeSet<Interval>, wanted: &Elements) -> Vec<Command> {
    let is_raw = wanted.iter().any(|(key, _)| matches!(key, Key::RawRange(..)));
    let key: fn(IpAddr, IpAddr) -> Key = if is_raw { Key::RawRange } else { Key::Range };
    let right: BTreeSet<_> = wanted.iter().filter_map(interval_of).collect();
    let gone: Elements =
        found.difference(&right).map(|it| (key(it.first, it.last), None)).collect();
    let mut new = wanted.clone();
    new.retain(|it| !interval_of(it).is_some_and(|it| found.contains(&it)));
    let deletion = (!gone.is_empty()).then(|| Command::DeleteElements(set.to_owned(), gone));
    let addition = (!new.is_empty()).then(|| Command::AddElements(set.to_owned(), new));
    deletion.into_iter().chain(addition).collect()
}

fn interval_of((key, value): &(Key, Option<Value>)) -> Option<Interval> {
    let (first, last) = match *key {
        Key::Prefix(prefix) => (prefix.network(), prefix.broadcast()),
        Key::Range(first, last) | Key::RawRange(first, last) => (first, last),
        _ => return None,
    };
    Some(Interval { first, last, value: value.as_ref().map(encode).unwrap_or_default() })
}
