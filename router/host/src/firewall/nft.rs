//! Chains of nftables in the host's firewall.

use std::io;

use super::{COMMENT, Chain, Place, Rule, Verdict, reached_from};
use crate::netfilter::expressions::{DROP, EQUAL, VERDICT_REGISTER};
use crate::netfilter::netlink::{DUMP, Netfilter, Request, array, find, number, text};
use crate::netfilter::objects::{
    CHAIN_HOOK, CHAIN_NAME, CHAIN_TYPE, GET_CHAIN, GET_RULE, RULE_CHAIN, TABLE, expressions, list,
};
use crate::netfilter::transaction::{VERDICT_CHAIN, VERDICT_CODE};

/// The families with forwarded packets: name, number in the kernel, and whether they include IPv4 and IPv6.
const FAMILIES: [(&str, u8, bool, bool); 3] =
    [("ip", 2, true, false), ("ip6", 10, false, true), ("inet", 1, true, true)];

/// Attributes and values of `linux/netfilter/nf_tables.h`.
const CHAIN_POLICY: u16 = 5;
const HOOK_NUMBER: u16 = 1;
pub(super) const PREROUTING: u32 = 0;
pub(super) const INPUT: u32 = 1;
const FORWARD: u32 = 2;
const RULE_HANDLE: u16 = 3;
const RULE_COMMENT: u16 = 7;
const EXTENSION_NAME: u16 = 1;
const META_KEY: u16 = 2;
const KEY_FROM_INDEX: u32 = 4;
const KEY_FROM: u32 = 6;
const KEY_TO: u32 = 7;
const COMPARISON: u16 = 2;
const COMPARED: u16 = 3;
const IMMEDIATE: u16 = 2;
const VALUE: u16 = 1;
const VERDICT: u16 = 2;
const LOOKUP_RESULT: u16 = 3;
const ACCEPT: u32 = 1;

/// Returns the base chains of other software for forwarded packets.
pub(super) fn chains(netlink: &mut Netfilter, bridge: &str) -> io::Result<Vec<Chain>> {
    chains_at(netlink, bridge, &[FORWARD])
}

/// Returns the filters of other software at some hooks.
pub(super) fn chains_at(
    netlink: &mut Netfilter,
    bridge: &str,
    hooks: &[u32],
) -> io::Result<Vec<Chain>> {
    let mut chains = Vec::new();
    for (family, code, is_ipv4, is_ipv6) in FAMILIES {
        let ask = |message| Request::tables(message, DUMP, code);
        let mut found = Vec::new();
        netlink.ask(&ask(GET_CHAIN), |chain| {
            let hook = find(chain, CHAIN_HOOK).and_then(|hook| number(hook, HOOK_NUMBER));
            let table = text(chain, TABLE);
            let is_filter = find(chain, CHAIN_TYPE) == Some(b"filter\0");
            if hook.is_some_and(|hook| hooks.contains(&hook))
                && is_filter
                && !table.starts_with("weft_")
            {
                let drops = number(chain, CHAIN_POLICY) == Some(DROP);
                found.push((table, text(chain, CHAIN_NAME), drops));
            }
        })?;
        for (table, chain, by_policy) in found {
            let mut rules = Vec::new();
            list(netlink, ask(GET_RULE), &table, |message| rules.push(rule(message, bridge)))?;
            let rules = reached_from(&chain, rules);
            let last = rules.iter().rfind(|rule| rule.chain == chain);
            let drops = by_policy || last.is_some_and(Rule::drops_all);
            let place = Place::Nft { family, table, chain };
            chains.push(Chain { place, is_ipv4, is_ipv6, drops, rules });
        }
    }
    Ok(chains)
}

fn rule(message: &[u8], bridge: &str) -> Rule {
    let mut rule = Rule {
        chain: text(message, RULE_CHAIN),
        handle: array(message, RULE_HANDLE).map_or(0, u64::from_be_bytes),
        // Type, length, and the text with its terminating zero.
        is_own: find(message, RULE_COMMENT)
            .and_then(|comment| comment.get(2..)?.strip_suffix(&[0]))
            .is_some_and(|comment| comment == COMMENT.as_bytes()),
        ..Rule::default()
    };
    let mut key = None;
    for (kind, data) in expressions(message) {
        let nested = |outer, inner| find(find(data, outer)?, inner);
        let extension = find(data, EXTENSION_NAME);
        match kind {
            b"counter\0" | b"log\0" => {}
            b"meta\0" => {
                key = number(data, META_KEY);
                rule.reads_interface |= matches!(key, Some(KEY_FROM | KEY_FROM_INDEX));
            }
            b"cmp\0" => {
                let name = nested(COMPARED, VALUE).unwrap_or_default();
                let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
                let is_bridge =
                    name == bridge.as_bytes() && number(data, COMPARISON) == Some(EQUAL);
                match key {
                    Some(KEY_FROM) if is_bridge => rule.from_bridge = true,
                    Some(KEY_TO) if is_bridge => rule.to_bridge = true,
                    _ => rule.is_conditional = true,
                }
            }
            b"immediate\0" => {
                let verdict = nested(IMMEDIATE, VERDICT);
                rule.target = verdict.map(|it| text(it, VERDICT_CHAIN)).filter(|it| !it.is_empty());
                rule.verdict = match verdict.and_then(|verdict| number(verdict, VERDICT_CODE)) {
                    Some(DROP) => Verdict::Drop,
                    Some(ACCEPT) => Verdict::Accept,
                    _ => Verdict::Other,
                };
            }
            b"lookup\0" if number(data, LOOKUP_RESULT) == Some(VERDICT_REGISTER) => {
                (rule.has_map, rule.is_conditional) = (true, true);
            }
            b"reject\0" => rule.verdict = Verdict::Drop,
            // Extensions of iptables.
            b"target\0" if matches!(extension, Some(b"REJECT\0" | b"DROP\0")) => {
                rule.verdict = Verdict::Drop;
            }
            b"target\0" => {}
            b"match\0" if extension == Some(b"comment\0") => {}
            _ => rule.is_conditional = true,
        }
    }
    rule
}
