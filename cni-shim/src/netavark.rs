//! The plugin of netavark, the network backend of Podman 5 (`plugin-API.md`, version 1.0.0).
//!
//! It is `weft-net` under the name `weft` in a directory of netavark. The first argument is the command. The plugin reads JSON
//! from standard input, and writes JSON to standard output: a result, or `{"error": …}` with exit status 1.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::ExitCode;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_api::attach::{AttachRequest, AttachmentQuery, Outbound};
use weft_api::container::{ISOLATE, Membership, Runtime};
use weft_api::publish::PublishedPort;
use weft_client::{ATTACH_TIMEOUT, Client, RESTART_TIMEOUT, with_retry};
use weft_layout::{RESOLVER, mac_for};
use weft_wiring::{InterfacePlan, NamespacePair, PodRoute, fault};

use crate::cni::result::gateway_for;
use crate::podman::{Podman, callers};

/// The commands.
pub const COMMANDS: [&str; 4] = ["create", "setup", "teardown", "info"];

type Outcome<T> = Result<T, Box<dyn Error>>;

#[derive(Deserialize)]
struct Network {
    name: String,
    #[serde(default)]
    internal: bool,
    subnets: Option<Vec<Subnet>>,
    routes: Option<Vec<Value>>,
    options: Option<BTreeMap<String, String>>,
    ipam_options: Option<BTreeMap<String, String>>,
    network_dns_servers: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Subnet {
    subnet: IpNet,
    gateway: Option<IpAddr>,
    lease_range: Option<Value>,
}

/// The input of `setup` and `teardown`.
#[derive(Deserialize)]
struct Call {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<PortMapping>>,
    network: Network,
    network_options: Interface,
}

#[derive(Deserialize)]
struct Interface {
    interface_name: String,
    aliases: Option<Vec<String>>,
    static_ips: Option<Vec<IpAddr>>,
    static_mac: Option<String>,
    options: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct PortMapping {
    container_port: u16,
    host_ip: String,
    host_port: u16,
    /// One or several, separated by commas.
    protocol: String,
    range: u16,
}

/// Runs one of [`COMMANDS`].
pub fn main(command: &str) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(run(command)));
    let failure = |text: &str| json!({"error": weft_api::redact::redact(text)});
    let (document, code) = match outcome {
        Ok(document) => (document, ExitCode::SUCCESS),
        Err(error) => (Some(failure(&error.to_string())), ExitCode::FAILURE),
    };
    match document.map(|document| writeln!(std::io::stdout(), "{document}")) {
        Some(Err(_)) => ExitCode::FAILURE,
        _ => code,
    }
}

async fn run(command: &str) -> Outcome<Option<Value>> {
    if command == "info" {
        return Ok(Some(json!({"version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0"})));
    }
    let invalid = |error| format!("invalid input, which must come from netavark: {error}");
    let input: Value = serde_json::from_reader(std::io::stdin()).map_err(invalid)?;
    if command == "create" {
        return create(&Network::deserialize(&input).map_err(invalid)?, input).await.map(Some);
    }
    let call = Call::deserialize(&input).map_err(invalid)?;
    if command == "teardown" {
        return teardown(&call).await.map(|()| None);
    }
    let netns = std::env::args_os().nth(2).ok_or("the path of the network namespace is missing")?;
    setup(&call, Path::new(&netns)).await.map(Some)
}

impl Network {
    fn client(&self) -> Client {
        let socket = self.options.as_ref().and_then(|options| options.get("socket"));
        socket.map_or_else(Client::from_env, |socket| Client::new(socket.into()))
    }

    fn membership(&self) -> Result<Membership, String> {
        let isolate = self.options.as_ref().and_then(|options| options.get(ISOLATE));
        Membership::from_options(&self.name, isolate.map(String::as_str), self.internal)
    }

    fn subnets(&self) -> Vec<IpNet> {
        self.subnets.iter().flatten().map(|it| it.subnet).collect()
    }
}

