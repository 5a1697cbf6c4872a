//! The components of a running node. The event loop executes the engine's outputs on them, and the commands of the
//! control socket use them.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use weft_crypto::PeerName;
use weft_dataplane::{Dataplane, Tables};
use weft_engine::{Engine, Output, Reset};
use weft_forwarding::{Local, Path};
use weft_gossip::{DialError, Endpoint, Retry};
use weft_host::policy::Enforcer;
use weft_host::{HostRequest, Reconciler, Routing};

use super::arrivals::SavedArrivals;
use super::clock::Clock;
use super::dns::Dns;
use super::links::ControlLinks;
use super::permits::Permits;
use super::reload::{Launch, Reloader};
use super::store::{Store, WriteRequest, Writer};
use super::tables;
use super::traces::Traces;
use super::traffic::History;
use super::underlay::{is_inside, may_be_captured};

/// The components of a running node.
pub(super) struct Components {
    pub(super) clock: Clock,
    pub(super) engine: Engine,
    pub(super) links: ControlLinks,
    pub(super) dataplane: Dataplane,
    pub(super) tables: Arc<ArcSwap<Tables>>,
    /// The nodes from which the packets of outside addresses came. All tables share this.
    pub(super) arrivals: SavedArrivals,
    pub(super) writer: Writer,
    pub(super) store: Store,
    pub(super) host: Reconciler,
    pub(super) routing: Routing,
    pub(super) network_watch: weft_host::NetworkWatch,
    pub(super) enforcer: Enforcer,
    pub(super) flows: super::flows::Flows,
    /// The DNS server, unless it is off.
    pub(super) dns: Option<Dns>,
    /// Set in API mode.
    pub(super) kubernetes: Option<weft_kubernetes::Kubernetes>,
    pub(super) name: PeerName,
    pub(super) ranges: Vec<IpNet>,
    pub(super) default_port: u16,
    pub(super) secret_file: Option<PathBuf>,
    /// Whether the node knows the secret of the mesh.
    pub(super) knows_secret: bool,
    pub(super) permits: Arc<Permits>,
    pub(super) history: History,
    pub(super) traces: Traces,
    pub(super) docker_backlog: weft_docker::Backlog,
    pub(super) docker_host: Arc<super::docker::DockerHost>,
    /// The reset that the engine requested. It is executed when the node has stopped.
    pub(super) reset: Option<Reset>,
    /// Absent if the settings cannot be read again.
    pub(super) reloader: Option<Reloader>,
    /// The checked settings with which the node is about to restart.
    pub(super) reload: Option<Box<Launch>>,
}

impl Components {
    /// Passes the current wall-clock time to the engine, because the operator may have changed it.
    pub(super) fn update_wall_clock(&mut self) {
        let now = self.clock.now();
        self.engine.set_clock(Clock::unix_millis(), now);
    }

    /// Passes the engine's paths, keys and trust to the data plane, the links and the DNS server. Returns whether the
    /// forwarding tables have changed.
    fn update_tables(&mut self) -> bool {
        let Self { clock, engine, links, routing, .. } = self;
        engine.settle(clock.now());
        let mut paths_changed = engine.take_tables_changed();
        if paths_changed {
            engine.mesh.follow_routes(|to, network| routing.egress(to, network), clock.now());
            let network = engine.mesh.network();
            engine.networks.follow_routes(network, |to| routing.has_particular_route(to, network));
            engine
                .networks
                .follow_uplinks(|to| routing.egress(to, network).is_some_and(|it| !it.is_inside));
            engine.settle(clock.now());
        }
        if let Some(trust) = engine.take_trust() {
            links.set_trust(trust);
        }
        links.set_levels(engine.gossip().levels());
        // Both calls reset their flag, so neither may be skipped.
        paths_changed |= engine.take_tables_changed() | links.take_keys_changed();
        if paths_changed {
            let built = tables::build(self.name, &self.ranges, engine, links, &self.arrivals.table);
            self.tables.store(Arc::new(built));
            self.dataplane.send_held();
            let paths = engine.mesh.paths();
            let linked = engine.mesh.links().map(|(peer, link)| {
                let selected = paths.selected(peer);
                (peer, link.id, selected.map(|(path, limit)| (path, limit.bytes)), paths.get(peer))
            });
            for id in links.set_paths(linked, paths.unlinked(), paths.streams()) {
                engine.mesh.handle_stream_closed(id, "the TCP connection has ended", clock.now());
            }
            if let Some(dns) = &mut self.dns {
                dns.set_directory(engine.directory());
            }
        }
        paths_changed
    }

