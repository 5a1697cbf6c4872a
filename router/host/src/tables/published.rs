//! The part of `inet weft_nat` that forwards published ports of the host to Pods.
//!
//! The rules are always the same, and each port is an element of a map. So a change needs no `nft`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::publish::{PortProtocol, PublishedPort};
use weft_layout::rules::FamilyWords;
use weft_policy::Protocol;
use weft_policy::nft::{Key, Set, Stage, Table, Value};

use super::masquerade::{OUTPUT, POSTROUTING, PREROUTING};

/// The maps with the ports at one address of the host, and with those at all of them.
const AT_ONE: &str = "at_one";
const AT_ALL: &str = "at_all";

/// Returns the protocol of a published port.
pub(crate) fn protocol(transport: PortProtocol) -> Protocol {
    match transport {
        PortProtocol::Tcp => Protocol::Tcp,
        PortProtocol::Udp => Protocol::Udp,
        PortProtocol::Sctp => Protocol::Sctp,
    }
}

/// Returns the names of the maps with the ports of a protocol, for both address families.
pub(crate) fn port_maps(transport: PortProtocol) -> impl Iterator<Item = String> {
    let carrier = protocol(transport);
    let of_family = move |words| [AT_ONE, AT_ALL].map(|name| map_name(name, carrier, words));
    [FamilyWords::V4, FamilyWords::V6].into_iter().flat_map(of_family)
}

fn map_name(name: &str, carrier: Protocol, words: FamilyWords) -> String {
    format!("{name}_{}_{}", carrier.as_str().to_ascii_lowercase(), words.ip)
}

/// Adds the ports, each with an address of its Pod. `addresses` are those of the host in the mesh.
pub(super) fn add(
    table: &mut Table,
    bridge: &str,
    addresses: &[IpAddr],
    ports: &[(PublishedPort, IpAddr)],
    siblings: &[[IpAddr; 2]],
) {
    // A reply to a loopback address, or to one of the container's own, would not come back through the host.
    let mut sources = vec![format!("oifname \"{bridge}\" ip saddr 127.0.0.0/8 masquerade")];
    // The kernel never forwards packets from ::1. A client that is refused there tries 127.0.0.1.
    let mut targets = vec!["ip6 daddr ::1 return".to_owned()];
    for words in addresses.iter().copied().map(FamilyWords::of) {
        let FamilyWords { ip, nfproto: family, address_type: address } = words;
        let ports = || ports.iter().filter(|(_, pod)| FamilyWords::of(*pod) == words);
        // nft 0.9.8 refuses such a map if its key has three parts, so each protocol has its own.
        for carrier in Protocol::ALL {
            let [mut at_one, mut at_all] = [(); 2].map(|()| BTreeMap::new());
            for (port, pod) in ports().filter(|(port, _)| protocol(port.protocol) == carrier) {
                let number = Key::Port(port.host_port);
                let entry = match port.host_ip.filter(|host| !host.is_unspecified()) {
                    Some(host) => at_one.entry(Key::All(vec![Key::Address(host), number])),
                    None => at_all.entry(number),
                };
                entry.or_insert(Some(Value::Target(*pod, port.port)));
            }
            let maps = [
                (AT_ONE, format!("{address} . "), format!("{ip} daddr . "), at_one),
                (AT_ALL, String::new(), String::new(), at_all),
            ];
            for (name, kind, key, elements) in maps {
                let name = map_name(name, carrier, words);
                let carrier = carrier.as_str().to_ascii_lowercase();
                targets.push(format!(
                    "meta l4proto {carrier} meta nfproto {family} dnat {ip} addr . port to {key}th dport map @{name}"
                ));
                let kind = format!("type {kind}inet_service : {address} . inet_service");
                table.sets.insert(name, Set { kind, elements });
            }
        }
        let siblings = siblings.iter().copied().filter(|[it, _]| FamilyWords::of(*it) == words);
        let pairs = ports().map(|(_, pod)| [*pod; 2]).chain(siblings);
        let keys = pairs.map(|pair| Key::All(pair.map(Key::Address).into()));
        table.add_set(&format!("selves_{ip}"), &format!("type {address} . {address}"), keys);
        sources.push(format!("{ip} saddr . {ip} daddr @selves_{ip} masquerade"));
    }
    table.add(POSTROUTING, Stage::Origin, sources);
    // Another machine on the link can send packets to a loopback address.
    table.append(PREROUTING, ["ip daddr 127.0.0.0/8 return"]);
    for hook in [PREROUTING, OUTPUT] {
        table.append(hook, ["fib daddr type local goto published"]);
    }
    table.append("published", targets);
}
