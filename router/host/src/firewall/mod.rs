//! The host's own firewall.
//!
//! Docker, ufw, firewalld and others drop forwarded packets, also those between Pods. An accept in a table of Weft
//! does not overrule that, because the kernel asks every table. So Weft inserts a rule into each chain that drops
//! packets by default. The rule concerns only packets from the bridge to the bridge, and its comment is [`COMMENT`].
//!
//! On a host with containers of Docker or Podman, or with published ports, two more rules at the end of the chain let packets
//! pass to and from other networks, as these runtimes do for their own. `weft_policy` still limits what enters the mesh.
//! On other hosts, the operator decides about such packets, as always about packets to the host. Whether packets pass
//! is not concluded from rules: `passage` tests it.
//!
//! | module | content |
//! |---|---|
//! | `explain`, `advice` | the warnings about lost packets, and the commands that help |
//! | `dropped` | notices real connections that the host drops |
//! | `nft` | chains of nftables, which includes `iptables` in its present form |
//! | `legacy` | chains of `iptables-legacy` |
//! | `input` | tests whether the packets of other nodes pass, for `weft check` |
//! | `nodes` | tests whether the connections of other Nodes fare alike with and without the mesh |
//! | `passage`, `traffic` | tests with real packets whether those of Pods pass the host |

mod advice;
pub(crate) mod dropped;
mod explain;
pub(crate) mod input;
mod legacy;
mod nft;
pub(crate) mod nodes;
pub(crate) mod passage;
mod traffic;

use std::collections::BTreeSet;
use std::fmt;

use itertools::Itertools;
use tracing::{debug, info, warn};
use weft_api::diagnosis::Diagnosis;

use crate::netfilter::compare;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::objects::table_names;
use crate::netfilter::transaction::run;
pub(crate) use legacy::program as legacy_program;

/// The comment of the rules that Weft inserts.
const COMMENT: &str = "weft";
/// The number of checks after which rules of `iptables-legacy` are read again. They have no generation.
const LEGACY_INTERVAL: u32 = 10;

/// The view of the host's firewall.
#[derive(Debug, Default)]
pub(super) struct Firewall {
    bridge: String,
    /// The generation of the nftables ruleset at the last reading.
    generation: Option<u32>,
    /// Whether packets between Pods were lost at the last check.
    was_blocked: bool,
    /// Whether packets to and from other networks must pass.
    is_open_to_outside: bool,
    /// The number of checks until `iptables-legacy` is read again.
    legacy_due: u32,
    nft: Reading,
    legacy: Reading,
}

/// The chains for forwarded packets, and the reasons why any could not be read or changed.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reading {
    chains: Vec<Chain>,
    failures: Vec<Diagnosis>,
    /// All rules of `iptables-legacy`, by which a change of other chains is noticed.
    listings: String,
}

/// A base chain of the host's firewall for forwarded packets.
#[derive(Debug, PartialEq, Eq)]
struct Chain {
    place: Place,
    is_ipv4: bool,
    is_ipv6: bool,
    /// Whether it drops the packets that no rule accepts.
    drops: bool,
    /// Its rules, and those of the chains to which it leads.
    rules: Vec<Rule>,
}

/// The location of a chain: in nftables, or in `iptables-legacy`.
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
    /// Whether it looks at the interface from which the packet comes. Only nftables tells that.
    reads_interface: bool,
    /// Whether it has other conditions.
    is_conditional: bool,
    verdict: Verdict,
    /// Whether Weft inserted it.
    is_own: bool,
    /// The chain in which it continues.
    target: Option<String>,
    /// Whether a map decides about that.
    has_map: bool,
}

