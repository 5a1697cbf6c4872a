//! Derives the settings of the engine and of gossip from the configuration.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_config::{Config, NodeTraffic};
use weft_crypto::{Identity, Suite, SuitePolicy};
use weft_dataplane::Dataplane;
use weft_engine::{KubernetesSettings, Listening, Settings, SharedSettings};
use weft_gossip::{Level, Saved, Trust};
use weft_host::KernelSettings;
use weft_layout::Mac;

use super::pod;

/// The environment variable in which the kubelet passes the address of the API server's Service to a Pod.
const API_SERVICE: &str = "KUBERNETES_SERVICE_HOST";

/// The lowest limit of connections that is used: room for two chosen neighbours, as many that choose this node, and two
/// nodes with which Pods talk.
const MIN_CONNECTIONS: usize = 6;

/// The time before a released address is assigned again.
const COOL_DOWN: Duration = Duration::from_secs(30);

pub(super) fn settings(
    config: &Config,
    identity: &Identity,
    bridge_mac: Mac,
    mtu: u32,
    dataplane: &Dataplane,
    warnings: Vec<Problem>,
) -> Settings {
    Settings {
        name: identity.name(),
        nickname: config.nickname.to_string(),
        port: config.port,
        ranges: config.ipalloc_range.clone(),
        bridge: config.bridge.to_string(),
        bridge_mac,
        mtu,
        discovery: !config.no_discovery,
        conn_limit: config.conn_limit.max(MIN_CONNECTIONS),
        expose_to: config.expose_to.clone(),
        gateway_to: config.gateway_to.clone(),
        health_targets: config.health_targets.clone(),
        ephemeral: config.ephemeral,
        callers_time: Some(weft_engine::CALLERS_TIME),
        annotated_addresses: config.annotated_addresses.clone(),
        trusted_subnets: config.trusted_subnets.clone(),
        plain_routes: config.plain_routes,
        announce: config
            .announce
            .iter()
            .map(|(ip, port)| (*ip, port.unwrap_or(config.port)).into())
            .collect(),
        avoid: config.avoid.clone(),
        metered: config.metered.clone(),
        isolate_networks: config.isolate_networks,
        copy_dscp: config.copy_dscp,
        cipher: cipher(config.cipher),
        tunnel: config.tunnel,
        offload: dataplane.offload().to_string(),
        scheduling: dataplane.scheduling().to_string(),
        workers: dataplane.queue_pairs().get().into(),
        dns_domain: config.served_domain().cloned(),
        launch_peers: targets(config),
        listening: config.tcp_listen.map(|address| match &config.tcp_announce {
            Some(url) => Listening::Url(url.to_string()),
            None if address.ip().is_unspecified() => Listening::Port(address.port()),
            None => Listening::Url(format!("https://{address}")),
        }),
        warnings,
        kubernetes: config.kubernetes.then(|| KubernetesSettings {
            node: config.node_object().to_owned(),
            service: std::env::var(API_SERVICE).ok().and_then(|address| address.parse().ok()),
            pod: pod::of(config).map(|(_, name)| name.clone()),
            node_traffic: match config.node_traffic {
                NodeTraffic::Auto => weft_engine::NodeTraffic::Auto,
                NodeTraffic::All => weft_engine::NodeTraffic::All,
                NodeTraffic::Off => weft_engine::NodeTraffic::Off,
            },
            exits: config.exits.clone(),
            old_ranges: config.old_range.clone(),
        }),
    }
}

/// Returns the settings of VXLAN and plain routes, if a subnet is trusted.
pub(super) fn kernel_settings(
    config: &Config,
    identity: &Identity,
    mtu: u32,
) -> Option<KernelSettings> {
    let port = weft_forwarding::vxlan_port(config.port)?;
    (!config.trusted_subnets.is_empty()).then(|| KernelSettings {
        name: identity.name(),
        ranges: config.ipalloc_range.clone(),
        trusted: config.trusted_subnets.clone(),
        port,
        mtu,
        offload: config.offload && config.vxlan_offload,
        plain_routes: config.plain_routes,
    })
}

/// Raises `--feature-level` to the level that the node already uses, with a warning.
pub(super) fn keep_used_level(config: &mut Config, saved: Option<&Saved>) -> Option<Diagnosis> {
    let used = saved.map_or(Level::FIRST, |saved| saved.writer().level);
    let limit = config.feature_level.filter(|limit| *limit < used.0)?;
    config.feature_level = Some(used.0);
    let cause = format!(
        "--feature-level {limit} has no effect, because this node already uses level {used}"
    );
    Some(Diagnosis::new(cause).advise("remove the setting"))
}

/// Returns a warning if the connection limit is too low to keep a mesh together.
pub(super) fn limit_warning(config: &Config) -> Option<Diagnosis> {
    let given = config.conn_limit;
    let cause = format!(
        "--conn-limit {given} is too low to keep a mesh together, so {MIN_CONNECTIONS} is used"
    );
    (given < MIN_CONNECTIONS)
        .then(|| Diagnosis::new(cause).advise("remove the setting").advise("raise it"))
}

/// Returns the configured peers, and those in the join token.
fn targets(config: &Config) -> BTreeSet<String> {
    let configured = config.peers.iter().map(|peer| peer.target(config.port));
    let joined = config.join.iter().flat_map(|token| token.peers.iter().cloned());
    configured.chain(joined).collect()
}

/// Returns the cipher suites for `weft status`. The first one is used with all peers that support it.
fn cipher(policy: SuitePolicy) -> String {
    const AES: Suite = Suite::Aes256Gcm;
    const CHACHA: Suite = Suite::ChaCha20Poly1305;
    match policy {
        SuitePolicy::Force(suite) => suite.to_string(),
        SuitePolicy::Auto if policy.offer().preferred.contains(AES) => format!("{AES} or {CHACHA}"),
        SuitePolicy::Auto => format!("{CHACHA} or {AES}"),
    }
}

/// Returns the settings that this node tells its peers.
pub(super) fn shared_settings(config: &Config, mtu: u32) -> SharedSettings {
    SharedSettings {
        mtu: Some(mtu),
        dns_domain: config.served_domain().cloned(),
        knows_uplinks: true,
        reads_compact: true,
        resolves_for_exits: config.served_domain().is_some(),
    }
}

pub(super) fn gossip_config(config: &Config, boot_id: u64, trust: Trust) -> weft_gossip::Config {
    weft_gossip::Config {
        nickname: config.nickname.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: config.feature_level.map_or(Level::LATEST, |limit| Level(limit).min(Level::LATEST)),
        boot_id,
        port: config.port,
        ranges: config.ipalloc_range.clone(),
        init: config.ipalloc_init.clone(),
        // In API mode, the engine sets this number later. Until then, this node must not act as if it had no peers.
        targets: weft_engine::count_targets(&targets(config)).max(usize::from(config.kubernetes)),
        cool_down: COOL_DOWN,
        trust,
    }
}
