//! Starts a node from its configuration.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU8;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tracing::{info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::{Code, Problem};
use weft_config::{Config, PolicyEstablished};
use weft_crypto::{Identity, MeshSecret, RekeyTimes, Secrets};
use weft_dataplane::{DataEvent, Dataplane, DataplaneConfig, QueuePair, Tables};
use weft_desired::{host::HostEvent, policy::PolicyEvent};
use weft_engine::{Engine, HostAtStart, Kind, Restored, SavedMembership};
use weft_gossip::{Saved, Trust};
use weft_host::policy::{Enforcer, Options};
use weft_host::{Bridge, DesiredHost, Reconciler, TestPort};
use weft_kubernetes::Kubernetes;
use weft_layout::{CHECK_PORT, Mac, TAP_NAME};
use weft_netio::opener::Opener;
use weft_netio::tap::{Tap, TapError};
use weft_netio::udp::PortGroup;

use super::api::{self, CommandSender};
use super::clock::Clock;
use super::components::Components;
use super::control_socket::ControlSocket;
use super::dns::Dns;
use super::docker::DockerHost;
use super::error::LaunchError;
use super::flows::Flows;
use super::links::{self, ControlLinks, LocalNode};
use super::machine::{Start, begin_start, last_start};
use super::permits::Permits;
use super::pod;
use super::predecessor::retry_briefly;
use super::preflight;
use super::proof::Proof;
use super::random::random;
use super::restore::restore;
use super::run::{Inputs, Running};
use super::settings::{
    gossip_config, keep_used_level, kernel_settings, limit_warning, settings, shared_settings,
};
use super::store::{Store, Writer, format0, saved_trust};
use super::takeover::open_store;
use super::traces::Traces;
use super::traffic::History;

/// The length of each queue to the event loop. When a queue is full, its senders wait or drop events.
const EVENTS: usize = 1024;

/// Starts a node. If that fails, removes the bridge unless it existed before.
pub(super) async fn start(
    config: Config,
    secrets: Option<Secrets>,
    copy_warning: Option<String>,
    opener: Result<Arc<Opener>, Diagnosis>,
) -> Result<Running, LaunchError> {
    let mut new_bridge = None;
    let running = start_parts(config, secrets, copy_warning, opener, &mut new_bridge).await;
    if let (Err(_), Some(bridge)) = (&running, new_bridge) {
        // A second error is less important than the first.
        let _ = bridge.remove_if_unused(false).await;
    }
    running
}

