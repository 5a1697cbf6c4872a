//! Tells which addresses and ports have no tracked flow. The kernel can only walk through all flows to find out.
//!
//! The index has sixteen bits of each address, and each port, so its size is bounded, and it errs only towards "maybe". The
//! flows of one listing are kept here, and rules note all later ones in sets. Decision 62 has the reasons.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv6Net};
use tracing::debug;
use weft_layout::rules::FLOWS;
use weft_policy::nft::{Key, Payload, Table, Transaction};

use super::{Flow, GET, read};
use crate::netfilter::netlink::{ACK, DUMP, Netfilter, Request, Subsystem, find, name};
use crate::netfilter::objects::{GET_TABLE, TABLE, rules};
use crate::netfilter::transaction::{has_element, run};

/// The number of flows from which there is an index, and below which it is given up.
const MANY: usize = 10_000;
const FEW: usize = 2_500;

/// The age at which an index is renewed if it has said "maybe", because it also has the flows that have ended.
const RENEWAL: Duration = Duration::from_secs(600);

/// The number of look-ups from which a walk through the flows costs less.
const MAX_LOOKUPS: usize = 1024;

/// The attribute of a table with a number that no other table has had.
const HANDLE: u16 = 4;

const LINK_LOCAL: IpNet =
    IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10));

/// A set of the index. Those of Pods have the last bits of addresses in the mesh, and those of networks middle bits of all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Pods4,
    Pods6,
    Networks4,
    Networks6,
    Ports,
}

type Entry = (Part, u16);

impl Part {
    const ALL: [Self; 5] =
        [Self::Pods4, Self::Pods6, Self::Networks4, Self::Networks6, Self::Ports];

    /// Returns the name of the set, its type, and the number of bits below those that it has.
    fn layout(self) -> (&'static str, &'static str, u8) {
        match self {
            Self::Pods4 => ("pods4", "ipv4_addr", 0),
            Self::Pods6 => ("pods6", "ipv6_addr", 0),
            Self::Networks4 => ("networks4", "ipv4_addr", 8),
            Self::Networks6 => ("networks6", "ipv6_addr", 80),
            Self::Ports => ("ports", "inet_service", 0),
        }
    }

    fn key(self, bits: u16) -> Key {
        let (.., shift) = self.layout();
        match self {
            Self::Pods4 | Self::Networks4 => {
                Key::Address(Ipv4Addr::from_bits(u32::from(bits) << shift).into())
            }
            Self::Pods6 | Self::Networks6 => {
                Key::Address(Ipv6Addr::from_bits(u128::from(bits) << shift).into())
            }
            Self::Ports => Key::Port(bits),
        }
    }

    /// Returns an element that the set has from the start, and lacks after other software has flushed it.
    fn seal(self) -> Key {
        match self {
            Self::Pods4 | Self::Networks4 => Key::Address(Ipv4Addr::BROADCAST.into()),
            Self::Pods6 | Self::Networks6 => Key::Address(Ipv6Addr::from_bits(u128::MAX).into()),
            Self::Ports => Key::Port(0),
        }
    }
}

fn entry(address: IpAddr, is_pod: bool) -> Entry {
    let (part, number) = match address {
        IpAddr::V4(ip) => (if is_pod { Part::Pods4 } else { Part::Networks4 }, ip.to_bits().into()),
        IpAddr::V6(ip) => (if is_pod { Part::Pods6 } else { Part::Networks6 }, ip.to_bits()),
    };
    let [low, high, ..] = (number >> part.layout().2).to_le_bytes();
    (part, u16::from_le_bytes([low, high]))
}

