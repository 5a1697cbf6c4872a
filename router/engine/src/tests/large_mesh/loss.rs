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

/// Only published links are part of routes, so a node behind this one would be cut off.
#[test]
fn session_that_relays_to_a_neighbour_is_published() {
    let mut mesh = LargeMesh::new(12, 8);
    mesh.run(120);
    let linked = |mesh: &LargeMesh, one: usize, other| {
        mesh.hosts[one].engine.mesh.is_neighbour(mesh.name(other))
    };
    let pairs = (0..12).flat_map(|one| (0..12).map(move |other| (one, other)));
    let mut links = pairs.filter(|&(one, other)| linked(&mesh, one, other));
    // No neighbour offers a route with one relay.
    let (host, lossy) = links
        .find(|&(one, other)| !(0..12).any(|it| linked(&mesh, one, it) && linked(&mesh, other, it)))
        .unwrap();
    let relay = (0..12).find(|it| *it != host && linked(&mesh, lossy, *it)).unwrap();
    mesh.start_talking(host, relay);
    mesh.start_talking(host, lossy);
    mesh.run(10);
    assert!(!linked(&mesh, host, relay));
    mesh.underlay.losses.insert([host, lossy], 0.3);
    mesh.await_that(3 * LEAVE_TIME, |mesh| {
        matches!(mesh.selected(host, lossy), Some(Path::Relay(it)) if it.first == mesh.name(relay))
    });
    mesh.await_that(2, |mesh| linked(mesh, host, relay));
}
