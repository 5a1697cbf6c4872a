//! The table that masquerades traffic from Pods to addresses outside of the mesh, `inet weft_nat`.
//!
//! With a strict `rp_filter`, it also gives the host's own connections to Pods the host's address in the mesh. Replies to
//! another of its addresses arrive on another interface, where the filter drops them. Otherwise the address stays, because
//! policies may name it.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use weft_desired::evidence::far_address;
use weft_layout::rules::{FamilyWords, NAT};
use weft_policy::nft::{ARRIVED, Key, Table};

pub(super) const PREROUTING: &str = "prerouting";
pub(super) const OUTPUT: &str = "output";
pub(super) const POSTROUTING: &str = "postrouting";
/// The filter for packets that leave the host. Each hook costs time, so several jobs share it.
pub(super) const UNTRANSLATED: &str = "untranslated";

/// The destinations of the test packets to other networks, which this table counts and drops. The port is that of the
/// service "discard".
pub(crate) const OUTSIDE: [SocketAddr; 2] =
    [SocketAddr::new(far_address(false), 9), SocketAddr::new(far_address(true), 9)];

/// Returns the content of the table for the mesh's address ranges. `exempt` has the Pods that keep their addresses; `None`
/// means all. `is_strict` tells whether `rp_filter` is strict.
pub(crate) fn masquerade(
    bridge: &str,
    ranges: &[IpNet],
    exempt: Option<&[IpAddr]>,
    is_strict: bool,
) -> Table {
    let mut table = Table::new(&NAT);
    // This is a set because an element changes within a millisecond, whereas a rule needs `nft`.
    table.add_set("strict", "type ifname", is_strict.then(|| Key::Interface(bridge.to_owned())));
    let inside = format!("oifname \"{bridge}\"");
    // Only packets of the host's own sockets have a user.
    let mut rules = vec![
        "oifname @strict meta skuid >= 0 goto from_host".to_owned(),
        format!("{inside} return"),
    ];
    let mut own = Vec::new();
    let mut leaks =
        vec![format!("udp dport 9 jump {ARRIVED}"), "ct state != invalid return".to_owned()];
    for words in [FamilyWords::V4, FamilyWords::V6] {
        let (family, is_ipv4) = (words.ip, words == FamilyWords::V4);
        let mesh = ranges.iter().filter(|range| range.addr().is_ipv4() == is_ipv4);
        let mesh: Vec<_> = mesh.map(|range| Key::Prefix(range.trunc())).collect();
        if mesh.is_empty() {
            continue;
        }
        let keys = exempt.into_iter().flatten().filter(|address| address.is_ipv4() == is_ipv4);
        let kind = format!("type {}", words.address_type);
        table.add_set(&format!("mesh_{family}"), &format!("{kind}; flags interval"), mesh);
        table.add_set(&format!("exempt_{family}"), &kind, keys.copied().map(Key::Address));
        let leaves = format!(
            "{family} saddr @mesh_{family} {family} daddr != @mesh_{family} {family} saddr != @exempt_{family}"
        );
        own.extend(is_ipv4.then(|| {
            format!("{family} saddr != @mesh_{family} {family} daddr @mesh_{family} masquerade")
        }));
        rules.extend(exempt.map(|_| format!("{leaves} masquerade")));
        leaks.push(format!("{leaves} counter drop"));
    }
    table.append(POSTROUTING, rules);
    table.append("from_host", own);
    if exempt.is_some() {
        let test = |to: IpAddr| format!("{} daddr {to} counter drop", FamilyWords::of(to).ip);
        table.append(ARRIVED, OUTSIDE.map(|to| test(to.ip())));
        table.append(UNTRANSLATED, leaks);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn family_without_a_range_has_no_rule() {
        let table = masquerade("weft", &["10.32.0.0/12".parse().unwrap()], None, false);
        let script = table.transaction_from(None).to_string();
        assert!(!script.contains("ip6"), "{script}");
    }
}
