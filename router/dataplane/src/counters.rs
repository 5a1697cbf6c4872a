//! The counters of the data plane.

use std::sync::atomic::{AtomicU64, Ordering};

/// Traffic in packets and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traffic {
    /// The number of packets that carried a frame. One frame to three peers counts three times.
    pub packets: u64,
    /// The length of the Ethernet frames in these packets, without the overhead of the tunnel.
    pub bytes: u64,
}

/// The length of the Ethernet frames that were exchanged with one peer. Workers add to it while others read it.
#[derive(Default, Debug)]
pub struct PeerTraffic {
    sent: AtomicU64,
    received: AtomicU64,
    arrivals: AtomicU64,
}

impl PeerTraffic {
    /// Returns a number that grows while data arrives on the path that packets to the peer take.
    pub fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Relaxed)
    }

    pub(crate) fn add_arrival(&self) {
        self.arrivals.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of bytes that were sent to the peer.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that arrived from the peer, including frames that were then dropped.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub(crate) fn add_sent(&self, bytes: u64) {
        self.sent.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_received(&self, bytes: u64) {
        self.received.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The bytes that Weft itself has used for probes and control connections, with the headers from IP on.
#[derive(Default, Debug)]
pub struct Upkeep {
    sent: AtomicU64,
    received: AtomicU64,
}

impl Upkeep {
    /// Returns the bytes that were sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the bytes that were received.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Counts sent bytes.
    pub fn add_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts received bytes.
    pub fn add_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

macro_rules! drop_reasons {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal,)*) => {
        /// The reason why a frame or packet was dropped. The texts are label values of metrics and never change.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum DropReason { $($(#[doc = $doc])* $name,)* }

        impl DropReason {
            /// Every reason, in the order of declaration.
            pub const ALL: [DropReason; [$($text),*].len()] = [$(DropReason::$name),*];

            /// Returns the reason as a metric label.
            pub const fn as_str(self) -> &'static str {
                match self { $(DropReason::$name => $text,)* }
            }

            /// Returns the reason in plain words, for operators.
            pub fn meaning(self) -> String {
                let doc = match self { $(DropReason::$name => concat!($($doc),*),)* };
                doc.trim().trim_end_matches('.').to_owned()
            }
        }
    };
}

drop_reasons! {
    /// In either direction: a truncated frame, or one whose headers contradict each other.
    Malformed = "malformed",
    /// In either direction: a frame with a VLAN tag. The mesh is one segment without VLANs.
    Vlan = "vlan",
    /// In either direction: a frame that bridges do not forward, such as spanning tree.
    LinkControl = "link_control",
    /// In either direction: an IPv6 router advertisement, solicitation or redirect. No Pod may be another's router.
    RouterDiscovery = "router_discovery",
    /// In either direction: a source address that belongs to another node's Pods.
    Spoofed = "spoofed",
    /// From a Pod: the destination is on this node, where no Pod has it.
    Local = "local",
    /// From a Pod: an ARP or neighbour discovery message about an address of this node, which no other node needs.
    Gratuitous = "gratuitous",
    /// From a Pod: no node owns the destination address, or its owner is unreachable.
    Unreachable = "unreachable",
    /// From a Pod: the destination is outside the mesh's address ranges.
    NoRoute = "no_route",
    /// To a peer: the session key has sealed its maximum number of packets.
    KeyExhausted = "key_exhausted",
    /// In either direction: a packet is longer than the network interface allows, and cannot be divided.
    TooBig = "too_big",
    /// To a peer: the kernel refused to send the packet for another reason.
    SendFailed = "send_failed",
    /// From a peer: the datagram is longer than any data packet.
    Oversized = "oversized",
    /// From a peer: not a data packet.
    BadHeader = "bad_header",
    /// From a peer: the packet belongs to no current session.
    UnknownSession = "unknown_session",
    /// From a peer: authentication failed.
    Forged = "forged",
    /// From a peer: the packet was received before.
    Replayed = "replayed",
    /// From a peer: the packet is so late that it could be a replay.
    TooOld = "too_old",
    /// From a peer: this version does not know the kind of payload.
    UnknownKind = "unknown_kind",
    /// In either direction: the frame asks for an offload that does not fit it or that this version does not support.
    Offload = "offload",
    /// To a Pod: the kernel did not accept the frame at the TAP device.
    TapFailed = "tap_failed",
    /// Through a relay: there is no direct path to the next node.
    RelayNoRoute = "relay_no_route",
    /// Relayed for another node: that node sends more than its share while this one is overloaded.
    RelayLimit = "relay_limit",
    /// Inside a control connection: its queue is full, or it does not carry packets.
    TunnelFull = "tunnel_full",
    /// From a peer: a fragment whose datagram was never completed, because other fragments were lost.
    FragmentTimeout = "fragment_timeout",
    /// From a peer: a fragment that made room for newer ones, because the peer sent too many incomplete datagrams.
    FragmentOverflow = "fragment_overflow",
    /// In either direction: an IGMP or MLD message. Other nodes learn multicast groups by gossip.
    Membership = "membership",
    /// From a Pod: no Pod on another node joined the multicast group, or no other node has Pods.
    NoListener = "no_listener",
    /// From a Pod: the destination's node did not connect in time, or too many packets waited for it.
    NoSession = "no_session",
    /// In either direction: a Pod sends more than its share of uplink-rate, or a router reports congestion to a Pod without ECN.
    Congestion = "congestion",
}

impl DropReason {
    /// Returns whether such packets should have passed, so that this node is at fault.
    pub const fn is_fault(self) -> bool {
        matches!(self, Self::KeyExhausted | Self::TooBig | Self::TapFailed)
    }

    /// Returns whether such drops have another cause than an absent destination or congestion, and are not normal.
    pub const fn is_notable(self) -> bool {
        let is_absent = matches!(self, Self::Local | Self::Unreachable | Self::RelayNoRoute);
        let is_congested =
            matches!(self, Self::TunnelFull | Self::FragmentTimeout | Self::FragmentOverflow);
        !(self.is_normal() || is_absent || is_congested)
    }

    /// Returns whether every healthy Pod sends such frames.
    pub const fn is_normal(self) -> bool {
        matches!(
            self,
            Self::Gratuitous
                | Self::Membership
                | Self::NoListener
                | Self::RouterDiscovery
                | Self::Congestion
        )
    }
}

/// The number of drops for each [`DropReason`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Drops([u64; DropReason::ALL.len()]);

impl Drops {
    /// Returns the count of one reason.
    pub fn get(&self, reason: DropReason) -> u64 {
        self.0.get(reason as usize).copied().unwrap_or(0)
    }

    /// Returns all counts, in the order of [`DropReason::ALL`].
    pub fn iter(&self) -> impl Iterator<Item = (DropReason, u64)> {
        DropReason::ALL.into_iter().zip(self.0)
    }

    /// Returns the sum of all counts.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    pub(crate) fn count(&mut self, reason: DropReason) {
        self.add(reason, 1);
    }

    pub(crate) fn add(&mut self, reason: DropReason, drops: u64) {
        if let Some(count) = self.0.get_mut(reason as usize) {
            *count += drops;
        }
    }
}

