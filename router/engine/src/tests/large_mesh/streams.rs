//! A stand-in for the TCP connections to listeners.

use weft_forwarding::{Stream, StreamId};

use super::simulator::Arriving;
use super::transport::Frame;
use super::underlay::host_at;
use super::*;

/// The time after which a dial without an answer fails, and after which a stream that no path has used is closed.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An open stream.
pub(super) struct OpenStream {
    /// The host that has dialled, and the listener.
    ends: [usize; 2],
    since: Time,
    /// Whether a path of each end has used it.
    was_used: [bool; 2],
}

impl LargeMesh {
    fn has_tcp(&self, ends: [usize; 2]) -> bool {
        let [here, there] = ends.map(|end| self.underlay.places[end].site);
        here == there && ends.iter().all(|end| self.hosts[*end].is_alive)
    }

    /// Returns whether a stream carries packets now.
    pub(super) fn is_flowing(&self, id: StreamId) -> bool {
        self.streams.get(&id).is_some_and(|stream| self.has_tcp(stream.ends))
    }

    pub(super) fn dial_stream(&mut self, from: usize, url: String) {
        let remote: SocketAddr = url.trim_start_matches("https://").parse().unwrap();
        let to = host_at(remote);
        self.dials += 1;
        let (link, stream) = (self.dials, Stream { id: StreamId(self.dials), remote });
        let (mut delay, mut result) = (TIMEOUT, Err("no answer".to_owned()));
        let [here, there] = [from, to].map(|end| self.underlay.places[end].site);
        if here == there && !self.hosts[to].is_alive {
            (delay, result) = (2 * self.underlay.latency, Err("refused".to_owned()));
        } else if from != to && self.has_tcp([from, to]) {
            let open = OpenStream { ends: [from, to], since: self.now, was_used: [false; 2] };
            self.streams.insert(stream.id, open);
            (delay, result) = (3 * self.underlay.latency, Ok((self.name(to), stream)));
            if self.hosts[from].engine.mesh.link_to(self.name(to)).is_none() {
                let address = stream_address(stream.id);
                self.connect(
                    link,
                    [(to, address), (from, address)],
                    Endpoint::Target(url.clone()),
                    Some(stream),
                    1,
                );
            }
        }
        self.push(from, delay, Arriving::Frame(link, Frame::StreamDialled((url, result).into())));
    }

    /// Tells a host's engine which of the streams that it uses have ended, as the daemon does. A late probe can bring one back.
    pub(super) fn report_ended_streams(&mut self, at: usize) {
        let mesh = &mut self.hosts[at].engine.mesh;
        let used = mesh.paths().streams().map(|(_, id)| id);
        for id in used.filter(|id| !self.streams.contains_key(id)).collect::<Vec<_>>() {
            mesh.handle_stream_closed(id, "it has ended", self.now);
        }
    }

    /// Closes the streams that a host no longer uses, or has dialled in vain. With `all`, closes every one that it has.
    pub(super) fn close_streams(&mut self, at: usize, all: bool) {
        let (paths, now) = (self.hosts[at].engine.mesh.paths(), self.now);
        let closed = self.streams.extract_if(.., |id, OpenStream { ends, since, was_used }| {
            let Some(end) = ends.iter().position(|end| *end == at) else { return false };
            let is_used = paths.streams().any(|(_, used)| used == *id);
            was_used[end] |= is_used;
            all || !is_used && (was_used[end] || end == 0 && now.since(*since) >= TIMEOUT)
        });
        for (id, OpenStream { ends: [one, other], .. }) in closed.collect::<Vec<_>>() {
            self.push(
                one + other - at,
                self.underlay.latency,
                Arriving::Frame(0, Frame::StreamClosed(id)),
            );
        }
    }
}
