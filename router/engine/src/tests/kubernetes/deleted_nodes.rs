//! Tests of peers whose Node was deleted.

use super::*;

/// Creates a founder that knows its own Node and those of the peers 2 and 3, and reaches both.
fn start() -> (Engine, BTreeMap<Kind, Saved>) {
    let mut engine = founder_in_api_mode(Restored::default());
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    handle_lists(&mut engine, Vec::new(), Vec::new());
    handle(&mut engine, Event::Nodes(all()), at(1));
    for peer in [2, 3] {
        engine.mesh.handle_admitted(&link(u64::from(peer), peer, false, 5, 1), at(1));
        reach(&mut engine, &mut disk, peer);
    }
    (engine, disk)
}

fn all() -> Vec<NodeInfo> {
    vec![node(1, Some(1)), node(2, Some(2)), node(3, Some(3))]
}

/// Exchanges records with a peer, so that it counts as reachable.
fn reach(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, peer: u8) {
    let mut other = super::super::engine(peer, Init::Auto, Restored::default());
    let mut others_disk = BTreeMap::new();
    other.mesh.handle_admitted(&link(1, 1, true, 5, 1), at(1));
    for round in 0..20 {
        let now = at(1) + Duration::from_millis(40) * round;
        engine.handle_timeout(now);
        other.handle_timeout(now);
        for output in drain(&mut other, &mut others_disk, now) {
            if let Output::Send { bytes, .. } = output {
                engine.mesh.handle_message(u64::from(peer), &bytes, now);
            }
        }
        for output in drain(engine, disk, now) {
            if let Output::Send { link, bytes } = output
                && link == u64::from(peer)
            {
                other.mesh.handle_message(1, &bytes, now);
            }
        }
    }
    assert!(reachable(engine).contains(&identity(peer).name()), "{peer} is reachable");
}

fn reachable(engine: &Engine) -> BTreeSet<PeerName> {
    let members = engine.mesh.node.members().into_iter().filter(|member| member.reachable);
    members.map(|member| member.name).collect()
}

fn removed(engine: &Engine) -> Vec<String> {
    engine.mesh.node.removals().into_iter().map(|removal| removal.name.to_string()).collect()
}

/// A time after which every removal is complete, in seconds.
const LONG: u64 = 200;

fn lose(engine: &mut Engine, peer: u8) {
    engine.mesh.handle_closed(u64::from(peer), "gone", at(2));
}

#[test]
fn unreachable_peer_of_a_deleted_node_is_removed_from_the_ring() {
    let (mut engine, mut disk) = start();
    lose(&mut engine, 3);
    pass(&mut engine, &mut disk, at(LONG));
    assert!(removed(&engine).is_empty(), "its Node exists");
    handle(&mut engine, Event::Nodes(all()[..2].to_vec()), at(LONG));
    pass(&mut engine, &mut disk, at(LONG + 59));
    assert!(removed(&engine).is_empty());
    warning(&engine, "Node n3 was deleted from Kubernetes", at(LONG + 59));
    pass(&mut engine, &mut disk, at(LONG + 59 + LONG));
    assert_eq!(removed(&engine), [identity(3).name().to_string()]);
    let status = engine.status(at(2 * LONG));
    assert_eq!(status.ipam.removals[0].at, 1_786_042_538);
    pass(&mut engine, &mut disk, at(3 * LONG));
    assert_eq!(engine.poll_timeout().map(|due| due > at(3 * LONG)), Some(true));
    assert!(!warnings(&engine, at(3 * LONG)).iter().any(|text| text.contains("n3")));
}

#[test]
fn reachable_peer_of_a_deleted_node_stays_with_a_warning() {
    let (mut engine, mut disk) = start();
    handle(&mut engine, Event::Nodes(all()[..2].to_vec()), at(3));
    pass_with_probes(&mut engine, &mut disk, LONG);
    assert!(removed(&engine).is_empty());
    let label = identity(3).name().short();
    let text = warning(&engine, "Node n3 was deleted from Kubernetes, but", at(LONG));
    assert!(text.contains("restart its kubelet"), "{text}");
    assert!(text.ends_with(&format!("`weft member remove {label}`")), "{text}");
    // The Node is registered again.
    handle(&mut engine, Event::Nodes(all()), at(LONG));
    pass_with_probes(&mut engine, &mut disk, LONG + 5);
    assert!(!warnings(&engine, at(LONG)).iter().any(|text| text.contains("n3")));
}

/// Lets time pass while all probes get replies.
fn pass_with_probes(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, until: u64) {
    while let Some(due) = engine.poll_timeout()
        && due <= at(until)
    {
        engine.handle_timeout(due);
        for output in drain(engine, disk, due) {
            if let Output::Probe { peer, token, .. } = output {
                engine.mesh.handle_probe_reply(peer, token, due);
            }
        }
    }
}

#[test]
fn reinstalled_node_replaces_its_former_peer() {
    let (mut engine, mut disk) = start();
    lose(&mut engine, 3);
    let mut nodes = all();
    nodes[2].peer = Some(identity(4).name().to_string());
    handle(&mut engine, Event::Nodes(nodes), at(3));
    pass(&mut engine, &mut disk, at(LONG));
    assert_eq!(removed(&engine), [identity(3).name().to_string()]);
}

#[test]
fn no_peer_is_removed_with_incomplete_information() {
    let gone = || Event::Nodes(all()[..2].to_vec());
    let empty = || Event::Nodes(Vec::new());
    let without_own = || Event::Nodes(all()[1..2].to_vec());
    for (event, words) in [
        (empty(), "the Kubernetes API has no Nodes"),
        (without_own(), "the Kubernetes API has no Node n1 for this node"),
    ] {
        let (mut engine, mut disk) = start();
        lose(&mut engine, 3);
        handle(&mut engine, gone(), at(3));
        handle(&mut engine, event, at(4));
        pass(&mut engine, &mut disk, at(LONG));
        assert!(removed(&engine).is_empty(), "{words}");
        warning(&engine, words, at(LONG));
    }
    // The watch does not work.
    let (mut engine, mut disk) = start();
    lose(&mut engine, 3);
    handle(&mut engine, gone(), at(3));
    handle(&mut engine, unreachable(Resource::Nodes), at(4));
    pass(&mut engine, &mut disk, at(LONG));
    assert!(removed(&engine).is_empty());
    handle(&mut engine, Event::Watching(Resource::Nodes), at(LONG));
    pass(&mut engine, &mut disk, at(2 * LONG));
    assert_eq!(removed(&engine).len(), 1);
    // This node is itself disconnected.
    let (mut engine, mut disk) = start();
    lose(&mut engine, 3);
    lose(&mut engine, 2);
    handle(&mut engine, gone(), at(3));
    pass(&mut engine, &mut disk, at(LONG));
    assert!(removed(&engine).is_empty());
}

#[test]
fn node_deleted_during_downtime_is_noticed() {
    let (mut engine, mut disk) = start();
    lose(&mut engine, 3);
    pass(&mut engine, &mut disk, at(10));
    let mut engine = founder_in_api_mode(restored(&disk));
    collect(&mut engine, &mut disk, at(0));
    handle_lists(&mut engine, Vec::new(), Vec::new());
    handle(&mut engine, Event::Nodes(all()[..1].to_vec()), at(1));
    pass(&mut engine, &mut disk, at(LONG));
    assert_eq!(removed(&engine).len(), 2);
}
