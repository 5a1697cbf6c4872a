//! `weft attach` and `weft detach`, which do the work of the CNI plugin by hand, and `weft expose`
//! and `weft hide`, which let the daemon do the same for the host.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use weft_api::attach::{AttachReply, AttachRequest, AttachmentQuery, DetachReply, Outbound};
use weft_api::container::{Isolation, Membership};
use weft_api::dns::{DnsSettings, NAME_LABEL};
use weft_api::path;
use weft_client::{ATTACH_TIMEOUT, Client};
use weft_input::for_shell;
use weft_wiring::{InterfacePlan, WireError};

use super::args::{AttachArgs, ExposeArgs, InterfaceArgs};
use super::{Failure, block_on, call, output, parse, render};

/// The directory in which `ip netns` keeps its namespaces.
const NAMED_NAMESPACES: &str = "/run/netns";

/// Reserves addresses and creates the interface. If one of them fails, nothing is left.
pub(super) fn attach(client: &Client, args: &AttachArgs) -> Result<(), Failure> {
    let mut labels = parse::distinct(args.labels.iter().cloned())?;
    labels.extend(args.names.iter().map(|name| (format!("{NAME_LABEL}{name}"), String::new())));
    let named = by_name(&args.interface.netns).filter(|it| it.exists());
    let netns = existing(named.as_ref().unwrap_or(&args.interface.netns))?;
    args.published.iter().try_for_each(weft_wiring::check_free).map_err(Failure::Failed)?;
    let of_kind = |isolation| {
        move |name: &String| Membership { name: name.clone(), isolation: Some(isolation) }
    };
    let internal = args.internal_networks.iter().map(of_kind(Isolation::Internal));
    let request = AttachRequest {
        networks: args.networks.iter().map(of_kind(Isolation::Isolated)).chain(internal).collect(),
        container: key(&netns)?,
        ifname: args.interface.ifname.to_string(),
        namespace: args.namespace.clone().map(String::from),
        pod: args.pod.clone().map(String::from),
        labels,
        ports: args.ports.clone(),
        ips: args.ips.clone(),
        hairpin: Some(!args.published.is_empty()),
        dns: args.write_resolv_conf.is_some(),
        outbound: (!args.published.is_empty())
            .then(|| Outbound { masquerade: true, exempt: Vec::new() }),
        published: args.published.clone(),
        allowed_addresses: args.allowed_addresses.clone(),
        ..AttachRequest::default()
    };
    let reply = block_on(reserve_and_connect(client, netns, &request))?;
    let is_served = |host: IpAddr| {
        reply.attachment.ips.iter().any(|own| own.addr().is_ipv4() == host.is_ipv4())
    };
    for port in args.published.iter().filter(|port| !port.host_ip.is_none_or(is_served)) {
        output::eprint_lines(&format!(
            "warning: nothing answers at {}, because the Pod has no address of that family: publish it at another address",
            port.host_side()
        ));
    }
    if let Some(path) = &args.write_resolv_conf {
        write_resolv_conf(path, reply.dns.as_ref())?;
    }
    output::show(args.json, &reply.attachment, render::addresses)
}

/// Writes the Pod's `resolv.conf`, and creates its directory.
fn write_resolv_conf(path: &Path, dns: Option<&DnsSettings>) -> Result<(), Failure> {
    let Some(dns) = dns else {
        return Err(Failure::Failed(format!(
            "the Pod is attached, but {} was not written, because this node has no DNS server: start weft with --dns on",
            path.display()
        )));
    };
    let servers = dns.servers.iter().map(|server| format!("nameserver {server}\n"));
    let text = format!("{}search {}\n", servers.collect::<String>(), dns.search.join(" "));
    let directory = path.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = directory.and_then(|()| std::fs::write(path, text));
    let path = path.display();
    written.map_err(|error| {
        Failure::Failed(format!("the Pod is attached, but {path} cannot be written: {error}"))
    })
}

/// Gives the host its own addresses.
pub(super) fn expose(client: &Client, args: &ExposeArgs) -> Result<(), Failure> {
    let path = if args.address_only { path::EXPOSE_ADDRESS } else { path::EXPOSE };
    let reply: AttachReply = call(client.post(path, &serde_json::json!({}), ATTACH_TIMEOUT))?;
    if args.address_only && reply.attachment.exposed != Some(false) {
        output::eprint_lines(
            "this host stays exposed to other machines: `weft hide --keep-address` ends that",
        );
    }
    output::show(args.json, &reply.attachment, render::addresses)
}

