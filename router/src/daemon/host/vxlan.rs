//! VXLAN to peers in trusted networks: the devices at the bridge, and the packets that they carry.
//!
//! The bridge's forwarding table selects the path of each packet. It has an entry for the MAC address of each Pod whose
//! node is reached over VXLAN, and the device has one with the node's address. Whatever has no entry goes to the TAP,
//! as without VXLAN.
//!
//! There is a device for each address family of the underlay. It learns nothing and floods nothing. `inet weft_vxlan`
//! checks what arrives ([`weft_policy::nft::vxlan()`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::InfoBridgePort;
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use nix::errno::Errno;
use rtnetlink::{Error, LinkBridgePort, LinkVxlan};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tracing::{error, info, warn};
use weft_crypto::PeerName;
use weft_dataplane::Mac;
use weft_gossip::ipam::Route;
use weft_netio::checksum::compute_in_software;
use weft_policy::nft::{NOBODY, OwnedRange, Sender, Table, VXLAN_ID, vxlan};

use super::{Bridge, HostError, LISTING, link};
use crate::daemon::policy::OptionalTables;
use crate::daemon::sysctl::ignore_routers;

/// The names of the devices: for peers with IPv4 addresses, and for those with IPv6 addresses.
const DEVICES: [&str; 2] = ["weft-vxlan4", "weft-vxlan6"];

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(5);

/// The interval between checks of the peers to which Pods send packets. It is a third of the time after which an idle
/// session is closed.
pub(in crate::daemon) const VXLAN_USE_INTERVAL: Duration = Duration::from_secs(20);

/// The unit of the ages in forwarding tables (`USER_HZ`).
const TICK: Duration = Duration::from_millis(10);

/// The number of netlink requests that are sent before the first reply is needed.
const PIPELINE: usize = 64;

/// The state `NUD_NOARP | NUD_REACHABLE` of `linux/neighbour.h`. A bridge takes the first for a static entry, and a
/// VXLAN device needs the second.
const STATIC: NeighbourState = NeighbourState::Other(0x42);

/// The kernel's errors if a socket or another VXLAN device has the port.
const IN_USE: [i32; 2] = [-(Errno::EADDRINUSE as i32), -(Errno::EEXIST as i32)];

/// Returns whether an interface is one of the devices.
pub(in crate::daemon) fn is_vxlan(name: &str) -> bool {
    DEVICES.contains(&name)
}

/// Returns the port for VXLAN of a node with this port for everything else. Weave Net used the same two ports.
pub(in crate::daemon) fn vxlan_port(port: u16) -> Option<u16> {
    port.checked_add(1)
}

/// The settings of the devices.
#[derive(Debug, Clone, Copy)]
pub(in crate::daemon) struct VxlanSettings {
    /// This node's port for VXLAN.
    pub(in crate::daemon) port: u16,
    /// The MTU of the Pods' network.
    pub(in crate::daemon) mtu: u32,
    /// Whether network cards may compute the checksums of the packets inside.
    pub(in crate::daemon) offload: bool,
}

/// A connected peer in a trusted network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::daemon) struct VxlanPeer {
    /// Its address, and its port for VXLAN.
    pub(in crate::daemon) address: (IpAddr, u16),
    /// Whether it has replied over VXLAN.
    pub(in crate::daemon) is_confirmed: bool,
    /// The MAC addresses to which frames go over VXLAN.
    pub(in crate::daemon) macs: BTreeSet<Mac>,
}

/// The desired use of VXLAN.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct VxlanState {
    /// The peers from which packets are accepted.
    pub(in crate::daemon) peers: BTreeMap<PeerName, VxlanPeer>,
    /// The owners of the mesh's addresses.
    pub(in crate::daemon) routes: Vec<Route>,
}

/// A report of the task that configures VXLAN.
#[derive(Debug)]
pub(in crate::daemon) enum VxlanEvent {
    /// The reason why VXLAN cannot be used, or `None` when it can.
    Failure(Option<String>),
    /// The kernel has recently sent packets to the Pods of these peers.
    Used(Vec<PeerName>),
}

/// The handle of the task that configures VXLAN.
#[derive(Debug)]
pub(in crate::daemon) struct Vxlan {
    orders: mpsc::UnboundedSender<VxlanState>,
    checks: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Vxlan {
    /// Starts the task on the current runtime.
    pub(in crate::daemon) fn start(
        bridge: Bridge,
        tables: OptionalTables,
        settings: VxlanSettings,
        events: mpsc::Sender<VxlanEvent>,
    ) -> Self {
        let ((orders, queue), checks) = (mpsc::unbounded_channel(), Arc::new(Notify::new()));
        let worker = Worker {
            bridge,
            tables,
            settings,
            numbers: BTreeMap::new(),
            devices: [None; 2],
            entries: BTreeMap::new(),
        };
        let task = tokio::spawn(worker.run(queue, checks.clone(), events));
        Self { orders, checks, task }
    }

    /// Orders the task to report [`VxlanEvent::Used`]. Call this every [`VXLAN_USE_INTERVAL`] while it matters.
    pub(in crate::daemon) fn check_use(&self) {
        self.checks.notify_one();
    }

    /// Orders the task to use VXLAN like this.
    pub(in crate::daemon) fn set(&self, state: VxlanState) {
        if self.orders.send(state).is_err() {
            error!("the task that configures VXLAN has ended: restart weft");
        }
    }

    /// Ends the task.
    pub(in crate::daemon) async fn stop(self) {
        self.task.abort();
        // It was cancelled, or has ended before.
        let _ = self.task.await;
    }
}

/// A frame with a given destination leaves through this device, to this address and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Destination {
    device: u32,
    address: (IpAddr, u16),
}

