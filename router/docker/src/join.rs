//! Connects a container to a network.
//!
//! As on bridges, a container has an interface and an address in each of its networks. Docker refuses a second one in the mesh's range,
//! unless the driver first takes the range out of the container's main table. Before version 28, a starting container has no namespace
//! for that yet, so the driver itself sets up all its interfaces but one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use ipnet::IpNet;
use serde_json::json;
use weft_api::attach::{AttachRequest, Attachment, Outbound};
use weft_api::container::{Description, Runtime};
use weft_client::ATTACH_TIMEOUT;
use weft_wiring::InterfacePlan;

use crate::api::{Container, Network};
use crate::ifname::{FURTHER, OF_DOCKER, endpoint_of, is_further, short_id};
use crate::network::{EndpointCall, addresses};
use crate::{Driver, Outcome, refuse};
impl Driver {
    /// Attaches a container. Its interface exists only when the rules for its networks and labels are in force.
    pub(crate) async fn join(self: &Arc<Self>, call: EndpointCall) -> Outcome {
        self.require_docker().await?;
        let (network, mut attached) =
            tokio::try_join!(self.docker.network(&call.network), self.attachments())?;
        let Some(endpoint) = network.containers.values().find(|it| it.id == call.endpoint) else {
            return refuse("Docker does not list the container on its network: try again");
        };
        let Some(container) = self.docker.named(&endpoint.name).await? else {
            return refuse(format!(
                "Docker has no container {}, so its labels are unknown: try again",
                endpoint.name
            ));
        };
        let id = short_id(&call.endpoint);
        attached.retain(|it| it.container == container.id && endpoint_of(it).is_some());
        let (repeated, mut others): (Vec<_>, Vec<_>) =
            attached.into_iter().partition(|it| endpoint_of(it) == Some(id));
        if !others.is_empty() {
            others = self.remove_stale(others).await?;
        }
        let is_of_docker =
            call.sandbox.exists() || self.comes_first(&container, &network, &others).await?;
        let ifname = match repeated.into_iter().next() {
            Some(repeated) => repeated.ifname,
            None => format!("{}{id}", if is_of_docker { OF_DOCKER } else { FURTHER }),
        };
        let host_names = vec![short_id(&container.id).to_owned()];
        let ips = addresses([&endpoint.ipv4, &endpoint.ipv6]);
        let is_part = |subnet: &IpNet| ips.iter().all(|range| !subnet.contains(range));
        let request = AttachRequest {
            container: container.id,
            pod: Some(endpoint.name.clone()),
            description: Some(Description {
                labels: container.labels,
                host_names,
                subnets: network.subnets().filter(is_part).collect(),
                unready: true,
                ..Description::default()
            }),
            ifname,
            ips,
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
        // With `live-restore`, Docker expects that the name of each interface begins with its prefix.
        let [name, prefix] =
            if is_further(&reply.attachment) { ["", &plan.ifname] } else { [&plan.ifname, "eth"] };
        let joined = json!({
            "InterfaceName": {"SrcName": name, "DstPrefix": prefix},
            "Gateway": gateway(true),
            "GatewayIPv6": gateway(false),
            // Docker would otherwise add an interface that no policy covers.
            "DisableGatewayService": true,
        });
        let held =
            self.host.hold_queries(&call.sandbox).filter(|_| endpoint.mac != reply.attachment.mac);
        if !others.is_empty() {
            self.make_room(reply.attachment.clone(), call.sandbox).await?;
        }
        self.backlog.spawn(self.clone().refresh(reply.attachment.container).map(|()| drop(held)));
        Ok(joined)
    }

    /// Returns whether a network is the one that Docker before version 28 sets up. It joins all networks in random order, and then
    /// begins with the network of the default route.
    async fn comes_first(
        &self,
        container: &Container,
        network: &Network,
        joined: &[Attachment],
    ) -> Outcome<bool> {
        if container.networks().all(|it| network.is_called(it)) {
            return Ok(true);
        }
        let precedes = |other: &Network| {
            other.is_of_weft()
                && container.networks().any(|it| other.is_called(it))
                && joined.iter().all(|it| it.network != Some(Runtime::Docker.network(&other.name)))
                && other.rank() < network.rank()
        };
        Ok(joined.iter().all(is_further) && !self.docker.networks().await?.iter().any(precedes))
    }

    /// Returns the attachments that Docker's networks have given a container.
    pub(crate) async fn interfaces_of(&self, container: &str) -> Outcome<Vec<Attachment>> {
        // For a query about one container, the daemon would also look up each of its rules in the kernel.
        let mut attached = self.attachments().await?;
        attached.retain(|it| it.container == container && endpoint_of(it).is_some());
        Ok(attached)
    }

    pub(crate) async fn answer_queries(&self, attachment: &Attachment, sandbox: &Path) {
        if let Some(address) = attachment.ips.first().filter(|_| sandbox.is_absolute()) {
            self.host.answer_queries(address.addr(), sandbox.to_owned()).await;
        }
    }
}
