//! The UDP socket of the QUIC endpoint. It sends datagrams on the current path to each peer, which may be relayed.
//!
//! QUIC sees one remote address for the whole life of a connection, although the path and the peer's address may
//! change. If the connection started on a relayed path, this is a *virtual* address. It is derived from the peer's name
//! and never appears on the wire. [`SocketPaths`] maps these addresses to the current paths.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use weft_crypto::PeerName;
use weft_dataplane::{PathSize, RelaySender};
use weft_engine::is_virtual;
use weft_netio::udp::mapped_for;

use super::canonical;

/// The maximum number of relayed datagrams that wait for the endpoint. Further ones are dropped, and QUIC retransmits.
const QUEUE: usize = 256;

/// The current path for each remote address that QUIC knows, and the relayed datagrams that have arrived.
#[derive(Default)]
pub(super) struct SocketPaths {
    /// The peers with a relayed path.
    relayed: BTreeMap<SocketAddr, PeerName>,
    /// The real address of each peer whose remote address in QUIC is virtual or outdated.
    direct: BTreeMap<SocketAddr, SocketAddr>,
    /// The maximum length of datagrams on direct paths. Longer ones are sent as fragments in data packets.
    sizes: BTreeMap<SocketAddr, (PeerName, PathSize)>,
    /// The reverse of `direct`, for received datagrams.
    reverse: BTreeMap<SocketAddr, SocketAddr>,
    /// This host's address to which each peer with a direct path last sent a datagram. QUIC keeps to the address at which
    /// a connection began, which the host may have lost since.
    own: BTreeMap<SocketAddr, IpAddr>,
    arrived: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
}

/// The handle through which the event loop changes the [`SocketPaths`].
#[derive(Clone, Default)]
pub(super) struct SharedPaths(Arc<Mutex<SocketPaths>>);

impl SharedPaths {
    fn lock(&self) -> MutexGuard<'_, SocketPaths> {
        // No code that holds the lock can panic in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the paths. The arguments become the fields of [`SocketPaths`] with the same names.
    pub(super) fn set(
        &self,
        relayed: BTreeMap<SocketAddr, PeerName>,
        direct: BTreeMap<SocketAddr, SocketAddr>,
        sizes: BTreeMap<SocketAddr, (PeerName, PathSize)>,
    ) {
        let mut paths = self.lock();
        paths.own.retain(|peer, _| sizes.contains_key(peer));
        paths.sizes = sizes;
        paths.reverse = direct.iter().map(|(from, to)| (*to, *from)).collect();
        paths.relayed = relayed;
        paths.direct = direct.into_iter().map(|(from, to)| (canonical(from), to)).collect();
    }

    /// Passes a relayed datagram to the endpoint as if it came from the address `from`.
    pub(super) fn deliver(&self, from: SocketAddr, datagram: Vec<u8>) {
        let mut paths = self.lock();
        if paths.arrived.len() < QUEUE {
            paths.arrived.push_back((from, datagram));
            if let Some(waker) = paths.waker.take() {
                waker.wake();
            }
        }
    }
}

/// Returns whether this host no longer has an address. Only then may a datagram, which anybody can forge, decide about the
/// source address of replies.
fn is_lost(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address.to_canonical(), 0));
    bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// The socket that QUIC uses. It always presents itself as one for both address families, because QUIC would otherwise refuse
/// virtual addresses.
pub(super) struct PathSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    /// The address of the real socket.
    local: SocketAddr,
    paths: SharedPaths,
    relay: RelaySender,
}

impl PathSocket {
    pub(super) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        paths: SharedPaths,
        relay: RelaySender,
    ) -> io::Result<Self> {
        Ok(Self { local: inner.local_addr()?, inner, paths, relay })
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
        let (relayed, direct, own) = {
            let paths = self.paths.lock();
            let too_long = paths.sizes.get(&to).and_then(|(peer, size)| {
                size.note(each);
                (each > size.limit).then_some(*peer)
            });
            let relayed = too_long.or(paths.relayed.get(&to).copied());
            (relayed, paths.direct.get(&to).copied(), paths.own.get(&to).copied())
        };
        if let Some(peer) = relayed {
            for datagram in transmit.contents.chunks(each) {
                self.relay.send(&peer, datagram);
            }
            return Ok(());
        }
        match direct {
            Some(address) => {
                let destination = mapped_for(self.local, address);
                self.inner.try_send(&Transmit { destination, src_ip: None, ..transmit.clone() })
            }
            // There is no path to the peer at the moment. QUIC retransmits.
            None if is_virtual(&to) => Ok(()),
            None => {
                let is_lost = |first: IpAddr| own.is_some_and(|own| own != first) && is_lost(first);
                let src_ip =
                    if transmit.src_ip.is_some_and(is_lost) { own } else { transmit.src_ip };
                let destination = if self.local.is_ipv6() { transmit.destination } else { to };
                self.inner.try_send(&Transmit { destination, src_ip, ..transmit.clone() })
            }
        }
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
                let Some((addr, datagram)) = paths.arrived.pop_front() else { break };
                let Some(room) = buf.get_mut(..datagram.len()) else { continue };
                room.copy_from_slice(&datagram);
                let len = datagram.len();
                *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
                count += 1;
            }
            if count > 0 {
                return Poll::Ready(Ok(count));
            }
            paths.waker = Some(cx.waker().clone());
        }
        let received = self.inner.poll_recv(cx, bufs, meta);
        if let Poll::Ready(Ok(count)) = received {
            let mut paths = self.paths.lock();
            for meta in meta.iter_mut().take(count) {
                let from = canonical(meta.addr);
                meta.addr = mapped_for(self.dual_stack(), meta.addr);
                if let Some(own) = meta.dst_ip
                    && paths.sizes.contains_key(&from)
                {
                    paths.own.insert(from, own);
                }
                if let Some(address) = paths.reverse.get(&from) {
                    meta.addr = *address;
                }
            }
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.dual_stack())
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_other_hosts_are_lost() {
        assert!(!is_lost([127, 0, 0, 1].into()));
        assert!(!is_lost("::ffff:127.0.0.1".parse().unwrap()));
        assert!(is_lost([192, 0, 2, 1].into()));
    }
}
