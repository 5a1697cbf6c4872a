//! Checks which peers receive broadcast and multicast.

use proptest::prelude::*;
use weft_crypto::{Identity, Role, SessionKeys, Suite};

use super::*;

pub(crate) fn name(n: u8) -> PeerName {
    Identity::from_seed([n; 32]).name()
}

pub(crate) fn peer(n: u8) -> PeerPath {
    let keys = SessionKeys::derive(&[1; 32], Role::Client);
    PeerPath {
        name: name(n),
        sealer: Arc::new(keys.sealer(ReceiverIndex(1), Suite::ChaCha20Poly1305)),
        path: Path::Direct(std::net::SocketAddr::from(([192, 0, 2, n], 6783)).into()),
        outer: Default::default(),
        size: PathSize::default(),
        traffic: Arc::default(),
    }
}

/// Returns tables with a peer for each of `groups`.
fn tables(groups: Vec<PeerGroups>) -> Tables {
    Tables::new(TablesSpec {
        peers: (0..groups.len()).map(|n| peer(u8::try_from(n).unwrap())).collect(),
        groups: (0..).map(PeerSlot).zip(groups).collect(),
        ..TablesSpec::default()
    })
}

/// Returns the slots of peers, sorted.
fn slots<'a>(tables: &Tables, peers: impl Iterator<Item = &'a PeerPath>) -> Vec<usize> {
    let mut slots: Vec<_> = peers.map(|peer| tables.slots[&peer.name].0).collect();
    slots.sort_unstable();
    slots
}

fn group(last: u8) -> IpAddr {
    IpAddr::from([239, 255, 0, last])
}

#[test]
fn multicast_goes_only_to_peers_with_members() {
    let tables = tables(
        (0..100)
            .map(|n| match n {
                17 | 42 | 99 => PeerGroups::Joined(vec![group(7), group(1)]),
                0..50 => PeerGroups::Joined(vec![group(7)]),
                _ => PeerGroups::NoPods,
            })
            .collect(),
    );
    assert_eq!(slots(&tables, tables.listeners(group(1))), [17, 42, 99]);
    assert_eq!(tables.listeners(group(2)).count(), 0);
    assert_eq!(tables.peers_with_pods().count(), 51);
}

#[test]
fn peer_without_announced_groups_receives_all_groups() {
    let mut spec = TablesSpec::default();
    spec.peers.extend(tables(vec![PeerGroups::NoPods]).peers().iter().cloned());
    let tables = Tables::new(spec);
    assert_eq!(tables.listeners(group(1)).count(), 1);
    assert_eq!(tables.peers_with_pods().count(), 1);
}

fn any_groups() -> impl Strategy<Value = PeerGroups> {
    prop_oneof![
        Just(PeerGroups::NoPods),
        Just(PeerGroups::All),
        prop::collection::vec((0u8..4).prop_map(group), 0..6).prop_map(PeerGroups::Joined),
    ]
}

proptest! {
    #[test]
    fn each_peer_with_members_gets_one_copy(groups in prop::collection::vec(any_groups(), 0..8)) {
        let tables = tables(groups.clone());
        for wanted in (0..5).map(group) {
            let listens = |groups: &PeerGroups| match groups {
                PeerGroups::NoPods => false,
                PeerGroups::Joined(joined) => joined.contains(&wanted),
                PeerGroups::All => true,
            };
            let expected: Vec<_> = (0..groups.len()).filter(|n| listens(&groups[*n])).collect();
            prop_assert_eq!(slots(&tables, tables.listeners(wanted)), expected);
        }
    }
}
