//! Fuzz targets for a gossip node: input from a hostile member, and from a damaged disk.

use std::sync::Arc;
use std::time::Duration;

use weft_crypto::{Identity, MeshSecret};
use weft_gossip::ipam::{Init, Request};
use weft_gossip::{Config, Key, Kind, LinkState, Node, Saved, Time, Trust, fuzzing};

const OWN_SEED: [u8; 32] = [1; 32];
const PEER_SEED: [u8; 32] = [2; 32];

fn config() -> Config {
    Config {
        nickname: "own".into(),
        version: "0".into(),
        level: weft_gossip::Level::LATEST,
        boot_id: 1,
        port: 6783,
        ranges: ["10.32.0.0/24", "fd00::/120"]
            .iter()
            .filter_map(|range| range.parse().ok())
            .collect(),
        init: Init::Founder,
        targets: 0,
        cool_down: Duration::from_secs(30),
        trust: trust(OWN_SEED),
    }
}

/// Returns the trust of a node that knows the secret.
fn trust(seed: [u8; 32]) -> Trust {
    let secret = MeshSecret::from_entropy([0; 32]);
    Trust::from_secrets(&secret.into(), Identity::from_seed(seed).name())
}

fn new(restored: Option<&Saved>) -> Option<Node> {
    let identity = Arc::new(Identity::from_seed(OWN_SEED));
    Node::new(config(), identity, [3; 32], restored, Time::from_start(Duration::ZERO)).ok()
}

/// Returns a node that has created the ring, has a Pod, and is connected to [`PEER_SEED`].
fn node() -> Option<Node> {
    let mut node = new(None)?;
    let peer = Identity::from_seed(PEER_SEED).name();
    let now = Time::from_start(Duration::ZERO);
    node.handle_connected(peer, ([192, 0, 2, 2], 6783).into(), true, now);
    node.handle_link_state(peer, LinkState::Direct(0), now);
    node.allocate("pod", Request::default(), now + Duration::from_secs(30), now);
    drain(&mut node, now);
    Some(node)
}

/// Processes all outputs, like a shell whose disk never fails.
fn drain(node: &mut Node, now: Time) {
    while let Some(persist) = node.poll_persist() {
        node.persisted(persist.token, now);
    }
    while node.poll_transmit().is_some() {}
    while node.poll_event().is_some() {}
}

/// Checks that the node still works and that its Pod kept its addresses.
fn check_still_works(node: &mut Node) {
    for second in [1, 5, 60, 3600] {
        let now = Time::from_start(Duration::from_secs(second));
        node.handle_timeout(now);
        drain(node, now);
    }
    let held: usize = node.allocations().map(|(_, addresses)| addresses.len()).sum();
    assert_eq!(held, 2, "a peer's message removed a Pod's addresses");
    // These must not panic, whatever the node received.
    let _ = (node.members(), node.candidates().count(), node.routes(), node.removals());
}

/// Handles the bytes as a message.
pub(crate) fn message(data: &[u8]) {
    let Some(mut node) = node() else { return };
    let peer = Identity::from_seed(PEER_SEED).name();
    let now = Time::from_start(Duration::from_secs(1));
    // An error is a valid result.
    let _ = node.handle_message(peer, data, now);
    drain(&mut node, now);
    check_still_works(&mut node);
}

/// Handles the bytes as the contents of records with valid signatures of a member: one byte for the
/// kind, then the value, which ends at `0xff 0xff`.
pub(crate) fn record(data: &[u8]) {
    let Some(mut node) = node() else { return };
    let peer = Identity::from_seed(PEER_SEED);
    let now = Time::from_start(Duration::from_secs(1));
    let mut rest = data;
    for version in 1..=16 {
        let Some((kind, appended)) = rest.split_first() else { break };
        let end = appended.windows(2).position(|pair| pair == [0xff, 0xff]);
        let value = appended.get(..end.unwrap_or(appended.len())).unwrap_or_default();
        rest = end.and_then(|end| appended.get(end + 2..)).unwrap_or_default();
        let key = Key::of(Kind(u16::from(*kind % 12)));
        let bytes = fuzzing::push(&peer, key, version, Some(value.to_vec()));
        let _ = node.handle_message(peer.name(), &bytes, now);
        drain(&mut node, now);
    }
    // A member may have removed this node with a valid record. Then the Pod's addresses are
    // revoked.
    if node.removed_by().is_none() {
        check_still_works(&mut node);
    }
}

/// Restores a node from the bytes as its snapshot, and as a change after a valid snapshot. Either
/// the node refuses them, or it must work.
pub(crate) fn restore(data: &[u8]) {
    let alone = Saved { snapshot: data.to_vec(), appended: Vec::new() };
    let appended =
        new(None).map(|node| Saved { snapshot: node.snapshot(), appended: vec![data.to_vec()] });
    for saved in appended.into_iter().chain([alone]) {
        let Some(mut node) = new(Some(&saved)) else { continue };
        let now = Time::from_start(Duration::from_secs(1));
        node.handle_timeout(now);
        drain(&mut node, now);
        let _ = (node.members(), node.candidates().count(), node.routes(), node.removals());
    }
}
