//! The override file for a project, and the notes about what it cannot carry over.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use itertools::Itertools;
use serde_json::json;
use weft_api::container::ISOLATE;
use weft_input::{for_shell, for_terminal};

use super::project::{Network, Project, Service};
use super::traefik::{self, ImagePorts};

/// The value that removes a key of the project's own files.
const RESET: &str = "!reset null";

/// An override file.
#[derive(Debug, Default)]
pub(super) struct Override {
    /// The values in YAML, by the path of their keys.
    values: BTreeMap<Vec<String>, String>,
    pub(super) notes: Vec<String>,
}

/// Returns whether the override of a project depends on the mesh's address ranges.
pub(super) fn needs_ranges(project: &Project) -> bool {
    let endpoints = project.services.values().flat_map(|it| it.networks.values().flatten());
    project.networks.values().any(|it| it.enable_ipv6 || !it.ipam.config.is_empty())
        || endpoints.flat_map(|it| it.addresses()).next().is_some()
}

impl Override {
    pub(super) fn new(project: &Project, ranges: &[IpNet], image_ports: ImagePorts<'_>) -> Self {
        let mut changes = Self::default();
        let mut moved = BTreeSet::new();
        for (key, network) in &project.networks {
            moved.extend(changes.move_network(key, network, ranges).then_some(key));
        }
        let mut lost = BTreeMap::new();
        for (name, service) in &project.services {
            if service.networks.keys().any(|it| moved.contains(it)) {
                lost.extend(
                    changes
                        .free_addresses(name, service, &moved, ranges)
                        .into_iter()
                        .map(|it| (it, name)),
                );
                changes.keep_links(project, service);
                changes.keep_ports(project, (name, service), image_ports);
            }
        }
        for (name, service) in &project.services {
            changes.forget_addresses(name, service, &lost);
        }
        changes
    }

    pub(super) fn set(&mut self, path: &[&str], value: impl ToString) {
        self.values.insert(path.iter().map(|it| (*it).to_owned()).collect(), value.to_string());
    }

    /// Gives a network the drivers of Weft. Returns false if its containers stay on their hosts.
    fn move_network(&mut self, key: &str, network: &Network, ranges: &[IpNet]) -> bool {
        if network.is_external() {
            let is_builtin = ["bridge", "host", "none"].contains(&network.name.as_str());
            self.notes.extend((!is_builtin).then(|| {
                format!(
                    "the network {key} is external: on each host, create or replace it with `docker network create -d weft --ipam-driver weft -o {ISOLATE}=true {}`",
                    for_shell(&network.name)
                )
            }));
            return !is_builtin;
        }
        if let Some(driver) = network.foreign_driver() {
            self.notes.push(format!(
                "the network {key} keeps the driver {driver}, so Weft does not carry it"
            ));
            return false;
        }
        let dropped = network.driver_opts.keys().filter(|it| *it != ISOLATE).join(", ");
        self.notes.extend(
            (!dropped.is_empty()).then(|| format!("the network {key} loses the options {dropped}")),
        );
        let isolate = network.driver_opts.get(ISOLATE).cloned().unwrap_or(json!("true"));
        self.set(&["networks", key, "driver"], "weft");
        self.set(&["networks", key, "driver_opts"], format!("!override {{{ISOLATE}: {isolate}}}"));
        let mut pools = Vec::new();
        for pool in &network.ipam.config {
            let is_inside = |subnet: IpNet| ranges.iter().any(|range| range.contains(&subnet));
            if !pool.subnet.parse().is_ok_and(is_inside) {
                let (subnet, ranges) = (&pool.subnet, ranges.iter().join(", "));
                self.notes.push(format!("the network {key} loses the subnet {subnet}, which is outside the mesh's range {ranges}"));
                continue;
            }
            if !pool.gateway.is_empty() || !pool.aux_addresses.is_empty() {
                self.notes.push(format!("the network {key} loses its gateway and auxiliary addresses: each host is the gateway of its containers"));
            }
            pools.push(match pool.ip_range.as_str() {
                "" => json!({"subnet": pool.subnet}),
                part => json!({"subnet": pool.subnet, "ip_range": part}),
            });
        }
        let pools =
            if pools.is_empty() { String::new() } else { format!(", config: {}", json!(pools)) };
        self.set(&["networks", key, "ipam"], format!("!override {{driver: weft{pools}}}"));
        if network.enable_ipv6 && !ranges.iter().any(|range| range.addr().is_ipv6()) {
            self.set(&["networks", key, "enable_ipv6"], false);
            self.notes
                .push(format!("the network {key} loses IPv6, because the mesh has no IPv6 range"));
        }
        true
    }

