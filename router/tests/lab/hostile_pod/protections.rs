//! Removes protections of the attacker's node. This shows that they stop an attack, and nothing else does.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;

use weft_lab::namespace::{self, inside};

use super::attacks::Protection;
use super::attempt::STATUS;
use crate::probe::open;

/// The table with the checks at the Pods' ports.
const TABLE: &str = "bridge weft_ports";

/// The protections of a node.
pub(super) struct Protections {
    /// The namespace of the node.
    node: String,
    /// The handle of the rule that drops frames at a port, for each reason.
    rules: BTreeMap<String, String>,
    /// The protections that are removed now.
    removed: Vec<Protection>,
    /// A socket in place of the status port while [`Protection::Loopback`] is removed.
    listener: Option<TcpListener>,
}

impl Protections {
    /// Reads the rules in the namespace of a node.
    pub(super) fn new(node: String) -> Self {
        let listed = run(&node, &format!("nft -a list table {TABLE}"), "");
        let mut rules = BTreeMap::new();
        let mut chain = "";
        for line in listed.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix("chain ") {
                chain = name.split(' ').next().unwrap_or_default();
            } else if let Some(reason) = chain.strip_prefix("drop_")
                && line.starts_with("counter ")
                && let Some((_, handle)) = line.split_once("# handle ")
            {
                rules.insert(reason.to_owned(), handle.to_owned());
            }
        }
        Self { node, rules, removed: Vec::new(), listener: None }
    }

    /// Removes these protections, and restores all others. Protections without a switch are ignored.
    #[track_caller]
    pub(super) fn remove(&mut self, protections: &[Protection]) {
        let mut script = String::new();
        for protection in &self.removed {
            self.switch(protection, true, &mut script);
        }
        for protection in protections {
            self.switch(protection, false, &mut script);
        }
        run(&self.node, "nft -f -", &script);
        self.removed = protections.to_vec();
        if !protections.contains(&Protection::Loopback) {
            self.listener = None;
        } else if self.listener.is_none() {
            // It stays open while it is needed. Programs that other tests start at that moment may keep a closed socket
            // for a while.
            let listener = open(&self.node).run(|| TcpListener::bind(STATUS));
            let listener = listener.expect("the namespace can be entered");
            self.listener = Some(listener.expect("the port is free"));
        }
    }

    /// Removes or restores a protection. Changes of rules are added to the script.
    fn switch(&self, protection: &Protection, on: bool, script: &mut String) {
        match protection {
            Protection::Port(reason) => {
                let handle = &self.rules[*reason];
                // The priority may contain the number of a Pod, whose policies would apply to the packet.
                let verdict = if on { "drop" } else { "meta priority set none accept" };
                let rule = format!("{TABLE} drop_{reason} handle {handle} counter {verdict}\n");
                script.push_str(&format!("replace rule {rule}"));
            }
            Protection::Sysctl(name) => {
                self.set(name, u8::from(!on));
                // This chain stands in for the setting on hosts with published ports, and has a test of its own.
                if name.ends_with("route_localnet") {
                    script.push_str("flush chain inet weft_policy loopback\n");
                }
            }
            Protection::Policy
            | Protection::Loopback
            | Protection::Mesh
            | Protection::Routing
            | Protection::Kernel => {}
        }
    }

    /// Runs a command on the node.
    pub(super) fn run(&self, command: &str) -> String {
        run(&self.node, command, "")
    }

    /// Sets a sysctl of the node.
    pub(super) fn set(&self, name: &str, value: u8) {
        let path: PathBuf = ["/proc/sys", &name.replace('.', "/")].iter().collect();
        let written = open(&self.node).run(|| std::fs::write(path, value.to_string()));
        written.expect("the namespace can be entered").expect("root may change it");
    }
}

/// Runs a command in a namespace, and returns its output.
#[track_caller]
pub(super) fn run(namespace: &str, command: &str, input: &str) -> String {
    let mut words = command.split(' ');
    let mut program = inside(namespace, words.next().unwrap_or_default());
    namespace::run(program.args(words), input).unwrap_or_else(|error| panic!("{error:#}"))
}