/// Removes the host's addresses, or only ends its exposure to other networks.
pub(super) fn hide(client: &Client, keep_address: bool) -> Result<(), Failure> {
    if keep_address {
        return call(client.delete::<AttachReply>(path::EXPOSE_OUTSIDE)).map(drop);
    }
    call(client.delete::<DetachReply>(path::EXPOSE)).map(drop)
}

async fn reserve_and_connect(
    client: &Client,
    netns: PathBuf,
    request: &AttachRequest,
) -> Result<AttachReply, Failure> {
    let query = AttachmentQuery::of(&request.container, &request.ifname);
    // A failure must not undo an attachment that existed before this call.
    let repeated = !client.attachments(&query).await?.is_empty();
    let reply = client.attach(request, ATTACH_TIMEOUT).await?;
    let created = async {
        request.check_isolated(&reply.attachment)?;
        create_interface(netns, &reply, repeated).await.map_err(|error| error.to_string())
    };
    let Err(mut text) = created.await else { return Ok(reply) };
    if !repeated && let Err(undo) = client.detach(&query).await {
        text = format!(
            "{text}; releasing the addresses failed too ({undo}): \
             run `weft detach --netns {} --ifname {}`",
            for_shell(&request.container),
            for_shell(&request.ifname)
        );
    }
    Err(Failure::Failed(text))
}

async fn create_interface(
    netns: PathBuf,
    reply: &AttachReply,
    repeated: bool,
) -> Result<(), WireError> {
    let plan = InterfacePlan {
        default_via: reply.attachment.gateways.clone(),
        reaches_networks: true,
        ..InterfacePlan::from_reply(netns, reply)?
    };
    if repeated && weft_wiring::check(&plan).await.is_ok() {
        return Ok(());
    }
    weft_wiring::attach(&plan).await?;
    Ok(())
}

/// Removes the interface, then releases its addresses. The order matters, because a released
/// address may be assigned again at once.
pub(super) async fn detach(client: &Client, args: &InterfaceArgs) -> Result<(), Failure> {
    let InterfaceArgs { netns, ifname } = args;
    let mut container = key(&as_canonical(netns))?;
    // If there is no daemon, this fails before anything is changed.
    let attached = client.attachments(&AttachmentQuery::of(&container, ifname)).await?;
    if let Some(named) = by_name(netns).filter(|_| attached.is_empty()) {
        container = key(&as_canonical(&named))?;
    }
    weft_wiring::detach(&container, ifname).await?;
    client.detach(&AttachmentQuery::of(&container, ifname)).await?;
    Ok(())
}

/// Returns the path that `ip netns` has for a name. Returns `None` for a path, and for a file in the working directory.
fn by_name(netns: &Path) -> Option<PathBuf> {
    let is_name = netns.file_name() == Some(netns.as_os_str()) && !netns.is_file();
    is_name.then(|| Path::new(NAMED_NAMESPACES).join(netns))
}

/// Returns the canonical path of a namespace, which is the key of its attachments. So different
/// spellings of a path refer to the same container.
fn existing(netns: &Path) -> Result<PathBuf, Failure> {
    if let Err(error) = netns.metadata() {
        return Err(Failure::Failed(format!(
            "cannot open the network namespace {}: {error}: use the path of an existing one, \
             `ip netns add NAME` creates /run/netns/NAME",
            netns.display()
        )));
    }
    Ok(as_canonical(netns))
}

/// Returns the canonical path of a namespace that may no longer exist. In that case, and for links
/// below /proc/PID/ns, only the directory is made canonical.
fn as_canonical(netns: &Path) -> PathBuf {
    if let Ok(canonical) = netns.canonicalize() {
        return canonical;
    }
    let absolute = std::path::absolute(netns).unwrap_or_else(|_| netns.to_owned());
    match (absolute.parent().map(Path::canonicalize), absolute.file_name()) {
        (Some(Ok(directory)), Some(name)) => directory.join(name),
        _ => absolute,
    }
}

fn key(netns: &Path) -> Result<String, Failure> {
    let invalid = || Failure::Failed(format!("the path {} is not UTF-8 text", netns.display()));
    netns.to_str().map(str::to_owned).ok_or_else(invalid)
}

#[cfg(test)]
mod tests;