    /// Removes the fixed addresses that the mesh cannot give to a service, and returns the IP addresses among them.
    fn free_addresses(
        &mut self,
        name: &str,
        service: &Service,
        moved: &BTreeSet<&String>,
        ranges: &[IpNet],
    ) -> Vec<IpAddr> {
        let (mut lost, mut has_mac) = (Vec::new(), !service.mac_address.is_empty());
        if has_mac {
            self.set(&["services", name, "mac_address"], RESET);
        }
        for (network, endpoint) in service.networks.iter().filter(|(it, _)| moved.contains(it)) {
            let Some(endpoint) = endpoint else { continue };
            let mut reset = |key| self.set(&["services", name, "networks", network, key], RESET);
            for (key, address) in endpoint
                .addresses()
                .filter(|(_, it)| !ranges.iter().any(|range| range.contains(it)))
            {
                reset(key);
                lost.push(address);
            }
            if !endpoint.link_local_ips.is_empty() {
                reset("link_local_ips");
                lost.extend(endpoint.link_local_ips.iter().flat_map(|it| it.parse::<IpAddr>()));
            }
            if !endpoint.mac_address.is_empty() {
                reset("mac_address");
                has_mac = true;
            }
        }
        if !lost.is_empty() {
            let lost = lost.iter().join(", ");
            self.notes.push(format!("{name} loses the fixed address {lost}, which is outside the mesh: use its name instead"));
        }
        self.notes.extend(
            has_mac.then(|| {
                format!("{name} loses its MAC address, which follows from the IP address")
            }),
        );
        lost
    }

    /// Removes the name servers that have lost their addresses, and notes other mentions of these.
    fn forget_addresses(
        &mut self,
        name: &str,
        service: &Service,
        lost: &BTreeMap<IpAddr, &String>,
    ) {
        let owner = |text: &str| lost.get(&text.parse().ok()?);
        let (gone, kept): (Vec<_>, Vec<_>) = service.dns.iter().partition(|it| owner(it).is_some());
        if !gone.is_empty() {
            self.set(&["services", name, "dns"], format!("!override {}", json!(kept)));
            let gone = gone.iter().filter_map(|it| owner(it)).unique().join(", ");
            self.notes.push(format!(
                "{name} no longer asks {gone} for names, because `dns` needs a fixed address"
            ));
        }
        for (key, value) in &service.rest {
            let text = value.to_string();
            let ipv4 = text.split(|c: char| !c.is_ascii_digit() && c != '.');
            let ipv6 = text.split(|c: char| !c.is_ascii_hexdigit() && c != ':');
            for (address, owner) in
                ipv4.chain(ipv6).unique().filter_map(|it| Some((it, owner(it)?)))
            {
                self.notes
                    .push(format!("{name} still has {address} in `{key}`: write {owner} there"));
            }
        }
    }

    /// Turns the aliases of a service's links into aliases of their targets. Compose links only containers of one host.
    fn keep_links(&mut self, project: &Project, service: &Service) {
        let links =
            project.services.values().flat_map(|it| &it.links).filter_map(|it| it.split_once(':'));
        for (name, _) in service
            .links
            .iter()
            .filter_map(|it| it.split_once(':'))
            .filter(|(name, alias)| name != alias)
        {
            let added = links
                .clone()
                .filter(|(of, alias)| *of == name && *alias != name)
                .map(|(_, alias)| alias);
            for (network, endpoint) in
                project.services.get(name).into_iter().flat_map(|it| &it.networks)
            {
                let own = endpoint.iter().flat_map(|it| &it.aliases).map(String::as_str);
                let aliases: Vec<_> = own.chain(added.clone()).unique().collect();
                if service.networks.contains_key(network) {
                    self.set(
                        &["services", name, "networks", network, "aliases"],
                        format!("!override {}", json!(aliases)),
                    );
                }
            }
        }
    }

    fn keep_ports(
        &mut self,
        project: &Project,
        (name, service): (&str, &Service),
        image_ports: ImagePorts<'_>,
    ) {
        for (label, port) in traefik::missing_labels(project, (name, service), image_ports) {
            match port {
                Some(port) => self.set(&["services", name, "labels", &label], json!(port.to_string())),
                None => self.notes.push(format!(
                    "Traefik will not find the port of {name}: pull or build its image and run this again, or add the label {label}"
                )),
            }
        }
        if service.ports.iter().any(|it| it.published.is_null() || it.published == "") {
            self.notes.push(format!("`weft ps` shows the ports that {name} gets on the host; `docker compose port` cannot"));
        }
    }
}

impl fmt::Display for Override {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.notes.iter().try_for_each(|note| writeln!(f, "# Note: {}", for_terminal(note)))?;
        let mut before: &[String] = &[];
        for (path, value) in &self.values {
            let common = path.iter().zip(before).take_while(|(key, other)| key == other).count();
            for (depth, key) in path.iter().enumerate().skip(common) {
                let is_plain = key.starts_with(|c: char| c.is_ascii_lowercase())
                    && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
                    && !["true", "false", "null"].contains(&key.as_str());
                let key = if is_plain { key.clone() } else { json!(key).to_string() };
                let value =
                    if depth + 1 == path.len() { format!(" {value}") } else { String::new() };
                writeln!(f, "{}{key}:{value}", "  ".repeat(depth))?;
            }
            before = path;
        }
        Ok(())
    }
}
