//! The event loop. Its thread owns all state: it passes events to the engine and executes the engine's outputs.

use std::ops::ControlFlow;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tracing::{error, info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::reset::ResetReply;
use weft_dataplane::DataEvent;
use weft_desired::host::HostEvent;
use weft_desired::network::HostNetwork;
use weft_desired::policy::PolicyEvent;
use weft_engine::{ApiMode, Fault, Kind, LinkDecision, Reset, ResetCause};
use weft_forwarding::{Arrival, Pair};
use weft_gossip::{DiskWrite, Time, Trust};
use weft_host::{HostRequest, Kept};

use super::api::Command;
use super::clock::Clock;
use super::components::Components;
use super::control_socket::ControlSocket;
use super::error::LaunchError;
use super::links::{Ending, LinkEvent, NewLink};
use super::permits::Standing;
use super::proof::Proof;
use super::reload::Launch;
use super::signals::Stops;
use super::store::{SavedUpTo, Store, WriteRequest, WriteResult};
use super::traffic::{self, CounterSources};
use super::underlay::simplified;

/// The maximum number of Kubernetes events that are handled together, so that other events do not wait long.
const MAX_BATCH: usize = 256;

/// The time after which no more events of control connections are handled together, for the same reason.
const MAX_BATCH_TIME: Duration = Duration::from_millis(20);

/// The channels on which other tasks and threads report to the event loop.
pub(super) struct Inputs {
    pub(super) links: mpsc::Receiver<LinkEvent>,
    pub(super) saved: mpsc::Receiver<WriteResult>,
    pub(super) data: mpsc::Receiver<DataEvent>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) host: mpsc::Receiver<HostEvent>,
    pub(super) network: mpsc::Receiver<HostNetwork>,
    pub(super) policy: mpsc::Receiver<PolicyEvent>,
    pub(super) kubernetes: mpsc::Receiver<weft_kubernetes::Event>,
}

/// The reason why a node ended.
pub(super) enum ExitReason {
    /// A signal stopped the daemon.
    Stopped,
    /// The node must start again with these settings.
    Reload { launch: Box<Launch>, was_provisional: bool },
    /// Its Node has got these labels, which select other settings.
    Relabelled(weft_config::Pairs),
    /// The node was reset. The data directory now belongs to a new node, which must be started.
    Reset {
        /// The warning that the new node must show, if the former one was a copy.
        copy_warning: Option<String>,
        /// Whether the former node was connected to others.
        was_connected: bool,
    },
}

/// A running node.
pub(super) struct Running {
    pub(super) parts: Components,
    pub(super) inputs: Inputs,
    pub(super) socket: ControlSocket,
    /// The socket of Docker's drivers. Docker waits for a daemon that restarts.
    pub(super) docker: Option<ControlSocket>,
    pub(super) proof: Proof,
}

impl Running {
    /// Runs until SIGTERM, SIGINT, a reload or a reset. Then stops everything except what attached Pods need.
    /// `may_rejoin` returns whether a new identity could join a mesh with this trust.
    pub(super) fn run_until_stopped(
        mut self,
        runtime: &Runtime,
        stops: &mut Option<Stops>,
        may_rejoin: impl Fn(&Trust) -> bool,
    ) -> Result<ExitReason, LaunchError> {
        let _context = runtime.enter();
        let stops = match stops {
            Some(stops) => stops,
            None => stops.insert(Stops::new().map_err(LaunchError::Signal)?),
        };
        self.parts.update_wall_clock();
        self.parts.execute_outputs();
        // This fails if the daemon was not started by systemd.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
        let clock = self.parts.clock;
        while self.parts.reset.is_none()
            && self.parts.reload.is_none()
            && self.proof.new_labels.is_none()
        {
            let keys = self.parts.links.poll_timeout().map(Time::from_start);
            let timeouts = self.parts.engine.poll_timeout().into_iter().chain(keys);
            let due = timeouts.fold(self.parts.engine.traffic_due(), Time::min);
            let event = self.handle_event(stops);
            if clock.wait_until(due, event) == Some(ControlFlow::Break(()))
                && !self.parts.engine.leave_before_stop(clock.now())
            {
                break;
            }
            self.handle_waiting();
            if self.parts.engine.traffic_due() <= clock.now() {
                self.on_traffic();
            }
            self.handle_due();
            self.parts.update_wall_clock();
            self.parts.execute_outputs();
        }
        let may_rejoin = may_rejoin(self.parts.engine.gossip().trust());
        runtime.block_on(self.stop(may_rejoin))
    }

