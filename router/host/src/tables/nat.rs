//! Assembles the table `inet weft_nat` from the rules for masquerading, published ports, DNS queries and transit.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::host::HostState;
use weft_layout::rules::{FamilyWords, NAT};
use weft_policy::nft::{Key, Stage, Table};

use super::masquerade::{UNTRANSLATED, masquerade};
use crate::forwarding::Routers;

/// Returns the part of the table for a host that has addresses in the mesh. With `rewrites`, rules may change the bytes
/// of a packet.
pub(crate) fn host_nat(
    bridge: &str,
    ranges: &[IpNet],
    host: &HostState,
    routers: &Routers,
    is_strict: bool,
    rewrites: bool,
) -> Table {
    let mut table =
        masquerade(bridge, ranges, host.masquerade.then_some(&host.exempt[..]), is_strict);
    let addresses: Vec<_> = host.addresses.iter().map(IpNet::addr).collect();
    if host.serves_dns {
        super::queries::add_translations(&mut table, bridge, &addresses, rewrites);
    }
    if let Some(ports) = &host.published {
        super::published::add(&mut table, bridge, &addresses, ports, &host.siblings);
        if host.has_services && rewrites {
            table.add("published", Stage::Exempt, crate::presence::return_if_deserted());
        }
    }
    // A new VPN takes the packets for the mesh until Weft's routing rules have moved. NAT would then forget a
    // connection that has the bridge's address, such as one to a NodePort.
    let strays = host.addresses.iter().map(|own| {
        let ip = FamilyWords::of(own.addr()).ip;
        let is_masqueraded =
            format!("ct status snat ct direction original ct reply {ip} daddr {}", own.addr());
        format!("{ip} daddr {} {is_masqueraded} oifname != \"lo\" counter drop", own.trunc())
    });
    table.add(UNTRANSLATED, Stage::Ending, strays);
    super::transit::add(&mut table, bridge, routers, host.has_services);
    table
}

/// Returns what remains of that in a kernel without NAT.
pub(crate) fn host_without_nat(bridge: &str, host: &HostState, routers: &Routers) -> Table {
    let mut table = Table::new(&NAT);
    super::transit::add(&mut table, bridge, routers, host.has_services);
    table
}

/// Returns the part that drops the connections which IPVS has taken from another interface in the name of a Pod. Earlier
/// hooks know either the interface or the destination. `external` has the Pods that may be on other interfaces.
pub(crate) fn balanced(bridge: &str, ranges: &[IpNet], external: &BTreeSet<IpAddr>) -> Table {
    let mut table = Table::new(&NAT);
    for range in ranges.iter().map(IpNet::trunc) {
        let FamilyWords { ip, address_type, .. } = FamilyWords::of(range.addr());
        let keys =
            external.iter().filter(|address| range.contains(*address)).copied().map(Key::Address);
        table.add_set(&format!("external_{ip}"), &format!("type {address_type}"), keys);
        let from_outside =
            format!("meta iif != 0 iifname != \"lo\" iifname != \"{bridge}\" oifname \"{bridge}\"");
        let as_pod = format!("{ip} saddr {range} {ip} saddr != @external_{ip}");
        let to_service = format!("{ip} daddr {range} ct original {ip} daddr != {range}");
        table.append("balanced", [format!("{from_outside} {as_pod} {to_service} counter drop")]);
    }
    table
}
