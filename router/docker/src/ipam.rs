//! The calls of the IPAM driver.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::json;
use weft_api::attach::{AttachRequest, Attachment, AttachmentQuery};
use weft_api::container::{Description, RESERVED};
use weft_client::ATTACH_TIMEOUT;

use crate::{Driver, Outcome, or_default, refuse};

/// The option that marks an address as the gateway, and its value, which is also the gateway's key in a pool's data.
const ADDRESS_TYPE: &str = "RequestAddressType";
const GATEWAY: &str = "com.docker.network.gateway";

/// The subnet that no version of Docker compares with the host's routes.
const ANY: &str = "0.0.0.0/0";

/// The option in which Docker 29 names the container.
const ENDPOINT_NAME: &str = "com.docker.network.endpoint.name";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PoolCall {
    #[serde(default)]
    pool: String,
    #[serde(default)]
    sub_pool: String,
    #[serde(default, deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
    #[serde(default)]
    v6: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AddressCall {
    /// The subnet from which addresses are chosen.
    #[serde(rename = "PoolID")]
    pool: IpNet,
    #[serde(default)]
    address: String,
    #[serde(default, deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
}

impl Driver {
    /// Checks the subnet of a new network. Nothing is reserved, because any number of networks can share the mesh's range.
    pub(crate) async fn request_pool(&self, call: PoolCall) -> Outcome {
        if let Some(option) = call.options.keys().next() {
            return refuse(format!("unknown option {option:?}: the IPAM driver weft has none"));
        }
        let all = self.daemon.status().await?.ipam.ranges;
        let mut ranges = all.iter().filter_map(|range| range.parse::<IpNet>().ok());
        let Some(range) = ranges.find(|range| range.addr().is_ipv6() == call.v6) else {
            let (family, flag) =
                if call.v6 { ("IPv6", "remove --ipv6") } else { ("IPv4", "use --ipv4=false") };
            let all = all.join(", ");
            return refuse(format!("the mesh has no {family} range, only {all}: {flag}"));
        };
        let mut chosen = range;
        for text in [&call.pool, &call.sub_pool]
            .into_iter()
            .filter(|text| !["", ANY].contains(&text.as_str()))
        {
            match text.parse::<IpNet>() {
                Ok(subnet) if range.contains(&subnet) => chosen = subnet.trunc(),
                _ => {
                    return refuse(format!(
                        "the subnet {text} is outside the mesh's range {range}: choose a part of it, or none"
                    ));
                }
            }
        }
        let pool = match call.pool.as_str() {
            "" if !call.v6 && !self.docker.accepts_routed_subnet().await => ANY.to_owned(),
            "" => range.to_string(),
            _ => call.pool,
        };
        // Docker needs a gateway for the network. Each container gets its real one when it joins.
        Ok(json!({"PoolID": chosen, "Pool": pool, "Data": {GATEWAY: chosen}}))
    }

    /// Reserves an address until its container joins.
    pub(crate) async fn request_address(&self, call: AddressCall) -> Outcome {
        if call.options.get(ADDRESS_TYPE).is_some_and(|kind| kind == GATEWAY) {
            // A copy of a network has the one that Docker reports.
            if call.address.parse() == Ok(call.pool.addr()) {
                return Ok(json!({"Address": call.pool}));
            }
            return refuse(
                "a network of Weft has no --gateway: each host is the gateway of its containers",
            );
        }
        self.require_docker().await?;
        let (all, kept) =
            tokio::join!(self.docker.networks(), self.daemon.get(weft_api::path::KEPT_ADDRESSES));
        let (networks, others): (Vec<_>, Vec<_>) = all?.into_iter().partition(|it| it.is_of_weft());
        if let Some(network) = others.iter().find(|it| networks.is_empty() && it.lacks_driver()) {
            return refuse(format!(
                "the network {} has the IPAM driver weft, but another driver: create it again with -d weft",
                network.name
            ));
        }
        let mut request = AttachRequest {
            container: format!("{RESERVED}{}", unique()),
            ifname: "-".to_owned(),
            // This promises an interface, so the daemon ends the reservation if none follows.
            hairpin: Some(true),
            ..AttachRequest::default()
        };
        if let Ok(address) = call.address.parse::<IpAddr>() {
            request.ips = vec![address.into()];
        } else {
            request.subnets = vec![call.pool];
            request.spared = networks.iter().flat_map(|it| it.subnets()).collect();
            let starter = match call.options.get(ENDPOINT_NAME) {
                Some(name) => self.docker.named(name).await?,
                None => self.find_starter(&networks, kept?).await?,
            };
            if let Some(starter) = starter {
                request.pod = Some(starter.name().to_owned());
                request.description =
                    Some(Description { labels: starter.labels, ..Description::default() });
            }
        }
        let reply = self.daemon.attach(&request, ATTACH_TIMEOUT).await?;
        Ok(json!({"Address": reply.attachment.ips.first()}))
    }

    /// Ends the reservation of an address. The address of an attached container is released with its endpoint.
    pub(crate) async fn release_address(&self, call: AddressCall) -> Outcome {
        let has_address =
            |it: &Attachment| it.ips.iter().any(|ip| ip.addr().to_string() == call.address);
        self.release(|it| it.is_reservation() && has_address(it)).await?;
        Ok(json!({}))
    }

    /// Returns all attachments of this node.
    pub(crate) async fn attachments(&self) -> Outcome<Vec<Attachment>> {
        Ok(self.daemon.attachments(&AttachmentQuery::default()).await?)
    }

    /// Removes the attachments for which `is_gone` returns true, with their interfaces.
    pub(crate) async fn release(&self, is_gone: impl Fn(&Attachment) -> bool) -> Outcome<()> {
        for gone in self.attachments().await?.into_iter().filter(is_gone) {
            self.detach(gone).await?;
        }
        Ok(())
    }

    /// Removes an interface, and then releases its addresses.
    pub(crate) async fn detach(&self, gone: Attachment) -> Outcome<()> {
        let Attachment { container, ifname, published, .. } = gone;
        if !published.is_empty() {
            self.listeners.lock().await.close(&ifname).await;
        }
        weft_wiring::detach(&container, &ifname).await?;
        self.daemon.detach(&AttachmentQuery::of(&container, &ifname)).await?;
        [container, format!("{ifname} options"), ifname]
            .iter()
            .for_each(|about| self.backlog.report(about, None));
        Ok(())
    }
}

/// Returns an ID for a reservation. It is unique even across restarts of the daemon.
fn unique() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    format!("{:x}-{}", now.as_millis(), COUNT.fetch_add(1, Ordering::Relaxed))
}
