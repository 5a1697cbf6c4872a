//! Checks how long a node waits for the records of its neighbours.

use weft_api::problem::Code;
use weft_gossip::fuzzing::joining;

use super::*;
use crate::catch_up::CatchUp;

fn connect(engine: &mut Engine, peer: u8, now: Time) {
    let address = "192.0.2.1:6783".parse().unwrap();
    engine.mesh.node.handle_connected(identity(peer).name(), address, peer == 1, now);
}

#[test]
fn silent_neighbour_that_reconnects_delays_a_restarted_node_by_20_seconds_in_total() {
    let mut engine = founder(1, Restored::default());
    let mut catch_up = CatchUp::new(&mut engine.mesh.node, false, true, at(0));
    let mut is_waiting = |engine: &mut Engine, seconds| {
        catch_up.update(&mut engine.mesh.node, false, at(seconds));
        catch_up.why_waiting().is_some()
    };
    connect(&mut engine, 2, at(0));
    assert!(is_waiting(&mut engine, 0));
    engine.mesh.node.handle_disconnected(identity(2).name(), at(15));
    assert!(!is_waiting(&mut engine, 15));
    connect(&mut engine, 2, at(100));
    assert_eq!([100, 104, 105].map(|it| is_waiting(&mut engine, it)), [true, true, false]);
}

#[test]
fn status_warns_of_a_new_node_that_has_the_ring_but_has_not_caught_up() {
    let mut engines =
        [founder(1, Restored::default()), engine(2, Init::Observer, Restored::default())];
    for (engine, peer) in engines.iter_mut().zip([2, 1]) {
        drain(engine, &mut BTreeMap::new(), at(0));
        connect(engine, peer, at(0));
    }
    let [old, new] = &mut engines;
    for _ in 0..10 {
        while let Some(it) = new.mesh.node.poll_transmit() {
            old.mesh.node.handle_message(identity(2).name(), &it.bytes, at(0)).unwrap();
        }
        while let Some(it) = old.mesh.node.poll_transmit() {
            // A neighbour that says it is joining proves nothing.
            if it.bytes[..] != joining(false) {
                for bytes in [&joining(true)[..], &it.bytes] {
                    new.mesh.node.handle_message(identity(1).name(), bytes, at(0)).unwrap();
                }
            }
        }
    }
    drain(new, &mut BTreeMap::new(), at(0));
    let warns = |seconds| new.problems(at(seconds)).iter().any(|it| it.is(Code::CatchingUp));
    assert_eq!([19, 20].map(warns), [false, true]);
}
