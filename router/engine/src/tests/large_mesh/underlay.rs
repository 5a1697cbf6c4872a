//! The simulated network between the hosts: latency, loss, sites, NATs, and uplinks with a rate and a queue.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_forwarding::{Local, Pair, Path};
use weft_gossip::Time;

/// The time for which a NAT lets replies in.
const MAPPING_TIME: Duration = Duration::from_secs(30);

/// The number of the uplink with IPv6 addresses.
pub(super) const IPV6_UPLINK: u8 = 6;

/// The number that takes the place of an uplink's in the addresses of LANs. All LANs have the same prefix.
pub(super) const LAN: u8 = 7;

/// A kind of NAT. Both let packets in only from addresses to which the host has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Nat {
    /// The outside port is the same for all destinations, so hole punching works.
    Restricted,
    /// Each destination sees another outside port.
    Symmetric,
}

/// The place of a host in the network.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Place {
    /// Hosts in different sites reach each other only if both are gateways.
    pub(super) site: usize,
    pub(super) is_gateway: bool,
    pub(super) nat: Option<Nat>,
    /// The number of its LAN.
    pub(super) lan: Option<usize>,
    /// Whether a firewall lets only TCP out.
    pub(super) lacks_udp: bool,
    /// The numbers of the uplinks that work, the preferred one first. If there are none, the host has only uplink 0.
    pub(super) uplinks: &'static [u8],
}

impl Place {
    fn preferred(&self) -> u8 {
        self.uplinks.first().copied().unwrap_or(0)
    }

    /// Returns the best uplink whose address family another host has too.
    fn routed_to(&self, other: &Self) -> u8 {
        let has_family = |uplink: &u8| {
            (*uplink == IPV6_UPLINK) == (other.preferred() == IPV6_UPLINK) || other.has(*uplink)
        };
        self.uplinks.iter().copied().find(has_family).unwrap_or(self.preferred())
    }

    fn has(&self, uplink: u8) -> bool {
        self.preferred() == uplink || self.uplinks.contains(&uplink)
    }
}

/// A slow line from a host, with a queue that drops what exceeds it.
#[derive(Debug)]
pub(super) struct Line {
    /// The bytes per second that it carries, and those that Pods send.
    rate: u32,
    load: u32,
    limit: Duration,
    /// The time that a packet would have waited at the last update.
    backlog: Duration,
    updated: Time,
}

impl Line {
    pub(super) fn new(rate: u32, limit: Duration, now: Time) -> Self {
        Self { rate, load: 0, limit, backlog: Duration::ZERO, updated: now }
    }

    fn update(&mut self, now: Time) {
        let passed = now.since(self.updated);
        self.backlog =
            (self.backlog + passed * self.load / self.rate).saturating_sub(passed).min(self.limit);
        self.updated = self.updated.max(now);
    }
}

/// The faults of the direct paths to the addresses on an uplink.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Way {
    pub(super) loses_batches: bool,
    /// The percentage of all packets that it loses.
    pub(super) loss: u32,
    /// The percentage of the data that it loses besides.
    pub(super) data_loss: u32,
    pub(super) delay: Duration,
    /// The packets that it carries between two checks of the traffic. A transfer fills its queue.
    pub(super) capacity: Option<u32>,
}

pub(super) struct Underlay {
    /// The time that a packet takes from one host to another.
    pub(super) latency: Duration,
    /// The probability that a packet is lost.
    pub(super) loss: f64,
    /// The additional probability for probes from one host to another.
    pub(super) losses: BTreeMap<[usize; 2], f64>,
    /// The ways to the addresses on each uplink that are worse than usual.
    pub(super) ways: BTreeMap<u8, Way>,
    pub(super) places: Vec<Place>,
    pub(super) lines: BTreeMap<usize, Line>,
    /// The bytes that each host has sent and received, with the headers from IP on.
    pub(super) bytes: Vec<usize>,
    /// The time of the last packet from each address behind a NAT to each address.
    mappings: BTreeMap<(IpAddr, SocketAddr), Time>,
    random: u64,
}

/// Returns the address at which a host listens.
pub(super) fn address(host: usize) -> SocketAddr {
    address_on(host, 0)
}

/// Returns the address of a host on one of its uplinks.
pub(super) fn address_on(host: usize, uplink: u8) -> SocketAddr {
    let [.., high, low] = host.to_be_bytes();
    if uplink == IPV6_UPLINK {
        return SocketAddr::from((
            [0x2001, 0xdb8, 1, 0, 0, 0, 0, u16::from_be_bytes([high, low])],
            6783,
        ));
    }
    SocketAddr::from(([10, uplink, high, low], 6783))
}

fn uplink_of(ip: IpAddr) -> u8 {
    let IpAddr::V4(ip) = ip else { return IPV6_UPLINK };
    ip.octets()[1]
}

pub(super) fn is_in_lan(ip: IpAddr) -> bool {
    uplink_of(ip) == LAN && ip.is_ipv4()
}

/// Returns the host with an address.
pub(super) fn host_at(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().segments()[7].into(),
        IpAddr::V6(ip) => ip.segments()[7].into(),
    }
}

