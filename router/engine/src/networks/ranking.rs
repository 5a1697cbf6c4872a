//! The order of the gateways to a network, and of the nodes of an exit.

use std::cmp::Reverse;

use weft_crypto::PeerName;
use weft_gossip::{Evidence, Health, LinkState};

use crate::{Mesh, Presence};

/// The classes of round-trip times up to this one, 8 ms, count as equal. A busy host causes such differences.
const NEAR: u8 = 3;

/// The place of a node among those that lead to the same addresses. The lowest is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_unreachable: bool,
    /// See [`weft_gossip::Announcement::claim`].
    claim: Reverse<u32>,
    /// The health, and whether a failure is more than silence while no flow waits. The machines that the node knows may be off.
    health: (Health, bool),
    /// A node serves its own Pods while it is as healthy as any other.
    is_remote: bool,
    priority: u8,
    /// Whether the packets cross a metered uplink, and whether the node has one.
    costs: bool,
    is_metered: bool,
    delay: u8,
}

impl Rank {
    pub(super) fn new(
        mesh: &Mesh,
        node: PeerName,
        evidence: Evidence,
        priority: u8,
        claim: u32,
    ) -> Self {
        let delay = match mesh.paths().get(node).map(|paths| paths.published_state()) {
            Some(LinkState::Direct(class)) => class.max(NEAR),
            // Its delay is learned only if it is used.
            None | Some(LinkState::Pending) => NEAR,
            Some(LinkState::Relayed | LinkState::Dead) => u8::MAX,
        };
        Self {
            is_unreachable: !mesh.is_alive(node) || mesh.has_no_room(node),
            claim: Reverse(claim),
            health: (
                evidence.health(),
                evidence.health() == Health::Failing && evidence != Evidence::Idle,
            ),
            is_remote: node != mesh.node.name(),
            priority,
            costs: mesh.is_metered_to(node),
            is_metered: mesh.node.is_metered(node),
            delay,
        }
    }

    /// Returns the part that is the same on all nodes.
    pub(super) fn everywhere(self) -> Self {
        Self { is_remote: true, costs: false, is_metered: false, delay: NEAR, ..self }
    }

    /// Returns the rank for packets that leave the node by its uplink.
    pub(super) fn through_uplink(self) -> Self {
        Self { costs: self.costs || self.is_metered, ..self }
    }

    pub(super) fn is_metered(self) -> bool {
        self.is_metered
    }

    /// Returns whether a node keeps its flows although another one is the best.
    fn keeps_flows_beside(self, best: Self) -> bool {
        (self.is_unreachable, self.claim) == (best.is_unreachable, best.claim)
            && self.health <= best.health.max((Health::Doubtful, false))
    }
}

/// A node that leads to some addresses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) node: PeerName,
    pub(super) rank: Rank,
    /// Whether its connections would break at another node.
    pub(super) translates: bool,
}

/// The nodes that lead to some addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gateways {
    /// The nodes to which packets may go now, the best one first.
    pub chosen: Vec<PeerName>,
    /// The nodes that may send packets from these addresses.
    pub all: Vec<PeerName>,
    /// The nodes that get no new flows but keep their TCP connections, each with whether it keeps its UDP streams too.
    pub expected: Vec<(PeerName, bool)>,
}

/// Returns [`Gateways::expected`] for nodes that masquerade, so that their flows cannot move.
fn expected(mesh: &Mesh, nodes: impl Iterator<Item = PeerName>) -> Vec<(PeerName, bool)> {
    let states = nodes.filter_map(|node| match mesh.presence(node) {
        Presence::Alive => mesh.is_awaited(node).then_some((node, true)),
        Presence::Restarting => Some((node, true)),
        Presence::Missing => Some((node, false)),
        Presence::Gone => None,
    });
    states.collect()
}

/// Returns the group of these candidates, which are sorted by rank. `all` are the nodes that may send from the addresses.
pub(super) fn group(mesh: &Mesh, candidates: &[Candidate], all: Vec<PeerName>) -> Gateways {
    let best = candidates.first();
    let is_chosen = |it: &&Candidate| {
        best.is_some_and(|best| {
            it.rank.keeps_flows_beside(best.rank) && (it.rank.is_remote || it.node == best.node)
        })
    };
    let translators = || candidates.iter().filter(|it| it.translates);
    // A node may be wrong about its failure, and nothing is lost if the connections that cannot move stay there.
    let failed =
        translators().filter(|it| it.rank.is_remote && !it.rank.is_unreachable && !is_chosen(it));
    let mut expected = expected(mesh, translators().map(|it| it.node));
    expected.extend(failed.map(|it| (it.node, false)));
    Gateways {
        chosen: candidates.iter().filter(is_chosen).map(|it| it.node).collect(),
        all,
        expected,
    }
}

/// Returns the same without this node, and without unreachable ones among the chosen.
pub(super) fn group_of_others(
    mesh: &Mesh,
    candidates: &[Candidate],
    all: Vec<PeerName>,
) -> Gateways {
    let others: Vec<_> = candidates.iter().copied().filter(|it| it.rank.is_remote).collect();
    let mut group = group(mesh, &others, all);
    group.chosen.retain(|node| mesh.is_alive(*node));
    group
}
