//! The network between the hosts: its shape, partitions and cuts. The rules are in the namespace of the switch, where
//! Weft can neither see nor change them.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};

use crate::namespace::nft;
use crate::{Lab, Nat};

/// The hosts that can reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// All.
    Mesh,
    /// Only neighbours.
    Line,
    /// Only neighbours, and the first and the last host.
    Ring,
    /// Only h1 and each other host.
    Star,
    /// All, but this percentage of the packets is lost.
    Lossy(u8),
    /// All, with h2 and h3 behind these NATs.
    TwoSitesNat(Nat, Nat),
}

impl FromStr for Shape {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, detail) = text.split_once('=').unwrap_or((text, ""));
        Ok(match (name, detail) {
            ("mesh", "") => Self::Mesh,
            ("line", "") => Self::Line,
            ("ring", "") => Self::Ring,
            ("star", "") => Self::Star,
            ("lossy", "") => Self::Lossy(5),
            ("lossy", percent) => {
                let percent = percent.parse().ok().filter(|percent| *percent < 100);
                Self::Lossy(percent.context("lossy: a loss from 0 to 99 per cent")?)
            }
            ("two-sites-nat", "") => Self::TwoSitesNat(Nat::Restricted, Nat::Restricted),
            ("two-sites-nat", kinds) => {
                let kinds = kinds.split_once(',');
                let (one, other) =
                    kinds.context("two-sites-nat: two kinds, such as cone,symmetric")?;
                Self::TwoSitesNat(one.parse()?, other.parse()?)
            }
            _ => bail!(
                "unknown shape '{text}'; use mesh, line, ring, star, lossy[=PERCENT], two-sites-nat[=KIND,KIND]"
            ),
        })
    }
}

/// The packets that [`Lab::cut`] drops. The default is all.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cut {
    /// Only those from the first host to the second.
    pub one_way: bool,
    /// Only UDP packets that are not QUIC.
    pub data: bool,
    /// Only Weft's VXLAN packets.
    pub vxlan: bool,
    /// Only packets from addresses in Weft's default range, as a network that allows only its own addresses.
    pub routes: bool,
    /// Only IP packets that are longer than this number of bytes.
    pub over: Option<u32>,
}

impl Lab {
    /// Drops packets between two hosts, in addition to other cuts.
    /// Fails if one of the hosts does not exist.
    pub fn cut(&self, from: usize, to: usize, cut: Cut) -> Result<()> {
        ensure!(from != to, "cut: two different hosts");
        [from, to].into_iter().try_for_each(|host| self.check_host(host))?;
        // A firewall can recognise QUIC by its fixed bit (RFC 9000, section 17).
        let data = if cut.data { "meta l4proto udp @th,64,8 & 0x40 == 0" } else { "" };
        let vxlan = if cut.vxlan { "udp dport 6784" } else { "" };
        let routes = if cut.routes { "ip saddr 10.32.0.0/12" } else { "" };
        let over = cut.over.map_or(String::new(), |bytes| format!("meta length > {bytes}"));
        let mut rules =
            format!("meta mark {from} oifname h{to} {data} {vxlan} {routes} {over} drop\n");
        if !cut.one_way {
            rules +=
                &format!("meta mark {to} oifname h{from} {data} {vxlan} {routes} {over} drop\n");
        }
        self.drop_packets("weft_lab", &rules)?;
        let mut file =
            OpenOptions::new().create(true).append(true).open(self.dir().join("partition"))?;
        Ok(writeln!(file, "h{from} h{to} {cut:?}")?)
    }