struct Worker {
    bridge: Bridge,
    tables: OptionalTables,
    settings: VxlanSettings,
    /// The number of each peer in the table that checks packets. A number is never used again.
    numbers: BTreeMap<PeerName, u32>,
    /// The indices of the existing [`DEVICES`].
    devices: [Option<u32>; 2],
    entries: BTreeMap<Mac, Destination>,
}

impl Worker {
    async fn run(
        mut self,
        mut orders: mpsc::UnboundedReceiver<VxlanState>,
        checks: Arc<Notify>,
        events: mpsc::Sender<VxlanEvent>,
    ) {
        let (mut state, mut has_failed) = (VxlanState::default(), false);
        loop {
            let must_update = tokio::select! {
                order = orders.recv() => {
                    // Each order contains the complete state, so only the last one matters.
                    let order = std::iter::from_fn(|| orders.try_recv().ok()).last().or(order);
                    let Some(order) = order else { return };
                    if !has_failed && order == state {
                        continue;
                    }
                    state = order;
                    true
                }
                () = tokio::time::sleep(RETRY), if has_failed => true,
                () = checks.notified(), if !has_failed => false,
            };
            let event = if must_update {
                let failure = self.carry_out(&state).await.err().map(|error| {
                    format!("trusted-subnets has no effect, all packets are encrypted: {error}")
                });
                has_failed = failure.is_some();
                VxlanEvent::Failure(failure)
            } else {
                VxlanEvent::Used(self.used_peers(&state).await)
            };
            if events.send(event).await.is_err() {
                return;
            }
        }
    }

    /// Returns the peers to whose Pods the kernel has recently sent packets. If that is unknown, there are none: their
    /// sessions end, and the next packets open them again.
    async fn used_peers(&self, state: &VxlanState) -> Vec<PeerName> {
        let used = used_entries(&self.bridge, &self.devices).await.unwrap_or_else(|error| {
            warn!(%error, "cannot find out which sessions are in use");
            BTreeSet::new()
        });
        let is_used = |(name, peer): &(&PeerName, &VxlanPeer)| {
            let probes = Mac::of_data_plane(name);
            peer.macs.intersection(&used).any(|mac| *mac != probes)
        };
        state.peers.iter().filter(is_used).map(|(name, _)| *name).collect()
    }

    async fn carry_out(&mut self, state: &VxlanState) -> Result<(), HostError> {
        let outcome = self.update(state).await;
        if outcome.is_err() {
            // Other software may have changed anything, so the next attempt begins with nothing.
            (self.devices, self.entries) = ([None; 2], BTreeMap::new());
            self.bridge.remove_vxlan().await?;
        }
        outcome
    }

    async fn update(&mut self, state: &VxlanState) -> Result<(), HostError> {
        // From here on, only current peers are heard.
        let table = self.table(state);
        self.tables.check_vxlan(Some(table)).await.map_err(HostError::Vxlan)?;
        let mut wanted = BTreeMap::new();
        for peer in state.peers.values() {
            let device = self.device(peer.address.0.is_ipv6()).await?;
            let destination = Destination { device, address: peer.address };
            wanted.extend(peer.macs.iter().map(|mac| (*mac, destination)));
        }
        let is_old = |(mac, old): &(&Mac, &Destination)| {
            wanted.get(*mac).is_none_or(|new| new.device != old.device)
        };
        let old: Vec<_> = self.entries.iter().filter(is_old).map(|(mac, at)| (*mac, *at)).collect();
        let new = wanted.iter().filter(|(mac, new)| self.entries.get(*mac) != Some(*new));
        let new: Vec<_> = new.map(|(mac, at)| (*mac, *at)).collect();
        let bridge = &self.bridge;
        let removals = stream::iter(old).map(|(mac, at)| remove_entry(bridge, mac, at));
        removals.buffer_unordered(PIPELINE).try_collect::<()>().await?;
        let additions = stream::iter(new).map(|(mac, at)| add_entry(bridge, mac, at));
        additions.buffer_unordered(PIPELINE).try_collect::<()>().await?;
        self.entries = wanted;
        Ok(())
    }

