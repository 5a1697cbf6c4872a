//! The host's own firewall.
//!
//! Docker, ufw, firewalld and others drop forwarded packets, also those between Pods. An accept in a table of Weft
//! does not overrule that, because the kernel asks every table. So Weft inserts a rule into each chain that drops
//! packets by default. The rule concerns only packets from the bridge to the bridge, and its comment is [`COMMENT`].
//!
//! Packets from Pods to other networks stay the decision of the operator. If the chain drops them although Weft
//! masquerades them, a warning names the command that allows them.
//!
//! | module | content |
//! |---|---|
//! | `nft` | chains of nftables, which includes `iptables` in its present form |
//! | `legacy` | chains of `iptables-legacy` |
//! | `input` | finds chains that drop the packets of other nodes, for `weft check` |

pub(super) mod input;
mod legacy;
mod nft;

use std::{fmt, io};

use ipnet::IpNet;
use tracing::{info, warn};

use super::compare;
use super::netlink::Netfilter;

/// The comment of the rules that Weft inserts.
const COMMENT: &str = "weft";
/// The number of checks after which rules of `iptables-legacy` are read again. They have no generation.
const LEGACY_INTERVAL: u32 = 10;

/// The view of the host's firewall.
#[derive(Debug)]
pub(super) struct Firewall {
    bridge: String,
    /// Whether the mesh has IPv4 and IPv6 addresses.
    families: [bool; 2],
    /// The generation of the nftables ruleset at the last reading, and whether Pods were masqueraded then.
    read: Option<(u32, bool)>,
    /// The number of checks until `iptables-legacy` is read again.
    legacy_due: u32,
    /// The warnings about nftables, and those about `iptables-legacy`.
    warnings: [Vec<String>; 2],
}

/// A chain through which all forwarded packets go.
#[derive(Debug)]
struct Chain {
    place: Place,
    is_ipv4: bool,
    is_ipv6: bool,
    /// Whether it drops the packets that no rule accepts.
    drops: bool,
    /// The rules of its table.
    rules: Vec<Rule>,
}