/// Checks a new network, and returns it as Podman should store it.
async fn create(network: &Network, mut document: Value) -> Outcome<Value> {
    let mut options = network.options.iter().flat_map(BTreeMap::keys);
    if let Some(option) = options.find(|key| !["socket", ISOLATE].contains(&key.as_str())) {
        return Err(
            format!("unknown option {option:?}: the only ones are {ISOLATE} and socket").into()
        );
    }
    network.membership()?;
    let subnets = || network.subnets.iter().flatten();
    let mut drivers = network.ipam_options.iter().flat_map(BTreeMap::values);
    let has_ipam = drivers.any(|driver| !["", "none"].contains(&driver.as_str()));
    let refusals = [
        (
            subnets().any(|it| it.gateway.is_some()),
            "--gateway: each host is the gateway of its containers",
        ),
        (
            subnets().any(|it| it.lease_range.is_some()),
            "--ip-range: --subnet can be any part of the mesh's range",
        ),
        (has_ipam, "--ipam-driver: the addresses come from the mesh"),
        (
            network.routes.iter().flatten().next().is_some(),
            "--route: containers reach what their host reaches",
        ),
        (
            network.network_dns_servers.iter().flatten().next().is_some(),
            "--dns: containers use the name servers of their host",
        ),
    ];
    if let Some((_, why)) = refusals.iter().find(|(is_set, _)| *is_set) {
        return Err(format!("a network of Weft has no {why}").into());
    }
    // Without a subnet, Quadlet can create the network before the daemon runs.
    if subnets().next().is_some() {
        let client = network.client();
        let ranges = with_retry(RESTART_TIMEOUT, || client.status()).await?.ipam.ranges;
        let is_inside = |subnet: &IpNet| {
            ranges.iter().any(|range| range.parse::<IpNet>().is_ok_and(|it| it.contains(subnet)))
        };
        if let Some(subnet) = network.subnets().iter().find(|it| !is_inside(it)) {
            return Err(format!(
                "the subnet {subnet} is outside the mesh's range {}: choose a part of it, or none",
                ranges.join(", ")
            )
            .into());
        }
    }
    // Podman then neither assigns addresses nor starts its own name server.
    if let Some(network) = document.as_object_mut() {
        network.insert("ipam_options".to_owned(), json!({"driver": "none"}));
    }
    Ok(document)
}

impl Call {
    fn key(&self) -> AttachmentQuery {
        let ifname = Some(self.network_options.interface_name.clone());
        AttachmentQuery { container: Some(self.container_id.clone()), ifname, network: None }
    }

    /// Returns the number of the interface, unless it is the container's first one.
    fn further_number(&self) -> Option<u32> {
        self.network_options.interface_name.strip_prefix("eth")?.parse().ok().filter(|it| *it > 0)
    }

    fn request(&self) -> Outcome<AttachRequest> {
        let interface = &self.network_options;
        // `podman network reload` asks for the former addresses.
        let own = interface.static_ips.iter().flatten().min().map(|ip| mac_for(*ip).to_string());
        if let Some(mac) = interface.static_mac.as_ref().filter(|mac| Some(*mac) != own.as_ref()) {
            return Err(format!("cannot set the MAC address {mac}, because it follows from the IP address: remove --mac-address").into());
        }
        if let Some((option, _)) = interface.options.iter().flatten().next() {
            return Err(format!("unknown option {option:?} of the container's network").into());
        }
        let mut published = Vec::new();
        for mapping in self.port_mappings.iter().flatten().filter(|_| !self.network.internal) {
            let host_ip = Some(&mapping.host_ip).filter(|it| !it.is_empty());
            let host_ip = host_ip.map(|it| it.parse()).transpose()?;
            for protocol in mapping.protocol.split(',') {
                let protocol = protocol.parse()?;
                let ports = (mapping.host_port..=u16::MAX)
                    .zip(mapping.container_port..=u16::MAX)
                    .take(mapping.range.max(1).into());
                for (host_port, port) in ports {
                    published.push(PublishedPort { host_ip, host_port, port, protocol });
                }
            }
        }
        let podman =
            Podman::caller().map(|podman| podman.describe(&self.container_id, &self.network.name));
        let mut description = podman.transpose()?.unwrap_or_default();
        description.aliases = interface.aliases.clone().unwrap_or_default();
        Ok(AttachRequest {
            container: self.container_id.clone(),
            ifname: interface.interface_name.clone(),
            pod: Some(self.container_name.clone()),
            ips: interface.static_ips.iter().flatten().map(|ip| IpNet::from(*ip)).collect(),
            subnets: self.network.subnets(),
            network: Some(Runtime::Podman.network(&self.network.name)),
            networks: vec![self.network.membership()?],
            hairpin: Some(true),
            outbound: Some(Outbound { masquerade: true, exempt: Vec::new() }),
            published,
            description: Some(description),
            ..AttachRequest::default()
        })
    }
}