/// Returns the table for Pods in these ranges.
fn table(ranges: &[IpNet]) -> Table {
    let mut table = Table::new(&FLOWS);
    for part in Part::ALL {
        let (set, kind, _) = part.layout();
        table.add_set(set, &format!("type {kind}; size 65537; flags dynamic"), [part.seal()]);
    }
    for hook in FLOWS.hooks {
        table.append(hook.chain, ["ct state new,related jump note"]);
    }
    let mut note = |condition: &str, part: Part, key: &str| {
        let (set, ..) = part.layout();
        // Without memory for the element, the flow must not begin.
        table.append(
            "note",
            [
                format!("{condition} add @{set} {{ {key} }}"),
                format!("{condition} {key} != @{set} drop"),
            ],
        );
    };
    for (version, header, pods, networks) in
        [(4, "ip", Part::Pods4, Part::Networks4), (6, "ip6", Part::Pods6, Part::Networks6)]
    {
        let family = format!("meta nfproto ipv{version}");
        for (tuple, end) in
            [("original", "saddr"), ("original", "daddr"), ("reply", "saddr"), ("reply", "daddr")]
        {
            let address = format!("ct {tuple} {header} {end}");
            note(&family, networks, &format!("{address} & {}", networks.key(u16::MAX)));
            for range in ranges.iter().filter(|it| it.addr().is_ipv4() == (version == 4)) {
                note(
                    &format!("{family} {address} {}", range.trunc()),
                    pods,
                    &format!("{address} & {}", pods.key(u16::MAX)),
                );
            }
        }
    }
    for protocol in [6, 17, 132] {
        note(&format!("meta l4proto {protocol}"), Part::Ports, "ct reply proto-src");
    }
    // Either end of such a connection may be its server.
    note("meta l4proto 6 tcp flags & (syn | ack) != syn", Part::Ports, "ct original proto-src");
    table
}

/// The index. Without one, everything may have flows.
#[derive(Debug, Default)]
pub(crate) struct Index {
    netlink: Netfilter,
    /// The addresses of Pods.
    ranges: Vec<IpNet>,
    /// The entries of the last listing.
    listed: BTreeSet<Entry>,
    /// The result of [`Self::identify`] before that listing; `None` unless the index is complete.
    identity: Option<(Vec<u8>, usize)>,
    /// The time of the last attempt to build it.
    built: Option<Instant>,
    has_hit: bool,
}

impl Index {
    /// Builds, renews or gives up the index, as the number of flows demands.
    pub(crate) fn maintain(&mut self, count: usize, ranges: &[IpNet], now: Instant) {
        let is_due = |built| now >= built + RENEWAL && (self.has_hit || self.identity.is_none());
        if count >= MANY && self.built.is_none_or(is_due) {
            *self = Self {
                ranges: [ranges, &[LINK_LOCAL]].concat(),
                built: Some(now),
                ..Self::default()
            };
            self.build().unwrap_or_else(|error| debug!(%error, "cannot index the tracked flows"));
        } else if count < FEW && self.built.is_some() {
            self.remove();
        }
    }

    /// Deletes the table, also that of an earlier daemon.
    pub(crate) fn remove(&mut self) {
        if self.identify().is_some()
            && let Err(error) = run(&Transaction::deletion(&FLOWS).to_string())
        {
            debug!(%error, "cannot delete the index of tracked flows");
        }
        *self = Self::default();
    }

