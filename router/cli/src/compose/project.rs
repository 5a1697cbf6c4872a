//! The parts of `docker compose config` that concern networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::Value;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Project {
    pub(super) name: String,
    pub(super) services: BTreeMap<String, Service>,
    pub(super) networks: BTreeMap<String, Network>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    pub(super) name: String,
    driver: String,
    pub(super) driver_opts: BTreeMap<String, Value>,
    /// A boolean, or in old files an object with the name.
    external: Value,
    pub(super) enable_ipv6: bool,
    pub(super) ipam: Ipam,
}

impl Network {
    pub(super) fn is_external(&self) -> bool {
        self.external == true || self.external.is_object()
    }

    /// Returns its driver if Weft cannot replace that, as one that puts containers into the host's LAN.
    pub(super) fn foreign_driver(&self) -> Option<&str> {
        Some(&*self.driver).filter(|it| !["", "bridge", "overlay", "weft"].contains(it))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Ipam {
    pub(super) config: Vec<Pool>,
}

impl Ipam {
    /// Adds a range of the mesh as a subnet, unless a part of it is one.
    pub(super) fn name_range(&mut self, range: IpNet) {
        if !self
            .config
            .iter()
            .flat_map(|it| it.subnet.parse::<IpNet>())
            .any(|it| range.contains(&it))
        {
            self.config.push(Pool { subnet: range.to_string(), ..Pool::default() });
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Pool {
    pub(super) subnet: String,
    pub(super) ip_range: String,
    pub(super) gateway: String,
    pub(super) aux_addresses: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub(super) image: String,
    pub(super) networks: BTreeMap<String, Option<Endpoint>>,
    pub(super) network_mode: String,
    pub(super) mac_address: String,
    pub(super) dns: Vec<String>,
    pub(super) links: Vec<String>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) ports: Vec<Port>,
    pub(super) expose: Vec<Value>,
    pub(super) depends_on: BTreeMap<String, Value>,
    pub(super) volumes: Vec<Volume>,
    pub(super) volumes_from: Vec<String>,
    /// All other keys, which may mention addresses.
    #[serde(flatten)]
    pub(super) rest: BTreeMap<String, Value>,
}

impl Service {
    pub(super) fn replicas(&self) -> u64 {
        let number = self.rest.get("scale").or_else(|| self.rest.get("deploy")?.get("replicas"));
        number.and_then(Value::as_u64).unwrap_or(1)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Endpoint {
    pub(super) aliases: Vec<String>,
    ipv4_address: String,
    ipv6_address: String,
    pub(super) mac_address: String,
    pub(super) link_local_ips: Vec<String>,
}

impl Endpoint {
    /// Returns its fixed addresses with their keys.
    pub(super) fn addresses(&self) -> impl Iterator<Item = (&'static str, IpAddr)> {
        let both = [("ipv4_address", &self.ipv4_address), ("ipv6_address", &self.ipv6_address)];
        both.into_iter().filter_map(|(key, text)| Some((key, text.parse().ok()?)))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Port {
    pub(super) target: u16,
    pub(super) published: Value,
    pub(super) protocol: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) source: String,
    pub(super) read_only: bool,
}
