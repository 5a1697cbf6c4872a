//! Compares the content of a table in the kernel with what was installed.
//!
//! Elements of plain sets are compared with the desired ones. Only `nft` knows the encoding of rules. So these and the
//! intervals are read back right after `nft` has written them, and later compared with that [`Fingerprint`].

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_policy::nft::{Set, Table, TableId};

use super::netlink::{DUMP, Netfilter, Request, attributes, find, ip_from, name};
use super::objects::{chains, expressions, rules};
use super::transaction::{
    DATA_VALUE, DATA_VERDICT, ELEMENT_DATA, ELEMENT_KEY, GET_ELEMENTS, LIST_ELEMENTS, LIST_SET,
    LIST_TABLE, VERDICT_CHAIN, encode, register,
};

/// The attributes of a chain with its hook and its policy, and that of an element which ends an interval.
const CHAIN_SETTINGS: [u16; 2] = [4, 5];
const ELEMENT_FLAGS: u16 = 3;

/// A hash for each chain and each set of intervals, by its description: `chain forward`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint(BTreeMap<String, u64>);

impl Fingerprint {
    /// Reads the fingerprint of a table that exists.
    pub(crate) fn read(netlink: &mut Netfilter, table: &Table) -> io::Result<Self> {
        let mut parts = BTreeMap::<String, DefaultHasher>::new();
        chains(netlink, table.id, |chain, message| {
            let settings = CHAIN_SETTINGS.map(|attribute| find(message, attribute));
            settings.hash(parts.entry(format!("chain {chain}")).or_default());
        })?;
        rules(netlink, table.id, |chain, message| {
            let constant: Vec<_> =
                expressions(message).filter(|(name, _)| *name != b"counter\0").collect();
            constant.hash(parts.entry(format!("chain {chain}")).or_default());
        })?;
        for (set, _) in table.sets.iter().filter(|(_, set)| has_intervals(&set.kind)) {
            elements(netlink, table.id, set)?.hash(parts.entry(format!("set {set}")).or_default());
        }
        Ok(Self(parts.into_iter().map(|(part, hasher)| (part, hasher.finish())).collect()))
    }
}

/// Returns a description of the first part of a table whose content differs. The table must have the right chains.
pub(crate) fn difference(
    netlink: &mut Netfilter,
    table: &Table,
    installed: Option<&Fingerprint>,
) -> io::Result<Option<String>> {
    let is_plain = |set: &Set| !is_dynamic(set) && !has_intervals(&set.kind);
    for (name, set) in table.sets.iter().filter(|(_, set)| is_plain(set)) {
        let wanted = set.elements.iter().map(|(key, value)| Element {
            key: register(key).unwrap_or_default(),
            value: value.as_ref().map(encode).unwrap_or_default(),
            flags: Vec::new(),
        });
        if elements(netlink, table.id, name)? != wanted.collect() {
            return Ok(Some(format!("set {name} has other elements")));
        }
    }
    let Some(installed) = installed else { return Ok(None) };
    let found = Fingerprint::read(netlink, table)?;
    let mut parts = installed.0.iter().filter(|(part, hash)| found.0.get(*part) != Some(hash));
    Ok(parts.next().map(|(part, _)| format!("{part} has another content")))
}

/// An element as the kernel stores it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Element {
    key: Vec<u8>,
    /// The value in a map, or the chain to which it jumps.
    value: Vec<u8>,
    flags: Vec<u8>,
}

/// Returns the elements of a set. A missing set has none.
fn elements(netlink: &mut Netfilter, table: &TableId, set: &str) -> io::Result<BTreeSet<Element>> {
    let request = Request::tables(GET_ELEMENTS, DUMP, table.family as u8)
        .attribute(LIST_TABLE, &name(table.name))
        .attribute(LIST_SET, &name(set));
    let mut found = BTreeSet::new();
    let listed = netlink.ask(&request, |message| {
        for (_, element) in attributes(find(message, LIST_ELEMENTS).unwrap_or_default()) {
            let nested = |outer, inner| find(find(element, outer)?, inner);
            let chain = || find(nested(ELEMENT_DATA, DATA_VERDICT)?, VERDICT_CHAIN);
            let bytes = |found: Option<&[u8]>| found.unwrap_or_default().to_vec();
            found.insert(Element {
                key: bytes(nested(ELEMENT_KEY, DATA_VALUE)),
                value: bytes(nested(ELEMENT_DATA, DATA_VALUE).or_else(chain)),
                flags: bytes(find(element, ELEMENT_FLAGS)),
            });
        }
    });
    match listed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(found),
    }
}

/// Returns the elements of a set of addresses.
pub(crate) fn addresses(
    netlink: &mut Netfilter,
    table: &TableId,
    set: &str,
) -> io::Result<Vec<IpAddr>> {
    Ok(elements(netlink, table, set)?.iter().filter_map(|it| ip_from(&it.key)).collect())
}

/// Returns the keys and values of a map.
pub(crate) fn entries(
    netlink: &mut Netfilter,
    table: &TableId,
    map: &str,
) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    Ok(elements(netlink, table, map)?.into_iter().map(|it| (it.key, it.value)).collect())
}

/// An element of a set of address intervals, with its value in a map.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Interval {
    pub(super) first: IpAddr,
    pub(super) last: IpAddr,
    pub(super) value: Vec<u8>,
}

/// Returns the elements of such a set. The kernel stores the first address of each, and the one after its last, if there is one.
pub(super) fn intervals(
    netlink: &mut Netfilter,
    table: &TableId,
    set: &str,
) -> io::Result<BTreeSet<Interval>> {
    let all = elements(netlink, table, set)?;
    let bounds: BTreeSet<_> = all.iter().filter_map(|it| ip_from(&it.key)).collect();
    let interval = |start: Element| {
        let first = ip_from(&start.key)?;
        let last = match (first, bounds.range(first..).nth(1)) {
            (_, Some(IpAddr::V4(next))) => Ipv4Addr::from(next.to_bits().wrapping_sub(1)).into(),
            (_, Some(IpAddr::V6(next))) => Ipv6Addr::from(next.to_bits().wrapping_sub(1)).into(),
            (IpAddr::V4(_), None) => Ipv4Addr::from(u32::MAX).into(),
            (IpAddr::V6(_), None) => Ipv6Addr::from(u128::MAX).into(),
        };
        Some(Interval { first, last, value: start.value })
    };
    let starts = all.into_iter().filter(|it| it.flags.iter().all(|byte| *byte == 0));
    Ok(starts.filter_map(interval).collect())
}

/// Returns whether the kernel itself adds the elements of a set.
fn is_dynamic(set: &Set) -> bool {
    set.kind.contains("flags dynamic")
}

/// Returns whether a set of this [kind](Set::kind) has intervals.
pub(super) fn has_intervals(kind: &str) -> bool {
    kind.contains("flags interval")
}
