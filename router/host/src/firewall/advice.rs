//! Turns the place at which a packet was dropped into a fix, in the syntax of the software that owns the rules.

use std::fmt;

use ipnet::IpNet;
use weft_api::diagnosis::Fix;
use weft_api::trace::{LegEnd, Rule, Tuple};
use weft_layout::rules::FamilyWords;

use super::{Chain, Place, legacy_program};
use crate::netfilter::netlink::{DUMP, Netfilter, Request, text};
use crate::netfilter::objects::{CHAIN_NAME, GET_CHAIN};
use crate::trace::Sighting;

/// The place at which other software has ended a test packet.
#[derive(Debug)]
pub(super) struct Culprit {
    /// The rule, if nftables has dropped the packet.
    pub(super) rule: Option<Rule>,
    /// The software that has to let the packet pass, if that is known.
    pub(super) owner: Option<Owner>,
    place: String,
}

/// The software that owns a base chain.
#[derive(Debug)]
pub(super) enum Owner {
    Firewalld,
    Ufw,
    /// The beginning of the command that inserts a rule into the chain.
    Iptables(String),
    /// The same for `nft`.
    Nft(String),
}

impl Culprit {
    /// Returns the culprit, unless the packet has passed, or a rule of Weft has ended it.
    pub(super) fn of(Sighting { leg, base_chain, .. }: Sighting) -> Option<Self> {
        match leg.end {
            LegEnd::Dropped { rule } if !rule.is_own() => {
                let owner = Some(Owner::of(&rule.family, &rule.table, &base_chain));
                Some(Self { place: rule.to_string(), rule: Some(rule), owner })
            }
            LegEnd::Lost { place, .. } => Some(Self { rule: None, owner: None, place }),
            _ => None,
        }
    }

    /// Returns the owner. For a packet that nftables has not dropped, that is a chain of `iptables-legacy`, if in use.
    pub(super) fn owner_or_legacy(self, chain: &str, is_ipv6: bool) -> Option<Owner> {
        self.owner
            .or_else(|| Some(Owner::Iptables(format!("{} -I {chain}", legacy_program(is_ipv6)?))))
    }
}

impl fmt::Display for Culprit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)
    }
}

impl Chain {
    /// Returns the commands that forward all packets from Pods.
    pub(super) fn advice(&self, bridge: &str) -> Fix {
        let owner = match &self.place {
            Place::Nft { family, table, chain } => Owner::of(family, table, chain),
            _ if self.rules.iter().any(|rule| rule.chain.starts_with("ufw")) => Owner::Ufw,
            Place::Legacy { program } => Owner::Iptables(format!("{program} -I FORWARD")),
        };
        match owner {
            Owner::Firewalld => trust(bridge),
            Owner::Ufw => Fix::run([&format!("ufw route allow in on {bridge}")]),
            Owner::Iptables(insert) => Fix::run([
                &format!("{insert} -i {bridge} -j ACCEPT"),
                &format!(
                    "{insert} -o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
                ),
            ]),
            Owner::Nft(insert) => Fix::run([
                &format!("{insert} iifname {bridge} accept"),
                &format!("{insert} oifname {bridge} ct state established,related accept"),
            ]),
        }
    }
}

impl Owner {
    fn of(family: &str, table: &str, chain: &str) -> Self {
        let is_iptables = ["ip", "ip6"].contains(&family) && chain == chain.to_uppercase();
        match table {
            "firewalld" => Self::Firewalld,
            "filter" if is_iptables && has_ufw() => Self::Ufw,
            "filter" if is_iptables => Self::Iptables(format!("{family}tables -I {chain}")),
            "raw" | "mangle" if is_iptables => {
                Self::Iptables(format!("{family}tables -t {table} -I {chain}"))
            }
            _ => Self::Nft(format!("nft insert rule {family} {table} {chain}")),
        }
    }

