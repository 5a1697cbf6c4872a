//! Assembles the table `inet weft_nat` from the rules for masquerading, published ports and DNS queries.

use ipnet::IpNet;
use weft_desired::host::HostState;
use weft_policy::nft::Table;

use super::masquerade::{LOOPBACK, masquerade};

/// Returns the content of the table for a host that has addresses in the mesh.
pub(crate) fn host_nat(
    bridge: &str,
    ranges: &[IpNet],
    host: &HostState,
    is_strict: bool,
) -> Table<String> {
    let mut table =
        masquerade(bridge, ranges, host.masquerade.then_some(&host.exempt[..]), is_strict);
    let addresses: Vec<_> = host.addresses.iter().map(IpNet::addr).collect();
    // This guard exists even without published ports, because `route_localnet` outlasts them and the daemon.
    let guard = [
        format!("iifname != \"{bridge}\" return"),
        "ct direction reply return".into(),
        "ct status dnat return".into(),
        "ip daddr 127.0.0.0/8 counter drop".into(),
    ];
    table.append(LOOPBACK, guard);
    if let Some(domain) = &host.redirected_domain {
        super::queries::add(&mut table, bridge, &addresses, domain);
    }
    if let Some(ports) = &host.published {
        super::published::add(&mut table, bridge, &addresses, ports);
    }
    table
}
