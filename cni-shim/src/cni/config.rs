//! The network configuration on standard input: section 1, "Plugin configuration objects".

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Map, Value};
use weft_api::cni::check_keys;
use weft_api::networks::parse_prefix;
use weft_api::publish::PublishedPort;
use weft_client::RESTART_TIMEOUT;

use super::env::{Command, is_identifier, parse_ip};
use super::error::{CniError, Code};
use super::result::{CniResult, RouteEntry};
use super::version::Version;

/// The validated configuration. Other keys are ignored, unless [`check_keys`] refuses them.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// `cniVersion`.
    pub version: Version,
    /// `name`: the network's name.
    pub name: String,
    /// `socket`: the daemon's socket; takes precedence over `WEFT_SOCKET`.
    pub socket: Option<PathBuf>,
    /// `mtu`: the MTU of the Pod's interface. The default and maximum is the overlay's.
    pub mtu: Option<u32>,
    /// `routes`: routes in addition to those of the addresses.
    pub routes: Vec<RouteEntry>,
    /// `defaultRoute`: whether the Pod gets a default route through the host, unless it already has
    /// one.
    pub default_route: bool,
    /// `ipMasq`: whether traffic that leaves the mesh gets the host's address as its source.
    pub ip_masq: bool,
    /// `ipMasqExempt`: addresses of Pods that `ipMasq` does not apply to.
    pub ip_masq_exempt: Vec<IpNet>,
    /// `hairpinMode`: whether the bridge may send a Pod's frames back to it. A Pod needs this to
    /// reach itself through a Service.
    pub hairpin: bool,
    /// `retrySeconds`: the time to wait for a daemon that does not answer.
    pub retry: Duration,
    /// `dns`, copied to the result.
    pub dns: Option<Value>,
    /// `runtimeConfig.ips`, or else `args.cni.ips`: the requested addresses. If both are empty, the
    /// caller of [`Config::parse`] uses `IP` in `CNI_ARGS`.
    pub ips: Vec<IpNet>,
    /// `subnet`: the parts of the mesh's ranges that this network takes its addresses from.
    pub subnets: Vec<IpNet>,
    /// `allowedAddresses`: the prefixes outside the mesh that the Pod may use besides its addresses.
    pub allowed_addresses: Vec<IpNet>,
    /// `args.cni.labels`: the Pod's labels.
    pub labels: BTreeMap<String, String>,
    /// `runtimeConfig.portMappings`: the ports of the host that lead to the Pod.
    pub published: Vec<PublishedPort>,
    /// `prevResult`: the result of the previous plugins, or of the ADD that CHECK compares with.
    /// Read by [`Config::previous`].
    pub prev_result: Option<Value>,
    /// `cni.dev/valid-attachments`: the attachments that GC must keep, as (container, interface).
    pub valid_attachments: Option<BTreeSet<(String, String)>>,
}

/// The configuration as it is written.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    name: String,
    socket: Option<PathBuf>,
    mtu: Option<u32>,
    routes: Vec<RouteEntry>,
    default_route: Option<bool>,
    ip_masq: bool,
    ip_masq_exempt: Vec<IpNet>,
    hairpin_mode: bool,
    retry_seconds: Option<u32>,
    dns: Option<Value>,
    subnet: Value,
    allowed_addresses: Vec<String>,
    ipam: Option<Map<String, Value>>,
    runtime_config: RuntimeConfig,
    args: Args,
    prev_result: Option<Value>,
    #[serde(rename = "cni.dev/valid-attachments", deserialize_with = "go_slice")]
    valid_attachments: Option<Vec<ValidAttachment>>,
    /// The name of the same key in drafts of the specification; libcni writes both.
    #[serde(rename = "cni.dev/attachments", deserialize_with = "go_slice")]
    attachments: Option<Vec<ValidAttachment>>,
}

/// Reads a list that is present. Go writes an empty one as `null`.
fn go_slice<'de, D: serde::Deserializer<'de>>(
    list: D,
) -> Result<Option<Vec<ValidAttachment>>, D::Error> {
    Ok(Some(Option::deserialize(list)?.unwrap_or_default()))
}

#[derive(Debug, Deserialize)]
struct ValidAttachment {
    #[serde(rename = "containerID")]
    container: String,
    ifname: String,
}

#[derive(Debug, Default, Deserialize)]
struct RuntimeConfig {
    #[serde(default)]
    ips: Vec<String>,
    mac: Option<String>,
    #[serde(rename = "portMappings")]
    port_mappings: Option<Vec<PortMapping>>,
}

