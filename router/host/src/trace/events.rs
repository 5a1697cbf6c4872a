//! Reads the kernel's events about traced packets (`nftrace`), and concludes what has happened to a probe.

use nix::net::if_::if_indextoname;
use weft_api::trace::{Leg, LegEnd, Rule, Tuple};
use weft_layout::rules::{NAT, NETWORKS};
use weft_layout::{Mac, is_host_ifname};

use super::place::lacks_route;
use super::probe::Probe;
use super::table::{HELD, PREFIX, RELEASED};
use crate::netfilter::netlink::{array, find, number, text};
use crate::netfilter::transaction::{VERDICT_CODE, nft};

/// The multicast group of the events, and their attributes (`linux/netfilter/nf_tables.h`).
pub(super) const GROUP: u32 = 9;
const TABLE: u16 = 1;
const CHAIN: u16 = 2;
const HANDLE: u16 = 3;
const VERDICT: u16 = 5;
const ID: u16 = 6;
const LINK_HEADER: u16 = 7;
const NETWORK_HEADER: u16 = 8;
const TRANSPORT_HEADER: u16 = 9;
const INPUT: u16 = 10;
const OUTPUT: u16 = 12;
const MARK: u16 = 14;
const POLICY: u16 = 16;
/// The verdicts of netfilter, in the lowest byte of a code. Those within nftables are negative.
const DROP: u32 = 0;
const STOLEN: u32 = 2;
const QUEUE: u32 = 3;

/// The maximum length of a rule's text, in characters.
const MAX_TEXT: usize = 200;

/// The names of the families of tables.
pub(super) const FAMILIES: [(u8, &str); 5] =
    [(1, "inet"), (2, "ip"), (5, "netdev"), (7, "bridge"), (10, "ip6")];

/// A rule that has matched a packet, or the end of a chain.
#[derive(Debug)]
pub(super) struct Event {
    /// The kernel's number for the packet. It may change between base chains.
    pub(super) id: u32,
    /// The packet. Only the first event of each base chain has it.
    pub(super) probe: Option<Probe>,
    rule: Rule,
    verdict: Option<u32>,
    next_hop: Option<Mac>,
    input: Option<u32>,
    output: Option<u32>,
    mark: u32,
}

impl Event {
    pub(super) fn read(family: u8, message: &[u8]) -> Option<Self> {
        let (_, family) = FAMILIES.into_iter().find(|(code, _)| *code == family)?;
        let policy = number(message, POLICY);
        let verdict = find(message, VERDICT).and_then(|verdict| number(verdict, VERDICT_CODE));
        let headers = find(message, NETWORK_HEADER).zip(find(message, TRANSPORT_HEADER));
        Some(Self {
            id: number(message, ID)?,
            probe: headers.and_then(|(network, transport)| Probe::read(network, transport)),
            rule: Rule {
                family: family.to_owned(),
                table: text(message, TABLE),
                chain: text(message, CHAIN),
                handle: array(message, HANDLE).map(u64::from_be_bytes).filter(|_| policy.is_none()),
                text: None,
            },
            verdict: policy.or(verdict).map(|code| code & 0xff),
            next_hop: array(message, LINK_HEADER).map(Mac::new).filter(|_| family == "bridge"),
            input: number(message, INPUT),
            output: number(message, OUTPUT),
            mark: number(message, MARK).unwrap_or_default(),
        })
    }

    /// Returns the chain, if it belongs to a trace.
    fn landmark(&self) -> Option<&str> {
        self.rule.table.starts_with(PREFIX).then_some(&self.rule.chain)
    }

    /// Returns whether the way of a packet through the kernel can begin here.
    pub(super) fn is_entry(&self) -> bool {
        let entries = ["before_ingress", "before_prerouting", "before_output"];
        let is_routed_to_port = self.rule.family == "bridge" && self.output.is_some();
        !is_routed_to_port
            && self
                .landmark()
                .is_some_and(|chain| entries.iter().any(|entry| chain.starts_with(entry)))
    }

    /// Returns whether it ends here.
    pub(super) fn is_end(&self) -> bool {
        self.verdict == Some(DROP)
            || self.landmark().is_some_and(|chain| chain.starts_with(HELD) || chain == RELEASED)
    }
}

/// The way of a probe through this kernel.
#[derive(Debug, Clone)]
pub struct Sighting {
    /// The part that other nodes may learn.
    pub leg: Leg,
    /// The probe as it was last seen.
    pub probe: Probe,
    /// The destination of its frame, if it has passed a bridge.
    pub next_hop: Option<Mac>,
    /// The base chain in which it was last seen.
    pub(crate) base_chain: String,
}

fn interface(index: Option<u32>) -> Option<String> {
    Some(if_indextoname(index?).ok()?.to_string_lossy().into_owned())
}

/// Returns whether a bridge has last passed the probe to a port of other software. Such a port gets a copy of each frame
/// for another node.
pub(super) fn is_at_foreign_port(events: &[Event]) -> bool {
    let mut bridged = events.iter().rev().filter(|event| event.rule.family == "bridge");
    let port = interface(bridged.find_map(|event| event.output));
    port.is_some_and(|name| !is_host_ifname(&name) && !crate::is_own_port(&name))
}

