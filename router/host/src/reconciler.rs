//! The task that keeps the host as Weft wants it. Orders, notifications and timers decide when it runs a round.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tracing::error;
use weft_desired::host::HostEvent;

use crate::changes::{Change, Notifications};
use crate::desired::{DesiredHost, Order};
use crate::kernel_paths::{KernelPaths, KernelSettings};
use crate::networks::{remove_guards, remove_rules};
use crate::policy::OptionalTables;
use crate::route_watch::watch_routes;
use crate::{Bridge, HostError, Kept, sysctl};

/// The time between a notification and its round. Changes come in bursts, and one round is enough for each.
const GATHERING: Duration = Duration::from_millis(100);

/// The longest time between two rounds. They retry what has failed, and read the sysctls.
const TICK: Duration = Duration::from_secs(1);

/// The time between two rounds that look at everything, in case a change has no notification.
const SWEEP: Duration = Duration::from_secs(60);

/// The handle of the task. Dropping it ends the task.
#[derive(Debug)]
pub struct Reconciler {
    orders: mpsc::UnboundedSender<Order>,
    task: JoinHandle<()>,
    bridge: Bridge,
    tables: OptionalTables,
    kernel: Option<KernelSettings>,
    /// Whether the routing rules keep packets from leaving unencrypted, and so must outlast the daemon.
    keeps_rules: AtomicBool,
}

impl Reconciler {
    /// Starts the task on the current runtime. `kernel` is set if the operator trusts any network.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub async fn start(
        mut desired: DesiredHost,
        kernel: Option<KernelSettings>,
        tables: OptionalTables,
        events: mpsc::Sender<HostEvent>,
    ) -> Result<Self, HostError> {
        let (bridge, (orders, queue)) = (desired.bridge.clone(), mpsc::unbounded_channel());
        let notifications = Notifications::subscribe(Change::GROUPS)?;
        let sysctls = sysctl::Changes::subscribe().map_err(HostError::Socket)?;
        watch_routes(
            desired.ranges().to_vec(),
            bridge.name().to_owned(),
            orders.clone(),
            events.clone(),
        )?;
        // An earlier daemon may have been killed.
        bridge.end_kernel_paths(&tables).await;
        desired.kernel_paths = kernel.clone().map(KernelPaths::new);
        // Something may have changed before the subscription.
        desired.invalidate_all();
        let task =
            tokio::spawn(run(desired, tables.clone(), queue, notifications, sysctls, events));
        Ok(Self { orders, task, bridge, tables, kernel, keeps_rules: AtomicBool::new(true) })
    }

    /// Changes the desired state.
    pub fn order(&self, order: Order) {
        if let Order::Networks(_, state) = &order {
            self.keeps_rules.store(
                state.has_exits || !state.routes.is_empty() || !state.lans.is_empty(),
                Ordering::Relaxed,
            );
        }
        if self.orders.send(order).is_err() {
            error!("the task that configures the host has ended: restart weft");
        }
    }

    /// Returns the name of the bridge.
    pub fn bridge_name(&self) -> &str {
        self.bridge.name()
    }

    /// Returns the settings of the kernel paths, if the operator trusts any network.
    pub fn kernel_settings(&self) -> Option<&KernelSettings> {
        self.kernel.as_ref()
    }

    /// Ends the task, and removes what neither attached Pods need, nor a host that `has_address` in the mesh.
    ///
    /// # Errors
    /// The bridge could not be removed.
    pub async fn stop(mut self, has_address: bool) -> Result<Kept, HostError> {
        self.task.abort();
        // It was cancelled, or has ended before.
        let _ = (&mut self.task).await;
        if self.kernel.is_some() {
            self.bridge.end_kernel_paths(&self.tables).await;
        }
        let kept = self.bridge.remove_if_unused(has_address).await;
        let is_removed = matches!(kept, Ok(Kept::Nothing));
        if !self.keeps_rules.load(Ordering::Relaxed) || is_removed {
            remove_rules(self.bridge.handle()).await;
        }
        if is_removed && let Err(error) = remove_guards(self.bridge.handle()).await {
            error!(%error, "cannot delete the guards");
        }
        kept
    }
}

impl Drop for Reconciler {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(
    mut desired: DesiredHost,
    tables: OptionalTables,
    mut orders: mpsc::UnboundedReceiver<Order>,
    mut notifications: Notifications,
    sysctls: sysctl::Changes,
    events: mpsc::Sender<HostEvent>,
) {
    let (mut round_at, mut sweep_at) = (Instant::now(), Instant::now() + SWEEP);
    loop {
        // Each order that needs a round at once has had it.
        desired.confirm();
        tokio::select! {
            Some(order) = orders.recv() => {
                let delay = match order {
                    // Nothing waits for ports, and a new Pod's does not exist yet.
                    Order::Ports(_) | Order::Check => GATHERING,
                    Order::Confirm(_) => TICK,
                    _ => Duration::ZERO,
                };
                round_at = round_at.min(Instant::now() + delay);
                desired.order(order);
            }
            notification = notifications.next() => {
                if let Some(change) = Change::of(notification) {
                    desired.notice(change);
                    if desired.is_unsettled() {
                        round_at = round_at.min(Instant::now() + GATHERING);
                    }
                }
            }
            () = sysctls.next() => {
                if desired.check_sysctls() {
                    round_at = Instant::now();
                }
            }
            () = sleep_until(round_at) => {}
        }
        let now = Instant::now();
        if now < round_at {
            continue;
        }
        // A round must not act on an order that a newer one has replaced.
        std::iter::from_fn(|| orders.try_recv().ok()).for_each(|order| desired.order(order));
        if sweep_at <= now {
            sweep_at = now + SWEEP;
            desired.invalidate_all();
        }
        desired.check_sysctls();
        for event in desired.reconcile(&tables).await {
            // The event loop is gone only when the daemon stops.
            let _ = events.send(event).await;
        }
        round_at = Instant::now() + TICK;
    }
}
