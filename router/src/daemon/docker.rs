//! The services that Docker's drivers get from the daemon besides the control socket.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use weft_api::diagnosis::Diagnosis;
use weft_api::publish::PortProtocol;
use weft_desired::policy::PolicyState;
use weft_host::flows::{Ends, Recorder};
use weft_netio::netns::Netns;
use weft_netio::opener::{Kind, Opener, convert};
use weft_policy::{Connection, Endpoint, Family, FlowState, Pod, Protocol, Traffic};
use weft_wiring::{Container, Members};

use super::dns::Resolvers;

/// The daemon as the drivers see it.
#[derive(Debug)]
pub(super) struct DockerHost {
    /// `None` if the DNS server is off.
    resolvers: Option<Resolvers>,
    opener: Result<Arc<Opener>, Diagnosis>,
    ranges: Vec<IpNet>,
    recorder: Option<Arc<Recorder>>,
    policies: ArcSwap<PolicyState>,
    changes: watch::Sender<()>,
}

impl DockerHost {
    pub(super) fn new(
        resolvers: Option<Resolvers>,
        opener: Result<Arc<Opener>, Diagnosis>,
        ranges: Vec<IpNet>,
        recorder: Option<Arc<Recorder>>,
    ) -> Self {
        Self {
            resolvers,
            opener,
            ranges,
            recorder,
            policies: ArcSwap::default(),
            changes: watch::Sender::default(),
        }
    }

    pub(super) fn set_policies(&self, state: Arc<PolicyState>) {
        self.policies.store(state);
        self.changes.send_replace(());
    }
}

/// Returns the end that an address is, if one of these Pods has it.
fn pod_at<'a>(mut pods: impl Iterator<Item = &'a Pod>, address: IpAddr) -> Option<Endpoint<'a>> {
    let pod = pods.find(|pod| pod.all_addresses().any(|it| it == address))?;
    Some(Endpoint::PodAt(pod, address))
}

impl weft_docker::Host for DockerHost {
    fn answer_queries(&self, address: IpAddr, netns: PathBuf) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(resolvers) = &self.resolvers {
                resolvers.adopt(address, netns).await;
            }
        })
    }

    fn hold_queries(&self, netns: &Path) -> Option<watch::Receiver<()>> {
        self.resolvers.as_ref()?.hold(netns)
    }

    fn members(&self, networks: BTreeSet<String>) -> Members {
        let mut all: Members = networks.into_iter().map(|it| (it, BTreeSet::new())).collect();
        for pod in self.policies.load().cluster.all_pods() {
            for own in pod.networks.iter().filter(|it| it.is_own) {
                all.get_mut(&own.network).into_iter().for_each(|it| it.extend(&pod.addresses));
            }
        }
        all
    }

    fn enter(
        &self,
        netns: PathBuf,
    ) -> BoxFuture<'_, Result<Option<(OwnedFd, Container)>, Diagnosis>> {
        Box::pin(async move {
            let opener = self.opener.clone()?;
            let opened = spawn_blocking(move || {
                let namespace = Netns::open(&netns)?;
                let socket = opener.open(&namespace, Kind::Route)?;
                std::io::Result::Ok((namespace.as_fd().try_clone_to_owned()?, socket))
            });
            match opened.await.unwrap_or_else(|error| Err(error.into())) {
                Ok((namespace, socket)) => Ok(Some((namespace, Container::new(convert(socket))))),
                // Docker creates an empty file first.
                Err(error)
                    if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidInput) =>
                {
                    Ok(None)
                }
                Err(error) => Err(Diagnosis::new(format!("cannot enter its namespace: {error}"))
                    .advise("restart weft")),
            }
        })
    }

    fn admits(&self, client: IpAddr, pod: SocketAddr, protocol: PortProtocol) -> bool {
        let state = self.policies.load();
        let cluster = &state.cluster;
        let Some(destination) = pod_at(cluster.pods.iter().map(Arc::as_ref), pod.ip()) else {
            return false;
        };
        // A flood from outside must not cause a search among all Pods.
        let may_be_pod = self.ranges.iter().any(|range| range.contains(&client))
            || matches!(client, IpAddr::V6(address) if address.is_unicast_link_local());
        let other = if client.is_loopback() {
            Endpoint::OwnNode(client)
        } else {
            Endpoint::Address(client)
        };
        let source =
            may_be_pod.then(|| pod_at(cluster.all_pods(), client)).flatten().unwrap_or(other);
        let protocol = if protocol == PortProtocol::Tcp { Protocol::Tcp } else { Protocol::Udp };
        let traffic = Traffic::Port(protocol, pod.port());
        let connection = Connection::new(source, destination, Family::of(client), traffic);
        let verdict = cluster.evaluate(&Connection { state: FlowState::Translated, ..connection });
        // Connection tracking only sees the relay's own connection.
        if let Some(recorder) = self.recorder.as_ref().filter(|_| !client.is_loopback()) {
            let port = weft_flows::port_of(protocol, pod.port());
            let denial =
                [&verdict.egress, &verdict.ingress].into_iter().find(|decision| !decision.allowed);
            recorder.note(
                Ends {
                    source: client,
                    source_port: None,
                    destination: pod.ip(),
                    port,
                    host_port: None,
                    is_masqueraded: false,
                },
                denial.map(ToString::to_string),
            );
        }
        verdict.is_allowed()
    }

    fn has_port(&self, name: &str) -> bool {
        self.policies.load().ports.contains_key(name)
    }

    fn policy_changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}