/// Starts all parts of a node, and sets `new_bridge` if the bridge did not exist. Steps that change the host come last, so
/// that most failures leave nothing behind. The TAP disappears with its file descriptor, and tasks end with the
/// runtime.
async fn start_parts(
    mut config: Config,
    secrets: Option<Secrets>,
    copy_warning: Option<String>,
    opener: Result<Arc<Opener>, Diagnosis>,
    new_bridge: &mut Option<Bridge>,
) -> Result<Running, LaunchError> {
    preflight::capabilities()?;
    let netlink = weft_host::connect()?;
    if !Store::has_identity(&config.data_dir) {
        pod::choose_ranges(&mut config, || None).await?;
    }
    let Held { store, workers, identity, port, listener, trust, permits, status, mut socket } =
        acquire(&mut config, secrets.as_ref()).await?;

    let secret = secrets.iter().flat_map(Secrets::iter).last();
    format0::migrate(&store, secret.map(MeshSecret::authority).as_ref())?;
    info!("reading the saved state");
    let (journal, mut recovered) = store.recover()?;
    let saved_ranges = || recovered.saved.get(&Kind::Gossip)?.ranges(identity.name());
    pod::choose_ranges(&mut config, saved_ranges).await?;
    // The first events wait in the channel until the event loop starts.
    let (kubernetes_events, kubernetes_in) = mpsc::channel(EVENTS);
    let kubernetes = start_kubernetes(&config, &identity, kubernetes_events)?;
    let Start { boot_id, moved, is_new_boot } = begin_start(&store, last_start(&store));
    let mut restored = Restored { moved, ..restore(&store, &mut recovered, config.kubernetes)? };
    let mut warnings = setting_warnings(&mut config, restored.gossip.as_ref());
    warnings.extend(Code::OldKernel.each(kernel_warning()));
    warnings.extend(Code::CopiedData.each(copy_warning));
    warnings.extend(Code::DamagedData.each(recovered.notes));
    let mtu = overlay_mtu(&netlink, &config).await?;

    let bridge = Bridge::new(netlink.clone(), &config.bridge, bridge_mac(&identity), mtu).await?;
    let bridge = bridge.reflecting(config.kubernetes);
    *new_bridge = bridge.is_new().then(|| bridge.clone());
    if let Some(is_new_boot) = is_new_boot {
        restored.host = Some(host_at_start(&netlink, &bridge, is_new_boot).await?);
    }
    // The following steps change the host.
    let (host_events, host_in) = mpsc::channel(EVENTS);
    let (policy_events, policy_in) = mpsc::channel(EVENTS);
    let events = (host_events, policy_events);
    let flows = Flows::start(&config);
    let (taps, enforcer, host) =
        start_host(&config, &identity, &bridge, workers, mtu, &flows, events).await?;
    let queue_pairs: Vec<_> =
        taps.into_iter().zip(port.data).map(|(tap, socket)| QueuePair { tap, socket }).collect();

    let (link_events, links_in) = mpsc::channel(EVENTS);
    let (saved_events, saved_in) = mpsc::channel(EVENTS);
    let (data_events, data_in) = mpsc::channel(EVENTS);
    let (commands, commands_in) = mpsc::channel(EVENTS);

    let tables = Arc::new(ArcSwap::from_pointee(Tables::empty()));
    let (dataplane, dns) =
        start_dataplane(&config, queue_pairs, &tables, mtu, data_events, opener.clone())?;
    let clock = Clock::start();
    let settings = settings(&config, &identity, bridge.mac(), mtu, &dataplane, warnings);
    let gossip = gossip_config(&config, boot_id, trust.clone());
    let mut engine =
        Engine::new(settings, gossip, identity.clone(), random(), restored, clock.now())?;
    let (network_reports, network_in) = mpsc::channel(1);
    let (ranges, bridge_name) = (config.ipalloc_range.clone(), config.bridge.to_string());
    let (network, network_watch) =
        weft_host::watch_network(ranges, bridge_name, network_reports).await?;
    engine.mesh.handle_network(network);
    let routing = weft_host::Routing::new(config.port)?;
    let local = LocalNode {
        name: identity.name(),
        boot_id,
        trust: ArcSwap::from_pointee(trust),
        levels: ArcSwap::from_pointee(engine.gossip().levels()),
        offer: config.cipher.offer(),
        settings: shared_settings(&config, mtu),
        rekey: RekeyTimes::with_max_age(config.rekey_interval),
    };

    let commands = CommandSender(commands);
    let answerer = api::answerer(commands.clone());
    let sockets = (port.control, listener);
    let links =
        ControlLinks::start(sockets, &config, &identity, local, &dataplane, answerer, link_events)?;
    // Sending fails only when the daemon stops.
    let writer =
        Writer::start(&store, journal, move |result| drop(saved_events.blocking_send(result)));

    socket.serve(api::router(commands.clone()));
    let docker_backlog = weft_docker::Backlog::default();
    let docker_host = Arc::new(DockerHost::new(
        dns.as_ref().map(Dns::resolvers),
        opener,
        config.ipalloc_range.clone(),
        flows.recorder().ok(),
    ));
    // The node works without the socket of Docker's drivers.
    let serve_docker = || socket.serve_docker(docker_backlog.clone(), docker_host.clone());
    let docker = (!config.kubernetes).then(serve_docker).and_then(|served| {
        served.inspect_err(|error| warn!(%error, "Docker cannot use this node")).ok()
    });
    api::reload_on_hangup(commands.clone()).map_err(LaunchError::Signal)?;
    api::serve_status(status, commands);
    weft_client::last_error::clear(&config.socket);
    log_start(&config, &identity, port.local.port(), &dataplane);
    let inputs = Inputs {
        links: links_in,
        saved: saved_in,
        data: data_in,
        commands: commands_in,
        host: host_in,
        network: network_in,
        policy: policy_in,
        kubernetes: kubernetes_in,
    };
    let proof = Proof::new(pod::of(&config).map(|(_, name)| name.clone()));
    let parts = Components {
        clock,
        engine,
        links,
        dataplane,
        tables,
        writer,
        store,
        host,
        routing,
        enforcer,
        flows,
        dns,
        kubernetes,
        name: identity.name(),
        ranges: config.ipalloc_range,
        default_port: config.port,
        secret_file: config.secret_file,
        knows_secret: secrets.is_some(),
        permits,
        history: History::default(),
        network_watch,
        traces: Traces::default(),
        arrivals: super::arrivals::SavedArrivals::load(&config.socket),
        docker_backlog,
        docker_host,
        reset: None,
        reloader: None,
        reload: None,
    };
    Ok(Running { parts, inputs, socket, docker, proof })
}

