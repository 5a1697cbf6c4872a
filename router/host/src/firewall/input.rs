//! Whether the host's firewall lets other nodes dial this one, and this one dial them.
//!
//! Rules can have many conditions. A chain counts as closed only if certainly none of its rules accepts the packets of a
//! new peer. So a rule that is not understood causes no warning.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_api::diagnosis::{Diagnosis, Fix};

use crate::netfilter::transaction::nft;

/// The protocol number of UDP.
const UDP: u64 = 17;

/// Protocols whose header fields and iptables matches cannot belong to a UDP packet.
const OTHER_PROTOCOLS: [&str; 7] = ["tcp", "icmp", "icmp6", "icmpv6", "igmp", "sctp", "dccp"];

/// The beginnings of the names of interfaces that lead to no peer, but to containers and virtual machines.
const LOCAL_INTERFACES: [&str; 6] = ["br-", "cni", "docker", "podman", "virbr", "weft"];

/// A chain that drops the packets of new peers.
#[derive(Debug)]
pub struct ClosedChain {
    /// Whether it drops incoming packets of IPv4. Many meshes do not use IPv6, and a node that others dial need not dial them.
    pub is_fatal: bool,
    /// A warning with the command that helps.
    pub warning: Diagnosis,
}

/// Returns the chains of nftables that drop new flows to this UDP port, of this host or of its peers. Chains of `iptables-legacy` are not
/// considered.
pub fn closed_chains(port: u16) -> Vec<ClosedChain> {
    let listing = nft(&["--json", "--terse", "list", "ruleset"], "").unwrap_or_default();
    let ruleset: Value = serde_json::from_slice(&listing).unwrap_or_default();
    find_closed(&ruleset, port)
}

/// The first packet of a flow between two nodes.
#[derive(Clone, Copy)]
struct Flow {
    port: u16,
    is_outgoing: bool,
}

fn find_closed(ruleset: &Value, port: u16) -> Vec<ClosedChain> {
    let objects = || ruleset["nftables"].as_array().into_iter().flatten();
    let chains = objects().filter_map(|object| object.get("chain"));
    let filters = chains.filter(|chain| {
        let is_own = chain["table"].as_str().is_some_and(|table| table.starts_with("weft_"));
        (chain["hook"] == "input" || chain["hook"] == "output")
            && chain["type"] == "filter"
            && !is_own
    });
    let closed = filters.filter(|chain| {
        let rules = objects().filter_map(|object| object.get("rule"));
        let table = rules
            .filter(|rule| rule["family"] == chain["family"] && rule["table"] == chain["table"])
            .collect::<Vec<_>>();
        let Some(name) = chain["name"].as_str() else { return false };
        let last = table.iter().rfind(|rule| rule["chain"] == name);
        let drops = chain["policy"] == "drop" || last.is_some_and(|rule| drops_all(rule));
        let flow = Flow { port, is_outgoing: chain["hook"] == "output" };
        drops && !may_accept(&table, name, flow, &mut BTreeSet::new())
    });
    closed
        .map(|chain| ClosedChain {
            is_fatal: chain["family"] != "ip6" && chain["hook"] == "input",
            warning: warning(chain, objects(), port),
        })
        .collect()
}

fn warning<'a>(chain: &Value, all: impl Iterator<Item = &'a Value>, port: u16) -> Diagnosis {
    let text = |key: &str| chain[key].as_str().unwrap_or_default();
    let (family, table, name) = (text("family"), text("table"), text("name"));
    let is_ufw = all
        .filter_map(|object| object["chain"]["name"].as_str())
        .any(|name| name.starts_with("ufw"));
    let is_output = chain["hook"] == "output";
    let insert = |program| format!("{program} -I {name} -p udp --dport {port} -j ACCEPT");
    let command = match (family, table) {
        _ if is_ufw && is_output => format!("ufw allow out {port}/udp"),
        (_, "firewalld") => format!("firewall-cmd --permanent --add-port={port}/udp"),
        _ if is_ufw => format!("ufw allow {port}/udp"),
        ("ip", "filter") => insert("iptables"),
        ("ip6", "filter") => insert("ip6tables"),
        _ => format!("nft insert rule {family} {table} {name} udp dport {port} accept"),
    };
    let fix = match table {
        "firewalld" => Fix::run([&command, "firewall-cmd --reload"]),
        _ => Fix::run([&command]),
    };
    let over = if family == "ip6" { " over IPv6" } else { "" };
    let effect =
        if is_output { "this node cannot dial others" } else { "other nodes cannot dial this one" };
    let cause = format!(
        "the host's firewall drops packets to UDP port {port} (table {family} {table}, chain {name}), so {effect}{over}"
    );
    Diagnosis::new(cause).fix(fix)
}