    /// Returns the commands that accept packets between Pods.
    pub(super) fn allow_pods(&self, bridge: &str, range: IpNet) -> Fix {
        let ip = FamilyWords::of(range.addr()).ip;
        match self {
            Self::Firewalld => trust(bridge),
            Self::Ufw => {
                Fix::run([&format!("ufw route prepend allow in on {bridge} out on {bridge}")])
            }
            Self::Iptables(insert) => {
                Fix::run([&format!("{insert} -s {range} -d {range} -j ACCEPT")])
            }
            Self::Nft(insert) => {
                Fix::run([&format!("{insert} {ip} saddr {range} {ip} daddr {range} accept")])
            }
        }
    }

    /// Returns the commands that accept DNS queries of Pods.
    pub(super) fn allow_dns(&self, bridge: &str) -> Fix {
        match self {
            Self::Firewalld => trust(bridge),
            Self::Ufw => Fix::run([&format!("ufw allow in on {bridge} to any port 53")]),
            Self::Iptables(insert) => {
                let rule = |kind| format!("{insert} -i {bridge} -p {kind} --dport 53 -j ACCEPT");
                Fix::run([&rule("udp"), &rule("tcp")])
            }
            Self::Nft(insert) => {
                Fix::run([&format!("{insert} iifname {bridge} th dport 53 accept")])
            }
        }
    }

    /// Returns the commands that accept or drop the connections from another Node to a port, if they take the mesh.
    pub(super) fn decide_for_node(&self, bridge: &str, tuple: Tuple, accepts: bool) -> Fix {
        let (from, port, protocol) = (tuple.source.ip(), tuple.destination.port(), tuple.protocol);
        let FamilyWords { ip, nfproto, .. } = FamilyWords::of(from);
        let [verdict, of_ufw] = if accepts { ["accept", "allow"] } else { ["drop", "deny"] };
        let command = match self {
            Self::Firewalld => {
                let zone = format!(
                    "$(firewall-cmd --get-zone-of-interface={bridge} 2>/dev/null || firewall-cmd --get-default-zone)"
                );
                let rule = format!(
                    "rule family={nfproto} source address={from} port port={port} protocol={protocol} {verdict}"
                );
                return Fix::run([
                    &format!("firewall-cmd --permanent --zone={zone} --add-rich-rule='{rule}'"),
                    RELOAD,
                ]);
            }
            Self::Ufw => format!(
                "ufw prepend {of_ufw} in on {bridge} proto {protocol} from {from} to any port {port}"
            ),
            Self::Iptables(insert) => format!(
                "{insert} -i {bridge} -s {from} -p {protocol} --dport {port} -j {}",
                verdict.to_uppercase()
            ),
            Self::Nft(insert) => format!(
                "{insert} iifname {bridge} {ip} saddr {from} {protocol} dport {port} {verdict}"
            ),
        };
        Fix::run([&command])
    }

    /// Returns the commands that accept packets to a UDP port.
    pub(super) fn allow_port(&self, port: u16, is_outgoing: bool) -> Fix {
        match self {
            Self::Firewalld => {
                Fix::run([&format!("firewall-cmd --permanent --add-port={port}/udp"), RELOAD])
            }
            Self::Ufw if is_outgoing => Fix::run([&format!("ufw allow out {port}/udp")]),
            Self::Ufw => Fix::run([&format!("ufw allow {port}/udp")]),
            Self::Iptables(insert) => {
                Fix::run([&format!("{insert} -p udp --dport {port} -j ACCEPT")])
            }
            Self::Nft(insert) => Fix::run([&format!("{insert} udp dport {port} accept")]),
        }
    }
}

const RELOAD: &str = "firewall-cmd --reload";

fn trust(bridge: &str) -> Fix {
    Fix::run([&format!("firewall-cmd --permanent --zone=trusted --add-interface={bridge}"), RELOAD])
}

fn has_ufw() -> bool {
    let mut found = false;
    let listed = Netfilter::default().ask(&Request::tables(GET_CHAIN, DUMP, 0), |chain| {
        found |= text(chain, CHAIN_NAME).starts_with("ufw");
    });
    listed.is_ok() && found
}
