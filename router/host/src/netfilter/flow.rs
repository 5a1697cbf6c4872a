//! Finds a single tracked flow by its tuple. Unlike a listing, this costs the same in a table of any size.

use std::io;

use weft_api::trace::Tuple;

use super::conntrack::{
    AF_INET, AF_INET6, DELETE, GET, IP_DESTINATION, IP_SOURCE, PROTO_DESTINATION_PORT,
    PROTO_NUMBER, PROTO_SOURCE_PORT, TUPLE_IP, TUPLE_ORIG, TUPLE_PROTO,
};
use super::netlink::{ACK, Netfilter, Request, Subsystem, attribute, nested};
use super::transaction::octets;
use crate::trace::probe::layout;

/// Returns whether the kernel tracks a flow with this tuple in either direction.
pub(crate) fn exists(netlink: &mut Netfilter, tuple: Tuple) -> io::Result<bool> {
    match netlink.ask(&request(GET, tuple), |_| {}) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Deletes that flow, if there is one.
pub(crate) fn delete(netlink: &mut Netfilter, tuple: Tuple) {
    let _ = netlink.ask(&request(DELETE, tuple), |_| {});
}

fn request(kind: u8, Tuple { protocol, source, destination }: Tuple) -> Request {
    let (family, place) = if source.is_ipv4() { (AF_INET, 0) } else { (AF_INET6, 1) };
    let addresses = [
        attribute(IP_SOURCE[place], &octets(source.ip())),
        attribute(IP_DESTINATION[place], &octets(destination.ip())),
    ];
    let ports = [
        attribute(PROTO_NUMBER, &[layout(protocol).0]),
        attribute(PROTO_SOURCE_PORT, &source.port().to_be_bytes()),
        attribute(PROTO_DESTINATION_PORT, &destination.port().to_be_bytes()),
    ];
    let tuple = [nested(TUPLE_IP, &addresses), nested(TUPLE_PROTO, &ports)].concat();
    Request::new(Subsystem::Conntrack, kind, ACK, family, 0).nested(TUPLE_ORIG, &tuple)
}
