//! VXLAN to peers in trusted networks: the devices at the bridge, and their forwarding entries.
//!
//! There is a device for each address family of the underlay. It learns nothing and floods nothing, and has an entry
//! with the node's address for the MAC address of each remote Pod. `inet weft_vxlan` checks what arrives
//! ([`crate::tables::vxlan()`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage};
use nix::errno::Errno;
use rtnetlink::LinkVxlan;
use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_desired::kernel_paths::{KernelState, TrustedPeer};
use weft_forwarding::KernelPath;
use weft_layout::Mac;
use weft_netio::checksum::compute_in_software;
use weft_policy::nft::Table;
use weft_wiring::messages::{entry_mac, errno};

use super::KernelSettings;
use super::cards::TrustedCards;
use super::entries::Entries;
use super::port::{STATIC, delete_entry, neighbours, pipelined, remove_link};
use crate::interface::{Ensured, Interface, Role};
use crate::repairs::Repairs;
use crate::tables::{Card, NOBODY, NumberedRange, ROUTE_USE_SECONDS, Sender, VXLAN_ID, vxlan};
use crate::{Bridge, HostError};

/// The names of the devices: for peers with IPv4 addresses, and for those with IPv6 addresses.
const DEVICES: [&str; 2] = ["weft-vxlan4", "weft-vxlan6"];

/// The unit of the ages in forwarding tables (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// The kernel's errors if a socket or another VXLAN device has the port.
const IN_USE: [Errno; 2] = [Errno::EADDRINUSE, Errno::EEXIST];

/// Returns whether an interface is one of the devices.
pub(super) fn is_vxlan(name: &str) -> bool {
    DEVICES.contains(&name)
}

/// A frame with a given destination leaves through this device, to this address and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Destination {
    pub(super) device: u32,
    address: (IpAddr, u16),
}

/// The devices and their entries, as far as this daemon has created them.
#[derive(Debug, Default)]
pub(super) struct Vxlan {
    /// The number of each peer in the table that checks packets. A number is never used again.
    numbers: BTreeMap<PeerName, u32>,
    /// The indices of the existing [`DEVICES`].
    devices: [Option<u32>; 2],
    pub(super) entries: Entries<Destination>,
}

impl Vxlan {
    /// Returns the peers to whose Pods the kernel has recently sent packets.
    pub(super) async fn used_peers(
        &self,
        bridge: &Bridge,
        state: &KernelState,
    ) -> Result<Vec<PeerName>, HostError> {
        if !state.peers.values().any(|peer| peer.vxlan.carries_pods) {
            return Ok(Vec::new());
        }
        let used = used_entries(bridge, &self.devices).await?;
        let is_used = |(name, peer): &(&PeerName, &TrustedPeer)| {
            let probes = KernelPath::Vxlan.probe_mac(name);
            peer.vxlan.macs.intersection(&used).any(|mac| *mac != probes)
        };
        Ok(state.peers.iter().filter(is_used).map(|(name, _)| *name).collect())
    }

    /// Deletes the devices. Returns whether there were any.
    pub(super) async fn remove(
        &mut self,
        bridge: &Bridge,
        repairs: &mut Repairs,
    ) -> Result<bool, HostError> {
        (self.devices, self.entries) = ([None; 2], Entries::default());
        let mut any = false;
        for name in DEVICES {
            any |= remove_link(bridge, name, repairs).await?;
        }
        Ok(any)
    }

    /// Creates the devices and changes their entries. [`Self::table`] must be in force.
    pub(super) async fn update(
        &mut self,
        bridge: &Bridge,
        settings: &KernelSettings,
        state: &KernelState,
        repairs: &mut Repairs,
    ) -> Result<(), HostError> {
        let mut wanted = BTreeMap::new();
        for ((name, known), v6) in DEVICES.into_iter().zip(&mut self.devices).zip([false, true]) {
            let peers: Vec<_> =
                state.peers.values().filter(|peer| peer.address.0.is_ipv6() == v6).collect();
            if peers.is_empty() && known.is_none() {
                continue;
            }
            let role = Role::uplink(bridge.index(), false);
            let interface = Interface { name, role, mtu: Some(settings.mtu) };
            let ensured =
                interface.ensure(bridge.handle(), repairs, create(bridge, settings, name, v6));
            let Ensured { index: device, was_changed } =
                ensured.await.map_err(|error| explain(error, settings.port))?;
            if known.replace(device).is_none() {
                let port = settings.port;
                info!(device = name, port, "Pods can use VXLAN to nodes in trusted networks");
            }
            if was_changed {
                self.entries.invalidate_all();
            }
            for peer in peers {
                let destination = Destination { device, address: peer.address };
                wanted.extend(peer.vxlan.macs.iter().map(|mac| (*mac, destination)));
            }
        }
        let [old, new] = self.entries.change_to(wanted, |new, old| new.device == old.device);
        pipelined(old.into_iter().map(|(mac, at)| remove_entry(bridge, mac, at))).await?;
        pipelined(new.into_iter().map(|(mac, at)| add_entry(bridge, mac, at))).await
    }

