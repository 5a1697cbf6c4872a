//! The task that keeps the host as Weft wants it. Requests, notifications and timers decide when it runs a round.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tracing::error;
use weft_desired::evidence::Check;
use weft_desired::host::HostEvent;

use crate::changes::{Change, Notifications};
use crate::desired::{DesiredHost, HostRequest};
use crate::kernel_paths::{KernelPaths, KernelSettings};
use crate::networks::{remove_guards, remove_rules};
use crate::policy::OptionalTables;
use crate::route_watch::watch_routes;
use crate::{Bridge, HostError, Kept, sysctl};

/// The time between a notification and its round. Changes come in bursts, and one round is enough for each.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The longest time between two rounds. They retry what has failed, and read the sysctls.
const TICK: Duration = Duration::from_secs(1);

/// The time between two rounds that treat everything as stale, in case a change has no notification.
const SWEEP: Duration = Duration::from_secs(60);

/// The handle of the task. Dropping it ends the task.
#[derive(Debug)]
pub struct Reconciler {
    requests: mpsc::UnboundedSender<HostRequest>,
    events: mpsc::Sender<HostEvent>,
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
        let (bridge, (requests, queue)) = (desired.bridge.clone(), mpsc::unbounded_channel());
        let notifications = Notifications::subscribe(Change::GROUPS)?;
        let sysctls = sysctl::Changes::subscribe().map_err(HostError::Socket)?;
        let (ranges, name) = (desired.ranges.clone(), bridge.name().to_owned());
        watch_routes(ranges, name, requests.clone(), events.clone())?;
        // An earlier daemon may have been killed.
        bridge.end_kernel_paths(&tables).await;
        desired.kernel_paths = kernel.clone().map(KernelPaths::new);
        // Something may have changed before the subscription.
        desired.invalidate_all();
        let task = tokio::spawn(run(
            desired,
            tables.clone(),
            queue,
            notifications,
            sysctls,
            events.clone(),
        ));
        Ok(Self {
            requests,
            events,
            task,
            bridge,
            tables,
            kernel,
            keeps_rules: AtomicBool::new(true),
        })
    }

    /// Changes the desired state.
    pub fn request(&self, request: HostRequest) {
        if let HostRequest::Networks(_, state) = &request {
            let has_guards = state.has_exits
                || !state.routes.is_empty()
                || !state.lans.is_empty()
                || state.marks_for_nodes();
            self.keeps_rules.store(has_guards, Ordering::Relaxed);
        }
        if self.requests.send(request).is_err() {
            error!("the task that configures the host has ended: restart weft");
        }
    }

    /// Finds out whether networks answer. [`HostEvent::Checked`] has the results.
    pub fn check_networks(&self, checks: Vec<Check>) {
        crate::evidence::start_checks(checks, self.events.clone());
    }

    /// Returns the name of the bridge.
    pub fn bridge_name(&self) -> &str {
        self.bridge.name()
    }

    /// Returns the settings of the kernel paths, if the operator trusts any network.
    pub fn kernel_settings(&self) -> Option<&KernelSettings> {
        self.kernel.as_ref()
    }

    /// Ends the task, and removes the host's set-up, unless Pods are attached or the host `has_address` in the mesh.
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
        let mut kept = self.bridge.remove_if_unused(has_address).await;
        if matches!(kept, Ok(Kept::Nothing | Kept::ForHost))
            && let Err(error) = crate::forwarding::restore(&[], self.bridge.name())
        {
            error!(%error, "cannot disable forwarding");
            // The rules that confine it must stay.
            kept = Ok(Kept::ForPods);
        }
        let is_removed = matches!(kept, Ok(Kept::Nothing));
        if !self.keeps_rules.load(Ordering::Relaxed) || is_removed {
            remove_rules(self.bridge.handle(), !is_removed).await;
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
    mut requests: mpsc::UnboundedReceiver<HostRequest>,
    mut notifications: Notifications,
    sysctls: sysctl::Changes,
    events: mpsc::Sender<HostEvent>,
) {
    let (mut round_at, mut sweep_at) = (Instant::now(), Instant::now() + SWEEP);
    loop {
        // The round for each urgent request has run by now.
        desired.confirm();
        tokio::select! {
            Some(request) = requests.recv() => {
                let delay = match request {
                    // Nothing waits for ports, and a new Pod's port does not exist yet.
                    HostRequest::Ports(_) | HostRequest::Check => DEBOUNCE,
                    HostRequest::Confirm(_) if !desired.awaits_tables => TICK,
                    _ => Duration::ZERO,
                };
                round_at = round_at.min(Instant::now() + delay);
                desired.handle(request);
            }
            notification = notifications.next() => {
                if let Some(change) = Change::of(notification) {
                    desired.notice(change);
                    if desired.is_unsettled() {
                        round_at = round_at.min(Instant::now() + DEBOUNCE);
                    }
                }
            }
            () = sysctls.next() => {
                desired.notice_sysctls();
                let delay = if desired.check_sysctls() { Duration::ZERO } else { DEBOUNCE };
                round_at = round_at.min(Instant::now() + delay);
            }
            () = sleep_until(round_at) => {}
        }
        let now = Instant::now();
        if now < round_at {
            continue;
        }
        // A round must not act on a request that a newer one has replaced.
        std::iter::from_fn(|| requests.try_recv().ok()).for_each(|request| desired.handle(request));
        if sweep_at <= now {
            sweep_at = now + SWEEP;
            desired.invalidate_all();
        }
        desired.check_sysctls();
        for event in desired.reconcile(&tables).await {
            // The event loop is gone only when the daemon stops.
            let _ = events.send(event).await;
        }
        round_at = Instant::now() + if desired.awaits_forwarding() { DEBOUNCE } else { TICK };
    }
}
