//! Lists the chains and rules of nftables, and reads their attributes (`linux/netfilter/nf_tables.h`).

use std::io;

use weft_policy::nft::TableId;

use super::netlink::{DUMP, Netfilter, Request, Subsystem, find, name};

pub(crate) const GET_CHAIN: u8 = 4;
pub(crate) const GET_RULE: u8 = 7;
/// The attribute with the name of the table, in every message about a table or its content.
pub(crate) const TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const RULE_CHAIN: u16 = 2;
pub(crate) const RULE_EXPRESSIONS: u16 = 4;
pub(crate) const EXPRESSION_NAME: u16 = 1;

/// Passes the name and the message of each chain of a table to `each`.
pub(crate) fn chains(
    netlink: &mut Netfilter,
    table: &TableId,
    mut each: impl FnMut(String, &[u8]),
) -> io::Result<()> {
    list(netlink, GET_CHAIN, table, |message| each(text(message, CHAIN_NAME), message))
}

/// Passes the chain and the message of each rule of a table to `each`, in their order.
pub(crate) fn rules(
    netlink: &mut Netfilter,
    table: &TableId,
    mut each: impl FnMut(String, &[u8]),
) -> io::Result<()> {
    list(netlink, GET_RULE, table, |message| each(text(message, RULE_CHAIN), message))
}

/// Passes the message of each rule of one chain to `each`, in their order.
pub(crate) fn rules_of(
    netlink: &mut Netfilter,
    table: &TableId,
    chain: &str,
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let request = Request::new(Subsystem::Tables, GET_RULE, DUMP, table.family as u8, 0);
    let request = request.attribute(TABLE, &name(table.name)).attribute(RULE_CHAIN, &name(chain));
    netlink.ask(&request, |message| {
        if text(message, TABLE) == table.name && text(message, RULE_CHAIN) == chain {
            each(message);
        }
    })
}

fn list(
    netlink: &mut Netfilter,
    kind: u8,
    table: &TableId,
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let id = name(table.name);
    let request = Request::new(Subsystem::Tables, kind, DUMP, table.family as u8, 0);
    netlink.ask(&request.attribute(TABLE, &id), |message| {
        // Older kernels ignore the filter and list those of all tables.
        if find(message, TABLE) == Some(&id) {
            each(message);
        }
    })
}

pub(crate) fn number(message: &[u8], attribute: u16) -> Option<u32> {
    find(message, attribute)?.first_chunk().copied().map(u32::from_be_bytes)
}

/// Reads a name with its terminating zero.
pub(crate) fn text(message: &[u8], attribute: u16) -> String {
    let name = find(message, attribute).unwrap_or_default();
    String::from_utf8_lossy(name.strip_suffix(&[0]).unwrap_or(name)).into_owned()
}
