//! The part of `inet weft_nat` that leads ports of the host to Pods.
//!
//! The rules are always the same, and each port is an element of a map. So a change needs no `nft`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::publish::{PublishedPort, Transport};
use weft_policy::Protocol;
use weft_policy::nft::{Key, Set, Table, Value};

use super::masquerade::{OUTPUT, POSTROUTING, PREROUTING};

/// Returns the protocol of a published port.
pub(crate) fn protocol(transport: Transport) -> Protocol {
    match transport {
        Transport::Tcp => Protocol::Tcp,
        Transport::Udp => Protocol::Udp,
        Transport::Sctp => Protocol::Sctp,
    }
}

/// Adds the ports, each with an address of its Pod. `addresses` are those of the host in the mesh.
pub(super) fn add(
    table: &mut Table<String>,
    bridge: &str,
    addresses: &[IpAddr],
    ports: &[(PublishedPort, IpAddr)],
) {
    // A reply to a loopback address, or to the Pod's own, would not come back through the host.
    let mut sources = vec![format!("oifname \"{bridge}\" ip saddr 127.0.0.0/8 masquerade")];
    // The kernel never forwards packets from ::1. A client that is refused there tries 127.0.0.1.
    let mut targets = vec!["ip6 daddr ::1 return".to_owned()];
    for is_ipv4 in addresses.iter().map(IpAddr::is_ipv4) {
        let (ip, address, family) =
            if is_ipv4 { ("ip", "ipv4_addr", "ipv4") } else { ("ip6", "ipv6_addr", "ipv6") };
        let [mut at_one, mut at_all, mut selves] = [(); 3].map(|()| BTreeMap::new());
        for (port, pod) in ports.iter().filter(|(_, pod)| pod.is_ipv4() == is_ipv4) {
            let host = port.host_ip.filter(|host| !host.is_unspecified()).map(Key::Address);
            let map = if host.is_some() { &mut at_one } else { &mut at_all };
            let key = host
                .into_iter()
                .chain([Key::Protocol(protocol(port.protocol)), Key::Port(port.host_port)]);
            map.entry(Key::All(key.collect())).or_insert(Some(Value::Target(*pod, port.port)));
            selves.insert(Key::All(vec![Key::Address(*pod); 2]), None);
        }
        let map = format!("inet_proto . inet_service : {address} . inet_service");
        let sets = [
            ("at_one", format!("{address} . {map}"), at_one),
            ("at_all", map, at_all),
            ("selves", format!("{address} . {address}"), selves),
        ];
        for (name, kind, elements) in sets {
            table
                .sets
                .insert(format!("{name}_{ip}"), Set { kind: format!("type {kind}"), elements });
        }
        let dnat = format!("meta nfproto {family} dnat {ip} addr . port to");
        targets.push(format!("{dnat} {ip} daddr . meta l4proto . th dport map @at_one_{ip}"));
        targets.push(format!("{dnat} meta l4proto . th dport map @at_all_{ip}"));
        sources.push(format!("{ip} saddr . {ip} daddr @selves_{ip} masquerade"));
    }
    table.chains.entry(POSTROUTING.to_owned()).or_default().splice(..0, sources);
    // Another machine on the link can send packets to a loopback address.
    table
        .chains
        .entry(PREROUTING.to_owned())
        .or_default()
        .push("ip daddr 127.0.0.0/8 return".to_owned());
    for hook in [PREROUTING, OUTPUT] {
        table
            .chains
            .entry(hook.to_owned())
            .or_default()
            .push("fib daddr type local goto published".to_owned());
    }
    table.chains.insert("published".to_owned(), targets);
}
