//! The thread that updates the rules in the kernel, and restores them if other software changes them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use ipnet::IpNet;
use tokio::sync::{mpsc as events, oneshot};
use tracing::{error, warn};
use weft_api::attach::{Attachment, EXPOSED};
use weft_api::diagnosis::Diagnosis;
use weft_api::enforcement::PolicyStatus;
use weft_api::problem::{Code, Problem};
use weft_desired::evidence::{Flows, READING_INTERVAL};
use weft_desired::host::HostEvent;
use weft_desired::policy::{Basis, PolicyEvent, PolicyState, Warnings};
use weft_layout::host_ifname;

use super::kernel::{Damage, Kernel};
use super::request::Request;
use super::{Options, PolicyError};
use crate::Kept;
use crate::firewall::dropped::Dropped;
use crate::firewall::nodes::NodePorts;
use crate::firewall::passage::{Passage, TestPort};
use crate::flows::Recorder;
use crate::frr::Frr;
use crate::neighbour_table::NeighbourTable;
use crate::netfilter::conntrack::Usage;
use crate::netfilter::monitor::Seen;
use crate::netfilter::netlink::Netfilter;

/// The interval between checks of the rules, and between retries.
const INTERVAL: Duration = READING_INTERVAL;
/// The least time between a check and the next one that a notification causes. It bounds the cost of software that changes
/// the tables all the time.
const EARLIEST: Duration = Duration::from_millis(200);
/// The number of checks for which a warning stays visible.
const REMEMBERED: u32 = 120;
/// The number of checks until connection tracking is read again, if no Pod has opened more than its share.
const CONNTRACK_BACKOFF: u32 = 60;

/// The state of the thread.
pub(super) struct Worker {
    kernel: Kernel,
    passage: Passage,
    dropped: Dropped,
    node_ports: NodePorts,
    neighbours: NeighbourTable,
    frr: Frr,
    events: events::Sender<PolicyEvent>,
    observations: events::Sender<HostEvent>,
    /// The state that the log of drops takes the names of Pods from.
    named: Arc<ArcSwap<PolicyState>>,
    recorder: Option<Arc<Recorder>>,
    /// The newest state to enforce, with the token of its request.
    wanted: Option<(u64, Arc<PolicyState>)>,
    /// The error of the last attempt to enforce that state, if it failed.
    failure: Option<Diagnosis>,
    /// The change by other software that is not repaired yet.
    damage: Option<Damage>,
    /// The program that last changed one of the tables, since they were last compared.
    author: Option<String>,
    /// The warning about the last repair, if it failed.
    unrepaired: Option<Diagnosis>,
    /// The last warning, and the number of checks for which it stays visible.
    warning: Option<(Problem, u32)>,
    /// The number of checks until connection tracking is read again.
    conntrack_backoff: u32,
    /// The last warnings that were reported.
    reported: Warnings,
    netlink: Netfilter,
    /// The last flows that were reported.
    flows: BTreeMap<IpNet, Flows>,
}

impl Worker {
    /// `log` tells whether the kernel can log dropped packets.
    pub(super) fn new(
        options: Options,
        log: bool,
        port: TestPort,
        events: events::Sender<PolicyEvent>,
        observations: events::Sender<HostEvent>,
        named: Arc<ArcSwap<PolicyState>>,
    ) -> Self {
        Self {
            passage: Passage::new(&options.bridge, &options.ranges, port),
            dropped: Dropped::default(),
            node_ports: NodePorts::default(),
            neighbours: NeighbourTable::default(),
            frr: Frr::default(),
            recorder: options.recorder.clone(),
            kernel: Kernel::new(options, log),
            events,
            observations,
            named,
            wanted: None,
            failure: None,
            damage: None,
            author: None,
            unrepaired: None,
            warning: None,
            conntrack_backoff: 0,
            reported: Warnings::default(),
            netlink: Netfilter::default(),
            flows: BTreeMap::new(),
        }
    }

