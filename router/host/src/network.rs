//! Watches the host's addresses, uplinks and routed networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressScope};
use netlink_packet_route::link::{InfoKind, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::route::{RouteFlags, RouteHeader, RouteMessage, RouteType};
use rtnetlink::packet_core::{Nla, NlasIterator};
use rtnetlink::{Handle, MulticastGroup};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tracing::warn;
use weft_desired::network::{HostNetwork, is_public};
use weft_wiring::messages::{LOOPBACK, destination, device, gateway, infos_of, is_up, name_of};

use crate::changes::Notifications;
use crate::foreign_rules::{ForeignRule, all_rules, is_own};
use crate::netfilter::netlink::ip_from;
use crate::routes::{NETWORK_PREFIX, is_announcement, is_used, metric};
use crate::{HostError, connect, dump, link, link_at};

/// The time in which changes are collected, and the least time between two reports.
const DEBOUNCE: Duration = Duration::from_millis(10);
const PAUSE: Duration = Duration::from_millis(250);

/// The longest pause after a survey. The pause grows with the survey's duration, so without a limit a busy host would notice a
/// new address only after minutes.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// The maximum number of routed networks that are kept, of private and of public ones each.
const MAX_ROUTED: usize = 2048;

/// The least time between two surveys that find out whether there are still more. Changes of such routes cause none.
const RECOUNT: Duration = Duration::from_secs(60);

const GROUPS: &[MulticastGroup] = &[
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
    MulticastGroup::Ipv4Rule,
    MulticastGroup::Ipv6Rule,
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
    MulticastGroup::Ipv6Ifaddr,
];

/// The things on which the routed networks depend.
struct Basis {
    rules: Vec<ForeignRule>,
    /// The indices of the interfaces that their routes lead to.
    interfaces: BTreeSet<u32>,
}

/// A handle of the task that watches the host's network.
#[derive(Debug, Clone)]
pub struct NetworkWatch(mpsc::Sender<oneshot::Sender<()>>);

impl NetworkWatch {
    /// Waits until the receiver of the reports has taken one that is newer than this call.
    pub async fn refresh(&self) {
        let (caller, done) = oneshot::channel();
        // The task drops the caller when it is done, or when it ends.
        drop(self.0.send(caller).await);
        let _ = done.await;
    }
}

/// Returns the host's network. A task then reports it again whenever any route may have changed.
///
/// # Errors
/// No netlink socket can be opened, or the kernel does not answer.
pub async fn watch_network(
    ranges: Vec<IpNet>,
    bridge: String,
    reports: mpsc::Sender<HostNetwork>,
) -> Result<(HostNetwork, NetworkWatch), HostError> {
    let (handle, mut notifications) = (connect()?, Notifications::subscribe(GROUPS)?);
    let (first, mut basis) = survey(&handle, &ranges, &bridge).await?;
    let mut known = first.clone();
    let (watch, mut calls) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut callers = Vec::new();
        let (mut due, mut must_survey, mut paused_until) = (None, false, Instant::now());
        let mut recount_at = Instant::now() + RECOUNT;
        loop {
            tokio::select! {
                () = sleep_until(recount_at), if due.is_none() && (known.omits_private_routes || known.omits_public_routes) => {
                    (due, must_survey) = (Some(recount_at), true);
                }
                Some(caller) = calls.recv() => {
                    callers.push(caller);
                    (due, must_survey) = (Some(Instant::now()), true);
                }
                notification = notifications.next() => {
                    if let Some(is_needed) = notification.map_or(Some(true), |it| needs_survey(&it, &known, &basis)) {
                        must_survey |= is_needed;
                        due.get_or_insert(paused_until.max(Instant::now() + DEBOUNCE));
                    }
                }
                () = sleep_until(due.unwrap_or(paused_until)), if due.is_some() => {
                    let started = Instant::now();
                    if std::mem::take(&mut must_survey) {
                        match survey(&handle, &ranges, &bridge).await {
                            Ok(found) => (known, basis) = found,
                            Err(error) => warn!(%error, "cannot read the host's addresses and routes"),
                        }
                        recount_at = Instant::now() + RECOUNT.max(100 * started.elapsed());
                    }
                    // A router with a million routes needs seconds to list them.
                    (due, paused_until) = (None, Instant::now() + (10 * started.elapsed()).clamp(PAUSE, MAX_PAUSE));
                    if reports.send(known.clone()).await.is_err() {
                        return;
                    }
                    // The queue is empty when the report has been taken.
                    drop(reports.reserve_many(reports.max_capacity()).await);
                    callers.clear();
                }
            }
        }
    });
    Ok((first, NetworkWatch(watch)))
}

