//! The path in a stream, and the state of UDP beside it.
//!
//! The node that dials a stream adds the path. The other one adds it when a probe of the peer arrives there. Somebody else may have
//! forwarded that probe, so it replaces no stream that works.

use std::net::SocketAddr;

use weft_forwarding::{Path, Stream};
use weft_gossip::Time;

use super::{DIRECT_TIMEOUT, PeerPaths};
use crate::mesh::paths::PathEvent;
use crate::mesh::paths::monitor::Monitor;
use crate::mesh::paths::path::MonitoredPath;

impl PeerPaths {
    /// Returns the stream to the peer, whether or not it works.
    pub(crate) fn stream(&self) -> Option<(Stream, &Monitor)> {
        self.paths.iter().find_map(|it| match it.path {
            Path::Stream(stream) => Some((stream, &it.monitor)),
            _ => None,
        })
    }

    /// Returns the time since which UDP has worked without relays.
    pub(crate) fn udp_since(&self) -> Option<Time> {
        self.direct()
            .into_iter()
            .chain(self.tunnel())
            .filter_map(|it| it.monitor.alive_since())
            .min()
            .filter(|_| !self.avoids_direct())
    }

    /// Returns whether UDP works without relays.
    pub(crate) fn has_udp(&self) -> bool {
        self.udp_since().is_some()
    }

    /// Returns whether UDP does not work without relays, although it has had the time.
    pub(crate) fn lacks_udp(&self, now: Time) -> bool {
        let has_failed = |it: &MonitoredPath| it.monitor.is_unreliable(DIRECT_TIMEOUT, now);
        self.avoids_direct() || !self.has_udp() && self.direct().is_none_or(has_failed)
    }

    /// Replaces the stream.
    pub(in crate::mesh::paths) fn set_stream(&mut self, stream: Option<Stream>, now: Time) {
        if self.stream().map(|(it, _)| it) != stream {
            self.paths.retain(|it| !matches!(it.path, Path::Stream(_)));
            self.paths.extend(stream.map(|it| self.new_path(Path::Stream(it), now)));
            self.events.push(PathEvent::StreamChanged);
            self.update(now);
        }
    }

    /// Handles the end of the stream. If it was idle, a proxy may want more frequent probes.
    pub(in crate::mesh::paths) fn handle_stream_closed(&mut self, now: Time) {
        if self.is_idle {
            self.cadence.handle_new_mapping();
        }
        self.set_stream(None, now);
    }

    pub(super) fn handle_streamed_probe(&mut self, stream: Stream, now: Time) {
        match self.stream() {
            Some((known, _)) if known == stream => {}
            Some((_, monitor)) if !monitor.is_silent() => self.check(now),
            Some(_) | None => self.set_stream(Some(stream), now),
        }
    }

    /// Gives a link that has started on a stream a direct path, which is then probed like one that has failed.
    pub(in crate::mesh::paths) fn seek_udp(&mut self, address: SocketAddr, now: Time) {
        if self.direct().is_none() {
            self.paths.push(self.new_path(Path::Direct(address.into()), now));
            self.update(now);
        }
    }
}