    pub(super) fn run(mut self, queue: &mpsc::Receiver<Request>) {
        crate::trace::remove_leftovers(&mut self.netlink);
        self.kernel.conntrack.index.remove();
        // Pods of an earlier daemon may be waiting for the first check.
        let (mut check_at, mut early_at) = (Instant::now(), Instant::now());
        loop {
            // In a large mesh, requests may never pause.
            if check_at <= Instant::now() {
                self.check_rules();
                check_at = Instant::now() + INTERVAL;
                early_at = Instant::now() + EARLIEST;
            }
            let first = match queue.recv_timeout(check_at.saturating_duration_since(Instant::now()))
            {
                Ok(first) => first,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let rest: Vec<_> = queue.try_iter().collect();
            let mut changed = false;
            let (mut checks, mut rerouted) = (Vec::new(), Vec::new());
            for request in std::iter::once(first).chain(rest) {
                match request {
                    // Each request contains the complete state, so only the last one matters.
                    Request::Enforce(token, state) => {
                        let before = self.named.swap(state.clone());
                        if let Some(recorder) = &self.recorder {
                            recorder.set_state(
                                state.clone(),
                                super::cuts::vacated(&before.cluster.others, &state.cluster.others),
                            );
                        }
                        self.wanted = Some((token, state));
                        changed = true;
                    }
                    Request::Note(Seen::Elsewhere(generation)) => {
                        self.kernel.store.skip(generation);
                        self.dropped.invalidate();
                    }
                    Request::Note(Seen::InTrace(generation)) => {
                        self.kernel.store.skip(generation);
                        self.passage.skip(generation);
                    }
                    Request::Sample(sample) => {
                        if let Some(nodes) =
                            self.kernel.state().and_then(|it| it.networks.nodes.as_ref())
                            && !sample.is_from_outside_to_host
                        {
                            self.node_ports.note(sample.tuple, nodes);
                        }
                        let port = sample.tuple.destination.port();
                        if !sample.is_from_outside_to_host || self.kernel.publishes(port) {
                            self.dropped.handle(&mut self.netlink, sample);
                        }
                    }
                    Request::Note(Seen::InOwnTables { generation, author }) => {
                        if !self.kernel.store.has_checked(generation) {
                            (self.author, check_at) = (Some(author), check_at.min(early_at));
                        }
                    }
                    Request::Bypassed(reply) => {
                        self.kernel.relax_windows();
                        let _ = reply.send(Ok(()));
                    }
                    Request::Interfaces(ports) => {
                        self.kernel.latches.invalidate(&ports);
                        self.kernel.apply_latches(false);
                    }
                    Request::Latch(reply) => {
                        self.kernel.apply_latches(true);
                        let _ = reply.send(Ok(()));
                    }
                    Request::Host(host, routers, reply) => {
                        // The tables of an earlier daemon go with the first policies.
                        if !self.restore_if_changed()
                            && self.kernel.state().is_none()
                            && std::mem::take(&mut changed)
                        {
                            self.enforce();
                        }
                        let result = self.kernel.configure_host(&host, &routers);
                        if host.opens_firewall {
                            self.passage.open_to_outside();
                        }
                        // The task that configures the host may have ended.
                        let _ = reply.send(result.map_err(|error| match error {
                            PolicyError::Nft(error) => error.diagnosis(),
                            other => other.diagnosis(),
                        }));
                    }
                    Request::Replace(id, table, reply) => {
                        self.restore_if_changed();
                        let result = self.kernel.store.commit(None, &[(id, table)]);
                        let _ = reply.send(result.map_err(|error| error.diagnosis()));
                    }
                    Request::Find(id, set, keys, reply) => {
                        let found = self.kernel.store.find(id, set, keys);
                        let _ = reply.send(found.map_err(|error| error.to_string().into()));
                    }
                    Request::Rerouted(networks, reply) => {
                        self.kernel.invalidate_translations(networks);
                        rerouted.push(reply);
                    }
                    Request::Count(rows, reply) => self.count(rows, reply),
                    Request::Check(rows, reply) => checks.push((rows, reply)),
                    Request::Stop(kept) => {
                        self.remove(kept);
                        return;
                    }
                }
            }
            if changed && !self.restore_if_changed() {
                self.enforce();
            }
            for reply in rerouted {
                self.kernel.end_stale_flows();
                let _ = reply.send(Ok(()));
            }
            for (rows, reply) in checks {
                self.check(rows, reply);
            }
        }
    }

    fn remove(&mut self, kept: Kept) {
        self.kernel.conntrack.index.remove();
        self.kernel.apply_latches(true);
        if kept != Kept::ForPods {
            self.passage.close();
        }
        if kept == Kept::ForHost
            && let Err(error) = self.kernel.release_forwarding()
        {
            error!(%error, "cannot remove the rules that confine forwarding");
        }
        if kept == Kept::Nothing
            && let Err(error) = self.kernel.remove()
        {
            error!(%error, "cannot remove the nftables tables");
        }
    }

    /// Restores the tables if other software has changed them, and returns whether it has. This precedes each change, which
    /// would hide earlier ones.
    fn restore_if_changed(&mut self) -> bool {
        let damage = self.kernel.interference();
        let is_damaged = damage.is_some();
        if let Some(damage) = damage {
            self.restore(damage);
        }
        self.author.take_if(|_| self.damage.is_none());
        is_damaged
    }

    /// Enforces the newest state.
    fn enforce(&mut self) {
        let Some((token, state)) = self.wanted.clone() else { return };
        if state.basis == Basis::Provisional && self.kernel.has_inherited_rules() {
            return;
        }
        let result = self.kernel.enforce(state).map_err(|error| error.diagnosis());
        self.failure = result.as_ref().err().cloned();
        self.report(PolicyEvent::Done { token, result });
    }

    /// Checks the rules and restores them if necessary.
    fn check_rules(&mut self) {
        if !self.restore_if_changed() {
            self.repair(self.failure.is_some() || self.kernel.state().is_none());
        }
        self.kernel.end_stale_flows();
        self.kernel.apply_latches(false);
        if let Some(name) = self.kernel.latches.restored.take() {
            self.note_repair(&format!("the latch of {name} was deleted"), None);
        }
        self.conntrack_backoff = self.conntrack_backoff.saturating_sub(1);
        let usage = Usage::read();
        self.kernel.index_flows(usage.map_or(0, |it| it.count));
        if let Some(usage) = usage.filter(|usage| usage.is_nearly_full())
            && self.conntrack_backoff == 0
        {
            self.relieve(usage);
        }
        let failure =
            self.unrepaired.clone().or_else(|| self.kernel.unverified.as_ref().map(Diagnosis::new));
        let firewall = self.passage.check(self.kernel.state(), self.kernel.masquerades());
        let notes = self.dropped.check(&mut self.netlink, self.kernel.bridge());
        let mut warnings = Warnings { failure, firewall, others: self.neighbours.check(), notes };
        warnings.others.extend(self.kernel.limits().map(|why| Code::HostLimited.with(why)));
        warnings.others.extend(Code::HostLimited.each(self.frr.check(&mut self.netlink)));
        if let Some(nodes) = self.kernel.state().and_then(|it| it.networks.nodes.as_ref()) {
            let found = self.node_ports.check(&mut self.netlink, self.kernel.bridge(), nodes);
            warnings.others.extend(Code::NodeFirewall.each(found));
        }
        if let Some((problem, left)) = &mut self.warning
            && *left > 0
        {
            *left -= 1;
            warnings.others.push(problem.clone());
        }
        if warnings != self.reported {
            self.reported.clone_from(&warnings);
            self.report(PolicyEvent::Watched(warnings));
        }
        self.observe_flows();
    }

    /// Reports whether the flows through this gateway or exit get replies.
    fn observe_flows(&mut self) {
        let Some(state) = self.kernel.state() else { return };
        let tested = |network| self.passage.tested_flows(network);
        let flows = crate::evidence::flows(&mut self.netlink, &state.networks, tested);
        for (network, _) in
            flows.iter().filter(|(_, it)| it.is_blocked || it.is_asked && !it.is_answered)
        {
            self.passage.suspect(*network);
        }
        if flows != self.flows {
            self.flows.clone_from(&flows);
            // The event loop is gone only when the daemon stops.
            let _ = self.observations.blocking_send(HostEvent::Flows(flows));
        }
    }

    /// Makes room in connection tracking if one Pod has filled it, and warns in any case.
    fn relieve(&mut self, Usage { count, max }: Usage) {
        const RAISE: &str = "raise net.netfilter.nf_conntrack_max";
        let warning = match self.kernel.relieve(max) {
            Ok(Some((port, flows))) => {
                let named = self.named.load();
                let mut pods = named.cluster.all_pods();
                let pod =
                    pods.find(|pod| pod.addresses.iter().any(|ip| port.addresses.contains(ip)));
                let name = pod.map_or_else(String::new, weft_policy::Pod::full_name);
                let cause = format!(
                    "Pod {name} opened {flows} of the {max} connections that this node can track: weft deleted those \
                     that were idle, so that other Pods can open new ones"
                );
                Diagnosis::new(cause).advise("stop the Pod").advise(RAISE)
            }
            Ok(None) => {
                self.conntrack_backoff = CONNTRACK_BACKOFF;
                let cause = format!("this node tracks {count} connections of at most {max}");
                Diagnosis::new(format!("{cause}: new ones will fail")).advise(RAISE)
            }
            Err(error) => {
                self.conntrack_backoff = CONNTRACK_BACKOFF;
                format!("connection tracking is nearly full, and cannot be read: {error}").into()
            }
        };
        warn!("{warning}");
        self.warning = Some((Code::ConntrackFull.with(warning), REMEMBERED));
    }

    /// Restores the tables after a change by other software.
    fn restore(&mut self, damage: Damage) {
        self.damage = Some(damage);
        self.kernel.invalidate();
        self.repair(true);
        crate::trace::remove_leftovers(&mut self.netlink);
        self.kernel.conntrack.index.remove();
    }

    /// With `enforce`, installs all tables; then each optional one whose content is still unknown. Damage counts as repaired
    /// only when all are in force.
    fn repair(&mut self, enforce: bool) {
        if enforce {
            self.enforce();
        }
        let failure = self.kernel.restore_optional().map(Diagnosis::new);
        self.unrepaired = match &self.damage {
            Some(wrong) => (self.failure.clone().or(failure))
                .map(|why| why.context(format!("{wrong}, and the repair has failed so far"))),
            None => failure,
        };
        if self.unrepaired.is_some() {
            // An earlier repair no longer holds.
            self.warning.take_if(|(problem, _)| problem.is(Code::HostRepaired));
        } else if let Some(wrong) = self.damage.take() {
            let author = self.author.take().filter(|_| matches!(wrong, Damage::Table(_)));
            self.note_repair(&wrong.to_string(), author);
        }
    }

    fn note_repair(&mut self, wrong: &str, author: Option<String>) {
        let author = author.map(|it| format!(" (the change came from {it})")).unwrap_or_default();
        let cause = format!("{wrong}; weft restored it");
        warn!("{cause}{author}");
        let warning =
            Diagnosis::new(cause).advise(format!("find the software that changes it{author}"));
        self.warning = Some((Code::HostRepaired.with(warning), REMEMBERED));
    }

    /// Checks the rules of each Pod.
    fn check(&mut self, mut rows: Vec<Attachment>, reply: oneshot::Sender<Vec<Attachment>>) {
        for row in rows.iter_mut().filter(|row| row.container != EXPOSED && row.fenced.is_none()) {
            let port = host_ifname(&row.container, &row.ifname);
            row.unprotected = self
                .kernel
                .lacking(&port)
                .unwrap_or_else(|error| Some(format!("cannot check the installed rules: {error}")));
        }
        let wrong = rows.iter().find_map(|row| row.unprotected.clone());
        // The caller may have gone away.
        let _ = reply.send(rows);
        if let Some(wrong) = wrong.filter(|_| self.wanted.is_some() && self.failure.is_none()) {
            self.restore(Damage::Other(wrong));
        }
    }

    fn count(&mut self, mut rows: Vec<PolicyStatus>, reply: oneshot::Sender<Vec<PolicyStatus>>) {
        let counts = self.kernel.counts().unwrap_or_else(|error| {
            warn!(%error, "cannot read the policy counters");
            BTreeMap::new()
        });
        for row in &mut rows {
            let counted = counts.get(&format!("{}/{}", row.namespace, row.name));
            (row.allowed_packets, row.denied_packets) = counted.copied().unwrap_or_default();
        }
        // The caller may have gone away.
        let _ = reply.send(rows);
    }

    fn report(&self, event: PolicyEvent) {
        // The event loop is gone only when the daemon stops.
        let _ = self.events.blocking_send(event);
    }
}
