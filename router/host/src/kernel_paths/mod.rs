//! Lets the kernel carry the packets of Pods to peers in trusted networks.
//!
//! The bridge's forwarding table selects the path of each packet. It has an entry for the MAC address of each Pod whose
//! node is reached on a kernel path. Whatever has no entry goes to the TAP, and is encrypted.
//!
//! | module | content |
//! |---|---|
//! | `vxlan` | the VXLAN devices |
//! | `plain_routes` | the port for plain routes |
//! | `entries` | the entries of both in forwarding tables |
//! | `cards` | finds the interfaces that lead to trusted networks |
//! | `subnet` | finds the peers that plain routes can reach |
//! | `port` | requests that both kinds of path need |

mod cards;
mod entries;
mod plain_routes;
mod port;
mod subnet;
mod vxlan;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_desired::host::HostEvent;
use weft_desired::kernel_paths::{KERNEL_USE_INTERVAL, KernelFailures, KernelState};
use weft_layout::rules::VXLAN;
use weft_layout::{Mac, ROUTE_PORT};

use super::announce::announce_own;
use super::{Bridge, HostError};
use crate::policy::OptionalTables;
use crate::repairs::Repairs;
use crate::tables::ROUTE_USE_SECONDS;
use cards::TrustedCards;
use plain_routes::PlainRoutes;
use subnet::Subnet;
use vxlan::Vxlan;

/// The pause after a failure, and between searches for trusted interfaces and for peers in the host's own subnet.
const RETRY: Duration = Duration::from_secs(5);

/// The effect of a failure that leaves no kernel path.
const ALL_ENCRYPTED: &str = "trusted-subnets has no effect, all packets are encrypted";

// Checks can be late, so the periods that they cover overlap.
const _: () = assert!(ROUTE_USE_SECONDS > KERNEL_USE_INTERVAL.as_secs());

/// Returns whether an interface is the bridge's port for a kernel path.
pub fn is_kernel_port(name: &str) -> bool {
    name == ROUTE_PORT || vxlan::is_vxlan(name)
}

/// Returns whether the host may have such a port, for example from an earlier daemon.
pub fn has_kernel_ports() -> bool {
    let is_port = |it: nix::ifaddrs::InterfaceAddress| is_kernel_port(&it.interface_name);
    nix::ifaddrs::getifaddrs().map_or(true, |mut all| all.any(is_port))
}

/// The settings of the kernel paths.
#[derive(Debug, Clone)]
pub struct KernelSettings {
    /// The name of this node.
    pub name: PeerName,
    /// The address ranges of the mesh.
    pub ranges: Vec<IpNet>,
    /// The networks on which packets need no encryption.
    pub trusted: Vec<IpNet>,
    /// This node's port for VXLAN.
    pub port: u16,
    /// The MTU of the Pods' network.
    pub mtu: u32,
    /// Whether network cards may compute the checksums of the packets inside VXLAN.
    pub offload: bool,
    /// Whether plain routes are tried.
    pub plain_routes: bool,
}

/// The kernel paths that Weft wants, and what is known about them.
#[derive(Debug)]
pub(crate) struct KernelPaths {
    settings: KernelSettings,
    /// The newest desired state.
    state: KernelState,
    vxlan: Vxlan,
    cards: TrustedCards,
    subnet: Subnet,
    routes: PlainRoutes,
    /// The prefixes in the table for routing daemons.
    announced: BTreeSet<IpNet>,
    /// The time of the next search for trusted interfaces, which is also that of the next attempt after a failure.
    search_at: Instant,
    due: Due,
    has_failed: bool,
}

/// The work for the next round.
#[derive(Debug, Default)]
struct Due {
    /// The desired state has changed.
    state: bool,
    /// The desired state has other peers.
    peers: bool,
    /// Other software may have changed the devices, their entries or the routes for routing daemons.
    check: bool,
    /// The engine asks which peers are in use.
    report: bool,
}