/// The counters of the data plane since its start. All fields only grow.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Counters {
    /// Sealed packets that were handed to the socket. Those that the kernel then rejects are counted as drops too.
    pub sent: Traffic,
    /// Packets that were opened, checked and written to the TAP.
    pub received: Traffic,
    /// Broadcast and multicast frames that were sent to at least one peer. In `sent`, each copy counts.
    pub flooded: u64,
    /// ARP requests for remote addresses that were answered.
    pub arp_answered: u64,
    /// IPv6 neighbour solicitations for remote addresses that were answered.
    pub nd_answered: u64,
    /// ICMP errors to Pods whose packets were longer than the path MTU.
    pub too_big_told: u64,
    /// Probe requests sent.
    pub probes_sent: u64,
    /// Probe requests from peers that were answered.
    pub probes_answered: u64,
    /// Probe replies received.
    pub probes_confirmed: u64,
    /// Datagrams that were relayed for other nodes. The bytes are those of the datagrams themselves.
    pub relayed: Traffic,
    /// Dropped frames and packets.
    pub drops: Drops,
}

/// The counters that all threads share. Each worker keeps its own tally, and adds it once for each batch.
#[derive(Default, Debug)]
pub(crate) struct SharedCounters {
    plain: [AtomicU64; PLAIN],
    drops: [AtomicU64; DropReason::ALL.len()],
}

