//! Sends packets through relays while the direct path loses many of them.
//!
//! The loss may be on this host's own uplink, or be caused by its own traffic. So both paths are probed together, and the
//! relayed one is used only if it loses much less.

use std::time::Duration;

use weft_forwarding::{Path, Transport};
use weft_gossip::Time;

use super::PeerPaths;
use crate::mesh::paths::PathEvent;
use crate::mesh::paths::path::MonitoredPath;

/// The number of the last 32 probes that a lossy path has lost at least, and a sound one at most. At 5 % loss, few paths reach the first.
const LOSSY: u32 = 5;
const SOUND: u32 = 1;

/// The number of replies in a row after which the loss may have ended.
const PROMISING: u32 = 8;

/// The time after the last packet for which a path that may be lossy is probed quickly.
const MEASURING_TIME: Duration = Duration::from_secs(3);

/// The number of probes by which a relayed path is judged, the time for them, and the factor by which it must lose less.
const TRIAL_PROBES: u32 = 24;
const TRIAL_TIME: Duration = Duration::from_secs(15);
const GAIN: u32 = 4;

/// The shortest and the longest time for which the result of a trial applies. Each further trial doubles it.
const HOLDS: [Duration; 2] = [Duration::from_secs(20), Duration::from_secs(640)];

/// The time without traffic after which relays are given up. An idle relayed path is hardly probed.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// The use of relays beside a direct path that works.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Direct,
    Trial,
    Relayed,
}

#[derive(Debug, Default)]
pub(super) struct Bypass {
    pub(super) stage: Stage,
    /// The start of the stage, and the least time for which the last trial's result stands.
    since: Time,
    hold: Duration,
    /// The earliest time of the next trial.
    retry_at: Time,
    /// Whether relays would cost money, and the direct path does not.
    pub(super) is_costly: bool,
    /// The last result of [`PeerPaths::must_measure`].
    pub(super) is_measuring: bool,
}

impl PeerPaths {
    /// Returns the use of relays beside the direct path.
    pub(crate) fn bypass(&self) -> Stage {
        self.bypass.stage
    }

    /// Returns the percentage of probes that the direct path loses, if it works and loses many.
    pub(crate) fn heavy_loss(&self) -> Option<u8> {
        let quality = self.direct().filter(|it| it.is_alive())?.monitor.quality();
        quality
            .loss_percent()
            .filter(|_| quality.lost() >= LOSSY || self.bypass.stage == Stage::Relayed)
    }

    /// Returns whether a path is passed over although it may work.
    pub(super) fn is_passed_over(&self, path: &MonitoredPath) -> bool {
        match self.bypass.stage {
            _ if self.is_excluded(path) => true,
            Stage::Relayed => matches!(path.path, Path::Direct(_)),
            Stage::Direct | Stage::Trial => false,
        }
    }

    pub(super) fn update_bypass(&mut self, now: Time) {
        let Bypass { stage, since, hold, .. } = self.bypass;
        let next = self.next_stage(now);
        if next == stage {
            return;
        }
        // The lack of a relay says nothing about the next one.
        let is_undecided = match stage {
            Stage::Direct => false,
            Stage::Trial => self.relay().is_none(),
            Stage::Relayed => !self.relay().is_some_and(MonitoredPath::is_alive),
        };
        // A very lossy path counts as failed from time to time. That does not show that the relay is no better.
        let is_interrupted =
            stage == Stage::Trial && !self.direct().is_some_and(MonitoredPath::is_alive);
        let hold = match next {
            _ if is_interrupted => hold,
            _ if is_undecided => Duration::ZERO,
            Stage::Trial if now.since(since) > hold + HOLDS[1] => Duration::ZERO,
            Stage::Trial => hold,
            Stage::Direct if stage == Stage::Relayed => hold,
            Stage::Direct | Stage::Relayed => (2 * hold).clamp(HOLDS[0], HOLDS[1]),
        };
        let retry_at = match stage {
            Stage::Trial if is_interrupted => now,
            Stage::Trial => now + hold.max(HOLDS[0]),
            Stage::Relayed if is_undecided => now,
            Stage::Direct | Stage::Relayed => self.bypass.retry_at,
        };
        self.bypass = Bypass { stage: next, since: now, hold, retry_at, ..self.bypass };
        let is_used = [stage, next].contains(&Stage::Relayed).then_some(next == Stage::Relayed);
        self.events.push(PathEvent::Bypass { is_used });
    }

    /// Returns whether the paths must be probed quickly. With light traffic, a decision would otherwise take minutes.
    pub(super) fn must_measure(&self, now: Time) -> bool {
        match self.bypass.stage {
            Stage::Direct => {
                now.since(self.used) < MEASURING_TIME
                    && self.bypass.retry_at <= now
                    && self
                        .replaceable_path(now)
                        .is_some_and(|it| it.monitor.quality().lost() > SOUND)
            }
            Stage::Trial => self.relay().is_some(),
            Stage::Relayed => {
                let is_promising = |it: &MonitoredPath| {
                    it.monitor.quality().streak() >= PROMISING
                        && it.monitor.quality().lost() > SOUND
                };
                self.replaceable_path(now).is_some_and(is_promising)
            }
        }
    }

    /// Returns the direct path if it works, and relays may replace it.
    fn replaceable_path(&self, now: Time) -> Option<&MonitoredPath> {
        let is_possible = self.config.transport != Transport::Quic
            && !self.bypass.is_costly
            && !self.uses_kernel()
            && self.stream().is_none()
            && now.since(self.used) < IDLE_TIME;
        self.direct().filter(|it| it.is_alive() && is_possible)
    }

    fn next_stage(&self, now: Time) -> Stage {
        let Bypass { stage, since, hold, retry_at, .. } = self.bypass;
        let Some(direct) = self.replaceable_path(now) else {
            return Stage::Direct;
        };
        let (lost, age) = (direct.monitor.quality().lost(), now.since(since));
        let relay = self.relay().filter(|it| it.is_alive()).map(|it| it.monitor.quality());
        match (stage, relay) {
            (Stage::Direct, _) if lost >= LOSSY && retry_at <= now && self.bypass.is_measuring => {
                Stage::Trial
            }
            (Stage::Trial, Some(relay))
                if relay.probes() >= TRIAL_PROBES
                    && lost > SOUND
                    && GAIN * relay.lost() <= lost =>
            {
                Stage::Relayed
            }
            (Stage::Trial, _) if age < TRIAL_TIME => Stage::Trial,
            (Stage::Relayed, Some(relay))
                if relay.lost() < lost.max(LOSSY) && (lost > SOUND || age < hold) =>
            {
                Stage::Relayed
            }
            _ => Stage::Direct,
        }
    }
}
