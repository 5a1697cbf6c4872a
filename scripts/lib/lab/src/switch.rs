//! The switch to which all hosts are connected, and their addresses there.

use std::fs;

use anyhow::Result;

use crate::Lab;
use crate::namespace::{inside, ip, nft, run};

/// The number of the switch among the hosts. It is their default router.
pub const SWITCH: usize = 254;

/// The kind of network between the hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Underlay {
    /// Public addresses for documentation, with /32 and /128. The switch routes all packets, and passes no broadcast.
    #[default]
    Internet,
    /// Private addresses on one link.
    Lan,
}

impl Underlay {
    /// Returns the address of a host.
    pub fn address(self, host: usize, is_ipv6: bool) -> String {
        match (self, is_ipv6) {
            (Self::Internet, false) => format!("203.0.113.{host}"),
            (Self::Internet, true) => format!("3fff:99::{host:x}"),
            (Self::Lan, false) => format!("10.99.0.{host}"),
            (Self::Lan, true) => format!("fd99::{host:x}"),
        }
    }

    /// Returns the prefix with the addresses of all hosts.
    pub fn prefix(self, is_ipv6: bool) -> String {
        format!("{}/{}", self.address(0, is_ipv6), if is_ipv6 { 64 } else { 24 })
    }

    /// Returns the commands of `ip` that give `eth0` the address of a host, and a default route.
    pub(crate) fn configuration(self, host: usize, is_ipv6: bool) -> String {
        let length = match (self, is_ipv6) {
            (Self::Internet, false) => "32",
            (Self::Internet, true) => "128 nodad",
            (Self::Lan, false) => "24",
            (Self::Lan, true) => "64 nodad",
        };
        let [own, router] = [host, SWITCH].map(|it| self.address(it, is_ipv6));
        let to_router = match self {
            Self::Internet => format!("route add {router} dev eth0"),
            Self::Lan => String::new(),
        };
        format!(
            "address add {own}/{length} dev eth0\n{to_router}\nroute add default via {router}\n"
        )
    }
}

/// The rules that make the switch a router between separate links. Packets to unknown places get no answer.
const ROUTER: &str = "
table bridge weft_router {
    chain forward { type filter hook forward priority 0; drop; }
}
table inet weft_router {
    chain output {
        type filter hook output priority 0
        icmp type redirect drop
        icmp type destination-unreachable icmp code { 0, 1 } drop
        icmpv6 type nd-redirect drop
        icmpv6 type destination-unreachable icmpv6 code { 0, 3 } drop
    }
}";

impl Lab {
    /// Returns the kind of network between the hosts.
    pub fn underlay(&self) -> Underlay {
        if self.dir().join("on-lan").exists() { Underlay::Lan } else { Underlay::Internet }
    }

    /// Returns a host's IPv4 address on the underlay.
    pub fn address(&self, host: usize) -> String {
        self.underlay().address(host, false)
    }

    pub(crate) fn create_switch(&self, underlay: Underlay) -> Result<()> {
        let switch = self.switch();
        let [four, six] = [false, true].map(|is_ipv6| underlay.address(SWITCH, is_ipv6));
        // A bridge would take the MAC address of a port, and ports come and go.
        let commands = format!(
            "link set lo up
            link add underlay address 02:00:00:00:00:fe type bridge mcast_snooping 0
            address add {four}/24 dev underlay
            address add {six}/64 dev underlay nodad
            address add fe80::fe/64 dev underlay nodad
            link set underlay up"
        );
        ip(Some(&switch), &commands)?;
        if underlay == Underlay::Lan {
            return Ok(fs::write(self.dir().join("on-lan"), "")?);
        }
        forward_in(&switch)?;
        nft(&switch, ROUTER)
    }

    /// Connects a namespace to a host's port of the switch. Both ends of the link are created in their namespaces, so
    /// their names need not be unique on the machine.
    pub(crate) fn connect(&self, namespace: &str, host: usize) -> Result<()> {
        let switch = self.switch();
        ip(
            None,
            &format!("link add eth0 netns {namespace} type veth peer name h{host} netns {switch}"),
        )?;
        ip(Some(&switch), &format!("link set h{host} master underlay up"))?;
        ip(Some(namespace), "link set lo up\nlink set eth0 up")
    }

    /// Connects a host directly to the switch.
    pub(crate) fn plug(&self, host: usize) -> Result<()> {
        let namespace = self.namespace(host);
        self.connect(&namespace, host)?;
        let commands = [false, true].map(|is_ipv6| self.underlay().configuration(host, is_ipv6));
        ip(Some(&namespace), &commands.concat())
    }
}

/// Makes a namespace a router.
pub(crate) fn forward_in(namespace: &str) -> Result<()> {
    let settings = ["-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"];
    run(inside(namespace, "sysctl").args(settings), "").map(drop)
}
