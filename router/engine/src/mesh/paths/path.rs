//! One path to a peer: its kind, liveness, MTU and quality. [`select`] decides which path is used.

use std::time::Duration;

use weft_gossip::Time;

use super::monitor::{Monitor, PathChange, PathEnd, Suspicion};
use super::mtu::PathMtu;
use super::{DatagramLimit, PathEvent, kinds};
use weft_forwarding::{Arrival, KernelPath, Path, ProbeKind, Transport, pod_mtu_within};

/// Selects the path for sealed packets: the one with the lowest rank. Without a path that works, this is the most
/// likely one.
pub(super) fn select<'a>(
    paths: impl IntoIterator<Item = &'a MonitoredPath>,
    transport: Transport,
) -> Option<&'a MonitoredPath> {
    let sealed = paths.into_iter().filter(|path| path.kernel().is_none());
    sealed.min_by_key(|path| kinds::rank(&path.path, path.is_alive(), transport))
}

/// Selects the kernel path for the packets of Pods, if one works. Plain routes are preferred. A Pod has one entry in the
/// bridge for all its addresses, so they must work for all address families.
pub(super) fn select_kernel(paths: &[MonitoredPath]) -> Option<&MonitoredPath> {
    let mut routes = paths.iter().filter(|path| path.kernel().is_some_and(KernelPath::is_route));
    if routes.clone().all(MonitoredPath::carries_pods)
        && let Some(route) = routes.next()
    {
        return Some(route);
    }
    paths.iter().find(|path| path.kernel() == Some(KernelPath::Vxlan) && path.carries_pods())
}

/// A path with its state.
#[derive(Debug, Clone)]
pub(crate) struct MonitoredPath {
    pub(crate) path: Path,
    pub(crate) monitor: Monitor,
    /// The path MTU. It is measured while a direct path or a kernel path works.
    pub(super) mtu: Option<PathMtu>,
    /// The validation of a candidate path; `None` for other paths.
    pub(super) validation: Option<Validation>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Validation {
    pub(super) until: Time,
    pub(super) origin: Origin,
}

/// The reason for a candidate path, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// Other nodes report the address, or it is only a guess.
    Report,
    /// A packet of the peer came from there.
    Packet,
    /// The peer has chosen it.
    Peer,
    /// This node prefers it.
    Own,
    /// It has delivered better than the direct path.
    Contest,
}

impl MonitoredPath {
    pub(super) fn new(path: Path, end: PathEnd, interval: Duration, now: Time) -> Self {
        let monitor = Monitor::new(end, interval, now);
        Self { path, monitor, mtu: None, validation: None }
    }

    /// Returns whether packets get through in both directions.
    pub(crate) fn is_alive(&self) -> bool {
        self.monitor.is_alive()
    }

    /// Returns the kind of a kernel path, and `None` for other paths.
    pub(crate) fn kernel(&self) -> Option<KernelPath> {
        let Path::Kernel(path) = self.path else { return None };
        Some(path)
    }

    /// Returns whether the path carries packets of full size.
    fn carries_pods(&self) -> bool {
        self.is_alive() && self.mtu.as_ref().is_some_and(PathMtu::is_confirmed)
    }

    /// Returns whether a probe from the peer belongs to this path, given the path on which it arrived.
    pub(super) fn carries(&self, via: Arrival) -> bool {
        match (&self.path, via) {
            (Path::Direct(pair), Arrival::Direct(other)) => pair.has_ends_of(&other),
            (path, _) => Arrival::from(path) == via,
        }
    }

    /// Returns the limit for datagrams on this path.
    pub(super) fn datagram_limit(&self) -> DatagramLimit {
        match &self.mtu {
            Some(mtu) if mtu.is_reduced() => {
                DatagramLimit { bytes: mtu.limit(), known: mtu.is_known() }
            }
            Some(_) | None => DatagramLimit::UNLIMITED,
        }
    }

    pub(super) fn poll_timeout(&self) -> Time {
        let mtu = self.mtu.as_ref().and_then(PathMtu::poll_timeout);
        let validation = self.validation.map(|validation| validation.until);
        mtu.into_iter().chain(validation).fold(self.monitor.poll_timeout(), Time::min)
    }

