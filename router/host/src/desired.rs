//! The desired state of the host, and the round that makes the kernel match it.
//!
//! A round is the same at the first start, after a restart, for a new request and after damage: it compares, and
//! changes what differs. To stay cheap, it checks only the parts that requests and notifications have marked as stale.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::IpNet;
use tokio::sync::oneshot;
use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Code;
use weft_desired::host::{DisconnectedPort, HostEvent, HostProblems, HostState, PodPorts};
use weft_desired::kernel_paths::KernelState;
use weft_desired::networks::NetworkState;
use weft_layout::ROUTE_END;
use weft_netio::tap::Tap;

use crate::announce::announce;
use crate::changes::Change;
use crate::forwarding::{self, Forwarding};
use crate::interface::subject;
use crate::kernel_paths::KernelPaths;
use crate::networks::{NetworkRoutes, guard_range};
use crate::pod_ports::Ports;
use crate::policy::OptionalTables;
use crate::presence::Presence;
use crate::repairs::Repairs;
use crate::spare_router::SpareRouter;
use crate::sysctl::is_rp_filter_strict;
use crate::{Bridge, HostError, addresses, is_own_port, port_addresses};

/// A request to the reconciler. A new part of the desired state replaces the earlier one of its kind.
#[derive(Debug)]
pub enum HostRequest {
    /// The host's addresses, forwarding and masquerading. [`HostEvent::Configured`] returns the token.
    Host(u64, HostState),
    /// The routes to networks outside the mesh, with the daemon's UDP port.
    Networks(u16, Arc<NetworkState>),
    /// The ports of Pods.
    Ports(PodPorts),
    /// The ports that must not be connected. [`HostEvent::Disconnected`] returns the token.
    Disconnect(u64, Vec<DisconnectedPort>),
    /// The use of kernel paths.
    KernelPaths(KernelState),
    /// A request for [`HostEvent::KernelUse`].
    CheckKernelUse,
    /// A request for the result of all earlier requests, except those for ports.
    Confirm(oneshot::Sender<Result<(), String>>),
    /// A hint that something is wrong which no notification may report.
    Check,
}

/// Everything that Weft wants on the host, except the tables that enforce policies.
#[derive(Debug)]
pub struct DesiredHost {
    pub(crate) bridge: Bridge,
    /// The queues of the TAP. The data plane uses the same ones.
    tap: Vec<Tap>,
    /// The port for test packets.
    test_port: Tap,
    /// Whether that port was detached from the full bridge to make room for a Pod.
    is_full: Arc<AtomicBool>,
    pub(crate) ranges: Vec<IpNet>,
    /// `None` before the first request: the addresses of an earlier daemon stay until then.
    host: Option<HostState>,
    /// The token of the request for `host`, until its result is reported.
    host_token: Option<u64>,
    /// The addresses that were set last.
    addresses: Vec<IpNet>,
    /// Whether `rp_filter` was strict at the last check.
    is_strict: bool,
    /// The state of forwarding after the last round, and the host's switches for it at the last check.
    forwarding: Forwarding,
    switches: [Option<i64>; 2],
    spare_router: SpareRouter,
    /// Whether the sysctls of an interface may have changed since the last round.
    has_new_sysctls: bool,
    /// Whether the bridge has lacked the options for connection tracking, and its flows have not been adapted since.
    was_unfiltered: bool,
    /// Whether the host's rules wait for the policies. Those of an earlier daemon may not confine forwarding.
    pub(crate) awaits_tables: bool,
    networks: NetworkRoutes,
    /// The error of the last update of these routes, if it failed.
    networks_failure: Option<Diagnosis>,
    ports: Ports,
    presence: Presence,
    /// Whether one of them may have got an address.
    has_port_addresses: bool,
    disconnect: Option<(u64, Vec<DisconnectedPort>)>,
    pub(crate) kernel_paths: Option<KernelPaths>,
    /// Whether the bridge, the TAP, and the host's addresses and routes must be compared with the kernel.
    is_stale: bool,
    repairs: Repairs,
    /// The error of the last update of the bridge, the TAP and the host's addresses, if it failed.
    failure: Option<Diagnosis>,
    reported: HostProblems,
    confirmations: Vec<oneshot::Sender<Result<(), String>>>,
}

