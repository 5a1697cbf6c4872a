//! Uses an avoided path as the last resort, and seeks others meanwhile.

use std::net::IpAddr;
use std::time::Duration;

use weft_forwarding::{Avoided, Path, Transport};
use weft_gossip::Time;

use super::PeerPaths;
use crate::mesh::paths::{MonitoredPath, PathEvent};

/// The time that other addresses, relays and streams have to lead to the peer.
const SEARCH_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(super) struct Resort {
    /// Whether the settings exclude any path, the direct one if there is one, and the stream.
    has_limits: bool,
    avoids_direct: Option<bool>,
    avoids_stream: bool,
    /// Whether avoided paths are probed, or else the time from which they will be.
    is_taken: bool,
    pub(super) due: Option<Time>,
}

impl PeerPaths {
    pub(crate) fn avoids_direct(&self) -> bool {
        self.resort.avoids_direct.unwrap_or(self.config.transport == Transport::Tcp)
    }

    /// Returns whether only avoided paths are left.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.resort.is_taken
    }

    /// Returns whether a path is probed even if it is avoided. One that works is enough.
    pub(crate) fn resorts_to(&self, path: &Path) -> bool {
        self.resort.is_taken
            && (self.live_address().is_none() || self.find(|own| own == path).is_some())
    }

    fn is_avoided(&self, path: &MonitoredPath) -> bool {
        self.avoids_direct() && !matches!(path.path, Path::Relay(_) | Path::Stream(_))
    }

    /// Returns whether packets take an avoided path.
    pub(crate) fn uses_avoided(&self) -> bool {
        self.selected().is_some_and(|used| match used.path {
            _ if !used.is_alive() => false,
            Path::Stream(_) => self.resort.avoids_stream,
            _ => self.is_avoided(used),
        })
    }

    /// Handles the settings. `source` returns the address from which the host sends to another. Returns whether
    /// anything has changed.
    pub(in crate::mesh::paths) fn handle_avoided(
        &mut self,
        avoided: &Avoided,
        mut source: impl FnMut(IpAddr) -> Option<IpAddr>,
        now: Time,
    ) -> bool {
        let avoids_direct =
            self.pair().map(|pair| avoided.covers(&Path::Direct(pair), &mut source));
        let avoids_stream =
            self.stream().is_some_and(|(it, _)| avoided.has_end_of(it.remote.into(), &mut source));
        let (has_limits, before) =
            (avoided.has_limits(), (self.resort.has_limits, self.avoids_direct()));
        self.resort = Resort { has_limits, avoids_direct, avoids_stream, ..self.resort };
        let has_changed = before != (has_limits, self.avoids_direct());
        if has_changed {
            self.events.push(PathEvent::TablesChanged);
            self.update(now);
        }
        has_changed
    }

    /// Call this before the direct path moves, because only [`Self::handle_avoided`] knows whether its new ends are avoided.
    pub(super) fn update_resort(&mut self, now: Time) {
        let is_needed = self.resort.has_limits
            && !self.paths.iter().any(|path| path.is_alive() && !self.is_avoided(path));
        let due = self.resort.due.unwrap_or(now + SEARCH_TIME);
        let is_taken = is_needed && (self.resort.is_taken || due <= now);
        self.resort.due = (is_needed && !is_taken).then_some(due);
        if std::mem::replace(&mut self.resort.is_taken, is_taken) != is_taken {
            self.events.push(PathEvent::TablesChanged);
            self.check(now);
        }
    }

    /// Returns whether a path must not be selected, although it may still count as alive.
    pub(super) fn is_excluded(&self, path: &MonitoredPath) -> bool {
        !self.resort.is_taken && path.is_alive() && self.is_avoided(path)
    }
}
