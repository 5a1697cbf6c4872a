//! The part of `inet weft_nat` that takes DNS queries about the mesh to Weft's server.
//!
//! The resolvers of Docker and Podman pass names that they do not know to the host's name servers: from the container, or as
//! root on the host. Only two kinds of names are redirected, those without a dot and those in the mesh's domain. So all other
//! lookups go to their usual servers, also while the daemon is down.

use std::net::IpAddr;

use weft_layout::rules::FamilyWords;
use weft_layout::{FORWARDER_PRIORITY, HOST_QUERY_PORT, RESOLVER};
use weft_policy::nft::Table;

use super::masquerade::{OUTPUT, PREROUTING};

/// The position of the name in a query, in bytes from the UDP header.
const NAME: usize = 8 + 12;

/// The maximum length of a label in bytes.
const MAX_LABEL: usize = 63;

/// The maximum length of the labels before the domain that is recognised, in bytes.
const MAX_PREFIX: usize = 128;

/// The number of bytes that one expression can compare.
const MAX_COMPARED: usize = 16;

/// Adds the rules. `addresses` are those of the host in the mesh.
pub(super) fn add(table: &mut Table<String>, bridge: &str, addresses: &[IpAddr], domain: &str) {
    let from_pod = format!("iifname \"{bridge}\"");
    let (mut incoming, mut names, mut redirect) = (Vec::new(), Vec::new(), Vec::new());
    for address in addresses {
        let FamilyWords { ip, nfproto: family, .. } = FamilyWords::of(*address);
        names.push(format!("{ip} daddr @mesh_{ip} return"));
        redirect.push(format!("{from_pod} meta nfproto {family} dnat {ip} to {address}"));
        if address.is_ipv4() {
            incoming
                .push(format!("{from_pod} ip daddr {RESOLVER} th dport 53 dnat ip to {address}"));
        }
    }
    incoming.push(format!("{from_pod} udp dport 53 jump mesh_names"));
    redirect.extend([
        format!("{from_pod} return"),
        format!("meta l4proto udp redirect to :{HOST_QUERY_PORT}"),
    ]);
    // A name is a list of labels, each after its length, and ends with a zero.
    let bytes = |at: usize, value: &[u8]| {
        let digits = weft_api::hex::encode(value);
        format!("@th,{},{} 0x{digits}", 8 * (NAME + at), 8 * value.len())
    };
    let length = |len: usize| u8::try_from(len).unwrap_or(u8::MAX);
    let single =
        (1..=MAX_LABEL).map(|len| format!("{} {}", bytes(0, &[length(len)]), bytes(1 + len, &[0])));
    let labels =
        domain.split('.').flat_map(|label| [length(label.len())].into_iter().chain(label.bytes()));
    let suffix: Vec<u8> = labels.chain([0]).collect();
    let skipped = suffix.len().saturating_sub(MAX_COMPARED);
    let in_domain = (2..=MAX_PREFIX.saturating_sub(skipped))
        .map(|at| bytes(at + skipped, suffix.get(skipped..).unwrap_or_default()));
    names.extend(single.chain(in_domain).map(|condition| format!("{condition} goto ask_weft")));

    let priority = format!("{:x}:{:x}", FORWARDER_PRIORITY >> 16, FORWARDER_PRIORITY & 0xffff);
    let outgoing = format!("udp dport 53 meta skuid 0 meta priority != {priority} jump mesh_names");
    table.append(PREROUTING, incoming);
    table.append(OUTPUT, [outgoing]);
    table.append("mesh_names", names);
    table.append("ask_weft", redirect);
}