impl DesiredHost {
    /// Runs the first round, which sets up the bridge, the TAP with these queues, and the port for test packets.
    ///
    /// # Errors
    /// The kernel refused. The caller should remove the bridge.
    pub async fn set_up(
        bridge: Bridge,
        tap: Vec<Tap>,
        test_port: Tap,
        ranges: Vec<IpNet>,
    ) -> Result<Self, HostError> {
        let mut desired = Self {
            bridge,
            tap,
            test_port,
            is_full: Arc::default(),
            ranges,
            host: None,
            host_token: None,
            addresses: Vec::new(),
            is_strict: false,
            forwarding: Forwarding::default(),
            switches: forwarding::switches(),
            spare_router: SpareRouter::default(),
            has_new_sysctls: false,
            was_unfiltered: false,
            awaits_tables: false,
            networks: NetworkRoutes::default(),
            networks_failure: None,
            ports: Ports::default(),
            presence: Presence::default(),
            has_port_addresses: false,
            disconnect: None,
            kernel_paths: None,
            is_stale: false,
            repairs: Repairs::new(),
            failure: None,
            reported: HostProblems::default(),
            confirmations: Vec::new(),
        };
        desired.reconcile_devices().await?;
        Ok(desired)
    }

    /// Returns a flag that is set while the bridge has no room for the port of the test packets.
    pub fn is_full(&self) -> Arc<AtomicBool> {
        self.is_full.clone()
    }

    /// Records a request. The next round carries it out.
    pub(crate) fn handle(&mut self, request: HostRequest) {
        match request {
            HostRequest::Host(token, state) => {
                (self.host, self.host_token, self.is_stale) = (Some(state), Some(token), true);
            }
            HostRequest::Networks(port, state) => self.is_stale |= self.networks.set(port, state),
            HostRequest::Ports(ports) => self.ports.set(ports, &mut self.repairs),
            HostRequest::Disconnect(token, ports) => self.disconnect = Some((token, ports)),
            HostRequest::KernelPaths(state) => {
                self.kernel_paths.iter_mut().for_each(|it| it.set(&state))
            }
            HostRequest::CheckKernelUse => {
                self.kernel_paths.iter_mut().for_each(KernelPaths::request_use)
            }
            HostRequest::Confirm(reply) => self.confirmations.push(reply),
            HostRequest::Check => self.invalidate_devices(),
        }
    }

    /// Answers each [`HostRequest::Confirm`] with the result of the last round.
    pub(crate) fn confirm(&mut self) {
        let failure =
            || self.failure.as_ref().or(self.networks_failure.as_ref()).map(Diagnosis::to_string);
        for reply in self.confirmations.drain(..) {
            // The caller may have gone away.
            let _ = reply.send(failure().map_or(Ok(()), Err));
        }
    }

    /// Notes a change on the host.
    pub(crate) fn notice(&mut self, change: Change) {
        match change {
            Change::Interface { name, index } => {
                self.is_stale |= self.is_full.load(Ordering::Relaxed);
                // After a rename, only the index tells which interface it was.
                let former =
                    self.repairs.subject_at(index).and_then(|it| it.strip_prefix(&subject("")));
                let name = former.map_or(name, str::to_owned);
                let is_own = name == self.bridge.name() || is_own_port(&name) || name == ROUTE_END;
                if !self.ports.invalidate(&name) && is_own {
                    self.invalidate_devices();
                }
            }
            Change::Address(index) => {
                self.is_stale |= index == self.bridge.index();
                self.has_port_addresses |= port_addresses::is_port(index, &self.repairs);
            }
            Change::Entry { mac, port, is_deleted } => {
                self.ports.invalidate_entry(mac, (!is_deleted).then_some(port));
                self.kernel_paths.iter_mut().for_each(|it| it.notice_entry(mac, port, is_deleted));
            }
            Change::Unknown => {
                self.invalidate_all();
                self.ports.invalidate_all(true);
                self.kernel_paths.iter_mut().for_each(KernelPaths::invalidate_entries);
            }
        }
    }