/// Connects a container, and returns the status of its interface. If this fails, nothing is left.
async fn setup(call: &Call, netns: &Path) -> Outcome<Value> {
    let started_by = callers();
    let request = call.request()?;
    let namespaces = NamespacePair::open(netns).await?;
    // A Podman that was killed has left the interface of an earlier start, in a namespace that may still exist.
    if namespaces.ensure_vacant(&request.container, &request.ifname).await.is_err() {
        teardown(call).await?;
    }
    let client = call.network.client();
    let connected: Outcome<_> = async {
        let reply = with_retry(RESTART_TIMEOUT, || client.attach(&request, ATTACH_TIMEOUT)).await?;
        request.check_isolated(&reply.attachment)?;
        fault::point("reserved");
        let gateways = reply.attachment.gateways.iter().filter(|_| !call.network.internal);
        let mut plan = InterfacePlan::from_reply(netns.to_owned(), &reply)?;
        match call.further_number() {
            None => plan.default_via.extend(gateways),
            // These routes stay when the container leaves its first network.
            Some(number) => {
                plan.routes.extend(gateways.copied().map(PodRoute::default_via));
                let via = reply.attachment.gateways.iter().copied().find(IpAddr::is_ipv4);
                let dst = IpAddr::from(RESOLVER).into();
                plan.routes.extend(via.map(|via| PodRoute {
                    dst,
                    via: Some(via),
                    ..PodRoute::default()
                }));
                plan.routes.iter_mut().for_each(|it| it.settings.priority = Some(number));
            }
        }
        namespaces.attach(&plan).await?;
        if callers() != started_by {
            // Podman will never tear the interface down, and the namespace would keep it alive.
            weft_wiring::detach(&request.container, &request.ifname).await?;
            return Err("Podman has ended".into());
        }
        Ok(reply)
    }
    .await;
    let reply = match connected {
        Ok(reply) => reply,
        Err(error) => {
            // If this fails too, the daemon releases the addresses, because they never get an interface.
            let _ = client.detach(&call.key()).await;
            return Err(error);
        }
    };
    let attachment = &reply.attachment;
    let subnet =
        |ip: &IpNet| json!({"ipnet": ip, "gateway": gateway_for(ip, &attachment.gateways)});
    let interface = json!({"mac_address": attachment.mac, "subnets": attachment.ips.iter().map(subnet).collect::<Vec<_>>()});
    let (mut servers, search) = reply.dns.map(|dns| (dns.servers, dns.search)).unwrap_or_default();
    // With a network, Podman removes its name servers from the container, also if another network has the same ones.
    if call.further_number().is_some() && servers.iter().any(IpAddr::is_ipv4) {
        servers = vec![RESOLVER.into()];
    }
    Ok(
        json!({"dns_server_ips": servers, "dns_search_domains": search, "interfaces": {&attachment.ifname: interface}}),
    )
}

/// Removes the interface, and then releases its addresses. If the daemon is down, it releases them at its next start.
async fn teardown(call: &Call) -> Outcome<()> {
    weft_wiring::detach(&call.container_id, &call.network_options.interface_name).await?;
    match call.network.client().detach(&call.key()).await {
        Err(error) if !error.is_transient() => Err(error.into()),
        _ => Ok(()),
    }
}
