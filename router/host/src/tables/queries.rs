//! The part of `inet weft_nat` that takes DNS queries at the host's addresses in the mesh to Weft's server.
//!
//! The server listens on [`DNS_PORT`], so that other programs can have port 53 of all addresses. The port is rewritten after all
//! other rules for input, and back before all others for output. So firewalls and connection tracking only see port 53.

use std::net::IpAddr;

use weft_layout::rules::FamilyWords;
use weft_layout::{DNS_PORT, RESOLVER};
use weft_policy::nft::Table;

use super::masquerade::INPUT;

const PROTOCOLS: [&str; 2] = ["udp", "tcp"];

/// Adds the rules that change the port. `addresses` are those of the host in the mesh.
pub(super) fn add_port(table: &mut Table<String>, addresses: &[IpAddr]) {
    table.append(INPUT, ["th dport != 53 accept"]);
    table.append("answers", [format!("th sport != {DNS_PORT} accept")]);
    for address in addresses {
        let ip = FamilyWords::of(*address).ip;
        // A datagram without a checksum must not get one.
        let raw =
            format!("{ip} daddr {address} udp dport 53 udp checksum 0 @th,16,16 set {DNS_PORT}");
        table.append(INPUT, address.is_ipv4().then_some(raw));
        for it in PROTOCOLS {
            table.append(
                INPUT,
                [format!("{ip} daddr {address} {it} dport 53 {it} dport set {DNS_PORT}")],
            );
            table.append(
                "answers",
                [format!("{ip} saddr {address} {it} sport {DNS_PORT} {it} sport set 53")],
            );
        }
    }
}

/// Adds the translation of [`RESOLVER`], and exempts the queries from all others, such as that of a published port 53.
pub(super) fn add_translations(table: &mut Table<String>, bridge: &str, addresses: &[IpAddr]) {
    for (address, it) in addresses.iter().flat_map(|address| PROTOCOLS.map(|it| (address, it))) {
        let ip = FamilyWords::of(*address).ip;
        let to_server = |from| format!("{ip} daddr {from} {it} dport 53 dnat {ip} to {address}");
        let of_resolver = format!("iifname \"{bridge}\" {}", to_server(IpAddr::from(RESOLVER)));
        table.append(
            "to_server",
            [to_server(*address)].into_iter().chain(address.is_ipv4().then_some(of_resolver)),
        );
        table.append("own_to_server", [to_server(*address)]);
    }
}
