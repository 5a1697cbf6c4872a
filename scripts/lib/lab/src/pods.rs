//! The Pods of a lab, which CNI plugins connect as a container runtime would.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::Lab;
use crate::namespace::{feed, inside, ip};

/// The directories with the plugins of other projects.
pub(crate) const PLUGINS: [&str; 2] = ["/opt/cni/bin", "/usr/lib/cni"];

/// Prepares a call of a CNI plugin (`program`) with a CNI command (`verb`) for the interface `eth0` of a container.
/// `container` is the name of its network namespace and its ID.
pub fn plugin_call<'a>(program: &'a mut Command, verb: &str, container: &str) -> &'a mut Command {
    program
        .env("CNI_COMMAND", verb)
        .env("CNI_CONTAINERID", container)
        .env("CNI_NETNS", format!("/run/netns/{container}"))
        .env("CNI_IFNAME", "eth0")
}

/// Returns the CNI configuration of Pods and containers without one of their own.
pub(crate) fn default_conflist() -> Value {
    json!({"cniVersion": "1.0.0", "name": "weft", "plugins": [{"type": "weft-net"}]})
}

impl Lab {
    /// Creates a Pod and returns its address. `conflist` is a CNI configuration.
    /// Fails with the error of the plugin, or if the Pod exists. Then nothing is left behind.
    pub fn pod(&self, host: usize, name: &str, conflist: Option<&Path>) -> Result<String> {
        self.check_host(host)?;
        let valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let right = (1..=32).contains(&name.len()) && name.bytes().all(valid);
        ensure!(right, "pod: a name of a-z, 0-9 and '-', not '{name}'");
        let (dir, namespace) = (self.pod_dir(host, name), self.pod_namespace(host, name));
        fs::create_dir(&dir).with_context(|| format!("host {host} already has a Pod '{name}'"))?;
        let list = conflist.map_or_else(|| Ok(default_conflist().to_string()), fs::read_to_string);
        let created = list.map_err(Into::into).and_then(|list| {
            fs::write(dir.join("conflist"), list)?;
            ip(None, &format!("netns add {namespace}"))?;
            ip(Some(&namespace), "link set lo up")?;
            let result = self.call_plugins("ADD", host, name);
            if result.is_err() {
                ip(None, &format!("netns del {namespace}"))?;
            }
            Ok(fs::write(dir.join("result.json"), result?.to_string())?)
        });
        if created.is_err() {
            fs::remove_dir_all(&dir)?;
        }
        created.map(|()| self.pod_address(host, name))
    }

    /// Calls the plugins with DEL and deletes the Pod.
    /// Fails with the error of the plugin. Then the Pod remains.
    pub fn unpod(&self, host: usize, name: &str) -> Result<()> {
        self.call_plugins("DEL", host, name)?;
        ip(None, &format!("netns del {}", self.pod_namespace(host, name)))?;
        Ok(fs::remove_dir_all(self.pod_dir(host, name))?)
    }

    /// Calls the plugins with CHECK.
    /// Fails with the error of the plugin.
    pub fn podcheck(&self, host: usize, name: &str) -> Result<()> {
        self.call_plugins("CHECK", host, name).map(drop)
    }

    /// Returns a command that runs in a Pod.
    /// Fails if there is no such Pod.
    pub fn pod_command(
        &self,
        host: usize,
        name: &str,
        program: &str,
        arguments: &[&str],
    ) -> Result<Command> {
        let namespace = self.pod_namespace(host, name);
        let exists = Path::new("/run/netns").join(&namespace).exists();
        ensure!(exists, "host {host} of lab '{}' has no Pod '{name}'", self.tag);
        let mut command = inside(&namespace, program);
        command.args(arguments);
        Ok(command)
    }

    /// Returns the host, name and address of each Pod.
    pub fn pods(&self) -> Vec<(usize, String, String)> {
        let pods = |host| self.pods_of(host).into_iter().map(move |(name, ip)| (host, name, ip));
        self.hosts().into_iter().flat_map(pods).collect()
    }

