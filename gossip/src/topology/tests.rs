//! Tests of the topology.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::*;

#[test]
fn only_links_that_both_ends_report_count() {
    // Each case has the links as "reporter: reported", and the nodes that node 1 reaches.
    type Case = (&'static [(u8, &'static [u8])], &'static [u8]);
    let cases: &[Case] = &[
        (&[], &[1]),
        (&[(1, &[2])], &[1]),
        (&[(2, &[1])], &[1]),
        (&[(1, &[2]), (2, &[1])], &[1, 2]),
        (&[(1, &[1])], &[1]),
        (&[(1, &[2]), (2, &[1, 3]), (3, &[2])], &[1, 2, 3]),
        (&[(1, &[2]), (2, &[1, 3]), (3, &[])], &[1, 2]),
        (&[(1, &[2]), (2, &[3]), (3, &[2])], &[1]),
        (&[(1, &[2, 4]), (2, &[1, 3]), (3, &[2, 4]), (4, &[3])], &[1, 2, 3, 4]),
        (&[(1, &[2]), (2, &[1]), (3, &[4]), (4, &[3])], &[1, 2]),
    ];
    for (links, expected) in cases {
        let links = links
            .iter()
            .map(|(from, to)| (name(*from), to.iter().copied().map(name).collect()))
            .collect();
        let expected: BTreeSet<_> = expected.iter().copied().map(name).collect();
        assert_eq!(reachable(name(1), &links), expected, "{links:?}");
    }
}

#[test]
fn changes_lead_to_the_same_nodes_as_a_new_computation() {
    let mut rng = ChaCha8Rng::from_seed([1; 32]);
    let mut below = |bound: u32| u8::try_from(rng.next_u32() % bound).unwrap();
    let mut topology = Topology::new(name(0));
    let mut all: BTreeMap<PeerName, BTreeSet<PeerName>> = BTreeMap::new();
    let mut changes = 0;
    for _ in 0..20_000 {
        let before = reachable(name(0), &all);
        let from = name(below(12));
        let links = all.entry(from).or_default();
        for _ in 0..=below(4) {
            let to = name(below(12));
            if to != from && !links.remove(&to) {
                links.insert(to);
            }
        }
        topology.set_links(from, direct(links.iter().copied()));
        let after = reachable(name(0), &all);
        assert!(topology.reachable().eq(after.iter().copied().skip(1)));
        assert_eq!(topology.take_changed(), &before ^ &after);
        changes += u32::from(before != after);
    }
    assert!(changes > 500, "{changes}");
}

#[test]
fn detours_share_no_node() {
    let detours = |links: &[(u8, u8)]| {
        let topology = with_links(links);
        let firm = topology.links_of(name(1)).iter().map(|link| link.peer).collect();
        (1..).take_while(|count| topology.has_detours(name(2), *count, &firm)).count()
    };
    assert_eq!(detours(&[(1, 2), (1, 3), (2, 4)]), 0);
    assert_eq!(detours(&[(1, 2), (1, 3), (2, 4), (3, 4)]), 1);
    assert_eq!(detours(&[(1, 2), (1, 3), (1, 4), (3, 5), (4, 5), (5, 6), (5, 2), (6, 2)]), 1);
    assert_eq!(detours(&[(1, 2), (1, 3), (1, 4), (3, 2), (4, 5), (5, 2)]), 2);
}

#[test]
fn only_its_neighbours_report_addresses_of_a_node() {
    let mut topology = with_links(&[(1, 2), (2, 3), (1, 4)]);
    let (real, invented) = (address(name(3)), address(name(9)));
    let mut links = Vec::clone(&direct([name(1), name(3)].into_iter()));
    links[1].address = invented;
    topology.set_links(name(4), links.into());
    assert_eq!(topology.addresses_of(name(3)), [real].into());
    assert_eq!(topology.nodes_at([real, invented].into()), [(real, name(3))].into());
}

/// Returns the view of node 1 of links that both ends report.
fn with_links(links: &[(u8, u8)]) -> Topology {
    let mut topology = Topology::new(name(1));
    for node in 1..10 {
        let peers =
            (1..10).filter(|&to| links.contains(&(node, to)) || links.contains(&(to, node)));
        topology.set_links(name(node), direct(peers.map(name)));
    }
    topology
}

fn direct(peers: impl Iterator<Item = PeerName>) -> Arc<Vec<LinkView>> {
    let link = |peer| LinkView {
        peer,
        address: address(peer),
        outbound: true,
        state: LinkState::Direct(0),
    };
    Arc::new(peers.map(link).collect())
}

fn address(node: PeerName) -> SocketAddr {
    ([192, 0, 2, node.as_bytes()[0]], 6783).into()
}

fn name(n: u8) -> PeerName {
    PeerName::from_bytes([n; 32])
}
