//! The task that lets the kernel carry the packets of Pods to peers in trusted networks.
//!
//! The bridge's forwarding table selects the path of each packet. It has an entry for the MAC address of each Pod whose
//! node is reached on a kernel path. Whatever has no entry goes to the TAP, and is encrypted.
//!
//! | module | content |
//! |---|---|
//! | `vxlan` | the VXLAN devices |
//! | `plain_routes` | the port for plain routes |
//! | `cards` | finds the interfaces that lead to trusted networks |
//! | `subnet` | finds the peers that plain routes can reach |
//! | `port` | requests that both kinds of path need |

mod cards;
mod plain_routes;
mod port;
mod subnet;
mod vxlan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, warn};
use weft_crypto::PeerName;
use weft_effects::kernel_paths::{KERNEL_USE_INTERVAL, KernelEvent, KernelFailures, KernelState};
use weft_names::ROUTE_PORT;

use super::announce::announce_own;
use super::{Bridge, HostError};
use crate::policy::OptionalTables;
use crate::tables::{ROUTE_USE_SECONDS, VXLAN};
use cards::TrustedCards;
use plain_routes::PlainRoutes;
use subnet::Subnet;
use vxlan::Vxlan;

/// The pause after a failure, and between searches for trusted interfaces and for peers in the host's own subnet.
const RETRY: Duration = Duration::from_secs(5);

// Checks can be late, so the periods that they cover overlap.
const _: () = assert!(ROUTE_USE_SECONDS > KERNEL_USE_INTERVAL.as_secs());

