//! Explains why packets of Pods were lost, with a fix in the syntax of the software that owns the rules.

use std::io;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, Fix};

use super::traffic::PodTraffic;
use super::{Chain, Firewall, Place, Reading, Rule, Verdict, legacy, nft};
use crate::netfilter::netlink::Netfilter;

/// The software that owns a chain.
enum Owner<'a> {
    Firewalld,
    Ufw,
    Iptables(&'static str),
    /// The family, the table and the chain, as `nft` takes them.
    Nft(&'a str, &'a str, &'a str),
}

impl Firewall {
    /// Explains why a kind of traffic is lost. Returns `None` if the operator's rules drop it on purpose.
    pub(super) fn explain(
        &self,
        netlink: &mut Netfilter,
        traffic: PodTraffic,
        is_ipv6: bool,
    ) -> Option<Diagnosis> {
        let (bridge, readings) = (&self.bridge, [&self.nft, &self.legacy]);
        let is_concerned = |chain: &&Chain| if is_ipv6 { chain.is_ipv6 } else { chain.is_ipv4 };
        let chains = || readings.into_iter().flat_map(|it| &it.chains).filter(is_concerned);
        match traffic {
            PodTraffic::Pods => {
                let failure = readings.into_iter().flat_map(|it| &it.failures).next().cloned();
                let found = || chains().find_map(|chain| chain.against_pods(bridge));
                Some(failure.or_else(found).unwrap_or_else(|| unexplained(chains(), is_ipv6)))
            }
            PodTraffic::Dns => {
                let input = nft::chains(netlink, bridge, nft::INPUT).unwrap_or_default();
                let closed = input.iter().filter(is_concerned).filter(|chain| chain.drops);
                let admits = |rule: &Rule| rule.from_bridge && rule.verdict == Verdict::Accept;
                let found = closed.min_by_key(|chain| chain.rules.iter().any(admits));
                // The chains of iptables-legacy are known only for forwarded packets.
                let owner = found.or(chains().next()).map_or(iptables(is_ipv6), Chain::owner);
                let owner = match owner {
                    Owner::Nft(..) if found.is_none() => iptables(is_ipv6),
                    owner => owner,
                };
                let place = found.map(|chain| format!(" ({})", chain.place)).unwrap_or_default();
                let cause = format!("the host's firewall drops DNS queries of Pods{place}");
                Some(Diagnosis::new(cause).fix(owner.allow_dns(bridge)))
            }
            PodTraffic::Outside | PodTraffic::Forwarded(_) => {
                chains().find_map(|chain| chain.against_outside(bridge))
            }
        }
    }

    /// Returns the warnings that a daemon would probably have, if its Pods may reach other networks. Changes nothing.
    ///
    /// # Errors
    /// The kernel could not list the rules.
    pub(crate) fn examine(
        &self,
        netlink: &mut Netfilter,
        ranges: &[IpNet],
    ) -> io::Result<Vec<Diagnosis>> {
        let bridge = &self.bridge;
        let Reading { chains, failures } = legacy::read(bridge);
        let chains = nft::chains(netlink, bridge, nft::FORWARD)?.into_iter().chain(chains);
        let is_concerned = |chain: &Chain| {
            ranges.iter().any(|it| if it.addr().is_ipv6() { chain.is_ipv6 } else { chain.is_ipv4 })
        };
        // firewalld has rules that drop whatever its zones have not accepted before.
        let warning = |chain: Chain| match chain.owner() {
            Owner::Firewalld => chain.against_outside(bridge),
            _ => chain.against_pods(bridge).or_else(|| chain.against_outside(bridge)),
        };
        Ok(chains.filter(is_concerned).filter_map(warning).chain(failures).collect())
    }
}

/// Returns the warning about packets between Pods that no rule for the bridge explains.
fn unexplained<'a>(chains: impl Iterator<Item = &'a Chain>, is_ipv6: bool) -> Diagnosis {
    let may_drop =
        |chain: &&Chain| chain.drops || chain.rules.iter().any(|it| it.verdict == Verdict::Drop);
    let places: Vec<_> = chains.filter(may_drop).map(|chain| chain.place.to_string()).collect();
    let places =
        if places.is_empty() { String::new() } else { format!(" ({})", places.join("; ")) };
    let family = if is_ipv6 { "IPv6" } else { "IPv4" };
    Diagnosis::new(format!("this host drops {family} packets between Pods{places}"))
        .advise("find the rule that drops them, in nftables, iptables, ebtables or tc")
}