    fn build(&mut self) -> io::Result<()> {
        run(&table(&self.ranges).transaction_from(None).to_string()).map_err(io::Error::other)?;
        let (identity, mut listed) = (self.identify(), BTreeSet::new());
        Netfilter::default().ask(
            &Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0),
            |message| {
                listed.extend(read(message).iter().flat_map(|flow| self.entries_of(flow)));
            },
        )?;
        (self.identity, self.listed) = (identity, listed);
        Ok(())
    }

    fn is_pod(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(&address))
    }

    fn entries_of(&self, flow: &Flow) -> impl Iterator<Item = Entry> {
        let addresses = [flow.source, flow.asked, flow.destination, flow.answered].into_iter();
        let port = if let Payload::Port(_, port) = flow.payload { Some(port) } else { None };
        let ports = port.into_iter().chain(flow.source_port.filter(|_| flow.lacks_start));
        addresses
            .flat_map(|it| [entry(it, false), entry(it, self.is_pod(it))])
            .chain(ports.map(|port| (Part::Ports, port)))
    }

    /// Returns the table's attributes and the number of its rules. They differ after a firewall has restored a copy of it.
    fn identify(&mut self) -> Option<(Vec<u8>, usize)> {
        let (mut attributes, mut count) = (Vec::new(), 0);
        let request =
            Request::tables(GET_TABLE, ACK, FLOWS.family as u8).attribute(TABLE, &name(FLOWS.name));
        self.netlink.ask(&request, |message| attributes = message.to_vec()).ok()?;
        find(&attributes, HANDLE)?;
        rules(&mut self.netlink, &FLOWS, |_, _| count += 1).ok()?;
        Some((attributes, count))
    }

    fn has(&mut self, part: Part, key: &Key) -> io::Result<bool> {
        has_element(&mut self.netlink, &FLOWS, part.layout().0, key)
    }

    fn may_have(&mut self, entries: impl Iterator<Item = Entry>) -> bool {
        if self.identity.is_none() {
            return true;
        }
        let entries = Vec::from_iter(entries.take(MAX_LOOKUPS));
        let is_hit = entries.len() == MAX_LOOKUPS
            || entries.iter().any(|it| {
                self.listed.contains(it) || self.has(it.0, &it.0.key(it.1)).unwrap_or(true)
            });
        self.has_hit |= is_hit;
        if is_hit {
            return true;
        }
        // This comes last, so it also covers the time of the look-ups.
        let is_intact = Part::ALL.into_iter().all(|it| self.has(it, &it.seal()).unwrap_or(false))
            && self.identify() == self.identity;
        self.identity.take_if(|_| !is_intact).is_some()
    }

    /// Returns those of the addresses that may have flows.
    pub(super) fn used(&mut self, addresses: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
        let is_used = |it: &IpAddr| {
            addresses.len() > MAX_LOOKUPS / 8
                || self.may_have([entry(*it, self.is_pod(*it))].into_iter())
        };
        addresses.iter().copied().filter(is_used).collect()
    }

    /// Returns whether a flow may go to a port in these ranges.
    pub(crate) fn may_have_ports(&mut self, ranges: &[(u16, u16)]) -> bool {
        self.may_have(
            ranges.iter().flat_map(|(first, last)| *first..=*last).map(|port| (Part::Ports, port)),
        )
    }

    /// Returns whether a flow may have an address in these networks.
    pub(crate) fn may_have_networks(&mut self, networks: &BTreeSet<IpNet>) -> bool {
        self.may_have(networks.iter().flat_map(|network| {
            let [(part, first), (_, last)] =
                [network.network(), network.broadcast()].map(|it| entry(it, false));
            (first..=last).map(move |bits| (part, bits))
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use weft_netio::netns::Netns;

    use super::*;
    use crate::netfilter::transaction::nft;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn send(to: &str, port: u16) {
        UdpSocket::bind(if ip(to).is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" })
            .unwrap()
            .send_to(b"", (ip(to), port))
            .unwrap();
    }

    /// Runs a test in a network namespace of its own, with an index whose listing has a flow to 127.1.0.1.
    fn with_index(test: impl FnOnce(Index) + Send) {
        let set_up = || {
            assert!(
                std::process::Command::new("ip")
                    .args(["link", "set", "lo", "up"])
                    .status()
                    .unwrap()
                    .success()
            );
            run("table ip t { chain c { type nat hook output priority 0; udp dport 7 dnat to 127.1.0.7:77; }; }").unwrap();
            send("127.1.0.1", 1);
            let mut index = Index::default();
            index.maintain(
                MANY,
                &["127.1.0.0/16", "::/120"].map(|it| it.parse().unwrap()),
                Instant::now(),
            );
            test(index);
        };
        Netns::unshared().unwrap().run(set_up).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn index_has_earlier_later_and_translated_flows_and_no_others() {
        with_index(|mut index| {
            [("127.1.0.2", 2), ("127.9.9.3", 7), ("::1", 6)]
                .into_iter()
                .for_each(|(to, port)| send(to, port));
            let used =
                BTreeSet::from(["127.1.0.1", "127.1.0.2", "127.1.0.7", "127.9.9.3", "::1"].map(ip));
            assert_eq!(
                index.used(&(&used | &["127.1.0.3", "::2", "fe80::2"].map(ip).into())),
                used
            );
            assert_eq!(
                [1, 2, 6, 77, 3].map(|port| index.may_have_ports(&[(port, port)])),
                [true, true, true, true, false]
            );
            let networks = ["127.9.0.0/16", "0.0.0.0/0", "127.9.8.0/24", "2001:db8:5::/48"];
            assert_eq!(
                networks.map(|it| index.may_have_networks(&[it.parse().unwrap()].into())),
                [true, true, false, false]
            );
            index.maintain(0, &[], Instant::now());
            assert!(index.identify().is_none() && index.may_have_ports(&[(3, 3)]));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn index_is_not_believed_after_other_software_has_touched_it() {
        for change in [
            "flush ruleset",
            "flush table inet weft_flows",
            "flush set inet weft_flows ports",
            "flush ruleset\nSAVED",
        ] {
            with_index(|mut index| {
                assert!(!index.may_have_ports(&[(3, 3)]));
                let saved = String::from_utf8(nft(&["list", "ruleset"], "").unwrap()).unwrap();
                run(&change.replace("SAVED", &saved)).unwrap();
                assert!(index.may_have_ports(&[(3, 3)]), "{change}");
            });
        }
    }
}
