//! The rules that observe whether the flows through a gateway or an exit get replies, and that count test packets.
//!
//! The kernel keeps the addresses of recent packets in sets. On the Internet, only their last byte counts, so that a busy exit
//! does not fill them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::evidence::{REPLY_TIME, REQUEST_TIME};
use weft_desired::networks::{NetworkState, Watched};

use super::{Builder, CLAMP};

/// The beginnings of the names of the sets: of all requests, of those that need a reply, and of replies.
pub(crate) const SETS: [&str; 3] = ["asked", "awaited", "answered"];

/// The chain with a counter for each of [`tested`], and the content of the test packets.
pub(crate) const TESTS: &str = "tests";
pub(crate) const TEST_TOKEN: [u8; 8] = *b"wefttest";

/// The maximum number of networks that get test packets.
const MAX_TESTED: usize = 16;

const REQUESTS: &str = "requests";
const REPLIES: &str = "replies";

/// Returns the networks that get test packets.
pub(crate) fn tested(state: &NetworkState) -> impl Iterator<Item = &Watched> {
    state.watched.iter().take(MAX_TESTED)
}

/// Returns whether an element of the sets stands for the Internet.
pub(crate) fn is_internet(element: IpAddr) -> bool {
    match element {
        IpAddr::V4(ip) => ip.to_bits() <= 0xff,
        IpAddr::V6(ip) => ip.to_bits() <= 0xff,
    }
}

pub(super) fn add(table: &mut Builder, bridge: &str, ranges: &[IpNet], state: &NetworkState) {
    if state.watched.is_empty() {
        return;
    }
    let is_test = format!("udp dport 9 @th,64,64 {:#x}", u64::from_be_bytes(TEST_TOKEN));
    // The packets of a trace never leave the host, and their replies come from the daemon.
    let is_probe = format!("@th,112,16 {:#x}", crate::trace::probe::SIGNATURE);
    table.rule(REQUESTS, format!("oifname \"{bridge}\" return"));
    table.rule(REQUESTS, format!("iifname != \"{bridge}\" return"));
    // No other chain sees just the packets that leave the mesh.
    if table.has(CLAMP) {
        table.rule(REQUESTS, format!("tcp flags & syn == syn jump {CLAMP}"));
    }
    table.rule(REQUESTS, "ct direction reply return");
    table.rule(REQUESTS, format!("{is_probe} return"));
    table.rule(REPLIES, format!("{is_test} goto {TESTS}"));
    table.rule(REPLIES, format!("oifname != \"{bridge}\" return"));
    table.rule(REPLIES, format!("iifname \"{bridge}\" return"));
    // Bridged packets have no input interface here, and neither have the host's own.
    table.rule(REPLIES, "meta iif 0 return");
    // An ICMP error is no reply.
    table.rule(REPLIES, "ct state != established return");
    table.rule(REPLIES, format!("{is_probe} return"));
    for Watched { sample, .. } in tested(state) {
        let ip = table.select(&IpNet::from(*sample));
        table.rule(TESTS, format!("{ip} daddr {sample} counter drop"));
    }
    for range in ranges {
        add_family(table, range, state);
    }
}

fn add_family(table: &mut Builder, range: &IpNet, state: &NetworkState) {
    let ip = table.select(range);
    let networks = state.watched.iter().map(|it| it.network);
    let (internet, lans): (Vec<_>, Vec<_>) =
        networks.filter(|it| table.is_selected(it.addr())).partition(|it| it.prefix_len() == 0);
    let [asked, awaited, answered] =
        [(0, REQUEST_TIME), (1, REQUEST_TIME), (2, REPLY_TIME)].map(|(set, time)| {
            let rest = format!("; size 1024; flags dynamic,timeout; timeout {}s", time.as_secs());
            table.set(SETS[set], &rest, BTreeMap::new())
        });
    let last_byte = if range.addr().is_ipv4() { " & 0.0.0.255" } else { " & ::ff" };
    let lans = (!lans.is_empty()).then(|| ("lan", table.prefixes("watched", lans.into_iter()), ""));
    let internet =
        (!internet.is_empty()).then(|| ("internet", format!("!= @exit_bypass_{ip}"), last_byte));
    for (name, addresses, mask) in lans.into_iter().chain(internet) {
        let (chain, key) = (format!("to_{name}_{ip}"), format!("{{ {ip} daddr{mask} }}"));
        table.rule(REQUESTS, format!("{ip} daddr {addresses} goto {chain}"));
        table.rule(&chain, format!("update {asked} {key}"));
        // Logs and metrics often flow in one direction only.
        let is_one_way = "udp dport != { 53, 443 } ct status & seen-reply == 0";
        table.rule(&chain, format!("{is_one_way} return"));
        table.rule(&chain, format!("update {awaited} {key}"));
        table.rule(
            REPLIES,
            format!("{ip} saddr {addresses} update {answered} {{ {ip} saddr{mask} }}"),
        );
    }
}
