//! The UDP socket of the QUIC endpoint. It sends datagrams on the current path to each peer, which may be relayed or a stream.
//!
//! QUIC sees one remote address for the whole life of a connection, although the path and the peer's address may
//! change. If the connection started on a relayed path, this is a *virtual* address. It is derived from the peer's name
//! and never appears on the wire. [`SocketPaths`] maps these addresses to the current paths.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use weft_crypto::PeerName;
use weft_dataplane::{PairSender, PathSize, RelaySender, Upkeep};
use weft_engine::{is_virtual, stream_address, stream_at};
use weft_forwarding::{Local, Pair, Stream, StreamId, udp_header_len};
use weft_netio::udp::mapped_for;

use super::{Streams, canonical};

/// The maximum number of relayed datagrams that wait for the endpoint. Further ones are dropped, and QUIC retransmits.
const QUEUE: usize = 256;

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
    fn carries_pods(&self, remote: &SocketAddr) -> bool {
        self.direct.contains_key(remote) && !self.sizes.contains_key(remote)
    }
}

/// The routes, and the datagrams that have arrived in other ways than at the socket.
#[derive(Default)]
pub(super) struct SocketPaths {
    routes: Routes,
    /// The remote address that QUIC knows for each real one, if they differ.
    reverse: BTreeMap<SocketAddr, SocketAddr>,
    /// The addresses that are dialled from the fresh port.
    fresh: BTreeSet<SocketAddr>,
    /// Each with its sender and the local address.
    arrived: VecDeque<(SocketAddr, Option<IpAddr>, Vec<u8>)>,
    waker: Option<Waker>,
}

impl SocketPaths {
    /// Returns the address by which QUIC knows a sender.
    fn remote(&self, from: SocketAddr) -> SocketAddr {
        self.reverse.get(&from).copied().unwrap_or(from)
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
    fn lock(&self) -> MutexGuard<'_, SocketPaths> {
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

/// The handles that send datagrams through the data plane and the streams, and count them.
#[derive(Clone)]
pub(super) struct Senders {
    pub(super) relay: RelaySender,
    pub(super) pair: PairSender,
    pub(super) streams: Arc<Streams>,
    pub(super) upkeep: Arc<Upkeep>,
}

/// The socket that QUIC uses. It always presents itself as one for both address families, because QUIC would otherwise refuse
/// virtual addresses.
pub(super) struct PathSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    /// The address of the real socket.
    local: SocketAddr,
    /// The same socket, for datagrams with a fixed local end.
    socket: UdpSocket,
    paths: SharedPaths,
    senders: Senders,
}

impl PathSocket {
    pub(super) fn new(socket: UdpSocket, paths: SharedPaths, senders: Senders) -> io::Result<Self> {
        let inner = quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket.try_clone()?)?;
        Ok(Self { local: inner.local_addr()?, inner, socket, paths, senders })
    }

    /// Returns the address that QUIC takes for its own.
    fn dual_stack(&self) -> SocketAddr {
        if self.local.is_ipv6() {
            self.local
        } else {
            (Ipv6Addr::UNSPECIFIED, self.local.port()).into()
        }
    }
}

impl fmt::Debug for PathSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PathSocket").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for PathSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let to = canonical(transmit.destination);
        let each = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let datagrams = transmit.contents.chunks(each);
        let (relayed, stream, pair, carries_pods) = {
            let SocketPaths { routes, fresh, .. } = &*self.paths.lock();
            let too_long = routes.sizes.get(&to).and_then(|(peer, size)| {
                size.note(each);
                (each > size.limit).then_some(*peer)
            });
            // Only the end that was dialled has a source.
            let is_fresh = transmit.src_ip.map_or(fresh.contains(&to), |ip| ip == FRESH_PORT);
            let fresh_pair = is_fresh.then_some(Pair { remote: to, local: Local::FreshPort });
            let pair = routes.direct.get(&to).copied().or(fresh_pair);
            let stream =
                routes.streamed.get(&to).copied().or(stream_at(&to).filter(|_| pair.is_none()));
            (too_long.or(routes.relayed.get(&to).copied()), stream, pair, routes.carries_pods(&to))
        };
        if let Some(peer) = relayed {
            datagrams.for_each(|datagram| self.senders.relay.send(&peer, datagram));
            return Ok(());
        }
        if let Some(id) = stream {
            for datagram in datagrams.filter(|it| self.senders.streams.send(id, it, true)) {
                self.senders.upkeep.add_sent(datagram.len() + Stream::HEADER_LEN);
            }
            return Ok(());
        }
        // There is no path to the peer at the moment. QUIC retransmits.
        let remote = pair.map_or(to, |pair| pair.remote);
        if is_virtual(&remote) {
            return Ok(());
        }
        let bytes = transmit.contents.len() + datagrams.len() * udp_header_len(remote.ip());
        match pair {
            Some(pair) if pair.local != Local::Routed => {
                datagrams
                    .for_each(|datagram| self.senders.pair.send(&self.socket, &pair, datagram));
            }
            _ => {
                let is_same = remote == to && self.local.is_ipv6();
                let destination =
                    if is_same { transmit.destination } else { mapped_for(self.local, remote) };
                // If a peer changes the address family, QUIC still asks for the old source address, which cannot be used.
                let fits = |ip: &IpAddr| ip.to_canonical().is_ipv4() == remote.is_ipv4();
                let src_ip = transmit.src_ip.filter(|ip| pair.is_none() && fits(ip));
                self.inner.try_send(&Transmit { destination, src_ip, ..transmit.clone() })?;
            }
        }
        self.senders.upkeep.add_sent(if carries_pods { 0 } else { bytes });
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        {
            let mut paths = self.paths.lock();
            let mut count = 0;
            for (buf, meta) in bufs.iter_mut().zip(meta.iter_mut()) {
                let Some((addr, dst_ip, datagram)) = paths.arrived.pop_front() else { break };
                let Some(room) = buf.get_mut(..datagram.len()) else { continue };
                room.copy_from_slice(&datagram);
                let len = datagram.len();
                let addr = mapped_for(self.dual_stack(), addr);
                *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip };
                count += 1;
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            paths.waker = Some(cx.waker().clone());
        }
        let received = self.inner.poll_recv(cx, bufs, meta);
        if let Poll::Ready(Ok(count)) = received {
            let paths = self.paths.lock();
            for meta in meta.iter_mut().take(count) {
                let (from, remote) = (canonical(meta.addr), paths.remote(canonical(meta.addr)));
                meta.addr =
                    mapped_for(self.dual_stack(), if from == remote { meta.addr } else { remote });
                if !paths.routes.carries_pods(&remote) {
                    let headers = meta.len.div_ceil(meta.stride.max(1)) * udp_header_len(from.ip());
                    self.senders.upkeep.add_received(meta.len + headers);
                }
            }
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.dual_stack())
    }

    fn max_transmit_segments(&self) -> usize {
        // Some paths lose batches, and only the packets of Pods gain from them.
        let routes = &self.paths.lock().routes;
        let has_tunnel = routes.direct.len() > routes.sizes.len();
        if has_tunnel && self.senders.pair.has_batches() {
            self.inner.max_transmit_segments()
        } else {
            1
        }
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
