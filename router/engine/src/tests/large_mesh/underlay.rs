//! The simulated network between the hosts: latency, loss, sites and NATs.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_gossip::Time;

/// The time for which a NAT lets replies in.
const MAPPING_TIME: Duration = Duration::from_secs(30);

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
}

pub(super) struct Underlay {
    /// The time that a packet takes from one host to another.
    pub(super) latency: Duration,
    /// The probability that a packet is lost.
    pub(super) loss: f64,
    pub(super) places: Vec<Place>,
    /// The time of the last packet from each host behind a NAT to each address.
    mappings: BTreeMap<(usize, SocketAddr), Time>,
    random: u64,
}

/// Returns the address at which a host listens.
pub(super) fn address(host: usize) -> SocketAddr {
    let [.., high, low] = host.to_be_bytes();
    SocketAddr::from(([10, 0, high, low], 6783))
}

/// Returns the host with an address.
pub(super) fn host_at(address: SocketAddr) -> usize {
    let IpAddr::V4(ip) = address.ip() else { panic!("no host has {address}") };
    usize::try_from(ip.to_bits() & 0xffff).unwrap()
}

impl Underlay {
    /// Creates a network with the latency and loss that `docs/dev/performance.md` describes.
    pub(super) fn new(seed: u64) -> Self {
        let latency = Duration::from_millis(50);
        Self { latency, loss: 0.01, places: Vec::new(), mappings: BTreeMap::new(), random: seed }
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

    /// Returns the address at which `viewer` sees a host.
    pub(super) fn seen(&self, host: usize, viewer: usize) -> SocketAddr {
        let mut seen = address(host);
        if self.places[host].nat == Some(Nat::Symmetric) {
            seen.set_port(10_000 + u16::try_from(viewer).unwrap());
        }
        seen
    }

    /// Sends a packet. Returns whether firewalls and NATs let it through.
    pub(super) fn passes(&mut self, from: usize, destination: SocketAddr, now: Time) -> bool {
        let to = host_at(destination);
        let (here, there) = (self.places[from], self.places[to]);
        if here.nat.is_some() {
            self.mappings.insert((from, destination), now);
        }
        let mapping = self.mappings.get(&(to, self.seen(from, to)));
        (here.site == there.site || here.is_gateway && there.is_gateway)
            && destination == self.seen(to, from)
            && (there.nat.is_none() || mapping.is_some_and(|at| now.since(*at) < MAPPING_TIME))
    }
}
