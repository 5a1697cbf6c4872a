//! The current path for each address that QUIC knows, and the datagrams that have not arrived at its socket.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

use weft_crypto::PeerName;
use weft_dataplane::PathSize;
use weft_engine::{is_virtual, stream_address};
use weft_forwarding::{Local, Pair, StreamId};

/// The maximum number of relayed datagrams that wait for the endpoint. Further ones are dropped, and QUIC retransmits.
const QUEUE: usize = 256;

/// The time for which a closed connection keeps its path, so that the peer learns of its end.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// The local address that QUIC sees for datagrams at the fresh port.
pub(super) const FRESH_PORT: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// The current path for each remote address that QUIC knows. The addresses are canonical.
#[derive(Default)]
pub(super) struct Routes {
    /// The peers with a relayed path.
    pub(super) relayed: BTreeMap<SocketAddr, PeerName>,
    /// The peers whose path is a stream.
    pub(super) streamed: BTreeMap<SocketAddr, StreamId>,
    /// The peer at the other end of each stream, even if it has a better path.
    pub(super) senders: BTreeMap<StreamId, SocketAddr>,
    /// The ends of the direct paths of the other peers.
    pub(super) direct: BTreeMap<SocketAddr, Pair>,
    /// The second addresses of these peers. Datagrams from there must appear to come from the address that QUIC knows.
    pub(super) second: BTreeMap<SocketAddr, SocketAddr>,
    /// The maximum length of datagrams on direct paths. Longer ones are sent as fragments in data packets. A peer without an
    /// entry has a tunnelled path, so its datagrams carry the packets of Pods.
    pub(super) sizes: BTreeMap<SocketAddr, (PeerName, PathSize)>,
}

impl Routes {
    pub(super) fn carries_pods(&self, remote: &SocketAddr) -> bool {
        self.direct.contains_key(remote) && !self.sizes.contains_key(remote)
    }
}

/// The routes, and the datagrams that have arrived in other ways than at the socket.
#[derive(Default)]
pub(super) struct SocketPaths {
    pub(super) routes: Routes,
    /// The remote address that QUIC knows for each real one, if they differ.
    reverse: BTreeMap<SocketAddr, SocketAddr>,
    /// The addresses that are dialled from the fresh port.
    fresh: BTreeSet<SocketAddr>,
    /// The last direct paths of closed connections with virtual addresses, each with the end of its use.
    closing: BTreeMap<SocketAddr, (Pair, Instant)>,
    /// Each with its sender and the local address.
    pub(super) arrived: VecDeque<(SocketAddr, Option<IpAddr>, Vec<u8>)>,
    pub(super) waker: Option<Waker>,
}

impl SocketPaths {
    /// Returns the address by which QUIC knows a sender.
    pub(super) fn remote(&self, from: SocketAddr) -> SocketAddr {
        self.reverse.get(&from).copied().unwrap_or(from)
    }

    /// Returns the ends between which datagrams for an address travel, unless they are the usual ones. Only the end that was
    /// dialled has a `source`. The direct path of an existing link overrules the port that a dial asks for.
    pub(super) fn pair_to(&self, remote: SocketAddr, source: Option<IpAddr>) -> Option<Pair> {
        let is_fresh = source.map_or(self.fresh.contains(&remote), |ip| ip == FRESH_PORT);
        let fresh = is_fresh.then_some(Pair { remote, local: Local::FreshPort });
        let closing = self.closing.get(&remote).filter(|(_, until)| Instant::now() < *until);
        self.routes.direct.get(&remote).copied().or(closing.map(|(pair, _)| *pair)).or(fresh)
    }

    /// Returns the local end by which a dial to an address leaves.
    pub(super) fn end_of_dial(&self, remote: SocketAddr) -> Local {
        let pair = self.pair_to(remote, None).filter(|pair| pair.remote == remote);
        pair.map_or(Local::Routed, |pair| pair.local)
    }

    fn push(&mut self, from: SocketAddr, to: Option<IpAddr>, datagram: Vec<u8>) {
        if self.arrived.len() < QUEUE {
            self.arrived.push_back((from, to, datagram));
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// The handle through which the event loop changes the [`SocketPaths`].
#[derive(Clone, Default)]
pub(super) struct SharedPaths(Arc<Mutex<SocketPaths>>);

impl SharedPaths {
    pub(super) fn lock(&self) -> MutexGuard<'_, SocketPaths> {
        // No code that holds the lock can panic in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the routes.
    pub(super) fn set(&self, routes: Routes) {
        let mut paths = self.lock();
        // A direct path comes last, so it wins over the second address of another peer.
        let second = routes.second.iter().map(|(remote, real)| (*real, *remote));
        let direct = routes.direct.iter().map(|(remote, pair)| (pair.remote, *remote));
        paths.reverse = second.chain(direct).collect();
        paths.reverse.retain(|real, remote| real != remote);
        paths.fresh.retain(|remote| !routes.direct.contains_key(remote));
        paths.routes = routes;
    }

    /// Keeps the direct path of a connection that is being closed, if its address leads nowhere without a route.
    pub(super) fn set_closing(&self, remote: SocketAddr, direct: Option<Pair>, now: Instant) {
        let closing = &mut self.lock().closing;
        closing.retain(|_, (_, until)| now < *until);
        if let Some(pair) = direct.filter(|_| is_virtual(&remote)) {
            closing.insert(remote, (pair, now + CLOSING_TIME));
        }
    }

    /// Sets whether connections that this node dials to an address leave by the fresh port, until they are links.
    pub(super) fn set_fresh(&self, remote: SocketAddr, is_fresh: bool) {
        let fresh = &mut self.lock().fresh;
        if is_fresh {
            fresh.insert(remote)
        } else {
            fresh.remove(&remote)
        };
    }

    /// Passes a relayed datagram to the endpoint as if it came from the address `from`.
    pub(super) fn deliver(&self, from: SocketAddr, datagram: Vec<u8>) {
        self.lock().push(from, None, datagram);
    }

    /// Passes a datagram from a stream to the endpoint.
    pub(super) fn deliver_streamed(&self, id: StreamId, datagram: Vec<u8>) {
        let mut paths = self.lock();
        let from = paths.routes.senders.get(&id).copied().unwrap_or_else(|| stream_address(id));
        paths.push(from, None, datagram);
    }

    /// Passes a datagram from the fresh port to the endpoint.
    pub(super) fn deliver_fresh(&self, from: SocketAddr, datagram: Vec<u8>) {
        let mut paths = self.lock();
        let from = paths.remote(from);
        paths.push(from, Some(FRESH_PORT), datagram);
    }
}