/// The resources that a node holds before it reads its state.
struct Held {
    store: Store,
    /// The number of the data plane's workers, each of which has a socket in `port`.
    workers: NonZeroU8,
    identity: Arc<Identity>,
    port: PortGroup,
    listener: Option<weft_stream::Listener>,
    trust: Trust,
    permits: Arc<Permits>,
    status: TcpListener,
    socket: ControlSocket,
}

/// Opens the data directory, binds the ports and the control socket, and joins the mesh if the node is not yet a member.
/// A nickname in its certificates replaces that in `config`.
async fn acquire(config: &mut Config, secrets: Option<&Secrets>) -> Result<Held, LaunchError> {
    let store = open_store(config, secrets).await?;
    preflight::require(config, secrets, preflight::Holder::Caller).await?;

    let workers = config.workers.unwrap_or_else(default_workers);
    let identity = Arc::new(store.identity()?);
    let port = preflight::bind_udp(config.port, workers).await?;
    let listener = preflight::bind_streams(config.tcp_listen).await?;
    let trust = trust(config, secrets, &store, &identity).await?;
    let names =
        trust.certificates.iter().map(|certificate| &certificate.permit().terms().rights.nickname);
    if let Some(name) = names.into_iter().find_map(|name| name.parse().ok()) {
        config.nickname = name;
    }
    let permits = Arc::new(Permits::load(config.data_dir.clone(), identity.clone())?);
    let status = preflight::bind_status(config.status_addr).await?;
    let socket = ControlSocket::bind(&config.socket)?;
    Ok(Held { store, workers, identity, port, listener, trust, permits, status, socket })
}

/// Takes the warnings out of `config`, and adds those that follow from the saved state and from the limits.
fn setting_warnings(config: &mut Config, saved: Option<&Saved>) -> Vec<Problem> {
    let mut warnings: Vec<_> = Code::Setting.each(std::mem::take(&mut config.warnings)).collect();
    warnings.extend(Code::Setting.each(keep_used_level(config, saved)));
    warnings.extend(Code::Setting.each(limit_warning(config)));
    warnings
}

/// Returns what the last daemon has left on the host.
async fn host_at_start(
    netlink: &rtnetlink::Handle,
    bridge: &Bridge,
    is_new_boot: bool,
) -> Result<HostAtStart, LaunchError> {
    let interfaces = weft_host::interfaces(netlink).await?.into_iter().collect();
    Ok(HostAtStart {
        is_new_boot,
        is_new_bridge: bridge.is_new(),
        has_policies: weft_host::policy::has_policies(),
        has_translations: weft_host::policy::has_translations(),
        interfaces,
    })
}

