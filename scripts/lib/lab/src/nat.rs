//! Hosts behind NATs (RFC 4787).

use std::path::Path;
use std::str::FromStr;

use anyhow::{Result, bail, ensure};

use crate::Lab;
use crate::namespace::{inside, ip, nft, run};
use crate::switch::forward_in;

/// The way in which a host's router handles packets from and to the host's port 6783.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nat {
    /// The outside port is always the same, and accepts packets from everywhere.
    Cone,
    /// The outside port is always the same, but accepts packets only from addresses that the host has sent to.
    /// Masquerading in Linux and most home routers work like this.
    Restricted,
    /// The outside port is different for each destination, and accepts packets only from that destination. Many company
    /// and mobile networks work like this.
    Symmetric,
    /// All ports are translated one to one, and accept packets from everywhere. Only this kind has IPv6 too.
    Cloud,
    /// There is no router.
    None,
}

impl Nat {
    /// Returns the address that a host has behind its router.
    pub fn inner_address(host: usize, is_ipv6: bool) -> String {
        if is_ipv6 { format!("fd97:{host}::2") } else { format!("192.168.{host}.2") }
    }
}

impl FromStr for Nat {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        Ok(match text {
            "cone" => Self::Cone,
            "restricted" => Self::Restricted,
            "symmetric" => Self::Symmetric,
            "cloud" => Self::Cloud,
            "none" => Self::None,
            _ => bail!(
                "unknown kind of NAT '{text}'; use cone, restricted, symmetric, cloud or none"
            ),
        })
    }
}

impl Lab {
    /// Puts a host behind a router, which takes over the host's address on the underlay. Nothing may run on the host yet.
    /// Fails if the host does not exist.
    pub fn nat(&self, host: usize, kind: Nat) -> Result<()> {
        self.check_host(host)?;
        let (namespace, router) = (self.namespace(host), self.router(host));
        let had_router = self.has_router(host);
        if had_router {
            ip(Some(&namespace), "link del eth0")?;
        }
        ip(Some(&self.switch()), &format!("link del h{host}"))?;
        if had_router {
            ip(None, &format!("netns del {router}"))?;
        }
        let (inside, outside) = (format!("192.168.{host}"), self.address(host));
        let mapping = match kind {
            Nat::Cone => format!("udp sport 6783 snat to {outside}:6783"),
            Nat::Restricted | Nat::Cloud => "masquerade".to_owned(),
            Nat::Symmetric => "masquerade fully-random".to_owned(),
            Nat::None => return self.plug(host),
        };
        ip(None, &format!("netns add {router}"))?;
        // The router takes the host's port of the switch, so cuts and partitions still work.
        self.connect(&router, host)?;
        ip(
            None,
            &format!("link add lan netns {router} type veth peer name eth0 netns {namespace}"),
        )?;
        let commands = format!(
            "{}address add {inside}.1/24 dev lan\nlink set lan up",
            self.underlay().configuration(host, false)
        );
        ip(Some(&router), &commands)?;
        let commands = format!(
            "address add {inside}.2/24 dev eth0
            link set eth0 up
            route add default via {inside}.1"
        );
        ip(Some(&namespace), &commands)?;
        forward_in(&router)?;
        if kind == Nat::Cloud {
            self.translate_ipv6(host)?;
        }
        let forwarding = match kind {
            Nat::Cone => format!("iifname eth0 udp dport 6783 dnat to {inside}.2:6783"),
            Nat::Cloud => format!("iifname eth0 dnat to {inside}.2"),
            _ => String::new(),
        };
        // Like most routers, this one silently drops unsolicited packets.
        let rules = format!(
            "table ip nat {{
                chain out {{ type nat hook postrouting priority srcnat; oifname eth0 {mapping}; }}
                chain in {{ type nat hook prerouting priority dstnat; {forwarding}; }}
                chain input {{ type filter hook input priority 0; iifname eth0 ct state new drop; }}
                chain forward {{
                    type filter hook forward priority 0
                    iifname eth0 ct state new ct status & dnat == 0 drop
                }}
            }}"
        );
        nft(&router, &rules)
    }

    fn translate_ipv6(&self, host: usize) -> Result<()> {
        let (router, inside) = (self.router(host), format!("fd97:{host}:"));
        let commands = format!(
            "{}address add {inside}:1/64 dev lan nodad
            address add fe80::1/64 dev lan nodad
            address add fe80::{host:x}/64 dev eth0 nodad",
            self.underlay().configuration(host, true)
        );
        ip(Some(&router), &commands)?;
        let commands =
            format!("address add {inside}:2/64 dev eth0 nodad\nroute add default via {inside}:1");
        ip(Some(&self.namespace(host)), &commands)?;
        let rules = format!(
            "table ip6 nat {{
                chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}
                chain in {{ type nat hook prerouting priority dstnat; iifname eth0 dnat to {inside}:2; }}
            }}"
        );
        nft(&router, &rules)
    }

    /// Gives a host a new network namespace behind this kind of NAT, as it has after a reboot. Nothing may run on the host.
    /// Fails if the host does not exist.
    pub fn renew(&self, host: usize, kind: Nat) -> Result<()> {
        self.nat(host, Nat::None)?;
        ip(Some(&self.switch()), &format!("link del h{host}"))?;
        ip(None, &format!("netns del {0}\nnetns add {0}", self.namespace(host)))?;
        self.plug(host)?;
        self.nat(host, kind)
    }

    /// Changes the outside address of a host's router, which then forgets its connections. Returns the new address.
    /// Fails if the host is not behind a NAT.
    pub fn renumber(&self, host: usize) -> Result<String> {
        ensure!(
            self.has_router(host),
            "renumber: host {host} is not behind a NAT; run 'scripts/lab nat {host} restricted' first"
        );
        let router = self.router(host);
        let current =
            run(inside(&router, "ip").args(["-o", "address", "show", "dev", "eth0"]), "")?;
        let is_renumbered = current.contains(&format!(" {}/", self.address(host + 100)));
        let new = if is_renumbered { host } else { host + 100 };
        // When an address is deleted, the kernel removes all connections that were masqueraded with it
        // (nf_nat_masquerade).
        run(inside(&router, "ip").args(["-4", "address", "flush", "dev", "eth0"]), "")?;
        ip(Some(&router), &self.underlay().configuration(new, false))?;
        Ok(self.address(new))
    }

    pub(crate) fn has_router(&self, host: usize) -> bool {
        Path::new("/run/netns").join(self.router(host)).exists()
    }

    /// Returns the name of the namespace of a host's router.
    pub fn router(&self, host: usize) -> String {
        format!("weft-{}-r{host}", self.tag)
    }
}