impl KernelPaths {
    pub(crate) fn new(settings: KernelSettings) -> Self {
        Self {
            settings,
            state: KernelState::default(),
            vxlan: Vxlan::default(),
            cards: TrustedCards::default(),
            subnet: Subnet::default(),
            routes: PlainRoutes::default(),
            announced: BTreeSet::new(),
            search_at: Instant::now(),
            due: Due::default(),
            has_failed: false,
        }
    }

    /// Sets the desired state.
    pub(crate) fn set(&mut self, state: &KernelState) {
        if self.has_failed || *state != self.state {
            self.due.state = true;
            self.due.peers |= !state.peers.keys().eq(self.state.peers.keys());
            self.state.clone_from(state);
        }
    }

    /// Makes the next round report [`HostEvent::KernelUse`].
    pub(crate) fn request_use(&mut self) {
        self.due.report = true;
    }

    /// Marks the devices as stale. This has no effect after a failure: they are removed then, and the retry has its own
    /// timer.
    pub(crate) fn invalidate_devices(&mut self) {
        self.due.check |= !self.has_failed && self.state != KernelState::default();
    }

    /// Marks the devices as stale, and retries a failed update at once, because the failure's cause may be gone.
    pub(crate) fn retry_now(&mut self) {
        self.invalidate_devices();
        self.search_at = Instant::now();
    }

    /// Marks all forwarding entries as stale, so that the next round sets them again.
    pub(crate) fn invalidate_entries(&mut self) {
        self.vxlan.entries.invalidate_all();
        self.routes.entries.invalidate_all();
    }

