//! Connects a container to a network.
//!
//! As on bridges, a container has an interface and an address in each of its networks. Docker sets up only one of them, because it
//! refuses a second one in the mesh's range. The driver sets up the further ones.

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_api::attach::{AttachReply, AttachRequest, Attachment, AttachmentQuery, Outbound};
use weft_api::container::{Description, Isolation, Runtime};
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Code;
use weft_client::ATTACH_TIMEOUT;
use weft_wiring::InterfacePlan;

use crate::api::{Container, Network};
use crate::network::{EndpointCall, addresses};
use crate::{Driver, DriverError, Outcome, refuse};

/// The beginnings of the names of interfaces: those that Docker sets up and renames, and further ones.
const OF_DOCKER: &str = "ep-";
const FURTHER: &str = "wf-";

/// The pause between two attempts to enter a namespace, and the time after which they end. Before version 28, Docker creates it
/// after the driver's last call, some tens of milliseconds before the container's program starts.
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the part of an endpoint's ID that the name of its interface has.
pub(crate) fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Returns the short ID of an attachment's endpoint.
pub(crate) fn endpoint_of(attachment: &Attachment) -> Option<&str> {
    let is_of_docker = Runtime::of(attachment.network.as_deref()) == Some(Runtime::Docker);
    attachment.ifname.get(OF_DOCKER.len()..).filter(|_| is_of_docker)
}

pub(crate) fn is_further(attachment: &Attachment) -> bool {
    attachment.ifname.starts_with(FURTHER)
}

impl Driver {
    /// Attaches a container. Its interface exists only when the rules for its networks and labels are in force.
    pub(crate) async fn join(self: &Arc<Self>, call: EndpointCall) -> Outcome {
        self.require_docker().await?;
        let network = self.docker.network(&call.network).await?;
        let Some(endpoint) = network.containers.values().find(|it| it.id == call.endpoint) else {
            return refuse("Docker does not list the container on its network: try again");
        };
        let Some(container) = self.docker.named(&endpoint.name).await? else {
            return refuse(format!(
                "Docker has no container {}, so its labels are unknown: try again",
                endpoint.name
            ));
        };
        let ifname = self.choose_ifname(&container, &network, &call).await?;
        let host_names = vec![short_id(&container.id).to_owned()];
        let request = AttachRequest {
            container: container.id,
            pod: Some(endpoint.name.clone()),
            description: Some(Description {
                labels: container.labels,
                host_names,
                ..Description::default()
            }),
            ifname,
            ips: addresses([&endpoint.ipv4, &endpoint.ipv6]),
            network: Some(Runtime::Docker.network(&network.name)),
            networks: vec![network.membership()?],
            hairpin: Some(true),
            outbound: Some(Outbound { masquerade: true, exempt: Vec::new() }),
            ..AttachRequest::default()
        };
        let reply = self.daemon.attach(&request, ATTACH_TIMEOUT).await?;
        self.answer_queries(&reply.attachment, &call.sandbox).await;
        let plan = InterfacePlan::from_reply(PathBuf::new(), &reply)?;
        // Docker may repeat the call. After an error it deletes the endpoint.
        if !weft_wiring::interface_exists(&plan.host_ifname).await? {
            weft_wiring::attach_port(&plan).await?;
        }
        let gateway = |is_ipv4| {
            let found = reply.attachment.gateways.iter().find(|it| it.is_ipv4() == is_ipv4);
            found.filter(|_| !network.internal).map(IpAddr::to_string).unwrap_or_default()
        };
        let is_further = is_further(&reply.attachment);
        let joined = json!({
            "InterfaceName": (!is_further).then(|| json!({"SrcName": plan.ifname, "DstPrefix": "eth"})),
            "Gateway": gateway(true),
            "GatewayIPv6": gateway(false),
            // Docker would otherwise add an interface that no policy covers.
            "DisableGatewayService": true,
        });
        if is_further && !self.try_to_move(&reply, &call.sandbox).await? {
            self.backlog.spawn(self.clone().move_later(reply.clone(), call.sandbox));
        }
        self.backlog.spawn(self.clone().refresh(reply.attachment.container));
        Ok(joined)
    }

