//! The rules that take DNS queries at the host's addresses in the mesh to Weft's server.
//!
//! The server listens on [`DNS_PORT`], so that other programs can have port 53 of all addresses. The port is rewritten after all
//! other rules for input, and back before all others for output. So firewalls and connection tracking only see port 53.

use std::net::{IpAddr, SocketAddr};

use weft_layout::rules::FamilyWords;
use weft_layout::{DNS_PORT, RESOLVER};
use weft_policy::nft::{INPUT, Ruleset, Stage, Table};

const QUERIES: &str = "queries";
const PROTOCOLS: [&str; 2] = ["udp", "tcp"];

/// Adds the rules that change the port. `addresses` are those of the host in the mesh.
pub(crate) fn add_dns_port(table: &mut Ruleset, addresses: &[IpAddr]) {
    if addresses.is_empty() {
        return;
    }
    table.add(INPUT, Stage::Admitted, [format!("th dport 53 goto {QUERIES}")]);
    table.append("answers", [format!("th sport != {DNS_PORT} accept")]);
    for address in addresses {
        let ip = FamilyWords::of(*address).ip;
        // A datagram without a checksum must not get one.
        let raw =
            format!("{ip} daddr {address} udp dport 53 udp checksum 0 @th,16,16 set {DNS_PORT}");
        table.append(QUERIES, address.is_ipv4().then_some(raw));
        for it in PROTOCOLS {
            table.append(
                QUERIES,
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
/// Without `rewrites`, the translation also changes the port.
pub(super) fn add_translations(
    table: &mut Table,
    bridge: &str,
    addresses: &[IpAddr],
    rewrites: bool,
) {
    for (address, it) in addresses.iter().flat_map(|address| PROTOCOLS.map(|it| (address, it))) {
        let ip = FamilyWords::of(*address).ip;
        let server = if rewrites {
            address.to_string()
        } else {
            SocketAddr::new(*address, DNS_PORT).to_string()
        };
        let to_server = |from| format!("{ip} daddr {from} {it} dport 53 dnat {ip} to {server}");
        let of_resolver = format!("iifname \"{bridge}\" {}", to_server(IpAddr::from(RESOLVER)));
        table.append(
            "to_server",
            [to_server(*address)].into_iter().chain(address.is_ipv4().then_some(of_resolver)),
        );
        table.append("own_to_server", [to_server(*address)]);
    }
}
