//! Transfers over ways with faults, and the promised times in which they get around them.

use weft_forwarding::Path;

use super::underlay::Way;
use super::*;

/// The packets that a transfer sends between two checks of the traffic, unless its way is slower.
const DEMAND: u32 = 1000;

/// The packets of a transfer so far.
#[derive(Debug, Default)]
pub(super) struct Transfer {
    pub(super) sent: u32,
    pub(super) lost: u32,
}

impl LargeMesh {
    pub(super) fn start_transfer(&mut self, from: usize, to: usize) {
        self.start_talking(from, to);
        let peer = self.name(to);
        self.hosts[from].transfers.insert(peer, Transfer::default());
    }

    fn sends_batches(&self, from: usize, to: usize) -> bool {
        let paths = self.hosts[from].engine.mesh.paths().get(self.name(to));
        !paths.is_some_and(crate::PeerPaths::loses_batches)
    }

    pub(super) fn continue_transfers(&mut self, from: usize) {
        for (peer, mut transfer) in std::mem::take(&mut self.hosts[from].transfers) {
            let to = self.names[&peer];
            let way =
                self.selected(from, to).map(|path| self.underlay.way_of(&path)).unwrap_or_default();
            // TCP then sends two segments at a time, and repeats them one by one.
            let (sent, loss) = match way.loses_batches && self.sends_batches(from, to) {
                true => (4, 50),
                false => (DEMAND, way.loss),
            };
            transfer.sent += sent;
            transfer.lost += sent * loss / 100;
            self.hosts[from].transfers.insert(peer, transfer);
        }
    }

    /// Returns the time that a probe loses by the faults of its way, unless it is lost there.
    pub(super) fn delay_of_probe(
        &mut self,
        _from: usize,
        _to: usize,
        path: &Path,
        kind: ProbeKind,
    ) -> Option<Duration> {
        let way = self.underlay.way_of(path);
        let is_lost = way.loses_batches && matches!(kind, ProbeKind::Batch(_))
            || way.loss > 0 && 100.0 * self.underlay.chance() < way.loss.into();
        (!is_lost).then_some(Duration::ZERO)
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
fn random_loss_does_not_end_batches() {
    let mut mesh = LargeMesh::calm(2, Place::default());
    mesh.start_transfer(0, 1);
    mesh.underlay.ways.insert(0, Way { loss: 30, ..Way::default() });
    for _ in 0..1000 {
        mesh.run(1);
        assert!(mesh.sends_batches(0, 1));
    }
}