impl Underlay {
    /// Creates a network with the latency and loss that `docs/dev/performance.md` describes.
    pub(super) fn new(seed: u64) -> Self {
        let latency = Duration::from_millis(50);
        Self {
            latency,
            loss: 0.01,
            losses: BTreeMap::new(),
            ways: BTreeMap::new(),
            places: Vec::new(),
            lines: BTreeMap::new(),
            bytes: Vec::new(),
            mappings: BTreeMap::new(),
            random: seed,
        }
    }

    pub(super) fn way_of(&self, path: &Path) -> Way {
        let Path::Direct(pair) = path else { return Way::default() };
        self.ways.get(&uplink_of(pair.remote.ip())).copied().unwrap_or_default()
    }

    /// Returns a random number from 0 to 1 (SplitMix64).
    pub(super) fn chance(&mut self) -> f64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        f64::from(u32::try_from((mixed ^ (mixed >> 31)) >> 32).unwrap()) / f64::from(u32::MAX)
    }

    /// Returns whether a packet is lost on one of its hops.
    pub(super) fn loses(&mut self, hops: u32) -> bool {
        (0..hops).any(|_| self.chance() < self.loss)
    }

    /// Returns whether a probe falls victim to [`Self::losses`] on its way along these hosts.
    pub(super) fn loses_on(&mut self, hosts: &[usize]) -> bool {
        hosts
            .windows(2)
            .any(|hop| self.losses.get(hop).copied().is_some_and(|loss| self.chance() < loss))
    }

    /// Sets the bytes per second that the Pods of a host send into its line. They begin with a burst that fills half of the queue.
    pub(super) fn set_load(&mut self, host: usize, load: u32, now: Time) {
        let line = self.lines.get_mut(&host).unwrap();
        line.update(now);
        line.load = load;
        line.backlog = line.backlog.max(line.limit / 2 * u32::from(load > 0));
    }

    /// Counts a packet on its way along these hosts. Returns the time that it waits in the first one's line, unless it is dropped.
    pub(super) fn carry(&mut self, hosts: &[usize], len: usize, now: Time) -> Option<Duration> {
        hosts.windows(2).flatten().for_each(|host| self.bytes[*host] += len);
        let Some(line) = self.lines.get_mut(&hosts[0]) else { return Some(Duration::ZERO) };
        line.update(now);
        let (is_full, excess) =
            (line.backlog >= line.limit, 1.0 - f64::from(line.rate) / f64::from(line.load.max(1)));
        line.backlog += Duration::from_secs(len as u64) / line.rate;
        let waited = line.backlog;
        (!is_full || excess > 0.0 && self.chance() > excess).then_some(waited)
    }

    /// Returns the time for which congestion control holds a packet back from a host's line, if no Pods compete for that.
    pub(super) fn paced(&self, host: usize) -> Option<Duration> {
        self.lines.get(&host).filter(|line| line.load == 0).map(|line| line.backlog)
    }

    /// Returns the address at which `viewer` sees the packets from one end of a host.
    pub(super) fn seen(&self, host: usize, viewer: usize, local: Local) -> SocketAddr {
        let place = self.places[host];
        let mut seen = address_on(
            host,
            if let Local::Fixed { address, .. } = local {
                uplink_of(address)
            } else {
                place.routed_to(&self.places[viewer])
            },
        );
        if place.nat == Some(Nat::Symmetric) {
            seen.set_port(10_000 + u16::try_from(viewer).unwrap());
        }
        seen
    }

    /// Returns a pair as the host at its remote end sees it.
    pub(super) fn reversed(&self, from: usize, pair: Pair) -> Pair {
        let (to, address) = (host_at(pair.remote), pair.remote.ip());
        if is_in_lan(address) {
            return address_on(from, LAN).into();
        }
        let is_routed = uplink_of(address) == self.places[to].routed_to(&self.places[from]);
        let local = if is_routed {
            Local::Routed
        } else {
            Local::Fixed { address, interface: u32::from(uplink_of(address)) + 1 }
        };
        Pair { remote: self.seen(from, to, pair.local), local }
    }

    /// Sends a packet. Returns whether firewalls and NATs let it through. No router holds a wrong state, so the fresh port is left out.
    pub(super) fn passes(&mut self, from: usize, pair: Pair, now: Time) -> bool {
        let (to, back) = (host_at(pair.remote), self.reversed(from, pair));
        let (here, there) = (self.places[from], self.places[to]);
        if is_in_lan(pair.remote.ip()) {
            return pair.local == Local::Routed && here.lan.is_some() && here.lan == there.lan;
        }
        if here.lacks_udp
            || there.lacks_udp
            || pair.local == Local::FreshPort
            || !here.has(uplink_of(back.remote.ip()))
        {
            return false;
        }
        if here.nat.is_some() {
            self.mappings.insert((back.remote.ip(), pair.remote), now);
        }
        let mapping = self.mappings.get(&(pair.remote.ip(), back.remote));
        (here.site == there.site || here.is_gateway && there.is_gateway)
            && there.has(uplink_of(pair.remote.ip()))
            && pair.remote == self.seen(to, from, back.local)
            && (there.nat.is_none() || mapping.is_some_and(|at| now.since(*at) < MAPPING_TIME))
    }
}
