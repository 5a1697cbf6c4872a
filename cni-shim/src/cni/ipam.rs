//! The commands of `weft-ipam`, which assigns addresses of the mesh to an interface that another
//! plugin creates.
//!
//! The key is (container, interface), as with `weft-net`. If the other plugin has already created
//! the interface, the daemon is told its real MAC address. Pods on other hosts send to the MAC
//! address that follows from the IP address, and the data plane replaces it with the real one.

use std::path::Path;

use serde_json::Value;
use weft_client::ATTACH_TIMEOUT;
use weft_wiring::fault;

use super::cmd::Call;
use super::cmd::add::{release_addresses, request, routes};
use super::error::{CniError, Code};
use super::result::{CniResult, IpEntry};

/// ADD: reserves addresses. Returns them with the gateways and routes that the configuration asks
/// for.
///
/// # Errors
/// [`Code::EXISTS`] if the interface already has addresses; a runtime that cleans up after a second
/// ADD must not release those of the first. Any other [`CniError`]; then nothing stays reserved.
pub async fn add(call: &Call) -> Result<Value, CniError> {
    let environment = &call.environment;
    let key = call.key();
    if !call.with_retry(|| call.client.attachments(&key)).await?.is_empty() {
        let (ifname, container) = (&environment.ifname, &environment.container);
        return Err(Code::EXISTS.with(format!(
            "interface \"{ifname}\" of container {container} already has addresses"
        )));
    }
    let mut request = request(call)?;
    request.external = true;
    let netns = environment.netns.as_deref().unwrap_or(Path::new(""));
    request.mac =
        weft_wiring::interface_mac(netns, &environment.ifname).await?.map(|mac| mac.to_string());
    let reply = match call.with_retry(|| call.client.attach(&request, ATTACH_TIMEOUT)).await {
        Ok(reply) => reply,
        Err(error) => return Err(release_addresses(call, error).await),
    };
    fault::point("reserved");
    let attachment = &reply.attachment;
    let ips = attachment.ips.iter().map(|ip| IpEntry::new(*ip, &attachment.gateways, None));
    let configured = call.routes(&attachment.gateways);
    let result = CniResult {
        ips: ips.collect(),
        routes: routes(call, &attachment.gateways, &configured),
        dns: call.config.dns.clone(),
        ..CniResult::default()
    };
    Ok(result.to_json(call.config.version))
}

/// DEL: releases the addresses of this interface.
///
/// # Errors
/// [`Code::TRY_AGAIN`] if the daemon does not answer.
pub async fn del(call: &Call) -> Result<(), CniError> {
    let key = call.key();
    call.with_retry(|| call.client.detach(&key)).await.map(drop)
}

/// CHECK: compares the addresses in the previous result with those that the daemon assigned to this
/// interface.
///
/// # Errors
/// [`Code::CHECK`], naming the first address that is missing.
pub async fn check(call: &Call) -> Result<(), CniError> {
    let previous = call.config.previous_of_check()?;
    let attachment = call.attachment().await?;
    // The result is that of the whole chain, so it may contain addresses of other plugins.
    match attachment.ips.iter().find(|ip| !previous.ips.iter().any(|p| p.address == **ip)) {
        Some(ip) => Err(Code::CHECK.with(format!("address {ip} is missing in prevResult"))),
        None => Ok(()),
    }
}
