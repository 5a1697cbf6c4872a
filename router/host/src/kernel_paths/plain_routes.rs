//! Plain routes to peers in the host's own subnet: the veth pair at the bridge, and its forwarding entries.
//!
//! `netdev weft_routes` moves frames between the pair's other end and the network card
//! ([`crate::tables::plain_routes()`]). Both exist only after a peer was found in the subnet.

use std::collections::BTreeMap;

use netlink_packet_route::neighbour::NeighbourFlags;
use rtnetlink::{LinkUnspec, LinkVeth};
use tracing::info;
use weft_crypto::PeerName;
use weft_desired::kernel_paths::KernelState;
use weft_forwarding::{KernelPath, data_plane_mac};
use weft_layout::rules::PLAIN_ROUTES;
use weft_layout::{Mac, ROUTE_END, ROUTE_PORT, TAP_NAME};
use weft_policy::nft::Key;
use weft_wiring::messages::no_link_local;

use super::KernelSettings;
use super::entries::Entries;
use super::port::{STATIC, delete_entry, pipelined, remove_link};
use super::subnet::Subnet;
use crate::interface::{Ensured, Interface, Role, subject};
use crate::policy::OptionalTables;
use crate::repairs::Repairs;
use crate::tables::{NextHop, RouteEnds, USED_ROUTES, plain_routes};
use crate::{Bridge, HostError, created_link, link};

/// The port and its entries, as far as this daemon has created them.
#[derive(Debug, Default)]
pub(super) struct PlainRoutes {
    /// The indices of the port, of the network card to which it leads, and of the TAP. The kernel stores them in the rules.
    interfaces: Option<[u32; 3]>,
    /// The entries, each with the index of the port.
    pub(super) entries: Entries<u32>,
}

impl PlainRoutes {
    /// Deletes the table and the port. Returns whether there was a port.
    pub(super) async fn remove(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
        repairs: &mut Repairs,
    ) -> Result<bool, HostError> {
        let was_created = std::mem::take(self).interfaces.is_some();
        if !was_created && link(bridge.handle(), ROUTE_PORT).await?.is_none() {
            return Ok(false);
        }
        // This fails if the kernel has no tables of this family. Without the port, a table forwards nothing anyway.
        let _ = tables.replace(&PLAIN_ROUTES, None).await;
        repairs.forget(&subject(ROUTE_END));
        remove_link(bridge, ROUTE_PORT, repairs).await
    }

    /// Creates the port, and changes the table and the entries.
    pub(super) async fn update(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
        settings: &KernelSettings,
        subnet: &Subnet,
        state: &KernelState,
        repairs: &mut Repairs,
    ) -> Result<(), HostError> {
        if self.interfaces.is_some_and(|[_, card, _]| Some(card) != subnet.card_index()) {
            self.remove(bridge, tables, repairs).await?;
        }
        let Some((card, card_index)) = subnet.card().zip(subnet.card_index()) else {
            return Ok(());
        };
        let (handle, mtu) = (bridge.handle(), Some(settings.mtu));
        let port = Interface { name: ROUTE_PORT, role: Role::uplink(bridge.index(), false), mtu };
        let Ensured { index: port, was_changed } =
            port.ensure(handle, repairs, create_pair(bridge)).await?;
        let before = self.interfaces.replace([port, card_index, bridge.tap()]);
        if before.is_some() && before != self.interfaces {
            repairs.forget(&subject(ROUTE_END));
            tables.replace(&PLAIN_ROUTES, None).await?;
        }
        let gone = async { Err(HostError::Gone { name: ROUTE_END.to_owned() }) };
        let end = Interface { name: ROUTE_END, role: Role::Standalone, mtu };
        end.ensure(handle, repairs, gone).await?;
        if was_changed {
            self.entries.invalidate_all();
        }
        let ends = RouteEnds {
            card,
            ranges: &settings.ranges,
            tap: TAP_NAME,
            bridge: bridge.mac().octets(),
            data_plane: data_plane_mac(&settings.name).octets(),
        };
        let table = plain_routes(ends, &next_hops(subnet, state));
        tables.replace(&PLAIN_ROUTES, Some(table)).await?;
        if before.is_none() {
            info!(card = card.name, "Pods can use plain routes to nodes in this host's subnet");
        }
        let on_link = state.peers.values().filter(|peer| subnet.mac_of(peer.address.0).is_some());
        let wanted = on_link.flat_map(|peer| &peer.route.macs).map(|mac| (*mac, port));
        let [old, new] = self.entries.change_to(wanted.collect(), |_, _| true);
        pipelined(old.into_iter().map(|(mac, port)| remove_entry(bridge, mac, port))).await?;
        pipelined(new.into_iter().map(|(mac, port)| add_entry(bridge, mac, port))).await
    }
}