    pub(super) fn poll_probe(&mut self, token: u32, now: Time) -> Option<ProbeKind> {
        let reply_timeout = self.monitor.reply_time();
        let mtu = self.mtu.as_mut();
        if let Some(probe) = mtu.and_then(|mtu| mtu.poll_probe(token, reply_timeout, now)) {
            if probe.is_repeated {
                self.monitor.handle_suspicion(Suspicion::Hint, now);
            }
            return Some(ProbeKind::Mtu(probe.len));
        }
        self.monitor.poll_probe(token, now)
    }

    pub(super) fn handle_reply(&mut self, token: u32, now: Time) -> Option<PathEvent> {
        let change = self.monitor.handle_reply(token, now);
        let mtu_changed = self.mtu.as_mut().is_some_and(|mtu| mtu.handle_reply(token, now));
        self.event(change, mtu_changed)
    }

    pub(super) fn handle_timeout(&mut self, now: Time) -> Option<PathEvent> {
        let change = self.monitor.handle_timeout(now);
        let last_alive = self.monitor.last_alive();
        let mtu_changed = self.mtu.as_mut().is_some_and(|mtu| mtu.handle_timeout(last_alive, now));
        self.event(change, mtu_changed)
    }

    fn event(&self, change: Option<PathChange>, mtu_changed: bool) -> Option<PathEvent> {
        match (change, &self.mtu) {
            // The event follows when the path also carries long packets.
            _ if self.validation.is_some() || self.kernel().is_some() => None,
            (Some(PathChange::Up), _) => Some(PathEvent::Up(self.path.clone())),
            (Some(PathChange::Down), _) => Some(PathEvent::Down(self.path.clone())),
            (None, Some(mtu)) if mtu_changed => Some(PathEvent::MtuChanged {
                mtu: pod_mtu_within(mtu.limit()),
                known: mtu.is_known(),
            }),
            (None, _) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use weft_crypto::PeerName;
    use weft_forwarding::RelayRoute;
    use weft_forwarding::Transport::{Auto, Quic, Udp};

    #[test]
    fn preferred_path_depends_on_what_works_and_on_the_transport() {
        let direct = Path::Direct(std::net::SocketAddr::from(([192, 0, 2, 1], 6783)).into());
        let first = PeerName::from_bytes([1; 32]);
        let relay = Path::Relay(Arc::new(RelayRoute { first, then: Vec::new() }));
        let tunnel = Path::Tunnel;
        let selected = |transport, paths: &[(&Path, bool)]| {
            let now = Time::START;
            let paths: Vec<MonitoredPath> = paths
                .iter()
                .map(|(path, works)| {
                    let mut path = MonitoredPath::new(
                        Path::clone(path),
                        PathEnd::Low,
                        Duration::from_secs(1),
                        now,
                    );
                    if *works {
                        path.poll_probe(1, now).unwrap();
                        path.handle_reply(1, now).unwrap();
                    }
                    path
                })
                .collect();
            select(&paths, transport).map(|path| path.path.clone())
        };

        for (transport, paths, expected) in [
            (Auto, &[(&tunnel, true), (&relay, true), (&direct, true)][..], &direct),
            (Auto, &[(&direct, false), (&relay, true), (&tunnel, true)], &tunnel),
            (Auto, &[(&direct, false), (&tunnel, false), (&relay, false)], &relay),
            (Auto, &[(&tunnel, false), (&direct, false)], &direct),
            (Udp, &[(&relay, true), (&direct, true)], &direct),
            (Quic, &[(&direct, true), (&tunnel, true)], &tunnel),
            (Quic, &[(&direct, true), (&tunnel, false)], &tunnel),
            (Quic, &[(&direct, false), (&tunnel, false), (&relay, true)], &relay),
        ] {
            assert_eq!(
                selected(transport, paths).as_ref(),
                Some(expected),
                "{transport:?} {paths:?}"
            );
        }
        assert_eq!(selected(Auto, &[]), None);
    }
}