    /// Returns the name of an endpoint's interface, which says who sets it up.
    ///
    /// Docker gets the first one. Before version 28, it joins all networks in random order before the namespace exists, and then
    /// begins with the network of the default route. That one counts as the first there.
    async fn choose_ifname(
        &self,
        container: &Container,
        network: &Network,
        call: &EndpointCall,
    ) -> Outcome<String> {
        let id = short_id(&call.endpoint);
        let own = AttachmentQuery { container: Some(container.id.clone()), ..Default::default() };
        let mut attached = self.daemon.attachments(&own).await?;
        if let Some(repeated) = attached.iter().find(|it| endpoint_of(it) == Some(id)) {
            return Ok(repeated.ifname.clone());
        }
        if attached.is_empty() && container.networks().all(|it| network.is_called(it)) {
            return Ok(format!("{OF_DOCKER}{id}"));
        }
        attached = self.remove_stale(attached).await?;
        let is_joined = |other: &Network| {
            attached.iter().any(|it| it.network == Some(Runtime::Docker.network(&other.name)))
        };
        let comes_first = |other: &Network| {
            other.is_of_weft()
                && container.networks().any(|it| other.is_called(it))
                && !is_joined(other)
                && other.rank() < network.rank()
        };
        let is_first = match call.sandbox.exists() {
            true => attached.is_empty(),
            false => {
                attached.iter().all(is_further)
                    && !self.docker.networks().await?.iter().any(comes_first)
            }
        };
        Ok(format!("{}{id}", if is_first { OF_DOCKER } else { FURTHER }))
    }

    pub(crate) async fn answer_queries(&self, attachment: &Attachment, sandbox: &Path) {
        if let Some(address) = attachment.ips.first().filter(|_| sandbox.is_absolute()) {
            self.host.answer_queries(address.addr(), sandbox.to_owned()).await;
        }
    }

    /// Sets up a further interface. Returns false if the namespace does not exist yet.
    pub(crate) async fn try_to_move(&self, reply: &AttachReply, sandbox: &Path) -> Outcome<bool> {
        let entered = self.host.enter(sandbox.to_owned()).await.map_err(|why| {
            DriverError::Refused(
                why.context("cannot give the container a further network").to_string(),
            )
        })?;
        let Some((netns, container)) = entered else { return Ok(false) };
        let is_internal =
            reply.attachment.memberships().any(|it| it.isolation == Some(Isolation::Internal));
        let plan = InterfacePlan {
            default_via: reply
                .attachment
                .gateways
                .iter()
                .copied()
                .filter(|_| !is_internal)
                .collect(),
            ..InterfacePlan::from_reply(sandbox.to_owned(), reply)?
        };
        container.adopt(&plan, netns.as_fd()).await?;
        Ok(true)
    }

    async fn move_later(self: Arc<Self>, reply: AttachReply, sandbox: PathBuf) {
        let (deadline, attachment) = (Instant::now() + TIMEOUT, &reply.attachment);
        let why = loop {
            match self.try_to_move(&reply, &sandbox).await {
                Ok(true) => return,
                Ok(false) if Instant::now() < deadline => sleep(PAUSE).await,
                Ok(false) => break format!("{} does not exist", sandbox.display()),
                Err(error) => break error.to_string(),
            }
        };
        // The start of the container may have failed.
        let key = AttachmentQuery::of(&attachment.container, &attachment.ifname);
        if self.daemon.attachments(&key).await.is_ok_and(|found| !found.is_empty()) {
            let cause =
                format!("{} lacks the interface for a network: {why}", attachment.full_name());
            let problem =
                Code::PodDisconnected.with(Diagnosis::new(cause).advise("restart the container"));
            self.backlog.report(&attachment.ifname, Some(problem));
        }
    }
}
