//! Plain routes to peers in the host's own subnet: the veth pair at the bridge, and its forwarding entries.
//!
//! `netdev weft_routes` moves frames between the pair's other end and the network card
//! ([`crate::tables::plain_routes()`]). Both exist only after a peer was found in the subnet.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use netlink_packet_route::link::{AfSpecInet6, AfSpecUnspec, In6AddrGenMode, LinkAttribute};
use netlink_packet_route::neighbour::NeighbourFlags;
use nix::errno::Errno;
use rtnetlink::{Error, LinkUnspec, LinkVeth};
use tracing::info;
use weft_crypto::PeerName;
use weft_effects::kernel_paths::KernelState;
use weft_names::{Mac, ROUTE_PORT, TAP_NAME};
use weft_path::{KernelPath, data_plane_mac};
use weft_policy::nft::Key;

use super::KernelSettings;
use super::port::{PIPELINE, STATIC, index_of, open_port, remove_link};
use super::subnet::Subnet;
use crate::policy::OptionalTables;
use crate::tables::{NextHop, PLAIN_ROUTES, ROUTE_END, RouteEnds, USED_ROUTES, plain_routes};
use crate::{Bridge, HostError, link};

/// The port and its entries, as far as this daemon has created them.
#[derive(Debug, Default)]
pub(super) struct PlainRoutes {
    /// The index of the port, and that of the network card to which it leads.
    interfaces: Option<(u32, u32)>,
    entries: BTreeSet<Mac>,
}

impl PlainRoutes {
    /// Returns whether other software has deleted the port.
    pub(super) async fn is_damaged(&self, bridge: &Bridge) -> bool {
        let Some((port, _)) = self.interfaces else { return false };
        index_of(bridge, ROUTE_PORT).await.ok() != Some(port)
    }

    /// Deletes the table and the port. Returns whether there was a port.
    pub(super) async fn remove(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
    ) -> Result<bool, HostError> {
        let was_created = std::mem::take(self).interfaces.is_some();
        if !was_created && link(bridge.handle(), ROUTE_PORT).await?.is_none() {
            return Ok(false);
        }
        // This fails if the kernel has no tables of this family. Without the port, a table forwards nothing anyway.
        let _ = tables.replace(&PLAIN_ROUTES, None).await;
        remove_link(bridge, ROUTE_PORT).await
    }

    /// Creates the port, and changes the table and the entries.
    pub(super) async fn update(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
        settings: &KernelSettings,
        subnet: &Subnet,
        state: &KernelState,
    ) -> Result<(), HostError> {
        // The kernel stores the indices of the interfaces in the rules.
        let is_moved = self.interfaces.is_some_and(|(_, card)| Some(card) != subnet.card_index());
        if is_moved || self.is_damaged(bridge).await {
            self.remove(bridge, tables).await?;
        }
        let Some((card, card_index)) = subnet.card().zip(subnet.card_index()) else {
            return Ok(());
        };
        let port = match self.interfaces {
            Some((port, _)) => port,
            None => create_port(bridge, settings.mtu).await?,
        };
        let is_new = self.interfaces.replace((port, card_index)).is_none();
        let ends = RouteEnds {
            card,
            ranges: &settings.ranges,
            tap: TAP_NAME,
            bridge: bridge.mac().octets(),
            data_plane: data_plane_mac(&settings.name).octets(),
        };
        let table = plain_routes(ends, &next_hops(subnet, state));
        tables.replace(&PLAIN_ROUTES, Some(table)).await.map_err(HostError::KernelPath)?;
        if is_new {
            info!(card = card.name, "Pods can use plain routes to nodes in this host's subnet");
        }
        let near = state.peers.values().filter(|peer| subnet.mac_of(peer.address.0).is_some());
        let wanted: BTreeSet<Mac> = near.flat_map(|peer| &peer.route.macs).copied().collect();
        let [old, new] = [(&self.entries, &wanted), (&wanted, &self.entries)]
            .map(|(these, others)| these.difference(others).copied().collect::<Vec<_>>());
        let removals = stream::iter(old).map(|mac| remove_entry(bridge, mac, port));
        removals.buffer_unordered(PIPELINE).try_collect::<()>().await?;
        let additions = stream::iter(new).map(|mac| add_entry(bridge, mac, port));
        additions.buffer_unordered(PIPELINE).try_collect::<()>().await?;
        self.entries = wanted;
        Ok(())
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
    let used = tables.find(&PLAIN_ROUTES, USED_ROUTES, asked).await;
    let used = used.map_err(HostError::KernelPath)?;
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

/// Creates the veth pair, and returns the index of the port.
async fn create_port(bridge: &Bridge, mtu: u32) -> Result<u32, HostError> {
    let refused = |error| HostError::during(format!("create {ROUTE_PORT}"))(error);
    let links = || bridge.handle().link();
    let pair = LinkVeth::new(ROUTE_PORT, ROUTE_END).build();
    links().add(pair).execute().await.map_err(refused)?;
    let (port, end) = (index_of(bridge, ROUTE_PORT).await?, index_of(bridge, ROUTE_END).await?);
    for index in [port, end] {
        // Without a link-local address, the host sends nothing through the pair. A kernel without IPv6 refuses this.
        let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let silent = LinkAttribute::AfSpecUnspec(vec![mode]);
        let silent = LinkUnspec::new_with_index(index).append_extra_attribute(silent);
        let _ = links().set(silent.build()).execute().await;
    }
    for change in [
        LinkUnspec::new_with_index(end).mtu(mtu).up(),
        LinkUnspec::new_with_index(port).mtu(mtu).controller(bridge.index()),
    ] {
        links().set(change.build()).execute().await.map_err(refused)?;
    }
    open_port(bridge, ROUTE_PORT, port, refused).await?;
    Ok(port)
}

/// Adds an entry to the bridge, or moves it to the port.
async fn add_entry(bridge: &Bridge, mac: Mac, port: u32) -> Result<(), HostError> {
    let request = bridge.handle().neighbours().add_bridge(port, &mac.octets());
    let request = request.state(STATIC).replace().flags(NeighbourFlags::Controller);
    request.execute().await.map_err(HostError::during(format!("route frames for {mac}")))
}

async fn remove_entry(bridge: &Bridge, mac: Mac, port: u32) -> Result<(), HostError> {
    let neighbours = bridge.handle().neighbours();
    let mut message = neighbours.add_bridge(port, &mac.octets()).message_mut().clone();
    message.header.flags = NeighbourFlags::Controller;
    match neighbours.del(message).execute().await {
        // The entry has moved to a VXLAN device.
        Err(Error::NetlinkError(error)) if error.raw_code() == -(Errno::ENOENT as i32) => Ok(()),
        outcome => outcome.map_err(HostError::during(format!("stop routing frames for {mac}"))),
    }
}