/// An entry of `portMappings`. Runtimes that are written in Go may begin the keys with capitals.
#[derive(Debug, Deserialize)]
struct PortMapping {
    #[serde(rename = "hostPort", alias = "HostPort")]
    host_port: u16,
    #[serde(rename = "containerPort", alias = "ContainerPort")]
    port: u16,
    #[serde(default, alias = "Protocol")]
    protocol: String,
    #[serde(default, rename = "hostIP", alias = "HostIP")]
    host_ip: String,
}

impl PortMapping {
    fn parse(self) -> Result<PublishedPort, CniError> {
        let invalid = |why: String| Code::CONFIG.with(format!("invalid portMappings: {why}"));
        let host_ip =
            Some(&self.host_ip).filter(|it| !it.is_empty()).map(|it| it.parse()).transpose();
        Ok(PublishedPort {
            host_ip: host_ip
                .map_err(|_| invalid(format!("{:?} is no IP address", self.host_ip)))?,
            host_port: self.host_port,
            port: self.port,
            protocol: if self.protocol.is_empty() { "tcp" } else { &self.protocol }
                .parse()
                .map_err(invalid)?,
        })
    }
}

#[derive(Debug, Default, Deserialize)]
struct Args {
    #[serde(default)]
    cni: CniArgs,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CniArgs {
    ips: Vec<String>,
    labels: Vec<Label>,
}

#[derive(Debug, Deserialize)]
struct Label {
    key: String,
    value: String,
}

impl Config {
    /// Parses a configuration. For DEL it reads only the keys that DEL needs, because DEL must not
    /// fail for the reason that made ADD fail.
    ///
    /// # Errors
    /// [`Code::DECODE`] if the input is not JSON, [`Code::VERSION`] if the version is not
    /// supported, [`Code::CONFIG`] for invalid values, [`Code::FIELD`] if another plugin is to
    /// assign addresses.
    pub fn parse(input: &[u8], command: Command) -> Result<Self, CniError> {
        Self::from_document(decode(input)?, command)
    }

    /// Parses the configuration of a plugin that uses `weft-ipam`. The keys for `weft-ipam` are in
    /// the `ipam` section, and the rest belongs to the other plugin. Without `ipam.defaultRoute`
    /// there is no default route through the host, since the network is not Weft's.
    ///
    /// # Errors
    /// The same as [`Config::parse`].
    pub fn parse_ipam(input: &[u8], command: Command) -> Result<Self, CniError> {
        const SHARED: [&str; 7] = [
            "cniVersion",
            "name",
            "args",
            "runtimeConfig",
            "prevResult",
            "cni.dev/valid-attachments",
            "cni.dev/attachments",
        ];
        let mut outer = decode(input)?;
        let Some(Value::Object(mut document)) = outer.get_mut("ipam").map(Value::take) else {
            return Err(Code::CONFIG.with("the configuration has no ipam section"));
        };
        document.remove("type");
        document.entry("defaultRoute").or_insert(Value::Bool(false));
        for key in SHARED {
            document.remove(key);
            if let Some(value) = outer.get_mut(key) {
                document.insert(key.to_owned(), value.take());
            }
        }
        // The other plugin decides about the interface's MAC address, and about ports.
        if let Some(config) = document.get_mut("runtimeConfig").and_then(Value::as_object_mut) {
            config.remove("mac");
            config.remove("portMappings");
        }
        Self::from_document(Value::Object(document), command)
    }

    fn from_document(mut document: Value, command: Command) -> Result<Self, CniError> {
        const FOR_DEL: [&str; 4] = ["cniVersion", "name", "socket", "retrySeconds"];
        let keys = document.as_object_mut().map(check_keys);
        if let (Command::Del, Some(keys)) = (command, document.as_object_mut()) {
            keys.retain(|key, _| FOR_DEL.contains(&key.as_str()));
        }
        let requested = document.get("cniVersion").and_then(Value::as_str).unwrap_or_default();
        let version = Version::parse(requested)?;
        // The other commands must go on serving the Pods that exist.
        if let (Command::Add, Some(Err(why))) = (command, keys) {
            return Err(Code::FIELD.with(why));
        }
        let raw: Raw = serde_path_to_error::deserialize(document).map_err(|error| {
            Code::CONFIG.with(format!("invalid network configuration: {error}"))
        })?;
        if !is_identifier(&raw.name) {
            return Err(Code::CONFIG.with(format!("invalid network name \"{}\"", raw.name)));
        }
        reject_ipam_plugin(raw.ipam.as_ref())?;
        // Other nodes rely on the MAC address that follows from the IP address.
        if let Some(mac) = raw.runtime_config.mac.filter(|mac| !mac.is_empty()) {
            let why = "a Pod's MAC address follows from its IP address";
            let text = format!("unsupported field runtimeConfig.mac \"{mac}\": {why}");
            return Err(Code::FIELD.with(text));
        }
        let requested = if raw.runtime_config.ips.is_empty() {
            raw.args.cni.ips
        } else {
            raw.runtime_config.ips
        };
        let mappings = raw.runtime_config.port_mappings.into_iter().flatten();
        Ok(Self {
            version,
            name: raw.name,
            socket: raw.socket,
            mtu: raw.mtu,
            routes: raw.routes,
            default_route: raw.default_route.unwrap_or(true),
            ip_masq: raw.ip_masq,
            ip_masq_exempt: raw.ip_masq_exempt,
            hairpin: raw.hairpin_mode,
            retry: raw
                .retry_seconds
                .map_or(RESTART_TIMEOUT, |seconds| Duration::from_secs(seconds.into())),
            dns: raw.dns.filter(|dns| !dns.is_null()),
            ips: requested.iter().map(|ip| parse_ip(ip)).collect::<Result<_, _>>()?,
            subnets: parse_subnets(&raw.subnet)?,
            allowed_addresses: parse_allowed_addresses(&raw.allowed_addresses)?,
            labels: parse_labels(raw.args.cni.labels, command)?,
            published: mappings.map(PortMapping::parse).collect::<Result<_, _>>()?,
            prev_result: raw.prev_result,
            valid_attachments: raw
                .valid_attachments
                .or(raw.attachments)
                .map(|all| all.into_iter().map(|valid| (valid.container, valid.ifname)).collect()),
        })
    }

