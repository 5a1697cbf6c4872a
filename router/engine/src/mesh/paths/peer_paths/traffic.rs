//! Judges the path to a peer by the data that it carries.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_forwarding::{KernelPath, Pair, Path, ProbeKind};
use weft_gossip::Time;

use super::PeerPaths;
use crate::mesh::paths::contest::Move;
use crate::mesh::paths::monitor::Load;
use crate::mesh::paths::path::Origin;
use crate::mesh::paths::{DatagramLimit, MonitoredPath, PathEvent, properties};
use crate::output::Output;

impl PeerPaths {
    /// Handles the peer's report of missing packets, which came with a reply to a probe. `sent` is the number of packets
    /// sent so far, without probes and replies.
    pub(in crate::mesh::paths) fn handle_report(&mut self, sent: u64, missing: u32, now: Time) {
        let waited = self.selected().map(|path| path.monitor.quality().queue_time());
        self.loss.handle_report(sent, missing, waited.unwrap_or_default(), now);
        let (new, lost) = self.delivery.news(sent, missing);
        self.batches.handle_report(new, lost, now);
        if let Some(&MonitoredPath { path: Path::Direct(pair), .. }) = self.selected()
            && let Some(sample) =
                self.throughput.handle_report(new, lost, waited.unwrap_or_default(), now)
        {
            self.contest.handle_sample(pair.remote.ip(), sample, now);
        }
        if self.delivery.handle_report(sent, missing)
            && let Some(MonitoredPath { path: Path::Relay(route), .. }) = self.selected()
        {
            self.events.push(PathEvent::Lossy(Arc::clone(route)));
        }
    }

    /// Handles the traffic since the last call. `sent` is the number of packets sent so far, without probes and replies,
    /// and `long` whether there were long ones since the last call. `kernel` is the number of packets that the
    /// kernel paths have sent since then, to whatever peers. Paths with traffic are probed more often. Returns
    /// whether [`PeerPaths::poll_timeout`] may have changed.
    pub(in crate::mesh::paths) fn handle_traffic(
        &mut self,
        sent: u64,
        long: bool,
        kernel: u64,
        now: Time,
    ) -> bool {
        let new = sent.saturating_sub(self.sent);
        self.sent = sent;
        let was_idle = std::mem::replace(&mut self.is_idle, new == 0 && kernel == 0 && !long);
        if !self.is_idle {
            self.used = now;
        }
        if long {
            self.batches.handle_long_packets(now);
        }
        let must_measure = self.must_measure(now);
        if std::mem::replace(&mut self.bypass.is_measuring, must_measure) == must_measure
            && was_idle
            && self.is_idle
        {
            return false;
        }
        let is_routed = self.kernel_path.is_some_and(KernelPath::is_route);
        for path in self.paths.iter_mut().chain(&mut self.candidate) {
            let (new, long) = match path.path {
                Path::Kernel(path) if path.is_route() == is_routed => (kernel, kernel > 0),
                Path::Kernel(_) => (0, false),
                _ => (new, long),
            };
            let load = match new {
                _ if must_measure => Load::Busy,
                0 => Load::Idle,
                new if new <= properties(&path.path).max_light_packets => Load::Light,
                _ => Load::Busy,
            };
            path.monitor.handle_traffic(load, now);
            if let Some(mtu) = path.mtu.as_mut().filter(|_| long) {
                mtu.handle_long_packets(new, path.monitor.quality().rtt().unwrap_or_default(), now);
            }
        }
        true
    }

    /// Begins to compare the direct path with one of these addresses, if data flows and that is due. Returns the request
    /// that makes the peer open its NAT.
    pub(in crate::mesh::paths) fn challenge(
        &mut self,
        rivals: impl FnOnce() -> Vec<SocketAddr>,
        now: Time,
    ) -> Option<Output> {
        /// The number of the last 32 probes whose loss is a reason for a contest.
        const SUSPICIOUS: u32 = 4;
        let direct =
            self.live_address().filter(|_| !self.is_idle && self.trusted_address().is_none())?;
        let quality = self.direct()?.monitor.quality();
        if !self.contest.is_due(quality.lost() >= SUSPICIOUS, quality.shortest_rtt()?, now) {
            return None;
        }
        let mut rivals = rivals();
        rivals.extend(self.former);
        rivals.retain(|rival| rival.ip() != direct.ip());
        rivals.sort_unstable();
        rivals.dedup_by_key(|rival| rival.ip());
        self.contest.begin(&rivals, now).then_some(Output::Punch { link: self.link })
    }

    pub(super) fn poll_contest(&mut self, token: u32, now: Time) -> Option<(Path, ProbeKind)> {
        self.contest.poll_timeout()?;
        let Some((direct, pair)) =
            self.direct().filter(|direct| direct.is_alive()).zip(self.pair())
        else {
            self.contest.cancel();
            return None;
        };
        match self.contest.poll(token, pair.remote.ip(), direct.monitor.reply_time(), now)? {
            Move::Probe(rival) => {
                Some((Path::Direct(rival.map_or(pair, Pair::from)), ProbeKind::Normal))
            }
            Move::To(rival) => {
                self.validate(rival.into(), Origin::Contest, now);
                self.poll_probe(token, now)
            }
        }
    }

    /// Returns whether the direct path carries only datagrams that are sent one by one.
    pub(crate) fn loses_batches(&self) -> bool {
        self.batches.are_lost && self.selected().is_some_and(has_batches)
    }

    pub(super) fn poll_batch_probe(&mut self, token: u32, now: Time) -> Option<(Path, ProbeKind)> {
        self.batches.poll_timeout()?;
        let Some(used) = self.selected().filter(|used| has_batches(used)) else {
            self.batches.cancel();
            return None;
        };
        let (path, reply_time) = (used.path.clone(), used.monitor.reply_time());
        Some((path, self.batches.poll_probe(token, self.config.max_datagram, reply_time, now)?))
    }
}

fn has_batches(used: &MonitoredPath) -> bool {
    used.is_alive()
        && used.path.batch_ends().is_some()
        && used.datagram_limit() == DatagramLimit::UNLIMITED
}
