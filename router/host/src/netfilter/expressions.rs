//! Encodes the expressions of rules (`linux/netfilter/nf_tables.h`), for the few that are written without `nft`.

use super::netlink::{attribute, name, nested};

/// The register through which all values pass, and that for verdicts.
const REGISTER: u32 = 1;
pub(crate) const VERDICT_REGISTER: u32 = 0;

pub(crate) const EQUAL: u32 = 0;
const UNEQUAL: u32 = 1;
const INTERNET_CHECKSUM: u32 = 1;
const GO_TO: i32 = -4;
pub(crate) const DROP: u32 = 0;
const ADD: u32 = 0;

/// A place in a packet, in bytes from the start of a header.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Field {
    Network(u32),
    Transport(u32),
}

impl Field {
    /// Returns the attributes that select as many bytes as a value has.
    fn attributes(self, value: &[u8]) -> Vec<u8> {
        let (header, offset) = match self {
            Self::Network(offset) => (1, offset),
            Self::Transport(offset) => (2, offset),
        };
        [number(2, header), number(3, offset), length(4, value)].concat()
    }

    fn load(self, like: &[u8]) -> Vec<u8> {
        expression("payload", &[number(1, REGISTER), self.attributes(like)])
    }
}

/// Encodes an attribute with a number.
pub(crate) fn number(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn length(kind: u16, of: &[u8]) -> Vec<u8> {
    number(kind, u32::try_from(of.len()).unwrap_or(u32::MAX))
}

fn data(kind: u16, value: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, value)])
}

fn expression(kind: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[attribute(1, &name(kind)), nested(2, attributes)])
}

fn compare(operator: u32, value: &[u8]) -> Vec<u8> {
    expression("cmp", &[number(1, REGISTER), number(2, operator), data(3, value)])
}

/// Requires that a field has a value.
pub(crate) fn has(field: Field, value: &[u8]) -> Vec<u8> {
    [field.load(value), compare(EQUAL, value)].concat()
}

/// Requires that a field has another value.
pub(crate) fn lacks(field: Field, value: &[u8]) -> Vec<u8> {
    [field.load(value), compare(UNEQUAL, value)].concat()
}

/// Requires that the bits of a mask have a value.
pub(crate) fn has_bits(field: Field, mask: &[u8], value: &[u8]) -> Vec<u8> {
    let masked = [
        number(1, REGISTER),
        number(2, REGISTER),
        length(3, mask),
        data(4, mask),
        data(5, &vec![0; mask.len()]),
    ];
    [field.load(value), expression("bitwise", &masked), compare(EQUAL, value)].concat()
}

/// Writes a value into a field, and corrects the checksum at a position of the same header.
pub(crate) fn write(field: Field, value: &[u8], checksum: u32) -> Vec<u8> {
    let written = [
        number(5, REGISTER),
        field.attributes(value),
        number(6, INTERNET_CHECKSUM),
        number(7, checksum),
    ];
    [
        expression("immediate", &[number(1, REGISTER), data(2, value)]),
        expression("payload", &written),
    ]
    .concat()
}

/// Exempts the packet from connection tracking.
pub(crate) fn untrack() -> Vec<u8> {
    expression("notrack", &[])
}

/// Continues in another chain.
pub(crate) fn go_to(chain: &str) -> Vec<u8> {
    let verdict = nested(2, &[number(1, GO_TO.cast_unsigned()), attribute(2, &name(chain))]);
    expression("immediate", &[number(1, VERDICT_REGISTER), nested(2, &[verdict])])
}

/// Drops the packet.
pub(crate) fn discard() -> Vec<u8> {
    expression(
        "immediate",
        &[number(1, VERDICT_REGISTER), nested(2, &[nested(2, &[number(1, DROP)])])],
    )
}

/// Requires that a set has the IPv4 address in a field, or lacks it.
pub(crate) fn is_in(field: Field, set: &str, is_wanted: bool) -> Vec<u8> {
    let lookup = [attribute(1, &name(set)), number(2, REGISTER), number(5, (!is_wanted).into())];
    [field.load(&[0; 4]), expression("lookup", &lookup)].concat()
}

/// Adds the IPv4 address in a field to a set.
pub(crate) fn add_to(field: Field, set: &str) -> Vec<u8> {
    let addition = [attribute(1, &name(set)), number(3, ADD), number(4, REGISTER)];
    [field.load(&[0; 4]), expression("dynset", &addition)].concat()
}