    /// Returns the table that checks packets from these peers.
    fn table(&mut self, state: &VxlanState) -> Table<String> {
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
            is_confirmed: peer.is_confirmed,
        });
        let ranges = state.routes.iter().map(|route| OwnedRange {
            start: route.start,
            end: route.end,
            owner: number(&route.owner),
        });
        vxlan(self.settings.port, &peers.collect::<Vec<_>>(), &ranges.collect::<Vec<_>>())
    }

    /// Returns the index of a device, which is created if necessary.
    async fn device(&mut self, v6: bool) -> Result<u32, HostError> {
        let place = usize::from(v6);
        let (Some(known), Some(name)) = (self.devices.get_mut(place), DEVICES.get(place)) else {
            return Err(HostError::Vxlan("no such device".to_owned()));
        };
        if let Some(index) = known {
            return Ok(*index);
        }
        let (bridge, handle) = (&self.bridge, self.bridge.handle());
        let VxlanSettings { port, mtu, offload } = self.settings;
        let action = format!("create {name} with UDP port {port}");
        let device = LinkVxlan::new(name, VXLAN_ID).port(port).learning(false);
        // The family of this address is that of the device.
        let device = if v6 { device.local6(Ipv6Addr::UNSPECIFIED) } else { device };
        let device = device.mtu(mtu).controller(bridge.index()).build();
        let refused = |error| match &error {
            Error::NetlinkError(reason) if IN_USE.contains(&reason.raw_code()) => {
                HostError::Vxlan(format!(
                    "other software uses UDP port {port}: set another --port, which is one less"
                ))
            }
            _ => HostError::during(action.clone())(error),
        };
        handle.link().add(device).execute().await.map_err(refused)?;
        let found = link(handle, name).await?;
        let index = found.ok_or_else(|| HostError::Gone { name: (*name).to_owned() })?.header.index;
        ignore_routers(name)?;
        if !offload {
            compute_in_software(name).map_err(|error| {
                HostError::Vxlan(format!("cannot turn off checksums of {name}: {error}"))
            })?;
        }
        let bridge_port = LinkBridgePort::new(index)
            .append_info_data(InfoBridgePort::Learning(false))
            .append_info_data(InfoBridgePort::UnicastFlood(false))
            .append_info_data(InfoBridgePort::MulticastFlood(false))
            .append_info_data(InfoBridgePort::BroadcastFlood(false));
        let set_port = handle.link().set_port(bridge_port.build()).execute();
        set_port.await.map_err(refused)?;
        let up = rtnetlink::LinkUnspec::new_with_index(index).up().build();
        handle.link().set(up).execute().await.map_err(refused)?;
        info!(device = name, port, "Pods can use VXLAN to nodes in trusted networks");
        *known = Some(index);
        Ok(index)
    }
}

/// Returns the MAC addresses to which the devices have recently sent frames. The kernel notes the last use of each entry.
async fn used_entries(
    bridge: &Bridge,
    devices: &[Option<u32>],
) -> Result<BTreeSet<Mac>, HostError> {
    // Checks can be late, so the periods overlap.
    let recent = VXLAN_USE_INTERVAL * 3 / 2;
    let _alone = LISTING.lock().await;
    let request = bridge.handle().neighbours().get();
    let entries = request.set_address_family(AddressFamily::Bridge).execute();
    let used = |entry: NeighbourMessage| {
        let (mut mac, mut is_recent) = (None, false);
        for attribute in entry.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.try_into().ok(),
                NeighbourAttribute::CacheInfo(ages) => is_recent = TICK * ages.used <= recent,
                _ => {}
            }
        }
        let is_ours = devices.contains(&Some(entry.header.ifindex))
            && entry.header.flags.contains(NeighbourFlags::Own);
        std::future::ready(Ok(mac.filter(|_| is_ours && is_recent).map(Mac::new)))
    };
    let used = entries.try_filter_map(used).try_collect().await;
    used.map_err(HostError::during("list the entries of the VXLAN devices"))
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
    let neighbours = bridge.handle().neighbours();
    let mut message = neighbours.add_bridge(from.device, &mac.octets()).message_mut().clone();
    message.header.flags = NeighbourFlags::Own | NeighbourFlags::Controller;
    let action = format!("send frames for {mac} through the TAP");
    neighbours.del(message).execute().await.map_err(HostError::during(action))
}

impl Bridge {
    /// Deletes what a daemon has left, or leaves: the devices, and the table that checks their packets.
    pub(in crate::daemon) async fn end_vxlan(&self, tables: &OptionalTables) {
        match self.remove_vxlan().await {
            Ok(false) => {}
            Ok(true) => {
                if let Err(error) = tables.check_vxlan(None).await {
                    warn!(%error, "cannot delete the nftables table for VXLAN");
                }
            }
            Err(error) => warn!(%error, "cannot delete the VXLAN devices"),
        }
    }

    /// Deletes the devices. Returns whether there were any.
    async fn remove_vxlan(&self) -> Result<bool, HostError> {
        let mut any = false;
        for name in DEVICES {
            if let Some(found) = link(self.handle(), name).await? {
                let request = self.handle().link().del(found.header.index).execute();
                request.await.map_err(HostError::during(format!("delete {name}")))?;
                any = true;
            }
        }
        Ok(any)
    }
}
