//! ADD: get addresses from the daemon, then create the interface.

use std::net::IpAddr;
use std::path::Path;

use serde_json::{Value, json};
use weft_api::attach::{AttachReply, AttachRequest, Outbound};
use weft_api::container::Description;
use weft_api::dns::DnsSettings;
use weft_client::ATTACH_TIMEOUT;
use weft_wiring::{AttachOutcome, InterfacePlan, NamespacePair, PodRoute, RouteSettings, fault};

use super::Call;
use crate::cni::env::{NOMAD_GROUP, NOMAD_JOB};
use crate::cni::error::{CniError, Code};
use crate::cni::result::{CniResult, Interface, IpEntry, RouteEntry};
use crate::podman::Podman;

/// Creates the interface. Returns the result, appended to that of the previous plugins.
///
/// # Errors
/// Any [`CniError`]. The interface is removed and the addresses are released first. If that fails
/// too, the details say so, and the DEL that a runtime must send after a failed ADD cleans up.
pub async fn run(call: &Call) -> Result<Value, CniError> {
    let environment = &call.environment;
    let netns = environment.netns.as_deref().unwrap_or(Path::new(""));
    let previous = call.config.previous()?.unwrap_or_default();
    // This check precedes the request: a repeated ADD must not release the addresses of the first.
    let namespaces = NamespacePair::open(netns).await?;
    namespaces.ensure_vacant(&environment.container, &environment.ifname).await?;
    fault::point("vacant");
    match serve(call, &namespaces, netns, previous).await {
        Ok(result) => Ok(result.to_json(call.config.version)),
        Err(error) => Err(release_addresses(call, error).await),
    }
}

async fn serve(
    call: &Call,
    namespaces: &NamespacePair,
    netns: &Path,
    previous: CniResult,
) -> Result<CniResult, CniError> {
    let request = AttachRequest { hairpin: Some(call.config.hairpin), ..request(call)? };
    let reply = call.with_retry(|| call.client.attach(&request, ATTACH_TIMEOUT)).await?;
    fault::point("reserved");
    let plan = plan(call, netns, &reply)?;
    let outcome = namespaces.attach(&plan).await?;
    fault::point("wired");
    Ok(result(call, &plan, &outcome, &reply, previous))
}

/// Releases the addresses, which the daemon may have reserved even if its answer did not arrive.
/// There is only one attempt, because a daemon that does not answer has already kept the runtime
/// waiting.
pub(in crate::cni) async fn release_addresses(call: &Call, error: CniError) -> CniError {
    fault::point("failed");
    match call.client.detach(&call.key()).await {
        Ok(_) => error,
        Err(second) if second.is_unreachable() => error,
        Err(second) => error.details(format!("releasing the addresses failed too: {second}")),
    }
}

/// Creates the request for addresses.
pub(in crate::cni) fn request(call: &Call) -> Result<AttachRequest, CniError> {
    let (config, environment) = (&call.config, &call.environment);
    let (mut pod, mut description) = (environment.pod.clone(), None);
    if let Some(group) = environment.nomad.get(NOMAD_GROUP) {
        let (allocation, _) =
            environment.container.split_once('-').unwrap_or((&environment.container, ""));
        pod = pod.or(Some(format!("{group}-{allocation}")));
        // Several jobs may have a group of this name.
        let unique = environment.nomad.get(NOMAD_JOB).map(|job| format!("{job}-{group}"));
        let aliases = [group.clone()].into_iter().chain(unique).collect();
        description = Some(Description {
            labels: environment.nomad.clone(),
            aliases,
            ..Description::default()
        });
    } else if environment.namespace.is_none()
        && let Some(podman) = Podman::caller()
    {
        let described = podman.describe(&environment.container, &config.name);
        description = Some(described.map_err(|why| Code::DAEMON.with(why))?);
    }
    Ok(AttachRequest {
        container: environment.container.clone(),
        ifname: environment.ifname.clone(),
        namespace: environment.namespace.clone(),
        pod,
        uid: environment.uid.clone(),
        labels: config.labels.clone(),
        ips: if config.ips.is_empty() { &environment.ips } else { &config.ips }.clone(),
        subnets: config.subnets.clone(),
        network: Some(config.name.clone()),
        outbound: (config.default_route || config.ip_masq).then(|| Outbound {
            masquerade: config.ip_masq,
            exempt: config.ip_masq_exempt.clone(),
        }),
        // A Pod with a default gateway can use the DNS server at its address.
        dns: false,
        published: config.published.clone(),
        allowed_addresses: config.allowed_addresses.clone(),
        description,
        ..AttachRequest::default()
    })
}

