//! `weft bgp`: configurations with which routing daemons announce the Pods' addresses to other networks.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::attach::{Attachment, AttachmentQuery, EXPOSED};
use weft_api::path;
use weft_api::settings::Settings;
use weft_api::status::Status;
use weft_client::Client;
use weft_layout::rules::{OWN_ROUTES_TABLE, ROUTES_TABLE};

use super::args::{BgpArgs, RoutingDaemon};
use super::{Failure, call, get, output};

/// Prints the configuration.
pub(super) fn bgp(client: &Client, args: &BgpArgs) -> Result<(), Failure> {
    let status: Status = get(client, path::STATUS)?;
    let host = AttachmentQuery { container: Some(EXPOSED.to_owned()), ..Default::default() };
    let exposed: Vec<Attachment> = call(client.attachments(&host))?;
    if exposed.is_empty() {
        return Err(Failure::Failed(
            "this host has no address in the mesh, so it cannot forward packets to Pods: run `weft expose` first"
                .to_owned(),
        ));
    }
    let ranges: Vec<IpNet> = status.ipam.ranges.iter().filter_map(|it| it.parse().ok()).collect();
    for neighbor in &args.neighbor {
        if !ranges.iter().any(|range| range.addr().is_ipv4() == neighbor.is_ipv4()) {
            return Err(Failure::Failed(format!(
                "the mesh has no range of the address family of {neighbor}: announce its ranges ({}) to a neighbor of \
                 their own family",
                status.ipam.ranges.join(", ")
            )));
        }
    }
    let settings: Settings = get(client, path::SETTINGS)?;
    if args.own && args.daemon == RoutingDaemon::Frr {
        return Err(Failure::Failed(
            "weft has no configuration for FRR that announces only these addresses: use bird, or leave out --own".to_owned(),
        ));
    }
    if args.own && !settings.plain_routes {
        return Err(Failure::Failed(
            "--own needs plain routes: set trusted-subnets and keep plain-routes on, or leave out --own".to_owned(),
        ));
    }
    if status.policy.exposed_to.is_empty() && exposed.iter().any(|host| host.exposed.is_some()) {
        output::eprint_lines(
            "this host drops the connections that these routes attract: run `weft expose`, or set expose-to",
        );
    }
    // The addresses in the mesh are unique, as IDs must be. Without IPv4, the routing daemon chooses one.
    let id = exposed.iter().flat_map(|host| &host.ips).find(|ip| ip.addr().is_ipv4());
    let id = id.map(|ip| ip.addr().to_string());
    output::print(&match args.daemon {
        RoutingDaemon::Bird => bird(args, id.as_deref()),
        RoutingDaemon::Frr => frr(args, id.as_deref(), &settings.bridge),
    })
}

fn bird(args: &BgpArgs, id: Option<&str>) -> String {
    let id = id.map(|id| format!("  router id {id};\n")).unwrap_or_default();
    let BgpArgs { local_as, neighbor_as, .. } = args;
    let table = if args.own { OWN_ROUTES_TABLE } else { ROUTES_TABLE };
    let mut text = "\
# BIRD 2: announces the Pods' addresses, as long as the daemon of Weft runs here.
protocol device {
  scan time 1;
}
"
    .to_owned();
    for family in families(&args.neighbor) {
        text.push_str(&format!(
            "\
{family} table weft_{family};
protocol kernel weft_ranges_{family} {{
  kernel table {table};
  scan time 1;
  learn;
  {family} {{ table weft_{family}; import all; export none; }};
}}
"
        ));
    }
    for (number, neighbor) in (1..).zip(&args.neighbor) {
        let family = family_of(neighbor);
        text.push_str(&format!(
            "\
protocol bgp weft_neighbor{number} {{
{id}  local as {local_as};
  neighbor {neighbor} as {neighbor_as};
  hold time 3;
  {family} {{ table weft_{family}; import none; export all; next hop self; }};
}}
"
        ));
    }
    text
}

/// Returns the configuration for FRR. It cannot announce routes of another table if the host's own table has the same
/// ones, so it uses those of the bridge. The neighbours get only these routes, and the host takes none of theirs (RFC 8212).
fn frr(args: &BgpArgs, id: Option<&str>, bridge: &str) -> String {
    let id = id.map(|id| format!(" bgp router-id {id}\n")).unwrap_or_default();
    let BgpArgs { local_as, neighbor_as, .. } = args;
    let mut text = format!(
        "\
! FRR: announces the Pods' addresses, as long as this host has an address in the mesh.
route-map weft permit 10
 match interface {bridge}
 set tag {ROUTES_TABLE}
exit
route-map weft-out permit 10
 match tag {ROUTES_TABLE}
exit
route-map weft-in deny 10
exit
router bgp {local_as}
{id}"
    );
    for neighbor in &args.neighbor {
        text.push_str(&format!(
            " neighbor {neighbor} remote-as {neighbor_as}\n neighbor {neighbor} timers 1 3\n"
        ));
    }
    for family in families(&args.neighbor) {
        text.push_str(&format!(
            " address-family {family} unicast\n  redistribute connected route-map weft\n"
        ));
        for neighbor in args.neighbor.iter().filter(|neighbor| family_of(neighbor) == family) {
            for line in ["activate", "route-map weft-in in", "route-map weft-out out"] {
                text.push_str(&format!("  neighbor {neighbor} {line}\n"));
            }
        }
        text.push_str(" exit-address-family\n");
    }
    text + "exit\n"
}

/// Returns the address families of these routers, as both routing daemons call them.
fn families(neighbors: &[IpAddr]) -> impl Iterator<Item = &'static str> {
    ["ipv4", "ipv6"]
        .into_iter()
        .filter(|family| neighbors.iter().any(|it| family_of(it) == *family))
}

fn family_of(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "ipv4" } else { "ipv6" }
}
