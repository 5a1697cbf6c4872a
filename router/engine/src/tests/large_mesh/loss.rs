//! The promised time in which traffic leaves a direct path that loses packets.

use weft_forwarding::Path;

use super::*;

/// The usual time, in seconds. Losses are random, so about one change in thirty takes longer.
const LEAVE_TIME: u64 = 30;

fn is_relayed(mesh: &LargeMesh) -> bool {
    matches!(mesh.selected(1, 2), Some(Path::Relay(_)))
}

/// Runs for a time, and returns the number of seconds in which packets took a relay.
fn relayed_seconds(mesh: &mut LargeMesh, seconds: usize) -> usize {
    let second = |_: &usize| {
        mesh.run(1);
        assert!(mesh.passes(1, 2));
        is_relayed(mesh)
    };
    (0..seconds).filter(second).count()
}

#[test]
fn traffic_usually_leaves_a_lossy_path_within_thirty_seconds_and_returns_when_it_is_sound() {
    let mut mesh = LargeMesh::calm(3, Place::default());
    mesh.start_talking(1, 2);
    let (mut late, mut interrupted) = (0, 0);
    for hop in [[1, 2], [2, 1]].repeat(10) {
        mesh.underlay.losses.insert(hop, 0.3);
        let time = mesh.await_that(3 * LEAVE_TIME, is_relayed);
        println!("{time:?}");
        late += usize::from(time > Duration::from_secs(LEAVE_TIME));
        // By chance, the lossy path can look sound for 32 probes. Traffic then returns to it for a while.
        interrupted += usize::from(relayed_seconds(&mut mesh, 120) < 120);
        mesh.await_that(3 * LEAVE_TIME, is_relayed);
        let rows = mesh.hosts[1].engine.mesh.connections(&|_| None, mesh.now);
        assert!(
            rows.iter().flat_map(|it| &it.detail).any(|it| it.ends_with("using a relay")),
            "{rows:?}"
        );
        mesh.underlay.losses.clear();
        mesh.await_that(60, |mesh| !is_relayed(mesh));
        assert_eq!(relayed_seconds(&mut mesh, 700), 0);
    }
    assert!(late <= 3 && interrupted <= 1, "of 20, {late} were late and {interrupted} interrupted");
}

#[test]
fn relay_that_is_no_better_is_not_used() {
    for (hops, loss) in [(&[[1, 2], [1, 0]][..], 0.3), (&[[1, 2]], 0.02)] {
        let mut mesh = LargeMesh::calm(3, Place::default());
        mesh.start_talking(1, 2);
        mesh.underlay.losses.extend(hops.iter().map(|hop| (*hop, loss)));
        let seconds = relayed_seconds(&mut mesh, 1800);
        assert!(seconds <= 60, "{seconds} s with {loss} on {hops:?}");
    }
}

#[test]
fn traffic_returns_to_a_relay_that_was_away() {
    let mut mesh = LargeMesh::calm(3, Place::default());
    mesh.start_talking(1, 2);
    mesh.underlay.losses.insert([1, 2], 0.3);
    for absence in [5, 5, 5, 5, 900] {
        mesh.await_that(2 * LEAVE_TIME, is_relayed);
        mesh.hosts[0].is_alive = false;
        mesh.run(absence);
        assert!(!is_relayed(&mesh));
        mesh.restart(0);
    }
    mesh.await_that(2 * LEAVE_TIME, is_relayed);
}
