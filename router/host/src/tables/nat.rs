//! Assembles the table `inet weft_nat` from the rules for masquerading, published ports, DNS queries and transit.

use ipnet::IpNet;
use weft_desired::host::HostState;
use weft_layout::rules::NAT;
use weft_policy::nft::Table;

use super::masquerade::{INPUT, LOOPBACK, masquerade};
use crate::forwarding::Routers;

/// Returns the content of the table for a host that has addresses in the mesh.
pub(crate) fn host_nat(
    bridge: &str,
    ranges: &[IpNet],
    host: &HostState,
    routers: &Routers,
    is_strict: bool,
) -> Table<String> {
    let mut table =
        masquerade(bridge, ranges, host.masquerade.then_some(&host.exempt[..]), is_strict);
    let addresses: Vec<_> = host.addresses.iter().map(IpNet::addr).collect();
    // This guard exists even without published ports, because `route_localnet` outlasts them and the daemon.
    let guard = ["ct direction reply return", "ct status dnat return", "counter drop"];
    table.append(INPUT, [format!("ip daddr 127.0.0.0/8 iifname \"{bridge}\" jump {LOOPBACK}")]);
    table.append(LOOPBACK, guard);
    if host.serves_dns {
        super::queries::add_translations(&mut table, bridge, &addresses);
    }
    if let Some(ports) = &host.published {
        super::published::add(&mut table, bridge, &addresses, ports, &host.siblings);
    }
    add_filters(table, bridge, host, routers)
}

/// Returns the part of that content which works in a kernel without NAT.
pub(crate) fn host_without_nat(bridge: &str, host: &HostState, routers: &Routers) -> Table<String> {
    add_filters(Table::new(&NAT), bridge, host, routers)
}

fn add_filters(
    mut table: Table<String>,
    bridge: &str,
    host: &HostState,
    routers: &Routers,
) -> Table<String> {
    if host.serves_dns {
        super::queries::add_port(
            &mut table,
            &Vec::from_iter(host.addresses.iter().map(IpNet::addr)),
        );
    }
    super::transit::add(&mut table, bridge, routers, host.has_services);
    table
}
