//! The daemon as a Pod of the DaemonSet: its probes, its part in a rollout, and the default of its ranges.
//!
//! The Pod shares the host's network with its predecessor, so a port cannot answer its probes. Instead, the daemon keeps
//! writing files in a directory of the Pod, and each probe empties the one that it has read.

use std::convert::Infallible;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_config::conflists::{configurations, preferred_configurations};
use weft_config::{Config, Declared, Pairs};
use weft_engine::{Kind, SavedKubernetes};
use weft_kubernetes::{Access, ClusterRanges, Inquiry, MeshRanges, Rollout};

use super::error::LaunchError;
use super::reset::start_afresh;
use super::store::Store;

/// The directory of the files. `deploy/kubernetes/weft.yaml` has the other half of the protocol.
const DIR: &str = "/run/weft-pod";

/// The place at which the manifest mounts the configurations of the container runtime.
const CONFLISTS: &str = "/etc/weft/cni";

/// The time between two requests to the API server.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time for which a new Pod waits for the API server before it starts with the saved state. On a node that has just joined,
/// kube-proxy has to start first.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest time for which another network must stay away before it counts as gone. k3s rewrites its configuration at each
/// start, and the kubelet may take 15 s to correct what it has seen in that moment.
const ABSENCE: Duration = Duration::from_secs(25);

/// The state that the daemon reports to the probes.
#[derive(Debug)]
pub(super) enum Health {
    /// The daemon serves this node.
    Serving,
    /// The daemon serves this node, but with earlier settings, because the present ones have this problem.
    FallenBack(String),
    /// The daemon is ready to take over from its predecessor.
    StandingBy,
    /// The daemon runs, but is not ready for this reason.
    Unready(String),
}

fn write(name: &str, text: &str) {
    let new = Path::new(DIR).join("new");
    let written = std::fs::write(&new, format!("{text}\n"));
    if let Err(error) = written.and_then(|()| std::fs::rename(&new, Path::new(DIR).join(name))) {
        debug!(%error, "cannot write {name} in {DIR}");
    }
}

/// Passes its settings to the container that installs the plugins.
pub(super) fn share(declared: &Declared, config: &Config) {
    write("old-range", &listed(&config.old_range));
    write("ip-masq", if declared.ip_masq { "on" } else { "off" });
    write("cni-plugins", &serde_json::json!(declared.cni_plugins).to_string());
}

/// Answers the next probes.
pub(super) fn report(health: &Health) {
    write("alive", "yes");
    match health {
        Health::Serving | Health::StandingBy => write("ready", "yes"),
        Health::Unready(why) | Health::FallenBack(why) => write("ready", why),
    }
    if matches!(health, Health::Serving | Health::FallenBack(_))
        && !Path::new(DIR).join("served").exists()
    {
        write("served", "yes");
    }
}

/// Returns the namespace and name of the daemon's Pod, if it has one.
pub(super) fn of(config: &Config) -> Option<&(String, String)> {
    config.kubernetes_pod.as_ref().filter(|_| config.kubernetes)
}

/// Returns the source of the credentials for the API server.
pub(super) fn access(config: &Config) -> Access {
    config.kubeconfig.clone().map_or(Access::InCluster, Access::Kubeconfig)
}

/// Reports that the Pod is not ready, and logs each new reason.
fn report_waiting(logged: &mut String, why: String) {
    if *logged != why {
        info!("{why}");
        logged.clone_from(&why);
    }
    report(&Health::Unready(why));
}

pub(super) fn inquiry(config: &Config) -> Result<Inquiry, Diagnosis> {
    Inquiry::new(access(config), config.kubernetes_api.clone())
}

/// Repeats a request until the API server answers it. Meanwhile, the Pod is not ready.
async fn until_answered<T>(failure: &str, ask: impl AsyncFn() -> Result<T, Diagnosis>) -> T {
    let mut logged = String::new();
    loop {
        match ask().await {
            Ok(answer) => return answer,
            Err(why) => report_waiting(&mut logged, format!("{failure}: {why}")),
        }
        sleep(INTERVAL).await;
    }
}

