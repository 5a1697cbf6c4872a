//! The tables of one trace. They turn on the kernel's tracing for its packets, and hold them after all other rules.

use std::fmt::Write;

use weft_api::publish::PortProtocol;
use weft_api::trace::Tuple;
use weft_layout::rules::FamilyWords;

use super::probe::{Probe, SIGNATURE, layout};

/// The beginning of the tables' names.
pub(crate) const PREFIX: &str = "weft_trace_";

/// The chains in which a packet ends its way through this kernel.
pub(super) const HELD: &str = "held";
pub(super) const RELEASED: &str = "released";

/// The priorities of the chains before and after those of all other software.
const FIRST: i32 = -2_000_000_000;
const LAST: i32 = 2_000_000_000;

/// The flags of TCP. `tcp flags set` would also write the length of the header, which new kernels refuse.
const TCP_FLAGS: &str = "@th,104,8";

/// The kernel accepts at most 255 interfaces for a chain.
const MAX_DEVICES: usize = 200;

/// The place at which packets are held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    /// Nowhere, because other rules of Weft end them.
    Nowhere,
    /// Before connection tracking has stored their flow, so no reply can follow.
    Early,
    /// After that. This needs the egress hook of Linux 5.16 and nftables 1.0.1.
    Late,
}

/// The parameters of the tables.
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) token: u32,
    pub(super) protocol: PortProtocol,
    pub(super) hold: Hold,
}

impl Tables {
    pub(super) fn name(&self) -> String {
        format!("{PREFIX}{:08x}", self.token)
    }

    /// Returns the packet priority that marks a packet of this trace where its headers cannot.
    fn tag(&self) -> String {
        format!("{:x}:{:x}", self.priority() >> 16, self.priority() & 0xffff)
    }

    /// Returns that priority as a number. Its major part is fixed, so no token selects packets of other software.
    pub(super) fn priority(&self) -> u32 {
        0x1a7e_0000 | self.token & 0xffff
    }

    /// Returns the condition for probes whose number is in a range.
    fn numbered(&self, numbers: impl std::fmt::Display) -> String {
        let (protocol, offset) = layout(self.protocol);
        let shape = match self.protocol {
            PortProtocol::Tcp => format!("tcp flags & syn == syn @th,112,16 {SIGNATURE}"),
            PortProtocol::Udp => format!("udp length 16 @th,112,16 {SIGNATURE}"),
            PortProtocol::Sctp => "@th,96,8 1-2".to_owned(),
        };
        format!("meta l4proto {protocol} {shape} @th,{},32 {numbers}", offset * 8)
    }

    fn numbers(&self) -> String {
        format!("{}-{}", self.token, self.token | 1)
    }

    /// Returns the script that creates the tables. `interfaces` are those by which packets can leave the node.
    pub(super) fn creation(&self, bridge: &str, interfaces: &[String]) -> String {
        let (name, tag, probe) = (self.name(), self.tag(), self.numbered(self.numbers()));
        let mut script = String::new();
        let mut chain = |family: &str, chain: &str, hook: Option<String>, rules: &[String]| {
            let hook =
                hook.map(|hook| format!("{{ type filter hook {hook}; }}")).unwrap_or_default();
            let _ = writeln!(script, "add chain {family} {name} {chain} {hook}");
            for rule in rules {
                let _ = writeln!(script, "add rule {family} {name} {chain} {rule}");
            }
        };
        let (trace, discard) = ([format!("{probe} meta nftrace set 1")], ["drop".to_owned()]);
        let list = |names: &[String]| format!("{{ \"{}\" }}", names.join("\", \""));
        for family in ["inet", "bridge"] {
            chain(family, HELD, None, &discard);
            chain(family, RELEASED, None, &["accept".to_owned()]);
            for hook in ["prerouting", "input", "forward", "output", "postrouting"] {
                let at = |priority: i32| Some(format!("{hook} priority {priority}"));
                chain(family, &format!("before_{hook}"), at(FIRST), &trace);
                chain(family, &format!("after_{hook}"), at(LAST), &[]);
            }
            if self.hold == Hold::Nowhere {
                continue;
            }
            let mut leaving = vec![format!("oifname {{ \"{bridge}\", \"lo\" }} accept")];
            if self.hold == Hold::Late {
                leaving
                    .push(format!("oifname {} meta priority set {tag} accept", list(interfaces)));
            }
            leaving.push(format!("goto {HELD}"));
            chain(family, "leaving", None, &leaving);
            chain(family, "after_postrouting", None, &[format!("{probe} goto leaving")]);
        }
        if self.hold != Hold::Nowhere {
            // No hook follows the one that stores the flow. The host ignores a stray reset, and an impossible length.
            let spoil = match (self.hold, self.protocol) {
                (Hold::Late, PortProtocol::Tcp) => Some(format!("{TCP_FLAGS} set 0x04 accept")),
                (Hold::Late, PortProtocol::Udp) => Some("@th,32,16 set 0xffff accept".to_owned()),
                _ => None,
            };
            let at_host = format!("{HELD}_at_host");
            chain(
                "inet",
                &at_host,
                None,
                &Vec::from_iter(spoil.into_iter().chain(discard.clone())),
            );
            chain("inet", "after_input", None, &[format!("{probe} goto {at_host}")]);
            chain("inet", "before_output", None, &self.against_errors());
        }
        if self.hold == Hold::Late {
            chain("netdev", HELD, None, &discard);
            let hold = [format!("meta priority {tag} goto {HELD}")];
            for (part, devices) in interfaces.chunks(MAX_DEVICES).map(list).enumerate() {
                let at = |hook: &str, priority: i32| {
                    Some(format!("{hook} devices = {devices} priority {priority}"))
                };
                chain("netdev", &format!("before_ingress{part}"), at("ingress", FIRST), &trace);
                chain("netdev", &format!("after_egress{part}"), at("egress", LAST), &hold);
            }
        }
        let tables = self.families().iter().map(|family| format!("create table {family} {name}\n"));
        tables.chain([script]).collect()
    }