    /// Executes the outputs of the engine in their order.
    pub(super) fn execute_outputs(&mut self) {
        let mut paths_changed = self.update_tables();
        let Self { clock, engine, links, dataplane, writer, host, routing, dns, .. } = self;
        if let Some(dns) = dns {
            dns.listen(engine.pods.host_addresses());
        }
        links.send_rekeys();
        if let Some(ports) = engine.take_ports() {
            host.request(HostRequest::Ports(ports));
        }
        if let Some(state) = engine.take_networks() {
            host.request(HostRequest::Networks(self.default_port, state));
        }
        // Writes that the engine requests together are executed atomically. The engine holds back all outputs that
        // depend on them, so nothing here has to wait.
        let mut writes = Vec::new();
        while let Some(output) = engine.poll_output() {
            match output {
                Output::Save { kind, token, what } => {
                    writes.push(WriteRequest { kind, token, content: what })
                }
                Output::Checkpoint(all) => {
                    writer.save(std::mem::take(&mut writes));
                    writer.checkpoint(all);
                }
                Output::Send { link, bytes } => links.send(link, bytes),
                Output::Neighbour { link, wanted } => links.send_neighbour(link, wanted),
                Output::Punch { link } => links.send_punch(link),
                Output::Ping { link } => links.send_ping(link),
                Output::Close { link, code } => links.close(link, code),
                Output::ReadGossip { link, enabled } => links.set_gossip_enabled(link, enabled),
                Output::Dial { endpoint: endpoint @ Endpoint::Address(address, _), .. }
                    if is_inside(address, routing, engine) =>
                {
                    let text = "this host routes the address through the mesh".to_owned();
                    let error = DialError { text, retry: Retry::Slow };
                    engine.mesh.handle_dial_failed(&endpoint, error, clock.now());
                }
                Output::Dial { endpoint, is_fresh, knock } => {
                    // Only packets from the usual port escape the routes to announced networks.
                    let is_fresh = is_fresh && !may_be_captured(&endpoint, engine);
                    links.dial(endpoint, is_fresh, knock);
                }
                Output::DialStream { url, is_target } => links.dial_stream(url, is_target),
                Output::RenewFreshPort => links.renew_fresh_port(),
                // The path would work until it is used.
                Output::Probe { path: Path::Direct(pair), .. }
                    if is_inside(pair.remote, routing, engine)
                        || pair.local == Local::FreshPort
                            && engine.networks.captures(pair.remote.ip()) => {}
                Output::Probe { peer, ref path, .. }
                    if engine.mesh.avoids(peer, path, |to| {
                        Some(routing.egress(to, engine.mesh.network())?.source)
                    }) => {}
                Output::Probe { peer, path, token, kind } => {
                    // A probe that could not be sent counts as lost.
                    let _ = dataplane.probe(peer, &path, token, kind);
                }
                Output::CheckKernelUse => host.request(HostRequest::CheckKernelUse),
                Output::CheckNetworks(checks) => host.check_networks(checks),
                Output::QueryGroups => dataplane.query_groups(),
                Output::Host { token, state } => host.request(HostRequest::Host(token, state)),
                Output::DisconnectPods { token, ports } => {
                    host.request(HostRequest::Disconnect(token, ports))
                }
                Output::Policy { token, state } => {
                    if let Some(dns) = dns {
                        dns.set_pods(state.clone());
                    }
                    self.docker_host.set_policies(state.clone());
                    self.enforcer.set(token, state);
                    paths_changed = true;
                }
                Output::Kubernetes(update) => {
                    if let Some(kubernetes) = &self.kubernetes {
                        kubernetes.publish(update);
                    }
                }
                Output::Reset(reset) => self.reset = Some(reset),
                Output::Reply(reply) => reply.send(),
            }
        }
        if let Some(dns) = dns {
            dns.set_behind(engine.keeps_rules());
        }
        if paths_changed && host.kernel_settings().is_some() {
            host.request(HostRequest::KernelPaths(engine.kernel_state()));
        }
        writer.save(writes);
    }
}