    /// Returns the previous result, if there is one.
    ///
    /// # Errors
    /// [`Code::CONFIG`] if it is not a valid result.
    pub fn previous(&self) -> Result<Option<CniResult>, CniError> {
        let previous = self.prev_result.clone().map(serde_path_to_error::deserialize).transpose();
        previous.map_err(|error| Code::CONFIG.with(format!("invalid prevResult: {error}")))
    }

    /// Returns the previous result, which CHECK requires.
    ///
    /// # Errors
    /// [`Code::CONFIG`] if it is missing or not a valid result.
    pub fn previous_of_check(&self) -> Result<CniResult, CniError> {
        self.previous()?
            .ok_or_else(|| Code::CONFIG.with("prevResult is missing: CHECK compares with it"))
    }
}

/// Decodes the input as a JSON object.
///
/// # Errors
/// [`Code::DECODE`] if it is not one.
pub(super) fn decode(input: &[u8]) -> Result<Value, CniError> {
    let document = weft_input::strict_json(input).map_err(|error| {
        Code::DECODE.with(format!("the network configuration is not JSON: {error}"))
    })?;
    if !document.is_object() {
        return Err(Code::DECODE.with("the network configuration is not a JSON object"));
    }
    Ok(document)
}

/// Rejects an `ipam` section that names a plugin. Addresses come only from the mesh, so that plugin
/// would never be asked.
fn reject_ipam_plugin(ipam: Option<&Map<String, Value>>) -> Result<(), CniError> {
    match ipam.and_then(|ipam| ipam.get("type")).and_then(Value::as_str) {
        None | Some("") => Ok(()),
        Some(name) => Err(Code::FIELD.with(format!(
            "unsupported field ipam.type \"{name}\": weft-net assigns addresses of the mesh, \
             remove the ipam section"
        ))),
    }
}

/// Collects the labels. The daemon checks their syntax.
fn parse_labels(
    labels: Vec<Label>,
    command: Command,
) -> Result<BTreeMap<String, String>, CniError> {
    let mut all = BTreeMap::new();
    for Label { key, value } in labels {
        if all.insert(key.clone(), value.clone()).is_some_and(|earlier| earlier != value)
            && command == Command::Add
        {
            return Err(Code::CONFIG.with(format!(
                "the label {key:?} is given twice: a Pod has one value for each key"
            )));
        }
    }
    Ok(all)
}

fn parse_allowed_addresses(texts: &[String]) -> Result<Vec<IpNet>, CniError> {
    let invalid =
        |text, why| Code::CONFIG.with(format!("invalid allowedAddresses {text:?}: {why}"));
    texts.iter().map(|text| parse_prefix(text).map_err(|why| invalid(text, why))).collect()
}

/// Parses one subnet, or a list with one subnet of each range.
fn parse_subnets(value: &Value) -> Result<Vec<IpNet>, CniError> {
    let all = match value {
        Value::Null => &[][..],
        Value::Array(all) => all,
        one => std::slice::from_ref(one),
    };
    let parse = |one: &Value| one.as_str().and_then(|text| text.parse().ok());
    let invalid = |one| Code::CONFIG.with(format!("invalid subnet {one}: not in CIDR notation"));
    all.iter().map(|one| parse(one).ok_or_else(|| invalid(one))).collect()
}

#[cfg(test)]
mod tests;
