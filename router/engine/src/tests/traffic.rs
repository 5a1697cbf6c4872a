//! Tests of the regular check of the traffic.

use super::paths::{Mesh, WORKING};
use super::*;

/// The counters of a node with one link.
struct Counters {
    acks: u64,
}

impl TrafficCounters for Counters {
    fn link(&self, _: LinkId) -> Option<LinkTraffic> {
        Some(LinkTraffic::default())
    }

    fn acks(&self, _: LinkId) -> Option<u64> {
        Some(self.acks)
    }

    fn drops(&self) -> Vec<DropCounter> {
        Vec::new()
    }

    fn kernel(&self) -> Option<KernelTraffic> {
        None
    }
}

/// Checks the traffic of the first node for 12 s. `acks` returns the acknowledgements at each check. Returns the
/// milliseconds at which the node sends pings, and those at which it closes its link as silent.
fn pings_and_closes(mesh: &mut Mesh, acks: impl Fn(u32) -> u64) -> [Vec<u128>; 2] {
    let (engine, mut pings, mut closes) = (&mut mesh.engines[0], Vec::new(), Vec::new());
    for check in 0..24 {
        let elapsed = TRAFFIC_INTERVAL * check;
        let now = mesh.now + elapsed;
        engine.check_traffic(&Counters { acks: acks(check) }, now);
        assert_eq!(engine.traffic_due(), now + TRAFFIC_INTERVAL);
        engine.settle(now);
        while let Some(output) = engine.poll_output() {
            match output {
                Output::Ping { .. } => pings.push(elapsed.as_millis()),
                Output::Close { code: CloseCode::Silent, .. } => closes.push(elapsed.as_millis()),
                _ => {}
            }
        }
    }
    [pings, closes]
}

#[test]
fn link_without_a_path_ends_when_nothing_is_acknowledged() {
    let mut mesh = Mesh::new(2, Transport::Udp);
    assert_eq!(pings_and_closes(&mut mesh, |_| 7), [vec![0, 2500, 5000, 7500], vec![8000]]);
    assert_eq!(mesh.engines[0].mesh.links().count(), 0);
}

#[test]
fn link_without_a_path_stays_while_its_pings_are_acknowledged() {
    let mut mesh = Mesh::new(2, Transport::Udp);
    let [pings, closes] = pings_and_closes(&mut mesh, |check| u64::from(check / 5));
    assert_eq!((pings.len(), closes.len()), (5, 0));
}

#[test]
fn link_with_a_path_is_not_pinged() {
    let mut mesh = Mesh::new(2, Transport::Udp);
    let peer = mesh.name(1);
    mesh.run_until(WORKING, "path", |mesh| mesh.engines[0].mesh.paths().is_established(peer));
    assert_eq!(pings_and_closes(&mut mesh, |_| 7), [vec![], vec![]]);
}