    /// Marks all interfaces, addresses and routes as stale.
    pub(crate) fn invalidate_all(&mut self) {
        self.invalidate_devices();
        self.ports.invalidate_all(false);
        self.has_port_addresses = true;
    }

    /// Marks everything as stale, except the ports of Pods.
    fn invalidate_devices(&mut self) {
        self.is_stale = true;
        self.kernel_paths.iter_mut().for_each(KernelPaths::invalidate_devices);
    }

    /// Notes that the sysctls of an interface may have changed.
    pub(crate) fn notice_sysctls(&mut self) {
        self.has_new_sysctls = true;
    }

    /// Checks the sysctls of the whole host. Returns whether one has changed: new connections then need a round at once.
    pub(crate) fn check_sysctls(&mut self) -> bool {
        let has_changed =
            std::mem::replace(&mut self.is_strict, is_rp_filter_strict()) != self.is_strict;
        let has_changed = has_changed
            | (std::mem::replace(&mut self.switches, forwarding::switches()) != self.switches);
        self.is_stale |= has_changed;
        has_changed
    }

    /// Returns whether another round is needed, even if nothing else happens.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.is_stale
            || self.disconnect.is_some()
            || self.ports.is_stale()
            || self.has_port_addresses
            || self.kernel_paths.as_ref().is_some_and(KernelPaths::is_stale)
    }

    /// Returns whether forwarding is off only because the tables of an earlier daemon were still in force.
    pub(crate) fn awaits_forwarding(&self) -> bool {
        self.awaits_tables && self.forwarding.is_lacking()
    }

    /// Runs a round. Returns the events for the engine.
    pub(crate) async fn reconcile(&mut self, tables: &OptionalTables) -> Vec<HostEvent> {
        let (mut events, was_unsettled) = (Vec::new(), self.is_unsettled());
        // This comes first, because the addresses of these Pods belong to others.
        if let Some((token, ports)) = self.disconnect.take() {
            let result = self.bridge.disconnect_all(&ports).await.map_err(|it| it.to_string());
            self.disconnect = result.is_err().then_some((token, ports));
            events.push(HostEvent::Disconnected { token, result });
        }
        if std::mem::take(&mut self.has_new_sysctls) {
            self.is_stale |= Forwarding::read(&self.addresses) != self.forwarding;
        }
        if self.is_stale || self.awaits_tables || self.networks_failure.is_some() {
            self.presence = Presence::default();
            let result = self.reconcile_host(tables).await.map_err(|error| error.diagnosis());
            // Pods reach each other without these routes, so the node stays ready.
            let has_address = self.host.as_ref().is_none_or(|host| !host.addresses.is_empty());
            let ranges = if has_address { &self.ranges[..] } else { &[] };
            let keeps_old = self.awaits_tables || self.host.is_none();
            let routed =
                self.networks.reconcile(&self.bridge, ranges, self.is_strict, keeps_old).await;
            if let Ok(networks) = &routed
                && !networks.is_empty()
            {
                // This fails only when the daemon stops.
                let _ = tables.end_rerouted_flows(networks.clone()).await;
            }
            self.networks_failure =
                routed.err().filter(|_| result.is_ok()).map(|it| it.diagnosis());
            (self.is_stale, self.failure) = (result.is_err(), result.clone().err());
            let result = result.map_err(|failure| failure.to_string());
            if let Some(token) = self.host_token.take() {
                events.push(HostEvent::Configured { token, result });
            }
        }
        if self.forwarding.routers.ipv6.is_some() {
            self.spare_router.check(self.bridge.handle()).await;
        }
        let mut ports = self.ports.reconcile(&self.bridge, &mut self.repairs).await;
        if self.has_port_addresses {
            let removed = port_addresses::remove(self.bridge.handle(), &mut self.repairs).await;
            self.has_port_addresses = removed.is_err();
            ports = ports.and(removed);
        }
        if self.host.as_ref().is_some_and(|host| host.has_services && host.published.is_some()) {
            self.presence.update(&self.bridge, self.ports.wired()).await;
        }
        let news = self.ports.take_news();
        let new_ports = news.iter().map(|(name, _)| name.clone()).collect();
        events.extend((!news.is_empty()).then_some(HostEvent::Ports(news)));
        if let Some(paths) = &mut self.kernel_paths {
            events.extend(paths.reconcile(&self.bridge, tables, &mut self.repairs).await);
        }
        if was_unsettled {
            tables.note_interfaces(new_ports);
        }
        let damaged = Code::HostDamaged.each(ports.err().map(|error| error.diagnosis()));
        let repaired = self.repairs.end_round().filter(|_| self.failure.is_none());
        let warnings = damaged
            .chain(Code::PodDisconnected.each(self.ports.orphans.warning()))
            .chain(Code::NetworkDown.each(self.networks_failure.clone()))
            .chain(self.networks.conflicts().map(|it| Code::RouteConflict.with(it)))
            .chain(Code::HostRepaired.each(repaired))
            .collect();
        let problems = HostProblems { failure: self.failure.clone(), warnings };
        if problems != self.reported {
            self.reported.clone_from(&problems);
            events.push(HostEvent::Problems(problems));
        }
        events
    }

    /// Creates or corrects the bridge and the TAPs.
    async fn reconcile_devices(&mut self) -> Result<(), HostError> {
        self.was_unfiltered |= self.bridge.is_unfiltered().await?;
        if self.bridge.ensure(&mut self.repairs).await? {
            self.ports.invalidate_all(false);
            self.kernel_paths.iter_mut().for_each(KernelPaths::retry_now);
        }
        self.bridge.ensure_tap(&self.tap, &mut self.repairs).await?;
        let is_full = !self.bridge.ensure_test_port(&self.test_port, &mut self.repairs).await?;
        if !self.is_full.swap(is_full, Ordering::Relaxed) && is_full {
            warn!("the bridge is full, so weft sends no test packets until a Pod is removed");
        }
        Ok(())
    }

    async fn reconcile_host(&mut self, tables: &OptionalTables) -> Result<(), HostError> {
        self.reconcile_devices().await?;
        if std::mem::take(&mut self.was_unfiltered) {
            tables.relax_windows().await?;
        }
        let Self { bridge, ranges, repairs, host: Some(host), .. } = self else { return Ok(()) };
        addresses::forget(self.addresses.iter().filter(|it| !host.addresses.contains(it)), repairs);
        self.addresses.clone_from(&host.addresses);
        // The rules come before forwarding, and go after it. A packet would otherwise leave with the address of its Pod, or
        // cross between other networks.
        forwarding::restore(&host.addresses, bridge.name())?;
        self.forwarding = Forwarding::read(&host.addresses);
        let translated = tables.configure_host(host.clone(), self.forwarding.routers.clone()).await;
        addresses::set(bridge, ranges, &host.addresses, repairs).await?;
        for range in ranges.iter() {
            guard_range(bridge, *range, !host.addresses.is_empty()).await?;
        }
        self.awaits_tables = translated == Ok(false);
        if translated == Ok(true) {
            self.forwarding.enable(bridge.name(), repairs)?;
            forwarding::note(&host.addresses, repairs);
        }
        announce(bridge, ranges, if host.is_exposed { &host.addresses } else { &[] }).await;
        Ok(translated
            .map(drop)
            .map_err(|error| error.context("cannot masquerade traffic that leaves the mesh"))?)
    }
}