fn log_start(config: &Config, identity: &Identity, port: u16, dataplane: &Dataplane) {
    info!(
        name = %identity.name(),
        nickname = &*config.nickname,
        port,
        offload = %dataplane.offload(),
        scheduling = %dataplane.scheduling(),
        workers = dataplane.queue_pairs(),
        data_dir = %config.data_dir.display(),
        "weft is up"
    );
}

/// Creates the bridge and the TAPs, and starts the parts that maintain the host's rules and interfaces. Returns the
/// queues of the data plane's TAP with these parts.
async fn start_host(
    config: &Config,
    identity: &Identity,
    bridge: &Bridge,
    workers: NonZeroU8,
    mtu: u32,
    flows: &Flows,
    (host_events, policy_events): (mpsc::Sender<HostEvent>, mpsc::Sender<PolicyEvent>),
) -> Result<(Vec<Tap>, Enforcer, Reconciler), LaunchError> {
    let tap_exists = |error: &TapError| matches!(error, TapError::Exists { .. });
    let taps = retry_briefly(tap_exists, async || Tap::open_queues(TAP_NAME, workers)).await?;
    let clones: io::Result<_> = taps.iter().map(Tap::try_clone).collect();
    let clones = clones.map_err(LaunchError::Dataplane)?;
    let tap = retry_briefly(tap_exists, async || Tap::open(CHECK_PORT)).await?;
    let clone = tap.try_clone().map_err(LaunchError::Dataplane)?;
    let desired =
        DesiredHost::set_up(bridge.clone(), clones, clone, config.ipalloc_range.clone()).await?;
    let options = Options {
        bridge: config.bridge.to_string(),
        ranges: config.ipalloc_range.clone(),
        cut: config.policy_established == PolicyEstablished::Cut,
        is_all_encrypted: config.trusted_subnets.is_empty() && !weft_host::has_kernel_ports(),
        serves_dns: config.served_domain().is_some(),
        recorder: flows.recorder().ok(),
    };
    let test_port = TestPort {
        tap,
        is_full: desired.is_full(),
        data_plane: weft_forwarding::data_plane_mac(&identity.name()),
        bridge: bridge.mac(),
        has_dns: config.served_domain().is_some(),
    };
    let enforcer = Enforcer::start(options, test_port, policy_events, host_events.clone())
        .map_err(LaunchError::Runtime)?;
    let kernel = kernel_settings(config, identity, mtu);
    let host = Reconciler::start(desired, kernel, enforcer.optional_tables(), host_events).await?;
    Ok((taps, enforcer, host))
}

/// Starts the workers of the data plane, and the DNS server unless it is off.
fn start_dataplane(
    config: &Config,
    queue_pairs: Vec<QueuePair>,
    tables: &Arc<ArcSwap<Tables>>,
    mtu: u32,
    data_events: mpsc::Sender<DataEvent>,
    opener: Result<Arc<Opener>, Diagnosis>,
) -> Result<(Dataplane, Option<Dns>), LaunchError> {
    // If the queue is full, the event is dropped. A probe without a reply is sent again.
    let on_data = move |event: DataEvent| drop(data_events.try_send(event));
    let dataplane = Dataplane::start(
        queue_pairs,
        tables.clone(),
        Box::new(on_data),
        DataplaneConfig {
            datagram: weft_forwarding::datagram_len(mtu),
            realtime: config.realtime,
            offload: config.offload,
            uplink_rate: config.uplink_rate,
            ..DataplaneConfig::default()
        },
    )
    .map_err(LaunchError::Dataplane)?;
    let domain = config.served_domain().cloned();
    let dns = domain.map(|domain| {
        let (bridge, ranges) = (config.bridge.to_string(), config.ipalloc_range.clone());
        Dns::start(bridge, domain, ranges, tables.clone(), opener)
    });
    Ok((dataplane, dns.transpose().map_err(LaunchError::Runtime)?))
}

