//! Tests of the connector.

use super::*;

const NOW: Time = Time::START;

#[test]
fn failed_target_is_retried_with_growing_pauses() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["b:6783"]), NOW);
    let mut now = NOW;
    let mut pauses = Vec::new();
    for _ in 0..12 {
        assert_eq!(connector.poll_dial(now), Some(target("b:6783")));
        assert_eq!(connector.poll_dial(now), None, "dialled twice at once");
        connector.handle_dial_failed(&target("b:6783"), failure(Retry::Backoff), now);
        let next = connector.poll_timeout().unwrap();
        assert_eq!(connector.poll_dial(now), None, "dialled without a pause");
        pauses.push(next.since(now).as_secs_f64());
        now = next;
    }
    for (attempt, pause) in (0_i32..).zip(&pauses) {
        let nominal = 1.5_f64.powi(attempt).min(30.0);
        assert!((0.75 * nominal..=1.25 * nominal).contains(pause), "{attempt}: {pauses:?}");
    }
    assert!(pauses.windows(2).any(|pair| pair[0] * 1.5 != pair[1]), "no jitter: {pauses:?}");
}

#[test]
fn permanently_failed_target_is_retried_only_after_new_targets() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["me:6783", "stranger:6783"]), NOW);
    while let Some(endpoint) = connector.poll_dial(NOW) {
        let retry = if endpoint == target("me:6783") { Retry::Never } else { Retry::Slow };
        connector.handle_dial_failed(&endpoint, failure(retry), NOW);
    }
    let attempts = connector.attempts();
    assert_eq!(attempts[0].state, AttemptState::Failed { retry_at: None });
    assert_eq!(attempts[0].error.as_deref(), Some("failed"));
    let AttemptState::Failed { retry_at: Some(at) } = attempts[1].state else {
        panic!("{attempts:?}")
    };
    assert!(at.since(NOW) >= Duration::from_secs(22));
    assert_eq!(connector.poll_timeout(), Some(at));
    connector.set_targets(targets(&["me:6783"]), NOW);
    assert_eq!(connector.poll_dial(NOW), Some(target("me:6783")));
    assert_eq!(connector.attempts().len(), 1);
}

#[test]
fn connected_endpoints_are_neither_dialled_nor_listed() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["10.0.0.2:6783", "b:6783"]), NOW);
    let candidates = BTreeMap::from([(peer(2), BTreeSet::from([address(2)]))]);
    connector.handle_candidates(wanted(&candidates), NOW);
    // The peer connects to this node. One target is its address. The other is a name, which must still be dialled.
    connector.handle_connected(peer(2), address(2), None, NOW);
    assert_eq!(connector.poll_dial(NOW), Some(target("b:6783")));
    assert_eq!(connector.poll_dial(NOW), None);
    connector.handle_connected(peer(2), address(2), Some("b:6783"), NOW);
    assert_eq!(connector.attempts(), []);
    assert_eq!(connector.poll_timeout(), None);
    // After the connection is lost, all three endpoints are dialled again.
    connector.handle_disconnected(peer(2), NOW);
    assert_eq!(connector.attempts().len(), 3);
    assert!(connector.attempts().iter().all(|attempt| attempt.state == AttemptState::Retrying));
    assert_eq!(connector.poll_dial(NOW), None);
    let later = NOW + Duration::from_secs(2);
    assert!(connector.poll_dial(later).is_some());
}

#[test]
fn target_is_connected_while_a_peer_answers_at_its_address() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["10.0.0.2:6783"]), NOW);
    connector.handle_connected(peer(2), address(3), None, NOW);
    assert_eq!(connector.poll_timeout(), Some(NOW));
    connector.handle_moved(peer(2), address(2));
    assert_eq!((connector.attempts(), connector.poll_timeout()), (Vec::new(), None));
    assert_eq!(connector.peer_at("10.0.0.2:6783"), Some(peer(2)));
    connector.handle_moved(peer(2), address(4));
    assert_eq!(connector.poll_dial(NOW), Some(target("10.0.0.2:6783")));
}

#[test]
fn discovered_targets_are_dialled_one_after_another() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["given:6783"]), NOW);
    let discovered: Vec<String> = (2..30).map(|n| format!("10.0.0.{n}:6783")).collect();
    let discovered: BTreeSet<String> =
        discovered.into_iter().chain(["given:6783".to_owned()]).collect();
    connector.set_discovered_targets(discovered, NOW);
    assert_eq!(
        connector.discovered_targets().len(),
        28,
        "configured targets are not counted as discovered"
    );
    let later = NOW + Duration::from_millis(9);
    let dialled: Vec<Endpoint> = std::iter::from_fn(|| connector.poll_dial(later)).collect();
    assert_eq!(dialled.len(), 3, "the configured one and two discovered ones: {dialled:?}");
    assert!(dialled.contains(&target("given:6783")));

    // A failed target keeps its pause, even if other targets are added or removed.
    let failed = dialled.into_iter().find(|endpoint| *endpoint != target("given:6783")).unwrap();
    connector.handle_dial_failed(&failed, failure(Retry::Slow), later);
    let Endpoint::Target(text) = &failed else { panic!("{failed:?}") };
    connector
        .set_discovered_targets(BTreeSet::from([text.clone(), "10.0.1.1:6783".to_owned()]), later);
    connector.set_targets(targets(&["given:6783"]), later);
    let attempts = connector.attempts();
    let attempt = attempts.iter().find(|attempt| attempt.endpoint == failed).unwrap();
    assert!(matches!(attempt.state, AttemptState::Failed { .. }), "{attempt:?}");
    assert_eq!(attempts.len(), 3, "removed targets must be dropped: {attempts:?}");
    // A target that the operator also configured remains after it is no longer discovered.
    connector.set_targets(targets(&["given:6783", text]), later);
    connector.set_discovered_targets(BTreeSet::new(), later);
    assert!(connector.attempts().iter().any(|attempt| attempt.endpoint == failed));
}

