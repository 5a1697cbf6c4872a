//! The calls of the network driver about networks and endpoints.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};
use tracing::debug;
use weft_api::attach::{AttachRequest, Attachment, AttachmentQuery, ChangeRequest, Outbound};
use weft_api::container::{Description, Runtime};
use weft_client::ATTACH_TIMEOUT;
use weft_layout::mac_for;
use weft_wiring::InterfacePlan;

use crate::api::Membership;
use crate::{DRIVER, Driver, Outcome, or_default, refuse};

/// The beginning of the options that Docker sets itself.
const OF_DOCKER: &str = "com.docker.network.";

#[derive(Deserialize)]
pub(crate) struct NetworkCall {
    #[serde(rename = "Options", default, deserialize_with = "or_default")]
    options: NetworkOptions,
    #[serde(rename = "IPv4Data", default, deserialize_with = "or_default")]
    ipv4: Vec<Pool>,
    #[serde(rename = "IPv6Data", default, deserialize_with = "or_default")]
    ipv6: Vec<Pool>,
}

#[derive(Deserialize, Default)]
struct NetworkOptions {
    #[serde(rename = "com.docker.network.internal", default)]
    internal: bool,
    /// Those of `--opt`.
    #[serde(rename = "com.docker.network.generic", default, deserialize_with = "or_default")]
    generic: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Pool {
    address_space: String,
    #[serde(default, deserialize_with = "or_default")]
    aux_addresses: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
pub(crate) struct EndpointCall {
    #[serde(rename = "NetworkID")]
    network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) endpoint: String,
    /// The path of the container's network namespace. Only `Join` has it.
    #[serde(rename = "SandboxKey", default)]
    sandbox: PathBuf,
    #[serde(rename = "Interface", default, deserialize_with = "or_default")]
    interface: Interface,
    #[serde(rename = "Options", default, deserialize_with = "or_default")]
    pub(crate) options: BTreeMap<String, Value>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Interface {
    #[serde(rename = "Address")]
    ipv4: String,
    #[serde(rename = "AddressIPv6")]
    ipv6: String,
    #[serde(rename = "MacAddress")]
    mac: String,
}

/// Returns the name of the container's end of an endpoint, until Docker renames it. Attachments have it as their interface.
pub(crate) fn ifname(endpoint: &str) -> String {
    format!("ep-{}", endpoint.get(..12).unwrap_or(endpoint))
}

fn addresses(texts: [&String; 2]) -> Vec<IpNet> {
    texts.into_iter().filter_map(|text| text.parse().ok()).collect()
}

/// Checks a new network. The driver keeps nothing about it.
pub(crate) fn check_network(call: &NetworkCall) -> Outcome {
    let pools = || call.ipv4.iter().chain(&call.ipv6);
    if pools().any(|pool| pool.address_space != DRIVER) {
        return refuse(
            "the addresses must come from the mesh: add `--ipam-driver weft`, or in Compose `ipam: {driver: weft}`",
        );
    }
    if pools().any(|pool| !pool.aux_addresses.is_empty()) {
        return refuse(
            "a network of Weft has no --aux-address: choose a --subnet without these addresses",
        );
    }
    if call.options.internal {
        return refuse("a network of Weft has no --internal: a NetworkPolicy can deny egress");
    }
    let is_family =
        |key: &str| key.strip_prefix(OF_DOCKER).is_some_and(|it| it.starts_with("enable_ipv"));
    match call.options.generic.keys().find(|key| !is_family(key)) {
        Some(option) => refuse(format!("unknown option {option:?}: the driver weft has none")),
        None => Ok(json!({})),
    }
}

/// Checks a new endpoint, and returns its MAC address. Nothing is created until its container joins.
pub(crate) fn create_endpoint(call: &EndpointCall) -> Outcome {
    if let Some(option) = call.options.keys().find(|key| !key.starts_with(OF_DOCKER)) {
        return refuse(format!("unknown option {option:?}: the driver weft has none"));
    }
    let Interface { ipv4, ipv6, mac } = &call.interface;
    let Some(own) = addresses([ipv4, ipv6]).first().map(|ip| mac_for(ip.addr()).to_string()) else {
        return refuse(
            "the container has no address of the mesh: create the network with `--ipam-driver weft`",
        );
    };
    match mac.as_str() {
        "" => Ok(json!({"Interface": {"MacAddress": own}})),
        given if given == own => Ok(json!({})),
        _ => refuse(format!(
            "cannot set the MAC address {mac}, because it follows from the IP address: remove --mac-address"
        )),
    }
}

impl Driver {
    /// Attaches a container. Its interface exists only when the policies for its labels are in force.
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
        let name = Some(Runtime::Docker.network(&network.name));
        let own =
            AttachmentQuery { container: Some(container.id.clone()), ..AttachmentQuery::default() };
        // Docker would refuse a second interface in the same subnet, with a message about routes.
        if self.daemon.attachments(&own).await?.iter().any(|it| it.network != name) {
            return refuse(format!(
                "{} is on a network of Weft already, which reaches the containers of all others: use only one",
                endpoint.name
            ));
        }
        let request = AttachRequest {
            container: container.id,
            pod: Some(endpoint.name.clone()),
            description: Some(Description { labels: container.labels, aliases: Vec::new() }),
            ifname: ifname(&endpoint.id),
            ips: addresses([&endpoint.ipv4, &endpoint.ipv6]),
            network: name,
            hairpin: Some(true),
            outbound: Some(Outbound { masquerade: true, exempt: Vec::new() }),
            ..AttachRequest::default()
        };
        let reply = self.daemon.attach(&request, ATTACH_TIMEOUT).await?;
        self.answer_queries(&reply.attachment, call.sandbox).await;
        let plan = InterfacePlan::from_reply(PathBuf::new(), &reply)?;
        // Docker may repeat the call. After an error it deletes the endpoint.
        if !weft_wiring::interface_exists(&plan.host_ifname).await? {
            weft_wiring::attach_port(&plan).await?;
        }
        let gateway = |is_ipv4| {
            let found = reply.attachment.gateways.iter().find(|it| it.is_ipv4() == is_ipv4);
            found.map(IpAddr::to_string).unwrap_or_default()
        };
        let joined = json!({
            "InterfaceName": {"SrcName": plan.ifname, "DstPrefix": "eth"},
            "Gateway": gateway(true),
            "GatewayIPv6": gateway(false),
            // Docker would otherwise add a second interface, which no policy covers.
            "DisableGatewayService": true,
        });
        self.backlog.spawn(self.clone().complete(reply.attachment));
        Ok(joined)
    }

    async fn answer_queries(&self, attachment: &Attachment, sandbox: PathBuf) {
        let address = attachment.ips.first().filter(|_| sandbox.is_absolute());
        if let Some((resolvers, address)) = self.resolvers.as_ref().zip(address) {
            resolvers(address.addr(), sandbox).await;
        }
    }

    /// Gives a container its aliases, which Docker reports only after the container has started. After a restart of the daemon,
    /// this also resumes the answers to its DNS queries.
    pub(crate) async fn complete(self: Arc<Self>, attachment: Attachment) {
        let added = async {
            let settings = self.docker.inspect(&attachment.container).await?.network_settings;
            let own = settings
                .networks
                .into_values()
                .find(|it| ifname(&it.endpoint) == attachment.ifname);
            let Some(Membership { aliases, .. }) = own else { return Ok(()) };
            self.answer_queries(&attachment, settings.sandbox_key).await;
            if !aliases.is_empty() {
                let pod = format!(":{}", attachment.ifname);
                let request = ChangeRequest { pod, aliases, ..ChangeRequest::default() };
                self.daemon.change(&request).await?;
            }
            Outcome::Ok(())
        };
        if let Err(error) = added.await {
            // The container may have ended already.
            debug!(%error, pod = attachment.pod, "cannot give a container its aliases");
        }
    }

    pub(crate) async fn delete_endpoint(&self, call: EndpointCall) -> Outcome {
        let ifname = ifname(&call.endpoint);
        self.release(|it| it.ifname == ifname).await?;
        Ok(json!({}))
    }
}