/// Returns the peers to whose Pods the kernel has recently sent packets.
pub(super) async fn used_peers(
    tables: &OptionalTables,
    subnet: &Subnet,
    state: &KernelState,
) -> Result<Vec<PeerName>, HostError> {
    let routed = state.peers.iter().filter(|(_, peer)| peer.route.carries_pods);
    let keys = routed.filter_map(|(name, peer)| Some((*name, subnet.mac_of(peer.address.0)?)));
    let keys: Vec<_> = keys.map(|(name, mac)| (name, Key::Mac(mac))).collect();
    let asked = keys.iter().map(|(_, key)| key.clone()).collect();
    let used = tables.find(&PLAIN_ROUTES, USED_ROUTES, asked).await?;
    Ok(keys.into_iter().filter(|(_, key)| used.contains(key)).map(|(name, _)| name).collect())
}

/// Returns the peers in the subnet. If several have the same address for probes, none of them can be probed.
fn next_hops(subnet: &Subnet, state: &KernelState) -> Vec<NextHop> {
    let hops = state.peers.iter().filter_map(|(name, peer)| {
        let probes = *peer.route.macs.get(&KernelPath::Route4.probe_mac(name))?;
        let mac = subnet.mac_of(peer.address.0)?;
        Some((*name, NextHop { mac, probes: probes.octets(), ranges: Vec::new() }))
    });
    let mut hops: BTreeMap<PeerName, NextHop> = hops.collect();
    let is_confirmed = |name| state.peers.get(name).is_some_and(|peer| peer.route.is_confirmed);
    for route in &state.routes {
        if let Some(hop) = hops.get_mut(&route.owner).filter(|_| is_confirmed(&route.owner)) {
            hop.ranges.push((route.start, route.end));
        }
    }
    hops.into_values().collect()
}

/// Creates the veth pair, which is down.
async fn create_pair(bridge: &Bridge) -> Result<(), HostError> {
    let links = || bridge.handle().link();
    let pair = LinkVeth::new(ROUTE_PORT, ROUTE_END).build();
    links().add(pair).execute().await.map_err(HostError::during(format!("create {ROUTE_PORT}")))?;
    for name in [ROUTE_PORT, ROUTE_END] {
        // Without a link-local address, the host sends nothing through the pair. A kernel without IPv6 refuses this.
        let index = created_link(bridge.handle(), name).await?.header.index;
        let silent = LinkUnspec::new_with_index(index).append_extra_attribute(no_link_local());
        let _ = links().set(silent.build()).execute().await;
    }
    Ok(())
}

/// Adds an entry to the bridge, or moves it to the port.
async fn add_entry(bridge: &Bridge, mac: Mac, port: u32) -> Result<(), HostError> {
    let request = bridge.handle().neighbours().add_bridge(port, &mac.octets());
    let request = request.state(STATIC).replace().flags(NeighbourFlags::Controller);
    request.execute().await.map_err(HostError::during(format!("route frames for {mac}")))
}

async fn remove_entry(bridge: &Bridge, mac: Mac, port: u32) -> Result<(), HostError> {
    // The entry may have moved to a VXLAN device.
    let deleted = delete_entry(bridge, mac, port, NeighbourFlags::Controller).await;
    deleted.map_err(HostError::during(format!("stop routing frames for {mac}")))
}