    /// Waits for one event, and handles it. No event is lost if the future is dropped.
    async fn handle_event(&mut self, stops: &mut Stops) -> ControlFlow<()> {
        let inputs = &mut self.inputs;
        tokio::select! {
            Some(event) = inputs.links.recv() => self.on_link(event),
            Some(saved) = inputs.saved.recv() => self.on_saved(saved),
            Some(event) = inputs.data.recv() => self.on_data(event),
            Some(command) = inputs.commands.recv() => {
                self.parts.update_wall_clock();
                command(&mut self.parts);
            }
            Some(event) = inputs.host.recv() => self.parts.engine.handle_host(event, self.parts.clock.now()),
            Some(network) = inputs.network.recv() => {
                self.parts.routing.forget();
                self.parts.engine.mesh.handle_network(network);
            }
            Some(event) = inputs.policy.recv() => self.parts.engine.policy.handle_event(event),
            Some(event) = inputs.kubernetes.recv() => self.on_kubernetes(event),
            () = stops.next() => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    fn on_link(&mut self, event: LinkEvent) {
        let now = self.parts.clock.now();
        let engine = &mut self.parts.engine;
        match event {
            LinkEvent::Admitted(new) => self.on_admitted(new),
            LinkEvent::DialFailed { endpoint, error } => {
                engine.mesh.handle_dial_failed(&endpoint, error, now);
            }
            LinkEvent::StreamDialled { url, result } => {
                engine.mesh.handle_stream_dialled(&url, result, now)
            }
            LinkEvent::StreamClosed { id, why } => engine.mesh.handle_stream_closed(id, &why, now),
            LinkEvent::WrongSecret { peer, address } => {
                engine.mesh.handle_wrong_secret(peer, address, now)
            }
            LinkEvent::Message { id, bytes } => engine.mesh.handle_message(id, &bytes, now),
            LinkEvent::Rekey { id, bytes } => {
                let error = self.parts.links.handle_rekey(id, &bytes, now.since_start());
                if let Some(why) = error {
                    engine.mesh.handle_fault(id, Fault::Rekey, &why, now);
                }
            }
            LinkEvent::Redeem { redemption } => {
                let (permits, unix_time) = (self.parts.permits.clone(), Clock::unix_seconds());
                let standing = Standing::of(engine.gossip(), &redemption);
                tokio::spawn(async move {
                    let work =
                        move || (permits.redeem(&redemption, standing, unix_time), redemption);
                    if let Ok((answer, redemption)) = tokio::task::spawn_blocking(work).await {
                        redemption.answer(answer).await;
                    }
                });
            }
            LinkEvent::Mismatch { peer, address, why } => {
                engine.mesh.handle_mismatch(peer, address, &why, now);
            }
            LinkEvent::Copy { boot_id } => engine.handle_copy(boot_id, now),
            LinkEvent::Stalled { id } => engine.mesh.handle_stalled(id, now),
            LinkEvent::Punch { id } => engine.mesh.handle_punch(id, now),
            LinkEvent::Neighbour { id, wanted } => engine.mesh.handle_neighbour(id, wanted, now),
            LinkEvent::Closed { id, reason, ending } => {
                match ending {
                    Ending::Usual => {}
                    Ending::Broken => engine.mesh.handle_fault(id, Fault::Frame, &reason, now),
                    Ending::Full => engine.mesh.handle_full_peer(id, now),
                }
                self.parts.links.remove(id);
                engine.mesh.handle_closed(id, &reason, now);
            }
        }
    }

    fn on_admitted(&mut self, mut new: NewLink) {
        let pair = Pair { remote: new.info.address, local: new.info.local };
        new.info.local = simplified(pair, &mut self.parts.routing, &self.parts.engine).local;
        let now = self.parts.clock.now();
        match self.parts.engine.mesh.handle_admitted(&new.info, now) {
            LinkDecision::Accept => self.parts.links.open(new, now.since_start()),
            LinkDecision::Decline(code) => self.parts.links.decline(new, code),
        }
    }

    fn on_saved(&mut self, result: WriteResult) {
        let now = self.parts.clock.now();
        match result {
            WriteResult::Saved(all) => {
                for SavedUpTo { kind, token } in all {
                    self.parts.engine.handle_saved(kind, token, now);
                }
            }
            WriteResult::Failed { kind, error } => {
                self.parts.engine.handle_save_failed(kind, &error.to_string(), now);
            }
        }
    }

    /// Handles all waiting Kubernetes events together. They arrive in bursts, and the policy rules need to be computed
    /// only once for each burst.
    fn on_kubernetes(&mut self, first: weft_kubernetes::Event) {
        let waiting = &mut self.inputs.kubernetes;
        let more = std::iter::from_fn(|| waiting.try_recv().ok()).take(MAX_BATCH);
        let events: Vec<_> = std::iter::once(first).chain(more).collect();
        self.parts.update_wall_clock();
        self.parts.engine.handle_kubernetes(events, self.parts.clock.now());
    }

    /// Handles the events from peers that are already waiting. On a busy host there are many, and what follows them costs
    /// less if it is done once for all. Replies to probes come first, because timers wait for them. Events that arrive in
    /// the meantime have to wait, so no peer can keep the loop here.
    fn handle_waiting(&mut self) {
        for _ in 0..self.inputs.data.len() {
            let Ok(event) = self.inputs.data.try_recv() else { break };
            self.on_data(event);
        }
        let start = self.parts.clock.now();
        for _ in 0..self.inputs.links.len() {
            let Ok(event) = self.inputs.links.try_recv() else { break };
            self.on_link(event);
            if self.parts.clock.now().since(start) >= MAX_BATCH_TIME {
                break;
            }
        }
    }

    /// Handles all timers that are due.
    fn handle_due(&mut self) {
        let now = self.parts.clock.now();
        let Components { engine, links, .. } = &mut self.parts;
        for link in links.handle_timeout(now.since_start()) {
            engine.mesh.handle_closed(link, "the peer did not renew the session keys", now);
        }
        if engine.poll_timeout().is_some_and(|due| due <= now) {
            engine.mesh.read_arrivals(|link| Some(links.get(link)?.traffic.arrivals()), now);
            engine.handle_timeout(now);
        }
    }

    fn take_group_reports(&mut self) {
        let reports = self.parts.dataplane.take_group_reports();
        self.parts.engine.pods.handle_groups(reports, self.parts.clock.now());
    }

    /// Passes on the state that no event reports.
    fn on_traffic(&mut self) {
        // systemd restarts the daemon if this event loop hangs. The call does nothing without systemd.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        // `DataEvent::GroupsReported` is lost if the queue is full, so reports are also collected here.
        self.take_group_reports();
        let now = self.parts.clock.now();
        let of_docker = self.parts.docker_backlog.problems();
        let is_locked = self.parts.engine.gossip().trust().is_locked();
        let of_settings =
            self.parts.reloader.as_mut().and_then(|reloader| reloader.problem(is_locked));
        self.proof.check(&self.parts, now);
        let Components { engine, links, dns, dataplane, host, history, arrivals, .. } =
            &mut self.parts;
        if history.is_due(now) {
            let sample = traffic::sample(dataplane);
            history.note_day(sample.time, dataplane.upkeep());
            history.add(sample, now);
        }
        let of_dns = dns.iter().flat_map(|dns| dns.problems());
        engine.handle_service_problems(of_dns.chain(of_docker).chain(of_settings).collect());
        if let Some(dns) = dns {
            dns.refresh(engine, now);
        }
        let has_kernel_paths = host.kernel_settings().is_some();
        engine.check_traffic(&CounterSources { links, dataplane, has_kernel_paths }, now);
        dataplane.send_held();
        arrivals.table.age();
        arrivals.save(&engine.networks);
    }

    fn on_data(&mut self, event: DataEvent) {
        let now = self.parts.clock.now();
        let engine = &mut self.parts.engine;
        match event {
            DataEvent::ProbeReply { peer, token, missing } => {
                engine.mesh.handle_probe_reply(peer, token, now);
                let id = engine.mesh.link_to(peer).map(|link| link.id);
                if let Some(link) = id.and_then(|id| self.parts.links.get(id)) {
                    engine.mesh.handle_report(peer, link.epochs.used(), missing, now);
                }
            }
            DataEvent::ProbeRequest { peer, mut via, kind } => {
                if let Arrival::Direct(pair) = &mut via {
                    *pair = simplified(*pair, &mut self.parts.routing, engine);
                }
                engine.mesh.handle_probe(peer, via, kind, now);
            }
            DataEvent::Datagram { origin, datagram } => {
                if let Some(peer) = engine.mesh.peer_of_id(origin) {
                    engine.mesh.handle_caller(peer, now);
                    self.parts.links.deliver(&peer, datagram);
                }
            }
            DataEvent::Failed { error } => {
                let cause = format!("a worker of the data plane stopped: {error}");
                engine.handle_data_failure(Diagnosis::new(cause).advise("restart weft"));
            }
            DataEvent::SourceChanged { peer, via } => {
                let via = simplified(via, &mut self.parts.routing, engine);
                engine.mesh.handle_source_address(peer, via, now);
            }
            DataEvent::SessionWanted { peer } => engine.mesh.want_session(peer, now),
            DataEvent::AddressClaimed { pod, address } => {
                engine.networks.handle_claim(pod, address, &engine.policy)
            }
            DataEvent::DeviceLost => self.parts.host.request(HostRequest::Check),
            DataEvent::GroupsReported => self.take_group_reports(),
            _ => {}
        }
    }

    async fn stop(self, may_rejoin: bool) -> Result<ExitReason, LaunchError> {
        info!("stopping");
        if self.parts.reset.is_none() && self.parts.reload.is_none() {
            // This fails if the daemon was not started by systemd.
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        }
        let mut parts = self.parts;
        let Components { mut engine, writer, store, .. } = parts;
        // From here on there are no new requests.
        drop(self.docker);
        let responses_sent = self.socket.close();
        drop(self.inputs);
        let records = engine.unsaved_peer_records().map(DiskWrite::Append);
        let kubernetes = engine.kubernetes.as_mut().and_then(ApiMode::unsaved_state);
        let unsaved =
            [(Kind::PeerRecords, records), (Kind::Kubernetes, kubernetes.map(DiskWrite::Snapshot))];
        let was_provisional = engine.is_provisional();
        let was_connected = engine.mesh.links().next().is_some();
        parts.arrivals.save(&engine.networks);
        let has_address = parts.reset.is_none() && !engine.gateways().is_empty();
        // Clients that wait for a reply get the error that the daemon is stopping.
        drop(engine);
        // Packets still flow meanwhile.
        parts.flows.stop(store.dir());
        parts.links.shutdown().await;
        parts.dataplane.shutdown();
        // The next daemon needs the TAP's name as soon as the data directory is free.
        let kept = parts.host.stop(has_address).await;
        let write = |(kind, content): (_, Option<_>)| {
            Some(WriteRequest { kind, token: 0, content: content? })
        };
        writer.save(unsaved.into_iter().filter_map(write).collect());
        writer.finish();
        let reason = match (parts.reset, parts.reload) {
            (Some(request), _) => reset(&store, request, may_rejoin, was_connected),
            (None, Some(launch)) => Ok(ExitReason::Reload { launch, was_provisional }),
            (None, None) => {
                Ok(self.proof.new_labels.map_or(ExitReason::Stopped, ExitReason::Relabelled))
            }
        };
        drop(store);
        parts.enforcer.stop(*kept.as_ref().unwrap_or(&Kept::ForPods));
        match kept {
            Ok(Kept::Nothing) => info!("bridge removed"),
            Ok(Kept::ForPods) => info!("keeping the bridge, because Pods are connected to it"),
            Ok(Kept::ForHost) => info!("keeping the bridge, because the host has an address there"),
            Err(e) => error!(error = %e, "cannot remove the bridge"),
        }
        responses_sent.await;
        reason
    }
}

/// Replaces the node of the data directory by a new one. Replies to `weft reset`, or returns a warning about a copy.
///
/// # Errors
/// The directory cannot be written, or the new node cannot join the mesh without a token.
fn reset(
    store: &Store,
    request: Reset,
    may_rejoin: bool,
    was_connected: bool,
) -> Result<ExitReason, LaunchError> {
    let Reset { cause, former, left_behind, cut_off, disconnected } = request;
    let (inheritance, notes) = match cause {
        ResetCause::Request(_) | ResetCause::Stop => super::inheritance::collect(store),
        // The mesh lives on.
        ResetCause::Returned | ResetCause::OtherCluster | ResetCause::Copy { .. } => {
            (None, Vec::new())
        }
    };
    let result = match cause {
        ResetCause::OtherCluster => store.reset_to_nothing(disconnected),
        _ => store.reset(disconnected, inheritance.as_ref()),
    };
    match cause {
        ResetCause::Returned | ResetCause::OtherCluster => {
            result?;
            let was_connected = matches!(cause, ResetCause::Returned);
            Ok(ExitReason::Reset { copy_warning: None, was_connected })
        }
        ResetCause::Request(caller) => {
            caller.send(match &result {
                Ok(name) => Ok(ResetReply {
                    former,
                    peer: name.to_string(),
                    left_behind,
                    cut_off,
                    needs_token: !may_rejoin,
                    notes,
                }),
                Err(e) => Err(ErrorBody { code: ErrorCode::Internal, message: e.to_string() }),
            });
            result?;
            if !may_rejoin {
                return Err(LaunchError::Left);
            }
            Ok(ExitReason::Reset { copy_warning: None, was_connected })
        }
        ResetCause::Stop => {
            result?;
            if left_behind > 0 {
                let name = &former.peer;
                warn!(
                    "no node took over this node's addresses: run `weft member remove {name}` on another node"
                );
            }
            Ok(ExitReason::Stopped)
        }
        ResetCause::Copy { locked } => {
            result?;
            let former = format!("{}({})", &former.peer[..10], former.nickname);
            if locked {
                let cause = format!(
                    "the data directory was a copy of that of {former}, which runs on another \
                     host: this host is no longer a member of the mesh"
                );
                let fix = "start it with --join TOKEN, with a new token from `weft token new --secret-file FILE` \
                           on a member";
                return Err(Diagnosis::new(cause).advise(fix).into());
            }
            let copy_warning = Some(format!(
                "this host started with a copy of the data directory of {former}, which runs on another host: it is a new \
                 node now"
            ));
            Ok(ExitReason::Reset { copy_warning, was_connected })
        }
    }
}
