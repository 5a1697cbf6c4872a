//! Tests with real packets whether the host's firewall lets other nodes dial this one, and this one dial them. No packet
//! leaves the host.

use std::net::IpAddr;

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use weft_api::diagnosis::Diagnosis;
use weft_api::publish::PortProtocol;
use weft_api::trace::{Rule, Tuple};

use super::advice::Culprit;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::nft;
use crate::tables::OUTSIDE;
use crate::trace::{Entry, Watch, is_plain, own_address};

/// The beginnings of the names of interfaces that lead to no peer, but to the host, containers and virtual machines.
const LOCAL_INTERFACES: [&str; 6] = ["lo", "br-", "cni", "docker", "podman", "virbr"];

/// The maximum number of peers that are tried of each kind.
const MAX_PEERS: usize = 16;

/// A chain that drops the packets of new peers.
#[derive(Debug)]
pub struct ClosedChain {
    /// Whether it drops incoming packets of IPv4. Many meshes do not use IPv6, and a node that others dial need not dial them.
    pub is_fatal: bool,
    /// A warning with the command that helps.
    pub warning: Diagnosis,
}

/// The first packets of flows between two nodes.
#[derive(Clone, Copy)]
struct Dial<'a> {
    bridge: &'a str,
    port: u16,
    is_ipv6: bool,
    is_outgoing: bool,
}

/// Returns the chains that drop new flows to this UDP port, of this host or of its peers.
pub fn closed_chains(bridge: &str, port: u16) -> Vec<ClosedChain> {
    if !super::exists(&mut Netfilter::default()) {
        return Vec::new();
    }
    let kinds = [(false, false), (false, true), (true, false), (true, true)].into_iter();
    let mut closed: Vec<_> = kinds
        .filter_map(|(is_outgoing, is_ipv6)| Dial { bridge, port, is_ipv6, is_outgoing }.closed())
        .collect();
    closed.dedup_by(|a, b| a.warning.fixes == b.warning.fixes);
    closed
}

impl Dial<'_> {
    /// Returns the chain that drops the packets, unless those of any peer pass.
    fn closed(self) -> Option<ClosedChain> {
        let Self { port, is_ipv6, is_outgoing, .. } = self;
        let culprit = self.try_all(neighbours())?.into_iter().next()?;
        // The firewall may admit only the machines that it lists.
        self.try_all(culprit.rule.iter().flat_map(named_addresses))?;
        let (chain, effect) = match is_outgoing {
            true => ("OUTPUT", "this node cannot dial others"),
            false => ("INPUT", "other nodes cannot dial this one"),
        };
        let over = if is_ipv6 { " over IPv6" } else { "" };
        let cause = format!(
            "the host's firewall drops packets to UDP port {port} ({culprit}), so {effect}{over}"
        );
        let is_fatal = !is_ipv6 && !is_outgoing && culprit.rule.is_some();
        let fix = culprit.owner_or_legacy(chain, is_ipv6)?.allow_port(port, is_outgoing);
        Some(ClosedChain { is_fatal, warning: Diagnosis::new(cause).fix(fix) })
    }

    /// Returns the culprit for each peer, or `None` if a packet passes or cannot be followed.
    fn try_all(self, peers: impl Iterator<Item = IpAddr>) -> Option<Vec<Culprit>> {
        let mut packets = peers.filter_map(|peer| self.packet(peer));
        let follow = |(tuple, entry)| Culprit::of(Watch::once(self.bridge, tuple, &entry).ok()??);
        let culprits = packets.by_ref().take(MAX_PEERS).map(follow).collect::<Option<_>>();
        culprits.filter(|_| packets.next().is_none())
    }

    /// Returns the packet from or to a peer, if a node could have that address.
    fn packet(self, peer: IpAddr) -> Option<(Tuple, Entry)> {
        let is_local = |name: &str| {
            name == self.bridge || LOCAL_INTERFACES.iter().any(|local| name.starts_with(local))
        };
        let entry = Entry::from_outside(peer)
            .filter(|_| peer.is_ipv6() == self.is_ipv6 && !peer.is_multicast())
            .filter(|entry| matches!(entry, Entry::Interface { name, .. } if !is_local(name)))?;
        let source = (peer, self.port).into();
        let destination = (own_address(source).ok()?, self.port).into();
        let tuple = Tuple { protocol: PortProtocol::Udp, source, destination };
        Some(if self.is_outgoing { (tuple.reversed(), Entry::Host) } else { (tuple, entry) })
    }
}

/// Returns an address in each subnet of the host, and one of each family behind its default routes.
fn neighbours() -> impl Iterator<Item = IpAddr> {
    let ip = |address: SockaddrStorage| {
        let four = address.as_sockaddr_in().map(|four| IpAddr::V4(four.ip()));
        four.or(address.as_sockaddr_in6().map(|six| six.ip().into()))
    };
    let near = getifaddrs().into_iter().flatten().filter_map(move |entry| {
        let own = ip(entry.address?)?;
        IpNet::with_netmask(own, ip(entry.netmask?)?).ok()?.hosts().rfind(|other| *other != own)
    });
    near.chain(OUTSIDE.map(|outside| outside.ip()))
}

/// Returns an address for each address, prefix and range that occurs in the table of a rule.
fn named_addresses(Rule { family, table, .. }: &Rule) -> std::collections::BTreeSet<IpAddr> {
    let listing =
        is_plain(table).then(|| nft(&["list", "table", family, table], "").ok()).flatten();
    let listing = String::from_utf8(listing.unwrap_or_default()).unwrap_or_default();
    let words = listing.split(|letter: char| letter.is_whitespace() || ",-".contains(letter));
    words
        .filter_map(|word| {
            word.parse().ok().or_else(|| word.parse::<IpNet>().ok()?.hosts().next_back())
        })
        .collect()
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
                let network = "ip link add eth0 up type veth peer eth1; ip link set eth1 up
                    ip addr add 192.0.2.1/24 dev eth0; ip addr add 198.51.100.1/24 dev eth1
                    ip route add default via 192.0.2.9";
                let shell = std::process::Command::new("sh").args(["-ec", network]).status();
                assert!(shell.unwrap().success());
                closed_chains("weft", 6783)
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
            "udp dport 6000-7000 drop; udp dport 6783 accept".to_owned(),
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