    /// Returns the table that checks packets from these peers. `routed` is the network card for plain routes, and the
    /// ranges that they carry.
    pub(super) fn table(
        &mut self,
        bridge: &Bridge,
        port: u16,
        cards: &TrustedCards,
        state: &KernelState,
        routed: Option<(&Card, &[IpNet])>,
    ) -> Table {
        let mut next = self.numbers.values().max().map_or(NOBODY, |last| *last) + 1;
        for name in state.peers.keys() {
            self.numbers.entry(*name).or_insert_with(|| {
                next += 1;
                next - 1
            });
        }
        let number = |name: &PeerName| {
            let peer = state.peers.get(name).and_then(|_| self.numbers.get(name));
            peer.copied().unwrap_or(NOBODY)
        };
        let peers = state.peers.iter().map(|(name, peer)| Sender {
            address: peer.address.0,
            number: number(name),
            is_confirmed: peer.vxlan.is_confirmed,
        });
        let ranges = state.routes.iter().map(|route| NumberedRange {
            start: route.start,
            end: route.end,
            owner: number(&route.owner),
        });
        let (peers, ranges): (Vec<_>, Vec<_>) = (peers.collect(), ranges.collect());
        vxlan(bridge.name(), port, &cards.names(), &peers, &ranges, routed)
    }
}

/// Creates a device, which is down.
async fn create(
    bridge: &Bridge,
    settings: &KernelSettings,
    name: &str,
    v6: bool,
) -> Result<(), HostError> {
    let device = LinkVxlan::new(name, VXLAN_ID).port(settings.port).learning(false);
    // The family of this address is that of the device.
    let device = if v6 { device.local6(Ipv6Addr::UNSPECIFIED) } else { device };
    let action = format!("create {name} with UDP port {}", settings.port);
    let request = bridge.handle().link().add(device.build());
    request.execute().await.map_err(HostError::during(action))?;
    if settings.offload {
        return Ok(());
    }
    let failed = |error| Diagnosis::new(format!("cannot turn off checksums of {name}: {error}"));
    Ok(compute_in_software(name).map_err(failed)?)
}

/// Replaces the kernel's error for a port that is in use.
fn explain(error: HostError, port: u16) -> HostError {
    match error {
        HostError::Netlink { source, .. }
            if errno(&source).is_some_and(|it| IN_USE.contains(&it)) =>
        {
            let cause = Diagnosis::new(format!("other software uses UDP port {port}"));
            cause.advise("set another --port, which is one less").into()
        }
        error => error,
    }
}

/// Returns the MAC addresses to which the devices have recently sent frames. The kernel notes the last use of each entry.
async fn used_entries(
    bridge: &Bridge,
    devices: &[Option<u32>],
) -> Result<BTreeSet<Mac>, HostError> {
    let recent = Duration::from_secs(ROUTE_USE_SECONDS);
    let used = |entry: NeighbourMessage| {
        let is_recent = entry.attributes.iter().any(|attribute| match attribute {
            NeighbourAttribute::CacheInfo(ages) => TICK * ages.used <= recent,
            _ => false,
        });
        let is_ours = devices.contains(&Some(entry.header.ifindex))
            && entry.header.flags.contains(NeighbourFlags::Own);
        entry_mac(&entry).filter(|_| is_ours && is_recent)
    };
    neighbours(bridge, AddressFamily::Bridge, used).await
}

/// Adds an entry to the bridge and to the device, or replaces it.
async fn add_entry(bridge: &Bridge, mac: Mac, to: Destination) -> Result<(), HostError> {
    let (address, port) = to.address;
    let mut request = bridge.handle().neighbours().add_bridge(to.device, &mac.octets());
    request.message_mut().attributes.push(NeighbourAttribute::Port(port));
    let request = request.destination(address).state(STATIC).replace();
    let request = request.flags(NeighbourFlags::Own | NeighbourFlags::Controller);
    let action = format!("send frames for {mac} to {address}");
    request.execute().await.map_err(HostError::during(action))
}

async fn remove_entry(bridge: &Bridge, mac: Mac, from: Destination) -> Result<(), HostError> {
    let flags = NeighbourFlags::Own | NeighbourFlags::Controller;
    let action = format!("send frames for {mac} through the TAP");
    delete_entry(bridge, mac, from.device, flags).await.map_err(HostError::during(action))
}