/// Answers the probes while another daemon runs. The Pod becomes ready, which ends the other daemon, when the rollout has
/// succeeded on all nodes before this one.
pub(super) async fn stand_by(config: &Config) -> Result<Infallible, LaunchError> {
    let Some((namespace, name)) = of(config) else { return std::future::pending().await };
    let api = inquiry(config)?;
    let mut logged = String::new();
    loop {
        let why = match api.rollout(namespace, name).await {
            Ok(Rollout::Healthy) => break,
            Ok(Rollout::Waiting(why)) => why,
            Err(error) => error.to_string(),
        };
        report_waiting(&mut logged, format!("the rollout waits: {why}"));
        sleep(INTERVAL).await;
    }
    loop {
        report(&Health::StandingBy);
        sleep(INTERVAL).await;
    }
}

/// Returns the reason why the runtime would not give its Pods to Weft.
async fn other_network(api: &Inquiry, node: &str) -> Result<Option<Diagnosis>, Diagnosis> {
    let waits = |network: &str| {
        Diagnosis::new(format!("weft waits, because the Pods of this node use {network}"))
            .fix(Fix::with("move the cluster to weft", "weft-cluster migrate"))
    };
    let dir = Path::new(CONFLISTS);
    if let Some(file) = preferred_configurations(dir).unwrap_or_default().first() {
        let delete = Fix::manual("delete that file on the node").only_if("that network is gone");
        return Ok(Some(waits(&format!("the network in {file}")).fix(delete)));
    }
    let is_elsewhere =
        configurations(dir).is_ok_and(|all| all.is_empty()) && api.has_network(node).await?;
    Ok(is_elsewhere.then(|| {
        waits("another network, whose configuration is in another directory, such as the Flannel of k3s")
            .fix(Fix::manual("set cniConfDir and cniBinDir").only_if("the runtime always uses other directories"))
    }))
}