    /// Separates groups of hosts. All other hosts form another group. Ends earlier partitions and cuts.
    /// Fails if a host is in two groups, or if all hosts are in the same one.
    pub fn partition(&self, groups: &[Vec<usize>]) -> Result<()> {
        for (index, host) in groups.iter().flatten().enumerate() {
            self.check_host(*host)?;
            let again = groups.iter().flatten().skip(index + 1).any(|other| other == host);
            ensure!(!again, "partition: host {host} is in two groups");
        }
        let group = |host| groups.iter().position(|group| group.contains(&host));
        let separated = self.pairs(|one, other| group(one) != group(other));
        ensure!(!separated.is_empty(), "partition: all hosts are in the same group");
        self.heal()?;
        self.drop_packets("weft_lab", &drop_between(&separated))?;
        Ok(fs::write(self.dir().join("partition"), format!("{groups:?}\n"))?)
    }

    /// Ends all partitions and cuts.
    /// Fails if the lab does not exist.
    pub fn heal(&self) -> Result<()> {
        let _ = fs::remove_file(self.dir().join("partition"));
        self.drop_nothing("weft_lab")
    }

    /// Sets the hosts that can reach each other. Cuts and partitions are independent of this.
    /// Fails if the lab has too few hosts for this shape.
    pub fn shape(&self, shape: Shape) -> Result<()> {
        let hosts = self.hosts();
        for host in hosts.iter().filter(|host| self.has_router(**host)) {
            self.nat(*host, Nat::None)?;
        }
        let count = hosts.len();
        let separated = match shape {
            Shape::Mesh | Shape::Lossy(_) | Shape::TwoSitesNat(..) => Vec::new(),
            Shape::Line => self.pairs(|one, other| one.abs_diff(other) > 1),
            Shape::Ring => self.pairs(|one, other| {
                !matches!(one.abs_diff(other), 0 | 1) && one.abs_diff(other) != count - 1
            }),
            Shape::Star => self.pairs(|one, other| one != other && one != 1 && other != 1),
        };
        let rule = match shape {
            Shape::Mesh => return self.drop_nothing("weft_shape"),
            Shape::Lossy(percent) => {
                format!("meta mark != 0 numgen random mod 100 < {percent} drop\n")
            }
            Shape::TwoSitesNat(one, other) => {
                ensure!(
                    count >= 3,
                    "two-sites-nat: three hosts, of which h2 and h3 are behind NATs"
                );
                self.nat(2, one)?;
                self.nat(3, other)?;
                return self.drop_nothing("weft_shape");
            }
            _ => {
                ensure!(
                    !separated.is_empty(),
                    "with {count} hosts, this shape is a mesh: use more hosts"
                );
                drop_between(&separated)
            }
        };
        self.drop_nothing("weft_shape")?;
        self.drop_packets("weft_shape", &rule)
    }

    /// Returns all pairs of hosts, in both directions, for which the condition is true.
    fn pairs(&self, condition: impl Fn(usize, usize) -> bool) -> Vec<(usize, usize)> {
        let hosts = self.hosts();
        let all = hosts.iter().flat_map(|one| hosts.iter().map(move |other| (*one, *other)));
        all.filter(|(one, other)| condition(*one, *other)).collect()
    }

    /// Adds rules for the packets that leave the switch. Their mark is the number of the host that has sent them, because a
    /// routed packet has lost its port.
    fn drop_packets(&self, table: &str, rules: &str) -> Result<()> {
        let ports = Vec::from_iter(self.hosts().iter().map(|host| format!("h{host} : {host}")));
        let script = format!(
            "table bridge {table} {{
                chain entering {{ type filter hook prerouting priority 0; meta mark set iifname map {{ {} }}; }}
                chain leaving {{ type filter hook postrouting priority 0; {rules} }}
            }}",
            ports.join(", ")
        );
        nft(&self.switch(), &script)
    }

    fn drop_nothing(&self, table: &str) -> Result<()> {
        nft(&self.switch(), &format!("add table bridge {table}\ndelete table bridge {table}"))
    }
}

fn drop_between(pairs: &[(usize, usize)]) -> String {
    let pairs: Vec<_> = pairs.iter().map(|(one, other)| format!("{one} . \"h{other}\"")).collect();
    format!("meta mark . oifname {{ {} }} drop\n", pairs.join(", "))
}
