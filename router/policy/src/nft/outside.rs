//! The rules for packets from the host's other interfaces. docs/dev/policy.md lists what they admit.
//!
//! They are part of the table of policies, because every release replaces that table as a whole. So they never outlive
//! a rollback to a release that could not change them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_layout::CHECK_MAC;
use weft_layout::rules::FamilyWords;

use super::compiler::isolated_name;
use super::{ARRIVED, BASE, INPUT, Key, Line, Match, OUTPUT, Ruleset, Stage, TO_HOST};
use crate::Family;

/// The reasons for drops: the suffix of the chain that drops the packet, and the text for `weft policy drops`.
pub(super) const REASONS: [(&str, &str); 2] = [
    ("unexposed", "this host is not exposed to the sender: see `weft expose --help`"),
    ("spoofed", "an address of the mesh, on an interface outside of it"),
];

/// The host's role as a gateway between the mesh and other networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gateway {
    /// The host's own addresses in the mesh.
    pub addresses: Vec<IpAddr>,
    /// The networks that may open connections to Pods, and to these addresses.
    pub exposed_to: Vec<IpNet>,
}

/// The status bits of a tracked UDP flow that the daemon has ended. Its packets are dropped until it expires.
///
/// They are `IPS_FIXED_TIMEOUT` and `IPS_ASSURED`. The kernel itself sets the first one, but never the second, for a packet
/// whose translation clashes with that of an earlier one, as a resolver's two queries to a Service can.
pub const ENDING: u32 = 0x404;

impl Ruleset {
    /// Adds the rules for packets that do not come from the bridge. `external` has the addresses of Pods that other
    /// software has connected, possibly to another interface.
    #[must_use]
    pub fn with_gateway(
        mut self,
        bridge: &str,
        ranges: &[IpNet],
        gateway: &Gateway,
        external: &BTreeSet<IpAddr>,
    ) -> Self {
        let foreign = format!("iifname != \"{bridge}\"");
        let elsewhere = format!("oifname != \"{bridge}\"");
        // Another network may use the same addresses. A reply opens no connection that a Pod would have to accept.
        let mut forwarded = vec![format!("{elsewhere} ct direction reply return")];
        let (mut input, mut admit) = (Vec::new(), Vec::new());
        for address in &gateway.addresses {
            let ip = FamilyWords::of(*address).ip;
            input.push(format!("{ip} daddr {address} {foreign} iifname != \"lo\" jump admit"));
        }
        for range in ranges.iter().map(IpNet::trunc) {
            let (FamilyWords { ip, address_type, .. }, family) =
                (FamilyWords::of(range.addr()), Family::of(range.addr()));
            let own = external.iter().filter(|address| range.contains(*address));
            let keys = own.copied().map(Key::Address);
            self.add_set(&format!("external_{ip}"), &format!("type {address_type}"), keys);
            let spoofed = format!("{foreign} {ip} saddr != @external_{ip} goto drop_spoofed");
            // Whatever its destination is, the packet would open a connection whose replies pass the Pod's policies.
            forwarded.push(format!("{ip} saddr {range} {spoofed}"));
            // Pods of other nodes reach the host's other addresses through the underlay. Its own Pods never do, and the
            // host's replies would pass their policies.
            if !gateway.addresses.is_empty() {
                let isolated = isolated_name(family);
                input.push(format!("{ip} saddr {range} {ip} saddr @{isolated} {spoofed}"));
            }
            admit.push(format!("{ip} saddr {range} goto drop_spoofed"));
            // ICMP errors about a connection within the mesh.
            admit.push(format!(
                "ct original {ip} saddr {range} ct reply {ip} saddr {range} goto drop_spoofed"
            ));
        }
        forwarded.push(format!("oifname \"{bridge}\" goto admit"));
        // Not `established`: connections from outside end when the host is no longer exposed.
        let expected = ["ct direction reply", "ct state related", "ct status dnat"];
        admit.extend(expected.map(|condition| format!("{condition} return")));
        for to in gateway.exposed_to.iter().map(IpNet::trunc) {
            admit.push(format!("{} saddr {to} return", FamilyWords::of(to.addr()).ip));
        }

        let goes_on = format!("ct state established ct status & {ENDING:#x} != {ENDING:#x}");
        for name in [BASE, TO_HOST, OUTPUT] {
            let ending = format!("ct status & {ENDING:#x} == {ENDING:#x} jump ending");
            self.add(name, Stage::Ending, self.chains.contains_key(name).then_some(ending));
        }
        self.add(BASE, Stage::Origin, [format!("{foreign} jump from_outside")]);
        // Packets for a receiver have a priority.
        let usual = format!("{goes_on} meta priority none");
        self.add(BASE, Stage::Usual, [format!("{usual} iifname \"{bridge}\" accept")]);
        // The packets of VXLAN are not tracked. The table at the ports gives them this priority.
        let own = [format!("{goes_on} accept"), "meta priority 1a7f:10 accept".to_owned()];
        if self.chains.contains_key(OUTPUT) {
            self.add(OUTPUT, Stage::Usual, own);
        }
        self.append("from_outside", forwarded);
        self.append("admit", admit);
        self.add("admit", Stage::Otherwise, ["goto drop_unexposed"]);
        let ending = |side| format!("{side} \"{bridge}\" meta l4proto 17 counter drop");
        self.append("ending", ["iifname", "oifname"].map(ending));
        if !gateway.addresses.is_empty() {
            let from_test_port = format!("iifname \"{bridge}\" ether saddr {CHECK_MAC}");
            let test = |family| format!("meta nfproto {family} counter drop");
            self.append(ARRIVED, ["ipv4", "ipv6"].map(test));
            // Published ports need `route_localnet`, which lets Pods reach these addresses, and outlasts the ports.
            input.push(format!("ip daddr 127.0.0.0/8 iifname \"{bridge}\" jump loopback"));
            let guard = ["ct direction reply return", "ct status dnat return", "counter drop"];
            self.append("loopback", guard.map(str::to_owned));
            let unrelated =
                ranges.iter().filter(|range| range.addr().is_ipv4()).map(IpNet::trunc).map(
                    |range| format!("{foreign} ip saddr != {range} ip daddr != {range} accept"),
                );
            self.add(INPUT, Stage::Usual, unrelated);
            self.add(INPUT, Stage::Origin, input);
            self.add(INPUT, Stage::Admitted, [format!("{from_test_port} goto {ARRIVED}")]);
        }
        for (reason, _) in REASONS {
            self.append(&format!("drop_{reason}"), ["counter drop".to_owned()]);
        }
        self
    }

    /// Admits the Pods of the network from which a cluster moves, and applies policies on its interfaces too.
    #[must_use]
    pub fn with_old_network(mut self, ranges: &[IpNet]) -> Self {
        for range in ranges {
            let is_for_other_interfaces =
                |line: &Line| matches!(line.matches[..], [Match::NotFrom(_), Match::NotTo(_)]);
            self.chains
                .entry(BASE.to_owned())
                .or_default()
                .retain(|line| !is_for_other_interfaces(line));
            let rule = format!("{} saddr {range} return", FamilyWords::of(range.addr()).ip);
            self.append("admit", [rule]);
        }
        self
    }
}
