//! The setting of a history, which follows from the seed: the nodes, the way in which the ring is founded, the address
//! space and the fault rates.

use std::{collections::BTreeSet, fmt};

use ipnet::IpNet;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use weft_crypto::PeerName;
use weft_gossip::ipam::Init;

use crate::{Options, host};

/// The number of steps for each node before all faults stop.
const STEPS_PER_NODE: usize = 8;
/// The minimum number of steps.
const FEWEST_STEPS: usize = 60;

/// The way in which the ring is founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RingStart {
    /// The first node is the founder, and the others are observers.
    Founder,
    /// The first node has no targets and founds a tentative ring. The others are observers.
    Tentative,
    /// All nodes use `auto` and have all others as targets.
    Auto,
    /// All nodes vote on the founders.
    Consensus,
    /// The first few nodes vote on the founders. The others are observers.
    Few(usize),
    /// The first few nodes are seeds. The others are observers.
    Seeds(usize),
    /// The first two nodes found separate rings. The others are observers.
    Apart,
}

/// The fault rates of the network and the disks, per mille.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultRates {
    pub(crate) lost: u64,
    pub(crate) repeated: u64,
    pub(crate) overtaking: u64,
    pub(crate) latency_ms: u64,
    /// The rate of writes at which the host crashes.
    pub(crate) crashes: u64,
}

/// The setting of a history.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) nodes: usize,
    pub(crate) steps: usize,
    pub(crate) removals: bool,
    pub(crate) ring_start: RingStart,
    /// Whether only operators know the secret of the mesh, and one host is captured.
    pub(crate) captured: bool,
    /// Whether the hosts run releases with different features.
    pub(crate) releases: bool,
    /// Whether each node has only the previous one as its target.
    pub(crate) chain: bool,
    /// Whether the living nodes form a circle, in which each can connect only to the next one on either side.
    pub(crate) sparse: bool,
    pub(crate) ranges: Vec<IpNet>,
    /// The maximum number of Pods on all hosts together.
    pub(crate) pods: usize,
    pub(crate) fault_rates: FaultRates,
}

impl Setting {
    pub(crate) fn new(options: &Options, rng: &mut ChaCha8Rng) -> Self {
        let nodes = 3 + below(rng, 10);
        let nodes = options.nodes.unwrap_or(nodes).max(1);
        let removals = rng.next_u64().is_multiple_of(2);
        let removals = options.removals.unwrap_or(removals);
        let few = 1 + below(rng, nodes.min(5));
        let ring_start = match rng.next_u64() % 7 {
            0 => RingStart::Founder,
            1 => RingStart::Tentative,
            2 => RingStart::Auto,
            3 => RingStart::Consensus,
            4 => RingStart::Few(few),
            5 => RingStart::Apart,
            _ => RingStart::Seeds(few),
        };
        let captured = options.captured.unwrap_or(options.seed % 4 == 3) && nodes > 3;
        let ring_start = match ring_start {
            // The operators know their mesh before they lock it.
            RingStart::Apart if captured => RingStart::Founder,
            other => other,
        };
        let (ranges, room) = match rng.next_u64() % 6 {
            0 => (vec!["10.32.0.0/27"], 30),
            1 => (vec!["fd00::/123"], 30),
            2 => (vec!["10.32.0.0/26", "fd00::/120"], 62),
            3 => (vec!["10.32.0.0/25", "fd00::/112"], 126),
            _ => (vec!["10.32.0.0/24"], 254),
        };
        // One history in three has more Pods than addresses.
        let full = rng.next_u64().is_multiple_of(3);
        let fault_rates = FaultRates {
            lost: rng.next_u64() % 60,
            repeated: rng.next_u64() % 60,
            overtaking: rng.next_u64() % 60,
            latency_ms: 1 + rng.next_u64() % 80,
            crashes: rng.next_u64() % 40,
        };
        let sparse = options.seed % 4 == 1 && !captured && ring_start != RingStart::Apart;
        Self {
            nodes,
            steps: options.steps.unwrap_or(FEWEST_STEPS + STEPS_PER_NODE * nodes),
            removals,
            ring_start,
            // If hosts die, all nodes need all targets, because a restarted node knows only its targets.
            // A captured node in the chain would separate the others.
            chain: rng.next_u64().is_multiple_of(2) && !removals && !captured,
            sparse,
            captured,
            releases: options.releases.unwrap_or(options.seed % 3 == 2),
            ranges: ranges
                .into_iter()
                .map(|text| text.parse().expect("invariant: a range"))
                .collect(),
            pods: if full { room + nodes } else { room / 2 },
            fault_rates,
        }
    }

    /// Returns the `--ipalloc-init` of the node `index`. `names` contains all nodes.
    pub(crate) fn init(&self, index: usize, names: &[PeerName]) -> Init {
        match self.ring_start {
            RingStart::Founder if index == 0 => Init::Founder,
            RingStart::Tentative if index == 0 => Init::Auto,
            RingStart::Auto => Init::Auto,
            RingStart::Consensus => Init::Consensus(Some(self.nodes)),
            RingStart::Few(few) if index < few => Init::Consensus(Some(few)),
            RingStart::Seeds(few) => {
                let seeds = Init::Seed(names.iter().take(few).copied().collect());
                if index < few { seeds } else { Init::Observer }
            }
            RingStart::Apart if index < 2 => Init::Founder,
            RingStart::Founder | RingStart::Tentative | RingStart::Few(_) | RingStart::Apart => {
                Init::Observer
            }
        }
    }

    /// Returns whether two rings are founded.
    pub(crate) fn has_two_rings(&self) -> bool {
        self.ring_start == RingStart::Apart
    }

    /// Returns the side of the initial partition on which the node `index` is.
    pub(crate) fn side(&self, index: usize) -> u8 {
        u8::from(self.has_two_rings() && index % 2 == 1)
    }

    /// Returns the targets of the node `index`.
    pub(crate) fn targets(&self, index: usize) -> BTreeSet<String> {
        // A node with `auto` founds a ring alone only if it has no targets. The others dial it.
        let alone = self.ring_start == RingStart::Tentative && index == 0;
        // In a vote of all nodes, each needs all targets.
        let all = !self.chain
            || matches!(self.ring_start, RingStart::Auto | RingStart::Consensus | RingStart::Apart);
        let is_target = |other: &usize| *other != index && !alone && (all || other + 1 == index);
        (0..self.nodes).filter(is_target).map(|other| host::address(other).to_string()).collect()
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, steps, ring_start, ranges, pods, .. } = self;
        let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
        let shape = if self.sparse { " in a circle" } else { "" };
        write!(
            f,
            "{nodes} nodes{shape}, {ring_start:?}, {} for {pods} Pods, ",
            ranges.join(" and ")
        )?;
        write!(f, "{steps} steps{}", if self.removals { " with removals" } else { "" })?;
        write!(f, "{}", if self.releases { " and mixed releases" } else { "" })?;
        write!(f, "{}", if self.captured { " and a captured node" } else { "" })
    }
}

fn below(rng: &mut ChaCha8Rng, bound: usize) -> usize {
    let bound = u64::try_from(bound).unwrap_or(1).max(1);
    usize::try_from(rng.next_u64() % bound).unwrap_or(0)
}