fn iptables(is_ipv6: bool) -> Owner<'static> {
    Owner::Iptables(if is_ipv6 { "ip6tables" } else { "iptables" })
}

impl Chain {
    fn owner(&self) -> Owner<'_> {
        match &self.place {
            Place::Nft { table, .. } if table == "firewalld" => Owner::Firewalld,
            _ if self.rules.iter().any(|rule| rule.chain.starts_with("ufw")) => Owner::Ufw,
            Place::Nft { family, table, chain } if *family == "inet" || table != "filter" => {
                Owner::Nft(family, table, chain)
            }
            _ => iptables(self.is_ipv6),
        }
    }

    /// Returns a warning if a rule drops all packets of the bridge.
    fn against_pods(&self, bridge: &str) -> Option<Diagnosis> {
        let Rule { chain, handle, .. } = self.rule_against_pods()?;
        let fix = match (self.owner(), &self.place) {
            (Owner::Firewalld | Owner::Ufw, _) => self.advice(bridge),
            (_, Place::Nft { family, table, .. }) => {
                Fix::run([&format!("nft delete rule {family} {table} {chain} handle {handle}")])
            }
            (_, Place::Legacy { .. }) => Fix::manual("delete the rule"),
        };
        let place = &self.place;
        let cause =
            format!("the host's firewall has a rule that drops packets of {bridge} ({place})");
        Some(Diagnosis::new(cause).fix(fix.only_if("Pods should reach each other")))
    }

    /// Returns a warning if the chain drops packets to other networks by default, and the operator has no rule for the
    /// packets of Pods.
    fn against_outside(&self, bridge: &str) -> Option<Diagnosis> {
        let decides = |rule: &Rule| {
            let is_exception = rule.verdict == Verdict::Drop && rule.is_conditional;
            rule.from_bridge && !rule.to_bridge && !is_exception
        };
        (self.drops && !self.rules.iter().any(decides)).then(|| {
            let cause = "the host's firewall drops packets from Pods to other networks";
            Diagnosis::new(format!("{cause} ({})", self.place)).fix(self.advice(bridge))
        })
    }

    /// Returns the commands that forward all packets from Pods.
    pub(super) fn advice(&self, bridge: &str) -> Fix {
        match self.owner() {
            Owner::Firewalld => trust(bridge),
            Owner::Ufw => Fix::run([&format!("ufw route allow in on {bridge}")]),
            Owner::Iptables(program) => Fix::run([
                &format!("{program} -I FORWARD -i {bridge} -j ACCEPT"),
                &format!(
                    "{program} -I FORWARD -o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
                ),
            ]),
            Owner::Nft(family, table, chain) => {
                let insert = format!("nft insert rule {family} {table} {chain}");
                Fix::run([
                    &format!("{insert} iifname {bridge} accept"),
                    &format!("{insert} oifname {bridge} ct state established,related accept"),
                ])
            }
        }
    }
}

impl Owner<'_> {
    /// Returns the commands that accept DNS queries of Pods.
    fn allow_dns(&self, bridge: &str) -> Fix {
        match self {
            Self::Firewalld => trust(bridge),
            Self::Ufw => Fix::run([&format!("ufw allow in on {bridge} to any port 53")]),
            Self::Iptables(program) => {
                let rule =
                    |kind| format!("{program} -I INPUT -i {bridge} -p {kind} --dport 53 -j ACCEPT");
                Fix::run([&rule("udp"), &rule("tcp")])
            }
            Self::Nft(family, table, chain) => Fix::run([&format!(
                "nft insert rule {family} {table} {chain} iifname {bridge} th dport 53 accept"
            )]),
        }
    }
}

fn trust(bridge: &str) -> Fix {
    Fix::run([
        &format!("firewall-cmd --permanent --zone=trusted --add-interface={bridge}"),
        "firewall-cmd --reload",
    ])
}