fn expressions(rule: &Value) -> impl Iterator<Item = &Value> {
    rule["expr"].as_array().into_iter().flatten()
}

/// Returns whether a rule drops every packet that gets to it.
fn drops_all(rule: &Value) -> bool {
    // The parts that iptables has added are listed as `xt`, with the name of the extension.
    let is_one_of = |part: &Value, names: [&str; 4]| {
        names.into_iter().any(|name| part.get(name).is_some() || part["xt"]["name"] == name)
    };
    let ends = |part: &Value| is_one_of(part, ["drop", "reject", "DROP", "REJECT"]);
    let is_neutral = |part: &Value| is_one_of(part, ["counter", "log", "LOG", "comment"]);
    expressions(rule).any(ends) && expressions(rule).all(|part| ends(part) || is_neutral(part))
}

/// Returns whether a rule of a chain, or of one that it jumps to, may accept packets of new peers.
fn may_accept(table: &[&Value], chain: &str, flow: Flow, seen: &mut BTreeSet<String>) -> bool {
    if !seen.insert(chain.to_owned()) {
        return false;
    }
    let mut rules = table.iter().filter(|rule| rule["chain"] == chain);
    rules.any(|rule| {
        let mut verdict = |part: &Value| accepts(part, table, flow, seen);
        !excludes(rule, flow) && expressions(rule).any(&mut verdict)
    })
}

/// Returns whether a verdict accepts packets, or a map that may contain such a verdict for them.
fn accepts(part: &Value, table: &[&Value], flow: Flow, seen: &mut BTreeSet<String>) -> bool {
    let target = part.get("jump").or(part.get("goto")).and_then(|jump| jump["target"].as_str());
    if let Some(target) = target {
        return may_accept(table, target, flow, seen);
    }
    let Some(map) = part.get("vmap") else { return part.get("accept").is_some() };
    match map["data"]["set"].as_array() {
        Some(pairs) => pairs.iter().any(|pair| {
            covers(&map["key"], &pair[0], flow.port) != Some(false)
                && accepts(&pair[1], table, flow, seen)
        }),
        None => true,
    }
}

/// Returns whether the conditions of a rule exclude the packets of new peers.
fn excludes(rule: &Value, flow: Flow) -> bool {
    let matches = expressions(rule).filter_map(|part| part.get("match"));
    let verdicts: Vec<_> = matches
        .map(|part| {
            let covered = covers(&part["left"], &part["right"], flow.port);
            if part["op"] == "!=" { covered.map(|covered| !covered) } else { covered }
        })
        .collect();
    let names_port = expressions(rule).filter_map(|part| part.get("match")).any(|part| {
        part["left"]["payload"]["field"] == "dport"
            && covers(&part["left"], &part["right"], flow.port) == Some(true)
    });
    // The options of iptables matches are not listed. Most rules for incoming packets use these for established
    // connections, but those for outgoing ones often accept new flows too.
    let is_other = |part: &Value| {
        let name = part["xt"]["name"].as_str().unwrap_or_default();
        OTHER_PROTOCOLS.contains(&name) || !names_port && !flow.is_outgoing && is_state_match(part)
    };
    verdicts.contains(&Some(false)) || expressions(rule).any(is_other)
}

fn is_state_match(part: &Value) -> bool {
    part["xt"]["name"] == "conntrack" || part["xt"]["name"] == "state"
}