fn plan(call: &Call, netns: &Path, reply: &AttachReply) -> Result<InterfacePlan, CniError> {
    let (config, environment) = (&call.config, &call.environment);
    let attachment = &reply.attachment;
    if (&attachment.container, &attachment.ifname) != (&environment.container, &environment.ifname)
    {
        return Err(Code::DAEMON.with("the weft daemon answered for another attachment"));
    }
    let mut plan = InterfacePlan::from_reply(netns.to_owned(), reply)?;
    if let Some(mtu) = config.mtu {
        if mtu > reply.mtu {
            let text = format!(
                "mtu {mtu} in the configuration exceeds the overlay's MTU of {}",
                reply.mtu
            );
            return Err(Code::CONFIG.with(text));
        }
        plan.mtu = mtu;
    }
    plan.routes = call.routes(&attachment.gateways);
    if config.default_route {
        plan.default_via = attachment.gateways.clone();
        // A default route in the configuration takes precedence.
        plan.default_via.retain(|via| {
            let mut routes = plan.routes.iter();
            !routes.any(|route| route.is_default() && route.dst.addr().is_ipv4() == via.is_ipv4())
        });
    }
    plan.hairpin = config.hairpin;
    plan.validate()?;
    Ok(plan)
}

/// Appends the bridge, the veth's host end and its Pod end, in this order, to the previous result.
fn result(
    call: &Call,
    plan: &InterfacePlan,
    outcome: &AttachOutcome,
    reply: &AttachReply,
    mut result: CniResult,
) -> CniResult {
    result.interfaces.push(Interface {
        name: plan.bridge.clone(),
        mac: outcome.bridge_mac.map(|mac| mac.to_string()),
        ..Interface::default()
    });
    result.interfaces.push(Interface {
        name: plan.host_ifname.clone(),
        mac: Some(outcome.host_mac.to_string()),
        mtu: Some(plan.mtu),
        ..Interface::default()
    });
    let gateways = &reply.attachment.gateways;
    let index = result.interfaces.len();
    result.interfaces.push(Interface {
        name: plan.ifname.clone(),
        mac: Some(outcome.pod_mac.to_string()),
        mtu: Some(plan.mtu),
        sandbox: Some(call.sandbox()),
        ..Interface::default()
    });
    result.ips.extend(plan.ips.iter().map(|ip| IpEntry::new(*ip, gateways, Some(index))));
    result.routes.extend(routes(call, &outcome.defaults, &plan.routes));
    result.dns = dns(call, result.dns, reply.dns.as_ref());
    result
}

/// Returns the DNS settings: those of the previous plugins, or else of the configuration, or else of the node. Plugins
/// that know none return an empty object.
fn dns(call: &Call, previous: Option<Value>, node: Option<&DnsSettings>) -> Option<Value> {
    let is_set = |dns: &Value| dns.as_object().is_none_or(|dns| !dns.is_empty());
    let given = previous.filter(is_set).or_else(|| call.config.dns.clone().filter(is_set));
    given.or_else(|| node.map(|dns| json!({"nameservers": dns.servers, "search": dns.search})))
}

/// Returns the default routes that were created, followed by the configured routes with their
/// gateways.
pub(in crate::cni) fn routes(
    call: &Call,
    defaults: &[IpAddr],
    configured: &[PodRoute],
) -> Vec<RouteEntry> {
    let made = defaults.iter().map(|via| RouteEntry {
        dst: weft_wiring::default_destination(*via),
        gw: Some(*via),
        settings: RouteSettings::default(),
        other: serde_json::Map::new(),
    });
    let configured = call.config.routes.iter().zip(configured);
    let configured = configured.map(|(entry, route)| RouteEntry { gw: route.via, ..entry.clone() });
    made.chain(configured).collect()
}
