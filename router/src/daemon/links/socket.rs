//! The UDP socket of the QUIC endpoint. It sends datagrams on the current path to each peer, which may be relayed or a stream.
//!
//! QUIC sees one remote address for the whole life of a connection, although the path and the peer's address may
//! change. If the connection started on a relayed path, this is a *virtual* address. It is derived from the peer's name
//! and never appears on the wire. [`SharedPaths`] maps these addresses to the current paths.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use weft_dataplane::{PairSender, RelaySender, Upkeep};
use weft_engine::{is_virtual, stream_at};
use weft_forwarding::{Local, Stream, udp_header_len};
use weft_netio::udp::mapped_for;

use super::socket_paths::SharedPaths;
use super::{Streams, canonical};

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
            let paths = self.paths.lock();
            let (routes, pair) = (&paths.routes, paths.pair_to(to, transmit.src_ip));
            let too_long = routes.sizes.get(&to).and_then(|(peer, size)| {
                size.note(each);
                (each > size.limit).then_some(*peer)
            });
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