/// The place of a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Place {
    Nft { family: &'static str, table: String, chain: String },
    Legacy { program: &'static str },
}

/// The part of a rule that matters for the bridge.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Rule {
    chain: String,
    /// The number by which `nft` deletes it.
    handle: u64,
    /// Whether it requires that the packet comes from the bridge.
    from_bridge: bool,
    /// Whether it requires that the packet goes to the bridge.
    to_bridge: bool,
    /// Whether it has other conditions.
    is_conditional: bool,
    verdict: Verdict,
    /// Whether Weft inserted it.
    is_own: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verdict {
    Accept,
    Drop,
    #[default]
    Other,
}

impl Firewall {
    /// Returns the view of a node with this bridge and these address ranges.
    pub(super) fn new(bridge: String, ranges: &[IpNet]) -> Self {
        let has = |is_ipv4| ranges.iter().any(|range| range.addr().is_ipv4() == is_ipv4);
        let families = [has(true), has(false)];
        Self { bridge, families, read: None, legacy_due: 0, warnings: Default::default() }
    }

    /// Lets packets between Pods pass the firewall, if it has changed since the last call. `masquerades` is whether Pods
    /// may reach other networks. Returns the warnings.
    pub(super) fn check(&mut self, netlink: &mut Netfilter, masquerades: bool) -> Vec<String> {
        let generation = compare::generation(netlink).ok().flatten();
        let now = generation.map(|generation| (generation, masquerades));
        if now.is_none() || now != self.read {
            self.read = now;
            match nft::chains(netlink, &self.bridge) {
                Ok(chains) => self.warnings[0] = self.open(&chains, masquerades),
                Err(error) => warn!(%error, "cannot read the host's firewall"),
            }
        }
        self.legacy_due = match self.legacy_due.checked_sub(1) {
            Some(left) => left,
            None => {
                // A change that failed may work now.
                self.read.take_if(|_| !self.warnings[0].is_empty());
                let mut failures = Vec::new();
                let chains = legacy::chains(&self.bridge, &mut failures);
                self.warnings[1] = [failures, self.open(&chains, masquerades)].concat();
                LEGACY_INTERVAL
            }
        };
        self.warnings.concat()
    }

    /// Inserts the missing rules, and returns warnings about what is still dropped.
    fn open(&self, chains: &[Chain], masquerades: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        for chain in chains.iter().filter(|chain| chain.drops) {
            let place = &chain.place;
            let bridge = &self.bridge;
            if chain.rule_against_pods().is_none() && !chain.allows_pods() {
                match place.insert(bridge) {
                    Ok(()) => {
                        info!(%place, "the host's firewall now lets packets between Pods pass")
                    }
                    Err(error) => {
                        warnings.push(format!(
                            "the host's firewall drops packets between Pods ({place}), and weft cannot change it \
                             ({error}): {}",
                            chain.advice(bridge)
                        ));
                        continue;
                    }
                }
            }
            warnings.extend(self.warning(chain, masquerades));
        }
        warnings
    }

    /// Returns a warning about what a chain drops although Weft lets packets between Pods pass. `masquerades` is whether
    /// Pods may reach other networks.
    fn warning(&self, chain: &Chain, masquerades: bool) -> Option<String> {
        let Chain { place, rules, .. } = chain;
        let bridge = &self.bridge;
        if let Some(rule) = chain.rule_against_pods() {
            return Some(format!(
                "the host's firewall has a rule that drops packets of {bridge} ({place}): {} if Pods should reach \
                 each other",
                place.deletion(rule)
            ));
        }
        let concerned = chain.is_ipv4 && self.families[0] || chain.is_ipv6 && self.families[1];
        (masquerades && concerned && !rules.iter().any(Rule::allows_outside)).then(|| {
            format!(
                "the host's firewall drops packets from Pods to other networks ({place}): {}",
                chain.advice(bridge)
            )
        })
    }

    /// Returns the warnings that a daemon would have with Pods that may reach other networks. Changes nothing.
    ///
    /// # Errors
    /// The kernel could not list the rules.
    pub(super) fn examine(&self, netlink: &mut Netfilter) -> io::Result<Vec<String>> {
        let chains = nft::chains(netlink, &self.bridge)?;
        let mut warnings = Vec::new();
        let chains = chains.into_iter().chain(legacy::chains(&self.bridge, &mut warnings));
        warnings.extend(chains.filter(|it| it.drops).filter_map(|it| self.warning(&it, true)));
        Ok(warnings)
    }

    /// Deletes the rules that Weft inserted, including those of an earlier daemon.
    pub(super) fn restore(&mut self, netlink: &mut Netfilter) {
        self.read = None;
        let chains = nft::chains(netlink, &self.bridge).unwrap_or_default();
        for chain in chains.into_iter().chain(legacy::chains(&self.bridge, &mut Vec::new())) {
            for rule in chain.rules.iter().filter(|rule| rule.is_own && rule.chain == chain.name())
            {
                if let Err(error) = chain.place.delete(rule, &self.bridge) {
                    warn!(%error, place = %chain.place, "cannot delete weft's rule from the host's firewall");
                }
            }
        }
    }
}

impl Rule {
    fn names_bridge(&self) -> bool {
        self.from_bridge || self.to_bridge
    }

    /// Returns whether it drops every packet that gets to it.
    fn drops_all(&self) -> bool {
        !self.names_bridge() && !self.is_conditional && self.verdict == Verdict::Drop
    }

    /// Returns whether the operator decided about packets from Pods to other networks.
    fn allows_outside(&self) -> bool {
        self.from_bridge && !self.to_bridge && self.verdict != Verdict::Drop
    }
}

impl Chain {
    fn name(&self) -> &str {
        match &self.place {
            Place::Nft { chain, .. } => chain,
            Place::Legacy { .. } => "FORWARD",
        }
    }

    /// Returns a rule that drops packets of the bridge. The operator wrote it on purpose.
    fn rule_against_pods(&self) -> Option<&Rule> {
        self.rules.iter().find(|rule| rule.names_bridge() && rule.verdict == Verdict::Drop)
    }

    /// Returns whether a rule accepts all packets between Pods.
    fn allows_pods(&self) -> bool {
        self.rules.iter().any(|rule| {
            rule.names_bridge()
                && !rule.is_conditional
                && rule.verdict == Verdict::Accept
                && (!rule.is_own || rule.chain == self.name())
        })
    }

    /// Returns what allows all packets from Pods, in the words of the software that owns the chain.
    fn advice(&self, bridge: &str) -> String {
        let is_ufw = self.rules.iter().any(|rule| rule.chain.starts_with("ufw"));
        match &self.place {
            Place::Nft { table, .. } if table == "firewalld" => format!(
                "run `firewall-cmd --permanent --zone=trusted --add-interface={bridge}` and `firewall-cmd --reload`"
            ),
            _ if is_ufw => format!("run `ufw route allow in on {bridge}`"),
            Place::Nft { family: "inet", table, chain } => format!(
                "run `nft insert rule inet {table} {chain} iifname {bridge} accept` and `nft insert rule inet {table} \
                 {chain} oifname {bridge} ct state established,related accept`"
            ),
            _ => {
                let program = if self.is_ipv4 { "iptables" } else { "ip6tables" };
                format!(
                    "run `{program} -I FORWARD -i {bridge} -j ACCEPT` and `{program} -I FORWARD -o {bridge} -m \
                     conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`"
                )
            }
        }
    }
}

impl Place {
    fn insert(&self, bridge: &str) -> Result<(), String> {
        match self {
            Self::Nft { .. } => nft::insert(self, bridge),
            Self::Legacy { program } => legacy::change(program, "-I", bridge),
        }
    }

    /// Returns how an operator deletes a rule.
    fn deletion(&self, rule: &Rule) -> String {
        let Rule { chain, handle, .. } = rule;
        match self {
            Self::Nft { family, table, .. } => {
                format!("run `nft delete rule {family} {table} {chain} handle {handle}`")
            }
            Self::Legacy { .. } => "delete the rule".to_owned(),
        }
    }

    fn delete(&self, rule: &Rule, bridge: &str) -> Result<(), String> {
        match self {
            Self::Nft { .. } => nft::delete(self, rule),
            Self::Legacy { program } => legacy::change(program, "-D", bridge),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nft { family, table, chain } => {
                write!(f, "table {family} {table}, chain {chain}")
            }
            Self::Legacy { program } => write!(f, "{program}, chain FORWARD"),
        }
    }
}