/// Sums up the events of one probe.
pub(super) fn conclude(events: &[Event]) -> Option<Sighting> {
    let (start, end) = (events.first()?, events.last()?);
    let (base, probe) = events.iter().rev().find_map(|event| Some((event, event.probe?)))?;
    let first = start.probe?.tuple;
    let is_translated = |event: &&Event| {
        event.probe.is_some_and(|seen| seen.tuple.destination != first.destination)
    };
    let translator = events.iter().take_while(|event| !is_translated(event)).last();
    let is_own =
        translator.is_some_and(|event| [NAT.name, NETWORKS.name].contains(&&*event.rule.table));
    let output = || interface(events.iter().rev().find_map(|event| event.output));
    let end = match end.landmark() {
        Some(RELEASED) => LegEnd::Released,
        Some(HELD) => LegEnd::Held { interface: Some(output().unwrap_or_default()) },
        Some(chain) if chain.starts_with(HELD) => LegEnd::Held { interface: None },
        _ if end.verdict == Some(DROP) => LegEnd::Dropped { rule: with_text(end.rule.clone()) },
        _ => loss(events, probe.tuple)?,
    };
    Some(Sighting {
        leg: Leg {
            entry: interface(start.input),
            first,
            last: probe.tuple,
            is_for_service: first.destination != probe.tuple.destination && !is_own,
            end,
        },
        probe,
        next_hop: events.iter().rev().find_map(|event| event.next_hop),
        base_chain: base.rule.chain.clone(),
    })
}

/// Describes the last place of a probe that no rule of nftables has dropped.
fn loss(events: &[Event], tuple: Tuple) -> Option<LegEnd> {
    let end = events.last()?;
    let (mark, (side, hook)) =
        events.iter().rev().find_map(|event| Some((event, event.landmark()?.split_once('_')?)))?;
    let hook = hook.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let last = |index: fn(&Event) -> Option<u32>| {
        interface(events.iter().rev().find_map(index)).unwrap_or_default()
    };
    let (input, output) = (last(|event| event.input), last(|event| event.output));
    let (from, to) = (tuple.source.ip(), tuple.destination.ip());
    let (place, is_certain) = match (&*mark.rule.family, side, hook) {
        _ if matches!(end.verdict, Some(STOLEN | QUEUE)) => {
            let rule = with_text(end.rule.clone());
            (format!("last seen in {rule}, which passed it to another program or interface"), false)
        }
        ("netdev", ..) => {
            (format!("last seen as it arrived on {input}: the kernel did not process it"), false)
        }
        // A rule that changes the mark makes the kernel route the packet again.
        ("inet", "before", "output") if lacks_route(tuple.destination, end.mark) => {
            let cause = format!("after which no route leads to {to} with its mark {:#x}", end.mark);
            (
                format!(
                    "last seen in the output hook, in table {}, {cause}: see `ip rule`",
                    end.rule.table
                ),
                true,
            )
        }
        (_, "before", _) => {
            let suspects = match crate::firewall::legacy_program(to.is_ipv6()) {
                Some(program) => format!("the rules of {program} cannot be traced"),
                None => "NAT, connection tracking, IPVS or an eBPF program has taken it".to_owned(),
            };
            let way = if output.is_empty() { output } else { format!(", routed to {output}") };
            let place = format!("last seen at the {hook} hook{way}");
            (format!("{place}; no rule of nftables dropped it, but {suspects}"), false)
        }
        ("bridge", ..) if hook != "input" => {
            (format!("last seen at the {hook} hook of the bridge, which did not pass it on"), true)
        }
        (_, _, "postrouting") => {
            let cause = format!("{to} has not answered on that link, or its router has not");
            (format!("last seen on its way out of {output}: {cause}"), false)
        }
        (_, _, "prerouting") | ("bridge", ..) => {
            // Routing sees the bridge instead of its port.
            let input = last(|event| event.input.filter(|_| event.rule.family == "inet"));
            let lookup = format!("ip route get {to} from {from} iif {input} mark {:#x}", end.mark);
            let advice = format!("see `{lookup}`, and the sysctls forwarding and rp_filter");
            (
                format!(
                    "last seen before routing, which did not pass it on from {input}: {advice}"
                ),
                true,
            )
        }
        _ => (format!("last seen after the {hook} hook, on its way to {output}"), false),
    };
    Some(LegEnd::Lost { place, is_certain })
}

/// Adds the text of a rule, if `nft` can list it.
fn with_text(rule: Rule) -> Rule {
    let text = || {
        let suffix = format!(" # handle {}", rule.handle?);
        // `nft` joins its arguments to a script.
        let names = [&*rule.table, &*rule.chain];
        names.into_iter().all(super::is_plain).then_some(())?;
        let command =
            ["--handle", "--stateless", "list", "chain", &rule.family, names[0], names[1]];
        let listing = String::from_utf8(nft(&command, "").ok()?).ok()?;
        let line = listing.lines().rev().find_map(|line| line.strip_suffix(&suffix))?;
        Some(line.trim().replace("counter ", "").replace('`', "'").chars().take(MAX_TEXT).collect())
    };
    Rule { text: text(), ..rule }
}