    /// Returns the names and addresses of a host's Pods.
    pub(crate) fn pods_of(&self, host: usize) -> Vec<(String, String)> {
        let names = crate::names(&self.host_dir(host).join("pods")).into_iter();
        names.map(|name| (name.clone(), self.pod_address(host, &name))).collect()
    }

    /// Sends a ping from each Pod to each other one, and waits `seconds` for each reply. Returns a line with the number of
    /// pings.
    /// Fails with the pings that got no reply.
    pub fn pingall(&self, seconds: u32) -> Result<String> {
        let pods = self.pods();
        let (mut all, mut lost) = (0, String::new());
        for (host, name, own) in &pods {
            let mut pings = Vec::new();
            for (other, target, address) in pods.iter().filter(|(.., address)| address != own) {
                let wait = format!("-W{seconds}");
                let mut ping = self.pod_command(*host, name, "ping", &["-nqc1", &wait, address])?;
                let child = ping.stdout(Stdio::null()).spawn()?;
                pings.push((child, format!("h{host}/{name} {own} -> h{other}/{target} {address}")));
            }
            all += pings.len();
            for (mut ping, what) in pings {
                if !ping.wait()?.success() {
                    lost += &format!("no answer: {what}\n");
                }
            }
        }
        ensure!(lost.is_empty(), "{lost}{} of {all} pings", all - lost.lines().count());
        Ok(format!("{all} of {all} pings\n"))
    }

    /// Returns the first address of a Pod, or `-` if it has none.
    fn pod_address(&self, host: usize, name: &str) -> String {
        let result = fs::read(self.pod_dir(host, name).join("result.json")).unwrap_or_default();
        let result: Value = serde_json::from_slice(&result).unwrap_or_default();
        let address =
            result["ips"][0]["address"].as_str().and_then(|address| address.split('/').next());
        address.unwrap_or("-").to_owned()
    }

    fn pod_dir(&self, host: usize, name: &str) -> PathBuf {
        self.host_dir(host).join("pods").join(name)
    }

    /// Calls all plugins of a Pod's configuration, in reverse order for DEL. Returns the last result.
    fn call_plugins(&self, verb: &str, host: usize, name: &str) -> Result<Value> {
        let (dir, container) = (self.pod_dir(host, name), self.pod_namespace(host, name));
        let list = fs::read(dir.join("conflist"))
            .with_context(|| format!("host {host} has no Pod '{name}'"))?;
        let list: Value = serde_json::from_slice(&list)?;
        let mut plugins = list["plugins"].as_array().context("a conflist has plugins")?.clone();
        let added = fs::read(dir.join("result.json")).unwrap_or_default();
        let mut result: Value = serde_json::from_slice(&added).unwrap_or_default();
        if verb == "DEL" {
            plugins.reverse();
        }
        for mut config in plugins {
            let kind = config["type"].as_str().context("a plugin has a type")?.to_owned();
            for key in ["name", "cniVersion"] {
                config[key] = list[key].clone();
            }
            if !result.is_null() {
                config["prevResult"] = result.clone();
            }
            let directories = [&self.programs.to_string_lossy(), PLUGINS[0], PLUGINS[1]];
            let mut programs = directories.iter().map(|dir| Path::new(dir).join(&kind));
            let program = programs.find(|program| program.exists());
            let program =
                program.with_context(|| format!("no CNI plugin '{kind}' in {directories:?}"))?;
            let mut call = self.host_command(host, program, &[])?;
            plugin_call(&mut call, verb, &container).env("CNI_PATH", directories.join(":")).env(
                "CNI_ARGS",
                format!(
                    "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={name}",
                    std::env::var("WEFT_LAB_NAMESPACE").as_deref().unwrap_or("default")
                ),
            );
            let output = feed(&mut call, config.to_string().as_bytes())?;
            let printed = String::from_utf8_lossy(&output.stdout);
            if !output.status.success() {
                let errors = String::from_utf8_lossy(&output.stderr);
                bail!("{kind} {verb} of Pod {name} failed: {printed}{errors}");
            }
            // Only ADD prints a result, which the next plugin receives.
            if verb == "ADD" {
                result = serde_json::from_str(&printed)?;
            }
        }
        Ok(result)
    }
}