/// Returns those rules of a table that the packets of one chain may meet.
fn reached_from(chain: &str, mut rules: Vec<Rule>) -> Vec<Rule> {
    let chains = rules.iter().into_group_map_by(|rule| rule.chain.as_str());
    let (mut reached, mut next) = (BTreeSet::new(), vec![chain]);
    while let Some(chain) = next.pop() {
        let own = chains.get(chain).filter(|_| reached.insert(chain.to_owned()));
        next.extend(own.into_iter().flatten().filter_map(|rule| rule.target.as_deref()));
    }
    if !rules.iter().any(|rule| rule.has_map && reached.contains(&rule.chain)) {
        rules.retain(|rule| reached.contains(&rule.chain));
    }
    rules
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Verdict {
    Accept,
    Drop,
    #[default]
    Other,
}

/// The packets that a rule of Weft accepts: whether they come from the bridge, and whether they go to it.
type Crossing = (bool, bool);
const BETWEEN_PODS: Crossing = (true, true);
const OUTBOUND: Crossing = (true, false);
const INBOUND: Crossing = (false, true);

/// Returns whether other software has any table of nftables or iptables.
fn exists(netlink: &mut Netfilter) -> bool {
    table_names(netlink, 0).iter().any(|table| !table.starts_with("weft_"))
        || legacy_program(false).or(legacy_program(true)).is_some()
}

impl Firewall {
    /// Returns the view of a node with this bridge.
    pub(super) fn new(bridge: String) -> Self {
        Self { bridge, ..Self::default() }
    }

    /// Lets packets between Pods pass the firewall. `is_blocked` is whether they are being lost. Returns whether any rules
    /// have changed since the last call.
    pub(super) fn open(&mut self, netlink: &mut Netfilter, is_blocked: bool) -> bool {
        let is_newly_blocked = !std::mem::replace(&mut self.was_blocked, is_blocked) && is_blocked;
        let is_due = self.legacy_due == 0 || is_newly_blocked;
        self.legacy_due = if is_due { LEGACY_INTERVAL } else { self.legacy_due - 1 };
        let generation = compare::generation(netlink).ok().flatten();
        let mut has_changed = std::mem::replace(&mut self.generation, generation) != generation;
        // A change that failed may work now.
        if has_changed || is_due && (is_blocked || generation.is_none()) {
            match nft::chains(netlink, &self.bridge) {
                Ok(chains) => {
                    self.nft = self.insert(netlink, Reading { chains, ..Reading::default() })
                }
                Err(error) => warn!(%error, "cannot read the host's firewall"),
            }
        }
        if is_due {
            let legacy = self.insert(netlink, legacy::read(&self.bridge));
            has_changed |= legacy != self.legacy;
            self.legacy = legacy;
        }
        has_changed
    }

    /// Notes that the transaction with this generation was that of a trace, which changes the fate of no other packet.
    pub(super) fn skip(&mut self, generation: u32) {
        if self.generation == Some(generation.wrapping_sub(1)) {
            self.generation = Some(generation);
        }
    }

    /// Lets packets to and from other networks pass as well, from now on.
    pub(super) fn open_to_outside(&mut self, netlink: &mut Netfilter) {
        if !std::mem::replace(&mut self.is_open_to_outside, true) {
            (self.generation, self.legacy_due) = (None, 0);
            self.open(netlink, self.was_blocked);
        }
    }

    /// Inserts the missing rules.
    fn insert(&self, netlink: &mut Netfilter, mut reading: Reading) -> Reading {
        let bridge = &self.bridge;
        for chain in reading.chains.iter().filter(|chain| chain.drops && !chain.allows_pods()) {
            // Weft's rule would come first, and so overrule the operator's. A conditional rule of the operator is
            // overruled only if no test packets pass at all.
            let is_against = |rule: &Rule| rule.names_bridge() && rule.verdict == Verdict::Drop;
            let is_needless = !self.was_blocked && chain.rules.iter().any(is_against);
            if is_needless || chain.rule_against_pods().is_some() {
                continue;
            }
            let place = &chain.place;
            match place.insert(bridge, BETWEEN_PODS) {
                Ok(()) => {
                    info!(%place, "the host's firewall now lets packets between Pods pass");
                    // The operator's rule may have come since the reading, and would now be overruled.
                    self.delete_own(netlink, |chain, rule| {
                        chain.place == *place
                            && (rule.from_bridge, rule.to_bridge) == BETWEEN_PODS
                            && chain.rule_against_pods().is_some()
                    });
                }
                Err(error) => {
                    let cause = format!(
                        "the host's firewall drops packets between Pods ({place}), and weft cannot change it ({error})"
                    );
                    reading.failures.push(Diagnosis::new(cause).fix(chain.advice(bridge)));
                }
            }
        }
        for chain in reading.chains.iter().filter(|_| self.is_open_to_outside) {
            for crossing in chain.closed_to_outside() {
                // If this fails, lost test packets cause a warning.
                if let Err(error) = chain.place.insert(bridge, crossing) {
                    debug!(%error, place = %chain.place, "cannot open the host's firewall for containers");
                }
            }
        }
        reading
    }

    /// Deletes the rules that Weft inserted, including those of an earlier daemon.
    pub(super) fn restore(&self, netlink: &mut Netfilter) {
        self.delete_own(netlink, |_, _| true);
    }

    /// Reads the chains, and deletes those of Weft's rules that `is_meant` selects.
    fn delete_own(&self, netlink: &mut Netfilter, is_meant: impl Fn(&Chain, &Rule) -> bool) {
        let chains = nft::chains(netlink, &self.bridge).unwrap_or_default();
        for chain in chains.into_iter().chain(legacy::read(&self.bridge).chains) {
            let own = chain.rules.iter().filter(|rule| rule.is_own && rule.chain == chain.name());
            for rule in own.filter(|rule| is_meant(&chain, rule)) {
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
}

impl Chain {
    fn name(&self) -> &str {
        match &self.place {
            Place::Nft { chain, .. } => chain,
            Place::Legacy { .. } => "FORWARD",
        }
    }

    /// Returns a rule that drops all packets from or to the bridge. The operator wrote it on purpose.
    fn rule_against_pods(&self) -> Option<&Rule> {
        self.rules.iter().find(|rule| {
            rule.names_bridge() && !rule.is_conditional && rule.verdict == Verdict::Drop
        })
    }

    /// Returns the directions in which only the chain's policy drops packets between Pods and other networks. If the
    /// operator has any rule for packets from the bridge, Weft adds none for them.
    fn closed_to_outside(&self) -> impl Iterator<Item = Crossing> {
        let last = self.rules.iter().rfind(|rule| rule.chain == self.name());
        let can_append = self.drops && !last.is_some_and(Rule::drops_all);
        let decides = |rule: &Rule, crossing| {
            (rule.from_bridge, rule.to_bridge) == crossing
                && (crossing == OUTBOUND || !rule.is_conditional)
        };
        [OUTBOUND, INBOUND]
            .into_iter()
            .filter(move |it| can_append && !self.rules.iter().any(|rule| decides(rule, *it)))
    }

    /// Returns whether a rule accepts all packets between Pods.
    fn allows_pods(&self) -> bool {
        self.rules.iter().any(|rule| {
            rule.names_bridge()
                && !rule.is_conditional
                && rule.verdict == Verdict::Accept
                && (!rule.is_own || rule.chain == self.name() && rule.from_bridge && rule.to_bridge)
        })
    }
}

impl Place {
    /// Adds a rule: that for packets between Pods at the beginning, others at the end.
    fn insert(&self, bridge: &str, crossing: Crossing) -> Result<(), String> {
        let (command, legacy) =
            if crossing == BETWEEN_PODS { ("insert", "-I") } else { ("add", "-A") };
        match self {
            Self::Nft { family, table, chain } => {
                let ends = [(crossing.0, "iifname"), (crossing.1, "oifname")];
                let ends = ends.iter().filter(|(is_named, _)| *is_named);
                let ends: String = ends.map(|(_, key)| format!("{key} \"{bridge}\" ")).collect();
                // `iptables` must be able to read the rule, too.
                let rule = format!("{ends}counter accept comment \"{COMMENT}\"");
                run(&format!("{command} rule {family} {table} {chain} {rule}\n"))
                    .map_err(|error| error.to_string())
            }
            Self::Legacy { program } => legacy::change(program, legacy, bridge, crossing),
        }
    }

    fn delete(&self, rule: &Rule, bridge: &str) -> Result<(), String> {
        let Rule { chain, handle, .. } = rule;
        match self {
            Self::Nft { family, table, .. } => {
                run(&format!("delete rule {family} {table} {chain} handle {handle}\n"))
                    .map_err(|error| error.to_string())
            }
            Self::Legacy { program } => {
                legacy::change(program, "-D", bridge, (rule.from_bridge, rule.to_bridge))
            }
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