/// The number of counters in [`Counters`], without the drops.
const PLAIN: usize = 13;

impl Counters {
    fn plain(&mut self) -> [&mut u64; PLAIN] {
        [
            &mut self.sent.packets,
            &mut self.sent.bytes,
            &mut self.received.packets,
            &mut self.received.bytes,
            &mut self.flooded,
            &mut self.arp_answered,
            &mut self.nd_answered,
            &mut self.too_big_told,
            &mut self.probes_sent,
            &mut self.probes_answered,
            &mut self.probes_confirmed,
            &mut self.relayed.packets,
            &mut self.relayed.bytes,
        ]
    }
}

impl SharedCounters {
    /// Adds a tally and resets it.
    pub(crate) fn absorb(&self, tally: &mut Counters) {
        let plain = self.plain.iter().zip(tally.plain().map(|count| *count));
        let drops = self.drops.iter().zip(tally.drops.0);
        for (shared, own) in plain.chain(drops).filter(|(_, own)| *own != 0) {
            shared.fetch_add(own, Ordering::Relaxed);
        }
        *tally = Counters::default();
    }

    /// Returns the current sums.
    pub(crate) fn read(&self) -> Counters {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut sums =
            Counters { drops: Drops(self.drops.each_ref().map(load)), ..Counters::default() };
        for (sum, shared) in sums.plain().into_iter().zip(&self.plain) {
            *sum = load(shared);
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_never_change() {
        let labels = DropReason::ALL.map(DropReason::as_str).join(" ");
        assert_eq!(
            labels,
            "malformed vlan link_control router_discovery spoofed local gratuitous unreachable no_route \
             key_exhausted too_big send_failed oversized bad_header unknown_session forged replayed too_old \
             unknown_kind offload tap_failed relay_no_route relay_limit tunnel_full \
             fragment_timeout fragment_overflow membership no_listener no_session congestion"
        );
        assert!(DropReason::ALL.is_sorted());
    }

    #[test]
    fn tallies_are_summed_for_each_field() {
        let shared = SharedCounters::default();
        let tally = Counters {
            sent: Traffic { packets: 1, bytes: 2 },
            received: Traffic { packets: 3, bytes: 4 },
            flooded: 5,
            arp_answered: 6,
            nd_answered: 7,
            too_big_told: 13,
            probes_sent: 8,
            probes_answered: 9,
            probes_confirmed: 10,
            relayed: Traffic { packets: 11, bytes: 12 },
            drops: Drops(std::array::from_fn(|index| index as u64)),
        };
        let mut first = tally;
        shared.absorb(&mut first);
        assert_eq!(first, Counters::default());
        assert_eq!(shared.read(), tally);
        shared.absorb(&mut tally.clone());
        assert_eq!(shared.read().probes_confirmed, 20);
        assert_eq!(shared.read().drops.get(DropReason::Malformed), 0);
        assert_eq!(shared.read().drops.get(DropReason::Vlan), 2);
        assert_eq!(shared.read().drops.total(), 2 * tally.drops.total());
        assert_eq!(shared.read().drops.iter().count(), DropReason::ALL.len());
    }
}
