//! Compares the tables in the kernel with what was installed. Other software may flush or change them.

use std::collections::BTreeMap;
use std::io;

use weft_policy::nft::{Action, Ruleset, Table, TableId};

use super::content::{self, Fingerprint};
use super::netlink::{Netfilter, Request, array, number};
use super::objects::{self, GENERATION, expressions};

/// Messages and attributes of `linux/netfilter/nf_tables.h`.
const GET_GENERATION: u8 = 16;
/// The flag of a disabled table (`NFT_TABLE_F_DORMANT`).
const DORMANT: u32 = 1;
const COUNTER_PACKETS: u16 = 2;

/// The maximum number of attempts to list a table without a concurrent transaction.
const READINGS: usize = 3;

/// The rules of each chain, as the numbers of packets that they counted.
type Rules = BTreeMap<String, Vec<u64>>;

/// The numbers of allowed and denied packets, by the full name of the policy.
pub(crate) type Counts = BTreeMap<String, (u64, u64)>;

/// Returns the generation of the nftables ruleset, which each transaction increments.
pub(crate) fn generation(netlink: &mut Netfilter) -> io::Result<Option<u32>> {
    Ok(number(netlink.get(&Request::tables(GET_GENERATION, 0, 0), &mut [0; 256])?, GENERATION))
}

/// Returns a description of the first difference between a table and its installed content; `None` if there is none.
///
/// # Errors
/// The kernel could not list the table.
pub(crate) fn difference(
    netlink: &mut Netfilter,
    installed: &Table,
    fingerprint: Option<&Fingerprint>,
) -> io::Result<Option<String>> {
    let mut wrong = None;
    for _ in 0..READINGS {
        let before = generation(netlink)?;
        wrong = match rules(netlink, installed.id)? {
            Err(why) => Some(why.to_owned()),
            Ok(found) => match differing_chain(&found, installed) {
                None => content::difference(netlink, installed, fingerprint)?,
                shape => shape,
            }
            .map(|difference| format!("was changed: {difference}")),
        };
        // A transaction during the listing may have mixed two states. That does not happen several times in a row.
        if wrong.is_none() || generation(netlink)? == before {
            break;
        }
    }
    Ok(wrong.map(|wrong| format!("table {} {wrong}", installed.id)))
}

/// Returns a description of the first difference between the found and the installed chains.
fn differing_chain(found: &Rules, installed: &Table) -> Option<String> {
    for (name, rules) in &installed.chains {
        match found.get(name).map(Vec::len) {
            None => return Some(format!("chain {name} is missing")),
            Some(found) if found != rules.len() => {
                return Some(format!("chain {name} has {found} rules instead of {}", rules.len()));
            }
            Some(_) => {}
        }
    }
    let more = found.keys().find(|name| !installed.chains.contains_key(*name));
    more.map(|name| format!("chain {name} was added"))
}

/// Returns the packets that each policy allowed and denied.
///
/// # Errors
/// The kernel could not list the table.
pub(crate) fn counts(netlink: &mut Netfilter, installed: &Ruleset) -> io::Result<Counts> {
    let found = rules(netlink, installed.id)?.unwrap_or_default();
    let mut counts = Counts::new();
    for (name, lines) in &installed.chains {
        for (line, packets) in lines.iter().zip(found.get(name).into_iter().flatten()) {
            for policy in &line.policies {
                let (allowed, denied) = counts.entry(policy.clone()).or_default();
                *if let Action::Drop(_) = line.action { denied } else { allowed } += packets;
            }
        }
    }
    Ok(counts)
}

/// Returns the number of packets that each rule of a chain has counted.
pub(crate) fn counters(
    netlink: &mut Netfilter,
    table: &TableId,
    chain: &str,
) -> io::Result<Vec<u64>> {
    let mut counters = Vec::new();
    objects::rules_of(netlink, table, chain, |rule| counters.push(counted(rule)))?;
    Ok(counters)
}

/// Returns the rules in a table, or why the table is not in force.
fn rules(netlink: &mut Netfilter, table: &TableId) -> io::Result<Result<Rules, &'static str>> {
    match objects::table_flags(netlink, table)? {
        None => return Ok(Err("was removed")),
        Some(flags) if flags & DORMANT != 0 => return Ok(Err("was disabled")),
        Some(_) => {}
    }
    let mut rules = Rules::new();
    objects::chains(netlink, table, |chain, _| drop(rules.insert(chain, Vec::new())))?;
    objects::rules(netlink, table, |chain, rule| {
        rules.entry(chain).or_default().push(counted(rule))
    })?;
    Ok(Ok(rules))
}

/// Returns the number of packets that a rule has counted.
fn counted(rule: &[u8]) -> u64 {
    let counter = expressions(rule).find(|(name, _)| *name == b"counter\0");
    counter.and_then(|(_, data)| array(data, COUNTER_PACKETS)).map_or(0, u64::from_be_bytes)
}
