//! Lists the chains and rules of nftables, and reads their attributes (`linux/netfilter/nf_tables.h`).

use std::io;

use ipnet::IpNet;
use weft_policy::nft::TableId;

use super::netlink::{
    ACK, DUMP, Netfilter, Request, attributes, find, ip_from, name, number, text,
};

pub(crate) const GET_TABLE: u8 = 1;
pub(crate) const GET_CHAIN: u8 = 4;
pub(crate) const GET_RULE: u8 = 7;
/// The attribute with the name of the table, in every message about a table or its content.
pub(crate) const TABLE: u16 = 1;
pub(crate) const TABLE_FLAGS: u16 = 2;
pub(crate) const CHAIN_NAME: u16 = 3;
pub(crate) const CHAIN_HOOK: u16 = 4;
pub(crate) const CHAIN_TYPE: u16 = 7;
pub(crate) const RULE_CHAIN: u16 = 2;
pub(crate) const RULE_EXPRESSIONS: u16 = 4;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
/// The attribute of a message about a generation, which has its number.
pub(crate) const GENERATION: u16 = 1;

/// Returns the names of the tables of a family, or of all families for 0.
pub(crate) fn table_names(netlink: &mut Netfilter, family: u8) -> Vec<String> {
    let mut names = Vec::new();
    // The kernel may lack the family.
    let _ = netlink
        .ask(&Request::tables(GET_TABLE, DUMP, family), |table| names.push(text(table, TABLE)));
    names
}

/// Returns the flags of a table, if it exists.
pub(crate) fn table_flags(netlink: &mut Netfilter, table: &TableId) -> io::Result<Option<u32>> {
    let request = Request::tables(GET_TABLE, ACK, table.family as u8);
    let mut flags = None;
    let found = netlink.ask(&request.attribute(TABLE, &name(table.name)), |message| {
        flags = flags.or(number(message, TABLE_FLAGS));
    });
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(|()| Some(flags.unwrap_or_default())),
    }
}

/// Passes the name and the message of each chain of a table to `each`.
pub(crate) fn chains(
    netlink: &mut Netfilter,
    table: &TableId,
    mut each: impl FnMut(String, &[u8]),
) -> io::Result<()> {
    let request = Request::tables(GET_CHAIN, DUMP, table.family as u8);
    list(netlink, request, table.name, |message| each(text(message, CHAIN_NAME), message))
}

/// Passes the chain and the message of each rule of a table to `each`, in their order.
pub(crate) fn rules(
    netlink: &mut Netfilter,
    table: &TableId,
    mut each: impl FnMut(String, &[u8]),
) -> io::Result<()> {
    let request = Request::tables(GET_RULE, DUMP, table.family as u8);
    list(netlink, request, table.name, |message| each(text(message, RULE_CHAIN), message))
}

/// Passes the message of each rule of one chain to `each`, in their order.
pub(crate) fn rules_of(
    netlink: &mut Netfilter,
    table: &TableId,
    chain: &str,
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let request = Request::tables(GET_RULE, DUMP, table.family as u8);
    let request = request.attribute(TABLE, &name(table.name)).attribute(RULE_CHAIN, &name(chain));
    netlink.ask(&request, |message| {
        if text(message, TABLE) == table.name && text(message, RULE_CHAIN) == chain {
            each(message);
        }
    })
}

/// Sends a request for the chains or rules of one table, and passes the message of each to `each`.
pub(crate) fn list(
    netlink: &mut Netfilter,
    request: Request,
    table: &str,
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let id = name(table);
    netlink.ask(&request.attribute(TABLE, &id), |message| {
        // Older kernels ignore the filter and list those of all tables.
        if find(message, TABLE) == Some(&id) {
            each(message);
        }
    })
}

/// Returns the expressions of a rule: the name of each with its terminating zero, and its data.
pub(crate) fn expressions(rule: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    attributes(find(rule, RULE_EXPRESSIONS).unwrap_or_default()).map(|(_, expression)| {
        let part = |attribute| find(expression, attribute).unwrap_or_default();
        (part(EXPRESSION_NAME), part(EXPRESSION_DATA))
    })
}

/// Returns the prefix that a rule of NAT matches last. `nft` compares whole bytes of an address, or else masks it first.
pub(crate) fn translated_prefix(rule: &[u8]) -> Option<IpNet> {
    const NAT_FAMILY: u16 = 2;
    const NFPROTO_IPV4: u32 = 2;
    const COMPARED: u16 = 3;
    const MASK: u16 = 4;
    /// The attribute of a constant that has its bytes.
    const VALUE: u16 = 1;
    let all: Vec<_> = expressions(rule).collect();
    let nat = all.last().filter(|(name, _)| *name == b"nat\0")?.1;
    let [(before, mask), (_, compared)] =
        *all.array_windows().rfind(|[_, (name, _)]| *name == b"cmp\0")?;
    let mut bytes = find(find(compared, COMPARED)?, VALUE)?.to_vec();
    let length: u32 = match before {
        b"bitwise\0" => find(find(mask, MASK)?, VALUE)?.iter().map(|byte| byte.count_ones()).sum(),
        _ => u32::try_from(bytes.len() * 8).ok()?,
    };
    let is_ipv4 = number(nat, NAT_FAMILY)? == NFPROTO_IPV4;
    bytes.resize(if is_ipv4 { 4 } else { 16 }, 0);
    IpNet::new(ip_from(&bytes)?, length.try_into().ok()?).ok()
}