/// Returns whether a packet of a new peer has one of these values. `None` means that it depends on the packet.
fn covers(left: &Value, values: &Value, port: u16) -> Option<bool> {
    let (meta, payload) = (&left["meta"]["key"], &left["payload"]);
    if meta == "l4proto" || payload["field"] == "protocol" || payload["field"] == "nexthdr" {
        return contains(values, "udp", UDP);
    }
    if ["iifname", "iif", "oifname", "oif"].iter().any(|key| meta == key) {
        let is_local = |name: &str| {
            name == "lo" || LOCAL_INTERFACES.iter().any(|local| name.starts_with(local))
        };
        return if values.as_str().is_some_and(is_local) { Some(false) } else { None };
    }
    if left["ct"]["key"] == "status" {
        // That of packets to published ports of containers.
        return Some(false);
    }
    if left["ct"]["key"] == "state" {
        return contains(values, "new", 8);
    }
    match (payload["protocol"].as_str(), payload["field"].as_str()) {
        (Some(protocol), _) if OTHER_PROTOCOLS.contains(&protocol) => Some(false),
        (Some("udp" | "th"), Some("dport")) => contains(values, "", port.into()),
        _ => None,
    }
}

/// Returns whether a list, range or single value contains a value, which has a name or a number.
fn contains(values: &Value, name: &str, number: u64) -> Option<bool> {
    if let Some(list) = values.as_array().or(values["set"].as_array()) {
        let found: Vec<_> = list.iter().map(|value| contains(value, name, number)).collect();
        if found.contains(&Some(true)) {
            return Some(true);
        }
        // An element that cannot be read may contain the value.
        return if found.contains(&None) { None } else { Some(false) };
    }
    match (values, values["range"].as_array().map(Vec::as_slice)) {
        (_, Some([low, high])) => Some((low.as_u64()?..=high.as_u64()?).contains(&number)),
        (Value::Number(value), _) => Some(value.as_u64() == Some(number)),
        (Value::String(value), _) if !value.starts_with('@') => Some(value == name),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use weft_netio::netns::Netns;

    use super::*;
    use crate::netfilter::transaction::run;

    /// Returns the warnings about a firewall whose chain `input` has these rules, in a network namespace of its own.
    fn found(rules: &str) -> Vec<ClosedChain> {
        let script = format!(
            "table inet filter {{
                chain services {{ udp dport 6783 accept; }}
                chain ssh {{ tcp dport 22 accept; }}
                chain input {{ type filter hook input priority 0; {rules}; }}
            }}"
        );
        let scratch = Netns::unshared().unwrap();
        scratch
            .run(|| {
                run(&script).unwrap();
                closed_chains(6783)
            })
            .unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn chain_without_a_rule_for_the_port_is_closed() {
        const USUAL: &str = "iif lo accept; ct state established,related accept; ct state vmap { established : accept, \
                             invalid : drop }; meta l4proto { icmp, icmpv6 } accept; icmp type echo-request accept";
        for rules in [
            format!("policy drop; {USUAL}"),
            format!("{USUAL}; iifname docker0 accept; ct status dnat accept; counter drop"),
            format!("{USUAL}; jump ssh; reject with icmpx admin-prohibited"),
            format!(
                "policy drop; {USUAL}; udp dport {{ 53, 123 }} accept; udp dport 7000-8000 accept"
            ),
        ] {
            let warnings = found(&rules);
            let [warning] = &warnings[..] else { panic!("{rules}: {warnings:?}") };
            let cure = "run `nft insert rule inet filter input udp dport 6783 accept`";
            assert!(warning.warning.to_string().contains(cure) && warning.is_fatal, "{warning:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn chain_that_may_accept_the_packets_causes_no_warning() {
        for rules in [
            "policy accept",
            "policy accept; tcp dport 1 drop",
            "policy drop; udp dport 6783 accept",
            "policy drop; udp dport { 53, 6000-7000 } accept",
            "policy drop; meta l4proto { tcp, udp } th dport 6783 accept",
            "policy drop; tcp dport 22 accept; jump services",
            "policy drop; udp dport vmap { 53 : drop, 6783 : accept }",
            "policy drop; ip saddr 10.0.0.0/8 accept",
            "policy drop; iifname eth1 accept",
            "policy drop; ct state new,established udp dport 6783 accept",
        ] {
            assert_eq!(found(rules).len(), 0, "{rules}");
        }
    }
}
