//! Tests of copied and moved data directories.

use super::*;
use crate::saved::SavedStart;

/// Lets time pass without replies to probes. Returns all outputs.
fn pass(engine: &mut Engine, disk: &mut BTreeMap<Kind, Saved>, until: Time) -> Vec<Output> {
    let mut outputs = Vec::new();
    while let Some(due) = engine.poll_timeout()
        && due <= until
    {
        engine.handle_timeout(due);
        outputs.extend(drain(engine, disk, due));
    }
    outputs
}

#[test]
fn second_daemon_of_a_peer_only_gets_gossip_while_the_first_one_answers() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    drain(&mut engine, &mut disk, at(0));
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    establish(&mut engine, &mut disk, 2, at(1));

    let address = "192.0.2.9:6783".parse().unwrap();
    let second = |id| LinkInfo { address, ..link(id, 2, false, 6, 1) };
    let used = |engine: &Engine| engine.mesh.links().map(|(_, link)| link.id).collect::<Vec<_>>();
    assert_eq!(engine.mesh.handle_admitted(&second(2), at(1)), LinkDecision::Accept);
    assert!(closes(&drain(&mut engine, &mut disk, at(1))).is_empty());
    assert_eq!(used(&engine), [1]);

    // From here on, the first daemon does not answer. It may have restarted at the new address.
    let outputs = pass(&mut engine, &mut disk, at(6));
    let receivers: BTreeSet<_> = outputs
        .iter()
        .filter_map(|output| match output {
            Output::Send { link, .. } => Some(*link),
            _ => None,
        })
        .collect();
    assert_eq!(receivers, BTreeSet::from([1, 2]));
    assert_eq!(closes(&outputs), [2], "it must connect again");
    assert_eq!(engine.mesh.handle_admitted(&second(3), at(6)), LinkDecision::Accept);
    assert_eq!(used(&engine), [3]);
}

#[test]
fn node_on_another_machine_asks_the_mesh_before_it_assigns_addresses() {
    let moved = || Restored { moved: Some(SavedStart::default()), ..Restored::default() };
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, moved());
    let attached = attach(&mut engine, request("c1"), at(0));
    engine.mesh.handle_admitted(&link(1, 2, false, 5, 1), at(1));
    drain(&mut engine, &mut disk, at(1));
    pass(&mut engine, &mut disk, at(5));
    assert!(attached.is_waiting() && !engine.ready(at(5)));
    pass(&mut engine, &mut disk, at(7));
    attached.reply().unwrap();
    assert!(engine.ready(at(7)) && disk.contains_key(&Kind::Start));

    // Without a connection, there is nobody to ask.
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, moved());
    let attached = attach(&mut engine, request("c1"), at(0));
    pass(&mut engine, &mut disk, at(19));
    assert!(attached.is_waiting());
    pass(&mut engine, &mut disk, at(21));
    attached.reply().unwrap();
    assert!(!disk.contains_key(&Kind::Start), "the next start must ask again");
    let warnings = engine.status(at(21)).warnings;
    assert!(warnings.iter().any(|warning| warning.contains("another machine")), "{warnings:?}");
}

#[test]
fn copy_disconnects_its_pods_and_needs_a_new_identity() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, request("c1"), at(1));
    drain(&mut engine, &mut disk, at(1));
    // The other daemon started earlier.
    engine.mesh.node.handle_copy(0, at(2));
    let outputs = drain(&mut engine, &mut disk, at(2));
    let mut resets = outputs.into_iter().filter_map(|output| match output {
        Output::Reset(reset) => Some(reset),
        _ => None,
    });
    let reset = resets.next().unwrap();
    assert!(matches!(reset.cause, ResetCause::Copy { locked: false }) && resets.next().is_none());
    let [pod] = &reset.disconnected[..] else { panic!("{:?}", reset.disconnected) };
    assert!(pod.fenced.as_ref().unwrap().contains("was copied to this host"));
    assert!(attach(&mut engine, request("c2"), at(2)).is_waiting());
    drain(&mut engine, &mut disk, at(2));
    assert!(engine.select(&query("c2")).is_empty());
}