    /// Notes that the entry for a MAC address was set to a port, or deleted there.
    pub(crate) fn notice_entry(&mut self, mac: Mac, port: u32, is_deleted: bool) {
        let is_wrong = |own: u32| (own == port) == is_deleted;
        let vxlan = self.vxlan.entries.invalidate_if(mac, |to| is_wrong(to.device));
        if vxlan | self.routes.entries.invalidate_if(mac, |own| is_wrong(*own)) {
            self.invalidate_devices();
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.due.check
    }

    /// Does the work that is due. Returns the events for the engine.
    pub(crate) async fn reconcile(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
        repairs: &mut Repairs,
    ) -> Vec<HostEvent> {
        let (due, now) = (std::mem::take(&mut self.due), Instant::now());
        let is_time = self.search_at <= now && (self.has_failed || !self.state.peers.is_empty());
        if is_time {
            self.search_at = now + RETRY;
        }
        let has_other_cards = (due.peers || is_time) && self.find_cards(bridge).await;
        let is_retry = is_time && self.has_failed;
        let must_search = (due.state && self.subnet.set_peers(&self.state))
            || has_other_cards
            || is_retry
            || (is_time && self.subnet.is_incomplete());
        let has_found = must_search && self.search(bridge).await;
        let mut events = Vec::new();
        if due.state || due.check || has_other_cards || is_retry || has_found {
            let failures = self.update(bridge, tables, repairs, due.check).await;
            self.has_failed = failures.iter().next().is_some();
            events.push(HostEvent::KernelFailures(failures));
        }
        if due.report {
            events.push(HostEvent::KernelUse(self.used_peers(bridge, tables).await));
        }
        events
    }

    /// Searches for the trusted interfaces. Returns whether they have changed.
    async fn find_cards(&mut self, bridge: &Bridge) -> bool {
        match TrustedCards::find(bridge, &self.settings.trusted).await {
            Ok(cards) => std::mem::replace(&mut self.cards, cards) != self.cards,
            Err(error) => {
                warn!(%error, "cannot find out which interfaces lead to trusted networks");
                false
            }
        }
    }

    /// Searches for the peers to which no plain route works. Returns whether anything has changed.
    async fn search(&mut self, bridge: &Bridge) -> bool {
        if !self.settings.plain_routes {
            return false;
        }
        let found = self.subnet.search(bridge, &self.settings.ranges, &self.cards).await;
        found.unwrap_or_else(|error| {
            warn!(%error, "cannot find out which peers are in this host's subnet");
            false
        })
    }

    /// Returns the peers to whose Pods the kernel has recently sent packets. If that is unknown, there are none: their
    /// sessions end, and the next packets open them again.
    async fn used_peers(&self, bridge: &Bridge, tables: &OptionalTables) -> Vec<PeerName> {
        let by_vxlan = self.vxlan.used_peers(bridge, &self.state).await;
        let by_route = plain_routes::used_peers(tables, &self.subnet, &self.state).await;
        let or_none = |used: Result<Vec<PeerName>, HostError>| {
            used.inspect_err(|error| warn!(%error, "cannot find out which sessions are in use"))
                .unwrap_or_default()
        };
        [or_none(by_vxlan), or_none(by_route)].concat()
    }

    /// Applies the desired state. A path that fails is removed, so that the next attempt starts from scratch: other
    /// software may have changed any part of it.
    async fn update(
        &mut self,
        bridge: &Bridge,
        tables: &OptionalTables,
        repairs: &mut Repairs,
        is_check: bool,
    ) -> KernelFailures {
        let Self { settings, state, vxlan, cards, subnet, routes, announced, .. } = self;
        if settings.plain_routes && (is_check || *announced != state.announced) {
            announce_own(bridge, announced, &state.announced).await;
            announced.clone_from(&state.announced);
        }
        // From here on, only packets of current peers are accepted, and nothing else on this host sends in the name of
        // its Pods.
        let routed = subnet.card().map(|card| (card, &settings.ranges[..]));
        let table = vxlan.table(bridge, settings.port, cards, state, routed);
        if let Err(error) = tables.replace(&VXLAN, Some(table)).await {
            log_failure(routes.remove(bridge, tables, repairs).await);
            log_failure(vxlan.remove(bridge, repairs).await);
            return KernelFailures {
                vxlan: Some(format!("{ALL_ENCRYPTED}: {error}").into()),
                routes: None,
            };
        }
        let mut addresses = state.peers.values().map(|peer| peer.address.0);
        let unserved = addresses.find(|address| !cards.serve(*address)).map(|address| {
            Diagnosis::new(format!(
                "packets to {address} are encrypted, because no interface of this host has an address in \
                 trusted-subnets"
            )).advise("add the network of the interface that leads there")
        });
        let mut failures = KernelFailures { vxlan: unserved, routes: None };
        if let Err(error) = vxlan.update(bridge, settings, state, repairs).await {
            log_failure(vxlan.remove(bridge, repairs).await);
            let effect = if settings.plain_routes {
                "VXLAN cannot be used, packets without a plain route are encrypted"
            } else {
                ALL_ENCRYPTED
            };
            failures.vxlan = Some(error.diagnosis().context(effect));
        }
        if let Err(error) = routes.update(bridge, tables, settings, subnet, state, repairs).await {
            log_failure(routes.remove(bridge, tables, repairs).await);
            let diagnosis = error.diagnosis().context("plain routes cannot be used");
            failures.routes = Some(diagnosis.advise("set plain-routes to off"));
        }
        failures
    }
}

/// Logs the failure of a removal.
fn log_failure(removal: Result<bool, HostError>) {
    if let Err(error) = removal {
        warn!(%error, "cannot remove a kernel path");
    }
}

impl Bridge {
    /// Deletes the ports and tables of the kernel paths: those of an earlier daemon at the start, and its own at the
    /// end.
    pub(crate) async fn end_kernel_paths(&self, tables: &OptionalTables) {
        let repairs = &mut Repairs::new();
        let removals = [
            PlainRoutes::default().remove(self, tables, repairs).await,
            Vxlan::default().remove(self, repairs).await,
        ];
        if removals.iter().all(Result::is_ok)
            && removals.iter().flatten().any(|existed| *existed)
            && let Err(error) = tables.replace(&VXLAN, None).await
        {
            warn!(%error, "cannot delete the nftables table for VXLAN");
        }
        removals.into_iter().for_each(log_failure);
    }
}