/// Returns whether a change needs a new survey, or `None` if it cannot affect any route, as with the interfaces of
/// containers.
fn needs_survey(message: &Message, known: &HostNetwork, basis: &Basis) -> Option<bool> {
    match message {
        Message::NewRoute(route) | Message::DelRoute(route) => {
            let to = destination(route).filter(|_| !is_announcement(route))?;
            let is_news = |network| match message {
                Message::NewRoute(_) => {
                    let is_known = known.routed.contains(&network)
                        && known.reached.get(&network).copied()
                            == delivers(route).then(|| gateway(route));
                    !is_known && !known.omits_routes_like(network)
                }
                _ => known.routed.contains(&network),
            };
            let is_basic = to.prefix_len() == 0 || route.header.kind == RouteType::Local;
            (!is_of_link(to)).then(|| is_basic || routed(route, &basis.rules).any(is_news))
        }
        Message::NewRule(rule) | Message::DelRule(rule) => Some(!is_own(rule)),
        Message::NewLink(link) | Message::DelLink(link) => {
            // The kernel deletes the IPv4 routes of an interface without a notification of their own.
            let index = &link.header.index;
            (known.names.contains_key(index) || basis.interfaces.contains(index)).then_some(true)
        }
        Message::NewAddress(address) | Message::DelAddress(address) => {
            network_of(address).map(|_| true)
        }
        _ => Some(false),
    }
}

fn delivers(route: &RouteMessage) -> bool {
    is_used(route)
        && !route.header.flags.contains(RouteFlags::Linkdown)
        && device(route) != Some(LOOPBACK)
}

fn is_of_link(to: IpNet) -> bool {
    matches!(to.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local() || ip.is_multicast())
}

/// Returns the particular networks for which a route of other software decides, as far as the rules use its table.
fn routed(route: &RouteMessage, rules: &[ForeignRule]) -> impl Iterator<Item = IpNet> {
    let decides = !is_announcement(route) && route.header.kind != RouteType::Throw;
    let (table, to) = (dump::table_of(route), destination(route).filter(|_| decides));
    let applied = rules.iter().filter_map(move |rule| rule.applies(table, to?));
    applied.filter(|to| to.prefix_len() >= NETWORK_PREFIX && !is_of_link(*to))
}

/// Returns the host's network.
async fn survey(
    handle: &Handle,
    ranges: &[IpNet],
    bridge: &str,
) -> Result<(HostNetwork, Basis), HostError> {
    let is_mesh = |ip: IpAddr| ranges.iter().any(|range| range.contains(&ip));
    let mut network = HostNetwork::default();
    let rules = match all_rules(handle).await {
        Ok(all) if !all.is_empty() => {
            all.iter().filter_map(|it| ForeignRule::read(it, bridge)).collect()
        }
        // The kernel may lack routing rules.
        _ => ForeignRule::defaults(),
    };
    let (mut interfaces, mut next_hops) = (BTreeSet::new(), Vec::new());
    let (mut defaults, mut kinds) = (Vec::new(), [BTreeSet::new(), BTreeSet::new()]);
    let listing = dump::routes(dump::Filter::All, |route| {
        defaults.extend(default_route(&route).filter(|_| is_used(&route)));
        for to in routed(&route, &rules) {
            interfaces.extend(device(&route));
            let [private, public] = &mut kinds;
            let kind = if is_public(to.addr()) { public } else { private };
            if kind.len() <= MAX_ROUTED {
                kind.insert(to);
                let is_own_route = delivers(&route) && destination(&route) == Some(to);
                next_hops.extend(is_own_route.then(|| (to, device(&route), gateway(&route))));
            }
        }
    });
    listing.await?;
    [network.omits_private_routes, network.omits_public_routes] =
        kinds.each_ref().map(|it| it.len() > MAX_ROUTED);
    network.routed = kinds.into_iter().filter(|it| it.len() <= MAX_ROUTED).flatten().collect();
    defaults.sort_unstable();
    for (.., interface) in defaults {
        network.uplinks.extend((!network.uplinks.contains(&interface)).then_some(interface));
    }
    let listed = handle.address().get().execute().try_collect::<Vec<_>>().await;
    let mut addresses = listed.map_err(HostError::during("list the addresses"))?;
    addresses.sort_by_key(|it| {
        network.uplinks.iter().position(|index| *index == it.header.index).unwrap_or(usize::MAX)
    });
    network.inside.extend(link(handle, bridge).await?.map(|it| it.header.index));
    let mut links = BTreeMap::new();
    for (address, net) in addresses.iter().filter_map(|it| Some((it, network_of(it)?))) {
        let index = address.header.index;
        network.addresses.insert(net.addr());
        network.interfaces.insert(net.addr(), index);
        if let std::collections::btree_map::Entry::Vacant(entry) = links.entry(index) {
            entry.insert(link_at(handle, index).await?);
        }
        let Some(Some(link)) = links.get(&index) else { continue };
        let name = name_of(link).unwrap_or_default();
        network.names.insert(index, name.to_owned());
        // An interface that is down keeps its IPv4 addresses, but not their routes.
        if is_up(link) && name != bridge && !is_mesh(net.addr()) && !net.addr().is_loopback() {
            network.networks.insert(net.trunc());
            network.uplink_networks.extend(network.uplinks.contains(&index).then(|| net.trunc()));
        }
        if name == bridge || tunnel_ends(link).any(is_mesh) {
            network.inside.insert(index);
        } else if is_lasting(address)
            && !is_mesh(net.addr())
            && (network.uplinks.contains(&index) || !is_for_guests(link))
        {
            network.dialable.push(net);
            let is_shared =
                !link.header.flags.intersects(LinkFlags::Noarp | LinkFlags::Pointopoint);
            network.lans.extend((is_shared && is_up(link)).then(|| net.trunc()));
        }
    }
    // A LAN's DHCP server gives the route through a gateway to that gateway too.
    next_hops.retain(|(to, interface, router)| {
        network.routed.contains(to)
            && !interface.is_some_and(|index| network.inside.contains(&index))
            && !router.is_some_and(|ip| network.has_address(ip))
    });
    network.reached = next_hops.into_iter().map(|(to, _, router)| (to, router)).collect();
    Ok((network, Basis { rules, interfaces }))
}