/// Returns whether an interface is the bridge's port for a kernel path.
pub fn is_kernel_port(name: &str) -> bool {
    name == ROUTE_PORT || vxlan::is_vxlan(name)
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

/// The handle of the task.
#[derive(Debug)]
pub struct KernelPaths {
    orders: mpsc::UnboundedSender<KernelState>,
    checks: Arc<Notify>,
    task: JoinHandle<()>,
    plain_routes: bool,
}

impl KernelPaths {
    /// Starts the task on the current runtime.
    pub fn start(
        bridge: Bridge,
        tables: OptionalTables,
        settings: KernelSettings,
        events: mpsc::Sender<KernelEvent>,
    ) -> Self {
        let ((orders, queue), checks) = (mpsc::unbounded_channel(), Arc::new(Notify::new()));
        let plain_routes = settings.plain_routes;
        let worker = Worker {
            bridge,
            tables,
            settings,
            state: KernelState::default(),
            vxlan: Vxlan::default(),
            cards: TrustedCards::default(),
            subnet: Subnet::default(),
            routes: PlainRoutes::default(),
            announced: BTreeSet::new(),
        };
        let task = tokio::spawn(worker.run(queue, checks.clone(), events));
        Self { orders, checks, task, plain_routes }
    }

    /// Returns whether plain routes are tried.
    pub fn tries_plain_routes(&self) -> bool {
        self.plain_routes
    }

    /// Orders the task to report [`KernelEvent::Used`]. Call this every [`KERNEL_USE_INTERVAL`] while it matters.
    pub fn check_use(&self) {
        self.checks.notify_one();
    }

    /// Orders the task to use the kernel paths like this.
    pub fn set(&self, state: KernelState) {
        if self.orders.send(state).is_err() {
            error!("the task that configures kernel paths has ended: restart weft");
        }
    }

    /// Ends the task.
    pub async fn stop(self) {
        self.task.abort();
        // It was cancelled, or has ended before.
        let _ = self.task.await;
    }
}

struct Worker {
    bridge: Bridge,
    tables: OptionalTables,
    settings: KernelSettings,
    /// The newest order.
    state: KernelState,
    vxlan: Vxlan,
    cards: TrustedCards,
    subnet: Subnet,
    routes: PlainRoutes,
    /// The prefixes in the table for routing daemons.
    announced: BTreeSet<IpNet>,
}

impl Worker {
    async fn run(
        mut self,
        mut orders: mpsc::UnboundedReceiver<KernelState>,
        checks: Arc<Notify>,
        events: mpsc::Sender<KernelEvent>,
    ) {
        let mut retries = interval(RETRY);
        retries.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_failed = false;
        loop {
            let must_search = self.settings.plain_routes && self.subnet.is_incomplete();
            let event = tokio::select! {
                order = orders.recv() => {
                    // Each order contains the complete state, so only the last one matters.
                    let order = std::iter::from_fn(|| orders.try_recv().ok()).last().or(order);
                    let Some(order) = order else { return };
                    if !has_failed && order == self.state {
                        continue;
                    }
                    let has_other_peers = !order.peers.keys().eq(self.state.peers.keys());
                    self.state = order;
                    let has_other_cards = has_other_peers && self.find_cards().await;
                    if self.subnet.follow(&self.state) || has_other_cards {
                        self.search().await;
                    }
                    KernelEvent::Failures(self.update().await)
                }
                _ = retries.tick(), if has_failed || !self.state.peers.is_empty() => {
                    let must_update = self.find_cards().await || has_failed;
                    let has_found = (must_update || must_search) && self.search().await;
                    if !has_found && !must_update {
                        continue;
                    }
                    KernelEvent::Failures(self.update().await)
                }
                () = checks.notified() => KernelEvent::Used(self.used_peers().await),
            };
            if let KernelEvent::Failures(failures) = &event {
                has_failed = failures.iter().next().is_some();
            }
            if events.send(event).await.is_err() {
                return;
            }
        }
    }

    /// Searches for the trusted interfaces. Returns whether they have changed.
    async fn find_cards(&mut self) -> bool {
        match TrustedCards::find(&self.bridge, &self.settings.trusted).await {
            Ok(cards) => std::mem::replace(&mut self.cards, cards) != self.cards,
            Err(error) => {
                warn!(%error, "cannot find out which interfaces lead to trusted networks");
                false
            }
        }
    }

    /// Searches for the peers to which no plain route works. Returns whether anything has changed.
    async fn search(&mut self) -> bool {
        if !self.settings.plain_routes {
            return false;
        }
        let found = self.subnet.search(&self.bridge, &self.settings.ranges, &self.cards).await;
        let is_changed = found.unwrap_or_else(|error| {
            warn!(%error, "cannot find out which peers are in this host's subnet");
            false
        });
        is_changed || self.routes.is_damaged(&self.bridge).await
    }

    /// Returns the peers to whose Pods the kernel has recently sent packets. If that is unknown, there are none: their
    /// sessions end, and the next packets open them again.
    async fn used_peers(&self) -> Vec<PeerName> {
        let by_vxlan = self.vxlan.used_peers(&self.bridge, &self.state).await;
        let by_route = plain_routes::used_peers(&self.tables, &self.subnet, &self.state).await;
        let or_none = |used: Result<Vec<PeerName>, HostError>| {
            used.inspect_err(|error| warn!(%error, "cannot find out which sessions are in use"))
                .unwrap_or_default()
        };
        [or_none(by_vxlan), or_none(by_route)].concat()
    }

    /// Carries out the newest order. After a failure, other software may have changed anything, so the next attempt
    /// begins with nothing.
    async fn update(&mut self) -> KernelFailures {
        let Self { bridge, tables, settings, state, vxlan, cards, subnet, routes, announced } =
            self;
        if settings.plain_routes {
            announce_own(bridge, announced, &state.announced).await;
            announced.clone_from(&state.announced);
        }
        // From here on, only current peers are heard, and nothing else on this host sends in the name of its Pods.
        let routed = subnet.card().map(|card| (card, &settings.ranges[..]));
        let table = vxlan.table(bridge, settings.port, cards, state, routed);
        if let Err(error) = tables.replace(&VXLAN, Some(table)).await {
            log_failure(routes.remove(bridge, tables).await);
            log_failure(vxlan.remove(bridge).await);
            let text = format!("trusted-subnets has no effect, all packets are encrypted: {error}");
            return KernelFailures { vxlan: Some(text), routes: None };
        }
        let mut addresses = state.peers.values().map(|peer| peer.address.0);
        let unserved = addresses.find(|address| !cards.serve(*address)).map(|address| {
            format!(
                "packets to {address} are encrypted, because no interface of this host has an address in \
                 trusted-subnets: add the network of the interface that leads there"
            )
        });
        let mut failures = KernelFailures { vxlan: unserved, routes: None };
        if let Err(error) = vxlan.update(bridge, settings, state).await {
            log_failure(vxlan.remove(bridge).await);
            failures.vxlan = Some(if settings.plain_routes {
                format!(
                    "VXLAN cannot be used, packets without a plain route are encrypted: {error}"
                )
            } else {
                format!("trusted-subnets has no effect, all packets are encrypted: {error}")
            });
        }
        if let Err(error) = routes.update(bridge, tables, settings, subnet, state).await {
            log_failure(routes.remove(bridge, tables).await);
            failures.routes =
                Some(format!("plain routes cannot be used: {error}: set plain-routes to off"));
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
    /// Deletes what a daemon has left, or leaves: the ports of the kernel paths, and their tables.
    pub async fn end_kernel_paths(&self, tables: &OptionalTables) {
        let removals = [
            PlainRoutes::default().remove(self, tables).await,
            Vxlan::default().remove(self).await,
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
