//! The table that masquerades traffic from Pods to addresses outside of the mesh, `inet weft_nat`.
//!
//! It does not affect traffic on the bridge or between addresses of the mesh.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_policy::nft::{Key, Set, Table, TableFamily, TableId};

/// The table for masquerading.
pub(crate) const MASQUERADE: TableId = TableId {
    family: TableFamily::Inet,
    name: "weft_nat",
    hooks: &[
        ("postrouting", "nat hook postrouting priority srcnat"),
        // After NAT, which leaves packets alone that belong to no connection, such as a late FIN.
        ("untranslated", "filter hook postrouting priority 101"),
    ],
};

/// Returns the content of the table for the mesh's address ranges. Packets from the exempt addresses keep their source.
pub(crate) fn masquerade(bridge: &str, ranges: &[IpNet], exempt: &[IpAddr]) -> Table<String> {
    let mut sets = BTreeMap::new();
    let mut rules = vec![format!("oifname \"{bridge}\" return")];
    let mut leaks =
        vec![format!("oifname \"{bridge}\" return"), "ct state != invalid return".to_owned()];
    for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
        let mesh = ranges.iter().filter(|range| range.addr().is_ipv4() == is_ipv4);
        let mesh: Vec<_> = mesh.map(|range| Key::Prefix(range.trunc())).collect();
        if mesh.is_empty() {
            continue;
        }
        let exempt = exempt.iter().filter(|address| address.is_ipv4() == is_ipv4);
        let exempt = exempt.copied().map(Key::Address).collect();
        for (name, flags, keys) in [("mesh", "; flags interval", mesh), ("exempt", "", exempt)] {
            let kind = format!("type {}_addr{flags}", if is_ipv4 { "ipv4" } else { "ipv6" });
            let elements = keys.into_iter().map(|key| (key, None)).collect();
            sets.insert(format!("{name}_{family}"), Set { kind, elements });
        }
        let leaves = format!(
            "{family} saddr @mesh_{family} {family} daddr != @mesh_{family} {family} saddr != @exempt_{family}"
        );
        rules.push(format!("{leaves} masquerade"));
        leaks.push(format!("{leaves} counter drop"));
    }
    let chains = [("postrouting", rules), ("untranslated", leaks)];
    Table {
        id: &MASQUERADE,
        sets,
        chains: chains.map(|(name, rules)| (name.to_owned(), rules)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_contains_the_ranges_and_the_exempt_addresses() {
        let ranges = ["10.32.0.0/12".parse().unwrap(), "fd00:77::/48".parse().unwrap()];
        let table = masquerade("weft", &ranges, &["10.32.0.7".parse().unwrap()]);
        assert_eq!(
            table.transaction_from(None).to_string(),
            "add table inet weft_nat\n\
             delete table inet weft_nat\n\
             add table inet weft_nat\n\
             add set inet weft_nat exempt_ip { type ipv4_addr; }\n\
             add set inet weft_nat exempt_ip6 { type ipv6_addr; }\n\
             add set inet weft_nat mesh_ip { type ipv4_addr; flags interval; }\n\
             add set inet weft_nat mesh_ip6 { type ipv6_addr; flags interval; }\n\
             add chain inet weft_nat postrouting \
             { type nat hook postrouting priority srcnat; policy accept; }\n\
             add chain inet weft_nat untranslated \
             { type filter hook postrouting priority 101; policy accept; }\n\
             add element inet weft_nat exempt_ip { 10.32.0.7 }\n\
             add element inet weft_nat mesh_ip { 10.32.0.0/12 }\n\
             add element inet weft_nat mesh_ip6 { fd00:77::/48 }\n\
             add rule inet weft_nat postrouting oifname \"weft\" return\n\
             add rule inet weft_nat postrouting \
             ip saddr @mesh_ip ip daddr != @mesh_ip ip saddr != @exempt_ip masquerade\n\
             add rule inet weft_nat postrouting \
             ip6 saddr @mesh_ip6 ip6 daddr != @mesh_ip6 ip6 saddr != @exempt_ip6 masquerade\n\
             add rule inet weft_nat untranslated oifname \"weft\" return\n\
             add rule inet weft_nat untranslated ct state != invalid return\n\
             add rule inet weft_nat untranslated \
             ip saddr @mesh_ip ip daddr != @mesh_ip ip saddr != @exempt_ip counter drop\n\
             add rule inet weft_nat untranslated \
             ip6 saddr @mesh_ip6 ip6 daddr != @mesh_ip6 ip6 saddr != @exempt_ip6 counter drop\n"
        );
    }

    #[test]
    fn family_without_a_range_has_no_rule() {
        let table = masquerade("weft", &["10.32.0.0/12".parse().unwrap()], &[]);
        let script = table.transaction_from(None).to_string();
        assert!(!script.contains("ip6"), "{script}");
    }
}