    /// Returns the rules that drop resets and ICMP errors about the probes, which would reach their supposed sender.
    fn against_errors(&self) -> Vec<String> {
        let quoted = |header: usize| {
            format!("@th,{},32 {} drop", (8 + header + layout(self.protocol).1) * 8, self.numbers())
        };
        let reset = |field| format!("tcp flags & rst == rst tcp {field} {} drop", self.token | 1);
        vec![
            format!("icmp type {{ 3, 5, 11 }} {}", quoted(20)),
            format!("icmpv6 type {{ 1, 3 }} {}", quoted(40)),
            reset("ackseq"),
            reset("sequence"),
        ]
    }

    fn families(&self) -> &'static [&'static str] {
        if self.hold == Hold::Late { &["inet", "bridge", "netdev"] } else { &["inet", "bridge"] }
    }

    /// Returns the script that deletes the tables, whether they exist or not.
    pub(super) fn deletion(&self) -> String {
        self.families().iter().map(|family| deletion(family, &self.name())).collect()
    }

    /// Returns the script that lets a probe leave by an interface.
    pub(super) fn release(&self, probe: Probe, interface: &str) -> String {
        let (name, to) = (self.name(), probe.tuple.destination.ip());
        let rule = format!(
            "oifname \"{interface}\" {} daddr {to} {} goto {RELEASED}",
            FamilyWords::of(to).ip,
            self.numbered(probe.number)
        );
        ["inet", "bridge"]
            .map(|family| format!("insert rule {family} {name} leaving {rule}\n"))
            .concat()
    }

    /// Returns the script that keeps all other packets out of the probe's flow. They would pass the policies as replies.
    pub(super) fn confinement(&self, Tuple { protocol, source, destination }: Tuple) -> String {
        let (name, ip) = (self.name(), FamilyWords::of(source.ip()).ip);
        let flow = format!(
            "meta l4proto {} ct original {ip} saddr {} ct original {ip} daddr {} \
             ct original proto-src {} ct original proto-dst {}",
            layout(protocol).0,
            source.ip(),
            destination.ip(),
            source.port(),
            destination.port()
        );
        let rule = |hook| format!("add rule inet {name} after_{hook} {flow} drop\n");
        ["postrouting", "input"].map(rule).concat()
    }

    /// Returns the script that turns the packet of an ordinary socket with [`Self::priority`] into a probe.
    pub(super) fn conversion(&self, probe: Probe) -> String {
        let Probe { tuple: Tuple { protocol, source, destination }, number } = probe;
        let mut rule = format!(
            "meta priority {} {protocol} dport {} {protocol} sport set {}",
            self.tag(),
            destination.port(),
            source.port()
        );
        if protocol == PortProtocol::Tcp {
            let _ = write!(rule, " tcp sequence set {number} tcp window set {SIGNATURE}");
            if probe.is_reply() {
                let _ = write!(rule, " tcp ackseq set {number} {TCP_FLAGS} set 0x12");
            }
        }
        let (name, tag) = (self.name(), self.tag());
        let rules = [format!("meta priority {tag} drop"), rule + " meta priority set none"];
        rules.map(|rule| format!("insert rule inet {name} before_output {rule}\n")).concat()
    }
}

/// Returns the script that deletes a table, whether it exists or not.
pub(super) fn deletion(family: &str, name: &str) -> String {
    format!("add table {family} {name}\ndelete table {family} {name}\n")
}
