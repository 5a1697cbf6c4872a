//! Transfers over ways with faults, and the promised times in which they get around them.

use weft_forwarding::Path;

use super::underlay::{Way, address_on};
use super::*;

/// The packets that a transfer sends between two checks of the traffic, unless its way is slower.
const DEMAND: u32 = 1000;

/// The packets of a transfer so far.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    pub(super) sent: u32,
    pub(super) lost: u32,
    /// The time of the last long probe beside it.
    probed: Time,
}

impl LargeMesh {
    pub(super) fn start_transfer(&mut self, from: usize, to: usize) {
        self.start_talking(from, to);
        let peer = self.name(to);
        self.hosts[from].transfers.insert(peer, Transfer::default());
    }

    fn sends_batches(&self, from: usize, to: usize) -> bool {
        let paths = self.hosts[from].engine.mesh.paths().get(self.name(to));
        !paths.is_some_and(PeerPaths::loses_batches)
    }

    pub(super) fn continue_transfers(&mut self, from: usize) {
        for (peer, mut transfer) in std::mem::take(&mut self.hosts[from].transfers) {
            let to = self.names[&peer];
            let way =
                self.selected(from, to).map(|path| self.underlay.way_of(&path)).unwrap_or_default();
            // TCP then sends two segments at a time, and repeats them one by one.
            let (sent, loss) = match way.loses_batches && self.sends_batches(from, to) {
                true => (4, 50),
                false => (way.capacity.unwrap_or(DEMAND), way.loss + way.data_loss),
            };
            transfer.sent += sent;
            transfer.lost += sent * loss / 100;
            self.hosts[from].transfers.insert(peer, transfer);
        }
    }

    /// Returns the time that a probe loses by the faults of its way, unless it is lost there.
    pub(super) fn delay_of_probe(
        &mut self,
        from: usize,
        to: usize,
        path: &Path,
        kind: ProbeKind,
    ) -> Option<Duration> {
        let way = self.underlay.way_of(path);
        let is_lost = way.loses_batches && matches!(kind, ProbeKind::Batch(_))
            || way.loss > 0 && 100.0 * self.underlay.chance() < way.loss.into();
        let (peer, now) = (self.name(to), self.now);
        let is_narrow = way.capacity.is_some() && self.selected(from, to).as_ref() == Some(path);
        let Some(transfer) = self.hosts[from].transfers.get_mut(&peer).filter(|_| is_narrow) else {
            return (!is_lost).then_some(way.delay);
        };
        // The full queue has room for one long datagram at a time.
        let fits = match kind {
            ProbeKind::Batch(_) => false,
            ProbeKind::Mtu(_) => std::mem::replace(&mut transfer.probed, now) != now,
            _ => true,
        };
        (fits && !is_lost).then(|| way.delay + Duration::from_millis(150))
    }
}

#[test]
fn batches_end_within_ten_seconds_of_their_loss_and_return_after_it() {
    let mut mesh = LargeMesh::calm(2, Place::default());
    mesh.start_transfer(0, 1);
    for _ in 0..5 {
        mesh.underlay.ways.insert(0, Way { loses_batches: true, ..Way::default() });
        println!("{:?}", mesh.await_that(10, |mesh| !mesh.sends_batches(0, 1)));
        mesh.run(200);
        assert!(
            mesh.hosts[0]
                .engine
                .problems(mesh.now)
                .iter()
                .any(|problem| problem.to_string().contains("offload"))
        );
        mesh.underlay.ways.clear();
        mesh.await_that(65, |mesh| mesh.sends_batches(0, 1));
    }
}

#[test]
fn random_loss_and_a_full_queue_do_not_end_batches() {
    let sound = Way::default();
    for way in [Way { loss: 30, ..sound }, Way { capacity: Some(20), data_loss: 15, ..sound }] {
        let mut mesh = LargeMesh::calm(2, Place::default());
        mesh.start_transfer(0, 1);
        mesh.underlay.ways.insert(0, way);
        for _ in 0..1000 {
            mesh.run(1);
            assert!(mesh.sends_batches(0, 1), "{way:?}");
        }
    }
}

impl LargeMesh {
    /// Returns two nodes with a transfer to the first one, which has an address on each of two uplinks.
    fn with_two_ways() -> Self {
        let mut mesh = Self::empty(CONN_LIMIT);
        mesh.underlay.loss = 0.0;
        mesh.configure = |settings| settings.announce = vec![address_on(0, 0), address_on(0, 1)];
        mesh.add(Place { uplinks: &[0, 1], ..Place::default() }, &[0]);
        mesh.configure = |_| {};
        mesh.add(Place::default(), &[0]);
        mesh.await_that(60, Self::is_complete);
        mesh.start_transfer(1, 0);
        mesh
    }

    fn way_in_use(&self) -> u8 {
        let paths = self.hosts[1].engine.mesh.paths().get(self.name(0));
        u8::from(paths.and_then(PeerPaths::direct_address) == Some(address_on(0, 1)))
    }

    /// Runs for some seconds, and returns the number of changes of the way.
    fn moves_in(&mut self, seconds: usize) -> usize {
        let has_moved = |_: &usize| {
            let before = self.way_in_use();
            self.run(1);
            self.way_in_use() != before
        };
        (0..seconds).filter(has_moved).count()
    }
}

#[test]
fn traffic_leaves_the_worse_of_two_ways_within_thirty_seconds() {
    let sound = Way::default();
    let late = Way { delay: Duration::from_millis(100), ..sound };
    for fault in [
        Way { loss: 30, ..sound },
        Way { data_loss: 30, ..sound },
        Way { capacity: Some(20), ..sound },
        late,
    ] {
        for age in [0, 7, 100, 700] {
            let mut mesh = LargeMesh::with_two_ways();
            assert_eq!(mesh.moves_in(age), 0);
            mesh.underlay.ways.insert(0, fault);
            println!("{fault:?} after {age} s");
            println!("{:?}", mesh.await_that(30, |mesh| mesh.way_in_use() == 1));
            assert_eq!(mesh.moves_in(600), 0);
        }
    }
}

#[test]
fn like_ways_are_tried_at_most_once() {
    let sound = Way::default();
    for way in [
        Way { loss: 5, ..sound },
        Way { loss: 25, ..sound },
        Way { data_loss: 30, ..sound },
        Way { capacity: Some(20), ..sound },
    ] {
        let mut mesh = LargeMesh::with_two_ways();
        mesh.run(1);
        mesh.underlay.ways = [(0, way), (1, way)].into();
        let moves = mesh.moves_in(3000);
        assert!(moves <= 1, "{moves} with {way:?}");
    }
}

#[test]
fn traffic_returns_from_a_way_that_is_near_but_narrow() {
    let mut mesh = LargeMesh::with_two_ways();
    mesh.run(1);
    mesh.underlay.ways = [(0, 500), (1, 20)]
        .map(|(uplink, most)| (uplink, Way { capacity: Some(most), ..Way::default() }))
        .into();
    mesh.await_that(30, |mesh| mesh.way_in_use() == 1);
    mesh.await_that(15, |mesh| mesh.way_in_use() == 0);
    assert_eq!(mesh.moves_in(3000), 0);
}