/// Returns a warning if the kernel cannot receive data packets in batches.
fn kernel_warning() -> Option<Diagnosis> {
    let cause = "connections are slower than necessary, because this kernel mixes control and data \
                 packets when it receives them in batches, so weft does not let it";
    weft_netio::kernel::joins_different_flows()
        .then(|| Diagnosis::new(cause).advise("update the kernel"))
}

/// Starts the client of the Kubernetes API in API mode.
fn start_kubernetes(
    config: &Config,
    identity: &Identity,
    events: mpsc::Sender<weft_kubernetes::Event>,
) -> Result<Option<Kubernetes>, LaunchError> {
    if !config.kubernetes {
        return Ok(None);
    }
    let settings = weft_kubernetes::Settings {
        access: pod::access(config),
        server: config.kubernetes_api.clone(),
        node: config.node_object().to_owned(),
        peer: identity.name().to_string(),
        ranges: Some(pod::listed(&config.ipalloc_range)),
        watches_all_pods: !config.old_range.is_empty(),
    };
    Ok(Some(Kubernetes::start(settings, events)?))
}

/// Returns the trusted authorities and this node's certificates: from the secret of the mesh, from an earlier start, or
/// from a join token.
async fn trust(
    config: &Config,
    secrets: Option<&Secrets>,
    store: &Store,
    identity: &Identity,
) -> Result<Trust, LaunchError> {
    if let Some(trust) = saved_trust(store.dir(), secrets, identity)? {
        return Ok(trust);
    }
    let token = config.join.as_ref().ok_or_else(|| {
        let fix = "set --secret-file FILE, or --join TOKEN with a token from \
                   `weft token new --secret-file FILE` on a member";
        Diagnosis::new("this host is not a member of a mesh").advise(fix)
    })?;
    let certificate = links::redeem(identity, token, &config.proxy).await?;
    let trust = Trust::new([token.authority].into(), vec![certificate]);
    store.save_json(Kind::Membership, &SavedMembership::from(&trust))?;
    Ok(trust)
}

async fn overlay_mtu(netlink: &rtnetlink::Handle, config: &Config) -> Result<u32, LaunchError> {
    if let Some(mtu) = config.mtu {
        return Ok(mtu.into());
    }
    // Running Pods cannot change theirs. If the underlay's has become smaller, the paths adapt.
    if let Some(mtu) = weft_host::mtu_in_use(netlink, &config.bridge).await? {
        return Ok(mtu.max(weft_forwarding::MIN_POD_MTU));
    }
    let peers: Vec<IpAddr> =
        config.peers.iter().filter_map(|peer| peer.host.parse().ok()).collect();
    let underlay = weft_host::underlay_mtu(netlink, &peers).await?;
    // This leaves room for an IPv6 header on the underlay, because a peer with an IPv6 address may join at any time.
    let mtu = weft_forwarding::pod_mtu(underlay, Ipv6Addr::UNSPECIFIED.into());
    Ok(mtu.unwrap_or(weft_forwarding::MIN_POD_MTU))
}

/// Returns one worker for each processor, but not so many that networking occupies all processors of a large host.
fn default_workers() -> NonZeroU8 {
    const MOST: NonZeroU8 = NonZeroU8::new(8).expect("invariant: not zero");
    std::thread::available_parallelism()
        .map_or(NonZeroU8::MIN, |processors| processors.try_into().unwrap_or(MOST).min(MOST))
}

/// Returns the bridge's MAC address. It is locally administered and derived from the node's name, so it differs between
/// hosts.
fn bridge_mac(identity: &Identity) -> Mac {
    let name = identity.name();
    let [a, b, c, d, ..] = *name.as_bytes();
    Mac::new([0x0a, 0x59, a, b, c, d])
}
