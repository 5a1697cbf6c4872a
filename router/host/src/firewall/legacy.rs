//! Chains of `iptables-legacy` in the host's firewall. They do not belong to nftables, and some distributions still use
//! them.

use std::fs;
use std::process::Command;

use weft_api::diagnosis::{Diagnosis, Fix};

use super::{COMMENT, Chain, Crossing, Place, Reading, Rule, Verdict, reached_from};

/// The programs, each with the file that lists the tables of its family, and whether this is IPv4.
const PROGRAMS: [(&str, &str, bool); 2] = [
    ("iptables-legacy", "/proc/thread-self/net/ip_tables_names", true),
    ("ip6tables-legacy", "/proc/thread-self/net/ip6_tables_names", false),
];

/// The cause of the warnings about chains that cannot be read.
const MAY_DROP: &str = "the host's firewall may drop packets between Pods";

/// Returns the program for an address family, if the kernel has any of its tables.
pub(crate) fn program(is_ipv6: bool) -> Option<&'static str> {
    let (program, tables, _) = PROGRAMS[usize::from(is_ipv6)];
    fs::read(tables).is_ok_and(|names| !names.is_empty()).then_some(program)
}

/// Returns the chain FORWARD of each family that has one. Without a table, the programs would create it.
pub(super) fn read(bridge: &str) -> Reading {
    let (mut chains, mut failures, mut listings) = (Vec::new(), Vec::new(), String::new());
    for (program, tables, is_ipv4) in PROGRAMS {
        let tables = fs::read_to_string(tables).unwrap_or_default();
        if !tables.lines().any(|table| table == "filter") {
            continue;
        }
        let Ok(output) = Command::new(program).args(["-w", "-S"]).output() else {
            // A container does not have the program.
            let command = format!("{program} -I FORWARD -i {bridge} -o {bridge} -j ACCEPT");
            let fix = Fix::with("let Pods pass on the host", &command);
            let cause = format!("{MAY_DROP}, and weft cannot run {program}");
            failures.push(Diagnosis::new(cause).fix(fix));
            continue;
        };
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr);
            let why = why.lines().next().unwrap_or_default().trim();
            let cause = format!("{MAY_DROP}, and weft cannot read it ({program}: {why})");
            failures.push(Diagnosis::new(cause).advise("give weft the capability CAP_NET_RAW"));
            continue;
        }
        let listing = String::from_utf8_lossy(&output.stdout);
        listings.push_str(&listing);
        let rules: Vec<_> = listing.lines().filter_map(|line| rule(line, bridge)).collect();
        let rules = reached_from("FORWARD", rules);
        let last = rules.iter().rfind(|rule| rule.chain == "FORWARD");
        let drops = listing.lines().any(|line| line == "-P FORWARD DROP")
            || last.is_some_and(Rule::drops_all);
        let place = Place::Legacy { program };
        chains.push(Chain { place, is_ipv4, is_ipv6: !is_ipv4, drops, rules });
    }
    Reading { chains, failures, listings }
}

/// Reads a rule: `-A FORWARD -i weft -j ACCEPT`.
fn rule(line: &str, bridge: &str) -> Option<Rule> {
    let mut words = line.strip_prefix("-A ")?.split(' ');
    let mut rule = Rule { chain: words.next()?.to_owned(), ..Rule::default() };
    while let Some(word) = words.next() {
        match word {
            "-i" if words.clone().next() == Some(bridge) => rule.from_bridge = true,
            "-o" if words.clone().next() == Some(bridge) => rule.to_bridge = true,
            "--comment" => rule.is_own = words.clone().next() == Some(COMMENT),
            "!" => {
                rule.is_conditional = true;
                words.next();
            }
            "-m" if words.clone().next() == Some("comment") => {}
            "-j" | "-g" => {
                rule.target = words.clone().next().map(str::to_owned);
                rule.verdict = match words.next() {
                    Some("ACCEPT") => Verdict::Accept,
                    Some("DROP" | "REJECT") => Verdict::Drop,
                    _ => Verdict::Other,
                };
                // The rest are options of the verdict.
                break;
            }
            _ => {
                rule.is_conditional = true;
                continue;
            }
        }
        words.next();
    }
    Some(rule)
}

/// Inserts (`-I`), appends (`-A`) or deletes (`-D`) a rule.
pub(super) fn change(
    program: &str,
    action: &str,
    bridge: &str,
    (from, to): Crossing,
) -> Result<(), String> {
    let ends = [(from, "-i"), (to, "-o")].into_iter().filter(|(is_named, _)| *is_named);
    let output = Command::new(program)
        .args(["-w", action, "FORWARD"])
        .args(ends.flat_map(|(_, flag)| [flag, bridge]))
        .args(["-m", "comment", "--comment", COMMENT, "-j", "ACCEPT"])
        .output()
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    let error = error.lines().next().unwrap_or_default();
    if output.status.success() { Ok(()) } else { Err(error.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_for_packets_to_the_host_do_not_count() {
        let lines = [
            "-A INPUT -j in",
            "-A in -i weft -j ACCEPT",
            "-A FORWARD -g a",
            "-A a -j b",
            "-A b -i weft -j DROP",
        ];
        let rules = reached_from("FORWARD", lines.map(|it| rule(it, "weft").unwrap()).into());
        assert_eq!(Vec::from_iter(rules.iter().map(|it| &it.chain)), ["FORWARD", "a", "b"]);
    }

    #[test]
    fn rules_are_read() {
        let read = |line| {
            let rule = rule(line, "weft").unwrap();
            (rule.from_bridge, rule.to_bridge, rule.is_conditional, rule.verdict, rule.is_own)
        };
        let own = "-A FORWARD -i weft -o weft -m comment --comment weft -j ACCEPT";
        assert_eq!(read(own), (true, true, false, Verdict::Accept, true));
        let other = "-A FORWARD -i docker0 ! -o docker0 -j ACCEPT";
        assert_eq!(read(other), (false, false, true, Verdict::Accept, false));
        let outside = "-A FORWARD ! -i weft -o weft -j DROP";
        assert_eq!(read(outside), (false, true, true, Verdict::Drop, false));
        let last = "-A FORWARD -j REJECT --reject-with icmp-port-unreachable";
        assert_eq!(read(last), (false, false, false, Verdict::Drop, false));
        assert_eq!(rule("-P FORWARD DROP", "weft"), None);
    }
}