/// Changes nothing on the host as long as its Pods use another network. The Pod's probe and the Node say why.
pub(super) async fn wait_for_other_network(config: &Config) -> Result<(), LaunchError> {
    let (api, node) = (inquiry(config)?, config.node_object());
    let mut found = other_network(&api, node).await;
    if found == Ok(None) {
        return Ok(());
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(LaunchError::Signal)?;
    let (mut logged, mut is_reported) = (String::new(), false);
    // The number of looks that must find no network. That of Weft itself seems to exist for a moment after its removal.
    let mut doubts = 0;
    loop {
        match found {
            Ok(None) if doubts == 0 => return Ok(()),
            Ok(None) => doubts -= 1,
            Ok(Some(why)) => {
                doubts = (doubts + 1).min(ABSENCE.as_secs() / INTERVAL.as_secs());
                report_waiting(&mut logged, why.to_string());
                is_reported = is_reported || api.report_failure(node, why, true).await.is_ok();
            }
            Err(why) => report_waiting(
                &mut logged,
                format!("cannot ask whether this node has a network: {why}"),
            ),
        }
        if timeout(INTERVAL, terminate.recv()).await.is_ok() {
            return Err(LaunchError::StoodBy);
        }
        found = other_network(&api, node).await;
    }
}

/// Returns the labels of the daemon's Node, or the `saved` ones if the API server does not answer in time.
pub(super) async fn node_labels(
    config: &Config,
    saved: Option<&Pairs>,
) -> Result<Pairs, Diagnosis> {
    let api = inquiry(config)?;
    let ask = async || api.node_labels(config.node_object()).await;
    let ask = until_answered("cannot read the labels of this node", ask);
    Ok(match saved {
        Some(saved) => timeout(CLUSTER_TIMEOUT, ask).await.unwrap_or_else(|_| saved.clone()),
        None => ask.await,
    })
}

/// Deletes the saved state if it belongs to another cluster. The engine would detect that too, but by then the nodes of
/// this cluster might have learned of the former node, and would report it as unreachable for ever.
pub(super) async fn drop_foreign_state(config: &Config, store: &Store) -> Result<(), LaunchError> {
    let Some((_, name)) = of(config) else { return Ok(()) };
    let saved = store.load_json::<SavedKubernetes>(Kind::Kubernetes).ok().flatten();
    let Some(known) =
        saved.as_ref().filter(|it| !it.is_of_pod(name)).and_then(SavedKubernetes::cluster)
    else {
        return Ok(());
    };
    let api = inquiry(config)?;
    let ask = until_answered("cannot ask which cluster this is", async || api.cluster().await);
    if timeout(CLUSTER_TIMEOUT, ask).await.ok().flatten().is_some_and(|found| found != known) {
        warn!("starting afresh, because the saved addresses belong to another cluster");
        start_afresh(store, &weft_host::interfaces(&weft_host::connect()?).await?)?;
    }
    Ok(())
}

/// Sets the ranges unless the operator has: to those of this node's ring, of the mesh, or of the cluster, in this order.
pub(super) async fn choose_ranges(
    config: &mut Config,
    saved: impl FnOnce() -> Option<String>,
) -> Result<(), LaunchError> {
    if of(config).is_none() || std::mem::replace(&mut config.is_range_given, true) {
        return Ok(());
    }
    let api = inquiry(config)?;
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    let ask = async || ask_for_ranges(&api, config.node_object(), deadline).await;
    let found = match saved() {
        Some(saved) => Some(saved),
        None => until_answered("cannot ask the cluster for its address range", ask).await,
    };
    if let Some(text) = found {
        config.ipalloc_range = weft_config::ranges(&text).map_err(|why| {
            Diagnosis::new(format!("the cluster's address range {text} cannot be used ({why})"))
                .advise("set ipalloc-range")
        })?;
    }
    Ok(())
}

/// Fails until the deadline if this node knows less than others may. Meanwhile, kube-proxy can start, or those found the mesh.
async fn ask_for_ranges(
    api: &Inquiry,
    node: &str,
    deadline: Instant,
) -> Result<Option<String>, Diagnosis> {
    Ok(match api.mesh_ranges(node).await? {
        MeshRanges::Published(ranges) => Some(ranges),
        MeshRanges::Unpublished => None,
        MeshRanges::NoMesh => {
            let mut cluster = api.cluster_ranges().await?;
            if cluster.awaits_proxy && Instant::now() < deadline {
                return Err("kube-proxy does not answer on this node yet".into());
            }
            // Before Kubernetes 1.33, this address may be all that is known of the Services.
            let service = std::env::var("KUBERNETES_SERVICE_HOST")
                .ok()
                .and_then(|it| it.parse::<IpAddr>().ok());
            cluster.services.extend(service.map(IpNet::from));
            Some(listed(&new_ranges(cluster)?))
        }
    })
}

/// Returns the ranges of a new mesh. Each node decides alone, so they depend only on what is the same for all.
fn new_ranges(
    ClusterRanges { proxy, pods, services, .. }: ClusterRanges,
) -> Result<Vec<IpNet>, Diagnosis> {
    let is_free =
        |range: &IpNet| !services.iter().any(|it| it.contains(range) || range.contains(it));
    let mut candidates =
        [proxy, pods].into_iter().chain(weft_config::spare_ranges().map(|range| vec![range]));
    let found = candidates.find(|ranges| !ranges.is_empty() && ranges.iter().all(is_free));
    found.ok_or_else(|| {
        Diagnosis::new("the Services leave no room in 10.0.0.0/8").advise("set ipalloc-range")
    })
}

/// Returns ranges as `--ipalloc-range` takes them.
pub(super) fn listed(ranges: &[IpNet]) -> String {
    ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_mesh_avoids_the_services() {
        let chosen = |proxy: &str, services: &str| {
            let [proxy, services] = [proxy, services].map(|text| Vec::from_iter(text.parse()));
            new_ranges(ClusterRanges { proxy, services, ..ClusterRanges::default() })
                .map(|it| listed(&it))
        };
        assert_eq!(chosen("", "10.96.0.0/12").unwrap(), "10.32.0.0/12");
        assert_eq!(chosen("", "10.43.0.1/32").unwrap(), "10.64.0.0/12");
        assert_eq!(chosen("10.42.0.0/16", "10.43.0.0/16").unwrap(), "10.42.0.0/16");
        assert!(chosen("10.42.0.0/16", "10.0.0.0/8").is_err());
    }
}
