//! The calls of the network driver about networks and endpoints.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_api::attach::Attachment;
use weft_api::container::{ISOLATE, Membership};
use weft_layout::{Mac, mac_for};

use crate::ifname::{endpoint_of, short_id};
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
    pub(crate) network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) endpoint: String,
    /// The path of the container's network namespace. Only `Join` has it.
    #[serde(rename = "SandboxKey", default)]
    pub(crate) sandbox: PathBuf,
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

pub(crate) fn addresses(texts: [&String; 2]) -> Vec<IpNet> {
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
    let isolate = call.options.generic.get(ISOLATE).map(|it| it.as_str().unwrap_or_default());
    Membership::from_options("", isolate, call.options.internal).or_else(refuse)?;
    let is_family =
        |key: &str| key.strip_prefix(OF_DOCKER).is_some_and(|it| it.starts_with("enable_ipv"));
    match call.options.generic.keys().find(|key| !is_family(key) && *key != ISOLATE) {
        Some(option) => {
            refuse(format!("unknown option {option:?}: the driver weft has only {ISOLATE}"))
        }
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
        // Updaters pass on the one of the former container. Docker sets it, and the driver corrects it after the start.
        given if given.parse().ok().and_then(Mac::pod_ipv4).is_some() => Ok(json!({})),
        _ => refuse(format!(
            "cannot set the MAC address {mac}, because it follows from the IP address: remove --mac-address"
        )),
    }
}

impl Driver {
    /// Returns the attachment of an endpoint.
    pub(crate) async fn attachment_of(&self, call: &EndpointCall) -> Outcome<Option<Attachment>> {
        let id = Some(short_id(&call.endpoint));
        Ok(self.attachments().await?.into_iter().find(|it| endpoint_of(it) == id))
    }

    pub(crate) async fn delete_endpoint(self: &Arc<Self>, call: EndpointCall) -> Outcome {
        let (id, all) = (short_id(&call.endpoint), self.attachments().await?);
        if all.iter().filter_map(endpoint_of).all(|it| it == id) {
            self.follower.stop();
        }
        let (gone, kept): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| endpoint_of(it) == Some(id));
        for gone in gone {
            // The routes change, and after `live-restore`, Docker takes all further interfaces down with one of them.
            let sibling = kept.iter().find(|it| it.container == gone.container);
            self.detach(gone).await?;
            if let Some(sibling) = sibling {
                self.backlog.spawn(self.clone().refresh(sibling.container.clone()));
            }
        }
        Ok(json!({}))
    }
}