/// Returns the rank and the interface of a default route that works.
fn default_route(route: &RouteMessage) -> Option<(bool, bool, u32, u32)> {
    let to = destination(route)
        .filter(|to| to.prefix_len() == 0 && !route.header.flags.contains(RouteFlags::Linkdown))?;
    let is_in_other_table = route.header.table != RouteHeader::RT_TABLE_MAIN;
    Some((is_in_other_table, to.addr().is_ipv6(), metric(route), device(route)?))
}

/// Returns an address with its prefix, unless it is link-local.
fn network_of(address: &AddressMessage) -> Option<IpNet> {
    // On a point-to-point link, `Address` is the far end.
    let ips = address.attributes.iter().filter_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some((false, *ip)),
        AddressAttribute::Address(ip) => Some((true, *ip)),
        _ => None,
    });
    let (_, ip) =
        ips.min().filter(|(_, ip)| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))?;
    IpNet::new(ip, address.header.prefix_len).ok()
}

fn is_lasting(address: &AddressMessage) -> bool {
    let passing = AddressFlags::Tentative | AddressFlags::Deprecated | AddressFlags::Dadfailed;
    let is_passing = |it: &AddressAttribute| match it {
        // For IPv6, the flag of secondary addresses marks temporary ones.
        AddressAttribute::Flags(flags) => {
            flags.intersects(passing)
                || flags.contains(AddressFlags::Secondary)
                    && network_of(address).is_some_and(|it| it.addr().is_ipv6())
        }
        _ => false,
    };
    address.header.scope == AddressScope::Universe && !address.attributes.iter().any(is_passing)
}

/// Returns whether an interface is of a kind that hosts create for containers, virtual machines and Services.
fn is_for_guests(link: &LinkMessage) -> bool {
    infos_of(link).any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge | InfoKind::Dummy)))
}

/// Returns the addresses of a tunnel's ends. Their attribute numbers differ between kinds of tunnel, so every attribute
/// with the length of an address counts.
fn tunnel_ends(link: &LinkMessage) -> impl Iterator<Item = IpAddr> {
    let data =
        infos_of(link).filter(|info| matches!(info, LinkInfo::Data(_)) && !is_for_guests(link));
    data.flat_map(|info| {
        let mut bytes = vec![0; info.value_len()];
        info.emit_value(&mut bytes);
        let values = NlasIterator::new(bytes.as_slice()).map_while(Result::ok);
        values.filter_map(|it| ip_from(it.value())).collect::<Vec<_>>()
    })
}