#[test]
fn stable_connection_resets_the_pause() {
    for (lived, shortest, longest) in [(61, 0.75, 1.25), (1, 1.6, 2.9)] {
        let mut connector = connector(1, true);
        connector.set_targets(targets(&["b:6783"]), NOW);
        let mut now = NOW;
        for _ in 0..2 {
            connector.poll_dial(now).unwrap();
            connector.handle_dial_failed(&target("b:6783"), failure(Retry::Backoff), now);
            now = connector.poll_timeout().unwrap();
        }
        connector.poll_dial(now).unwrap();
        connector.handle_connected(peer(2), address(2), Some("b:6783"), now);
        now += Duration::from_secs(lived);
        connector.handle_disconnected(peer(2), now);
        let pause = connector.poll_timeout().unwrap().since(now).as_secs_f64();
        assert!((shortest..=longest).contains(&pause), "{lived}: {pause}");
    }
}

#[test]
fn reported_peers_are_dialled_once() {
    let candidates: BTreeMap<_, _> = (2..=9)
        .map(|n| (peer(n), BTreeSet::from([address(n), address(n + 100)])))
        .chain([(peer(1), BTreeSet::from([address(1)]))])
        .collect();
    let mut connector = connector(1, true);
    connector.handle_candidates(wanted(&candidates), NOW);
    let mut dialled = BTreeSet::new();
    while let Some(Endpoint::Address(_, peer)) = connector.poll_dial(NOW) {
        assert!(dialled.insert(peer), "two dials to one peer at once");
    }
    assert_eq!(dialled.len(), 8);
    assert!(!dialled.contains(&peer(1)), "the node dialled itself");
    let mut without = self::connector(1, false);
    without.handle_candidates(wanted(&candidates), NOW);
    assert_eq!(without.poll_dial(NOW), None);
    assert_eq!(without.attempts(), []);
}

#[test]
fn node_with_the_higher_name_dials_later() {
    let first = |me: u8, other: u8, urgent: &[PeerName]| {
        let mut connector = connector(me, true);
        let candidates = BTreeMap::from([(peer(other), BTreeSet::from([address(other)]))]);
        let urgent = urgent.iter().copied().collect();
        connector.handle_candidates(Candidates { urgent, ..wanted(&candidates) }, NOW);
        connector.poll_timeout().unwrap().since(NOW)
    };
    assert_eq!(first(1, 2, &[]), Duration::ZERO);
    assert!(first(2, 1, &[]) >= TIE_BREAK_DELAY);
    assert_eq!(first(2, 1, &[peer(1)]), Duration::ZERO, "packets are waiting");
}

#[test]
fn node_for_which_packets_wait_is_dialled_at_once_however_many_are_connected() {
    let mut connector = connector(1, true);
    (2..=200).for_each(|n| connector.handle_connected(peer(n), address(n), None, NOW));
    let candidates = [201, 202].map(|n| (peer(n), BTreeSet::from([address(n)]))).into();
    let urgent = BTreeSet::from([peer(202)]);
    connector.handle_candidates(Candidates { urgent, ..wanted(&candidates) }, NOW);
    let mut dials = std::iter::from_fn(|| connector.poll_dial(NOW));
    assert!(dials.any(|endpoint| endpoint == Endpoint::Address(address(202), peer(202))));
}

#[test]
fn targets_of_nodes_that_need_no_connection_are_not_dialled() {
    let mut connector = connector(1, true);
    connector.set_targets(targets(&["10.0.0.2:6783", "c:6783", "d:6783"]), NOW);
    connector.handle_connected(peer(3), address(3), Some("c:6783"), NOW);
    let others = [2, 3].map(|n| (peer(n), BTreeSet::from([address(n)])));
    let candidates = Candidates { others: others.into(), ..Candidates::default() };
    connector.handle_candidates(candidates, NOW);
    connector.handle_disconnected(peer(3), NOW);
    let later = NOW + Duration::from_secs(100);
    let dialled: Vec<Endpoint> = std::iter::from_fn(|| connector.poll_dial(later)).collect();
    assert_eq!(dialled, [target("d:6783")]);
    // The others are no longer reachable through the mesh.
    connector.handle_candidates(Candidates::default(), later);
    assert_eq!(std::iter::from_fn(|| connector.poll_dial(later)).count(), 2);
}

#[test]
fn unreported_candidates_are_dropped() {
    let mut connector = connector(1, true);
    let candidates = BTreeMap::from([(peer(2), BTreeSet::from([address(2)]))]);
    connector.handle_candidates(wanted(&candidates), NOW);
    assert_eq!(connector.attempts().len(), 1);
    connector.handle_candidates(Candidates::default(), NOW);
    assert_eq!(connector.attempts(), []);
    assert_eq!(connector.poll_dial(NOW), None);
}

fn connector(me: u8, discovery: bool) -> Connector {
    Connector::new(ConnectorConfig { name: peer(me), discovery }, [me; 32])
}

fn wanted(candidates: &BTreeMap<PeerName, BTreeSet<SocketAddr>>) -> Candidates {
    Candidates { wanted: candidates.clone(), ..Candidates::default() }
}

fn peer(n: u8) -> PeerName {
    PeerName::from_bytes([n; 32])
}

fn address(n: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, n], 6783))
}

fn target(text: &str) -> Endpoint {
    Endpoint::Target(text.into())
}

fn targets(texts: &[&str]) -> BTreeSet<String> {
    texts.iter().map(|text| (*text).into()).collect()
}

fn failure(retry: Retry) -> DialError {
    DialError { text: "failed".into(), retry }
}
