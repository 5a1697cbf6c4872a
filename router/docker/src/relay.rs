//! Passes connections from a socket of the host on to a container, as `docker-proxy` does. This serves clients with IPv6 if the
//! container has only IPv4, and those at `::1`.
//!
//! The container sees the host as the source, whose packets no rule checks. So the relay itself asks the policies about each client.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::libc::in6_pktinfo;
use nix::sys::socket::sockopt::Ipv6RecvPacketInfo;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recvmsg, sendmsg, setsockopt,
};
use socket2::{SockRef, Socket};
use tokio::io::{Interest, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_api::publish::PortProtocol;

use crate::Host;

/// The maximum number of connections or flows at one port, so that a flood leaves room for the other ports.
const MAX_FLOWS: usize = 1024;

/// The time after which a UDP flow without datagrams ends.
const IDLE: Duration = Duration::from_secs(90);

/// The number of datagrams of a flow that wait for their turn, and the maximum length of one.
const QUEUE: usize = 32;
const MAX_DATAGRAM: usize = 65_535;

/// The way from one published port to its container.
#[derive(Clone)]
pub(crate) struct Relay {
    pub(crate) host: Arc<dyn Host>,
    /// The connections and flows that all relays may still open.
    pub(crate) flows: Arc<Semaphore>,
    /// The container's port on the bridge. Without it, another container may have the address.
    pub(crate) port: String,
    pub(crate) target: SocketAddr,
    pub(crate) protocol: PortProtocol,
}

impl Relay {
    /// Serves a socket until the future is dropped, or the container has lost its interface.
    pub(crate) async fn serve(self, socket: Socket) {
        let mut changes = self.host.policy_changes();
        let gone = async {
            for has_port in [false, true] {
                while self.host.has_port(&self.port) == has_port && changes.changed().await.is_ok()
                {
                }
            }
        };
        let serve = async {
            match self.protocol {
                PortProtocol::Tcp => self.serve_tcp(socket).await,
                _ => self.serve_udp(socket).await,
            }
        };
        let served = tokio::select! {
            served = serve => served,
            () = gone => Ok(()),
        };
        if let Err(error) = served {
            tracing::warn!(%error, target = %self.target, "cannot serve a published port");
        }
    }

    fn admits(&self, client: SocketAddr) -> bool {
        self.host.has_port(&self.port)
            && self.host.admits(client.ip().to_canonical(), self.target, self.protocol)
    }

    /// Returns the permit for a new flow, if there is room for it and the policies allow it.
    fn admit(&self, client: SocketAddr, tasks: &mut JoinSet<()>) -> Option<OwnedSemaphorePermit> {
        while tasks.try_join_next().is_some() {}
        let is_admitted = tasks.len() < MAX_FLOWS && self.admits(client);
        is_admitted.then(|| self.flows.clone().try_acquire_owned().ok())?
    }

    /// Runs a flow until it ends, or the policies no longer allow it.
    async fn while_admitted(&self, client: SocketAddr, flow: impl Future<Output = io::Result<()>>) {
        let mut changes = self.host.policy_changes();
        let denied = async { while self.admits(client) && changes.changed().await.is_ok() {} };
        tokio::select! {
            // The other end learns of a failure when its socket is closed.
            _ = flow => {}
            () = denied => {}
        }
    }

    async fn serve_tcp(&self, socket: Socket) -> io::Result<()> {
        let (listener, mut tasks) = (TcpListener::from_std(socket.into())?, JoinSet::new());
        loop {
            let (mut outside, client) = weft_server_limits::accept(|| listener.accept()).await;
            let client = outside.local_addr().map_or(client, |own| source_of(client, own.ip()));
            let Some(permit) = self.admit(client, &mut tasks) else { continue };
            let relay = self.clone();
            tasks.spawn(async move {
                let copy = async {
                    let mut inside = TcpStream::connect(relay.target).await?;
                    for stream in [&outside, &inside] {
                        stream.set_nodelay(true)?;
                        SockRef::from(stream).set_keepalive(true)?;
                    }
                    copy_bidirectional(&mut outside, &mut inside).await.map(drop)
                };
                relay.while_admitted(client, copy).await;
                drop(permit);
            });
        }
    }

    async fn serve_udp(&self, socket: Socket) -> io::Result<()> {
        if setsockopt(&socket, Ipv6RecvPacketInfo, &true).is_err() {
            // The kernel translates everything that is sent to a socket for IPv4, which only reserves the port.
            return std::future::pending().await;
        }
        let (socket, mut tasks) = (Arc::new(UdpSocket::from_std(socket.into())?), JoinSet::new());
        let mut flows = BTreeMap::<SocketAddrV6, mpsc::Sender<Vec<u8>>>::new();
        loop {
            let Ok((datagram, client, own)) =
                socket.async_io(Interest::READABLE, || receive(&socket)).await
            else {
                continue;
            };
            if flows.get(&client).is_none_or(mpsc::Sender::is_closed) {
                let source = source_of(client.into(), own.ipi6_addr.s6_addr.into());
                let Some(permit) = self.admit(source, &mut tasks) else { continue };
                let ((queue, queued), relay, socket) =
                    (mpsc::channel(QUEUE), self.clone(), socket.clone());
                flows.retain(|_, queue| !queue.is_closed());
                flows.insert(client, queue);
                tasks.spawn(async move {
                    let reply = |datagram: &[u8]| send(&socket, datagram, client, &own);
                    relay.while_admitted(source, relay.pass_datagrams(queued, reply)).await;
                    drop(permit);
                });
            }
            // If the queue is full, the datagram is lost like any other.
            let _ = flows.get(&client).map(|queue| queue.try_send(datagram));
        }
    }

    async fn pass_datagrams(
        &self,
        mut queued: mpsc::Receiver<Vec<u8>>,
        reply: impl Fn(&[u8]),
    ) -> io::Result<()> {
        let any = if self.target.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let inside = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
        inside.connect(self.target).await?;
        loop {
            tokio::select! {
                datagram = timeout(IDLE, queued.recv()) => {
                    let Ok(Some(datagram)) = datagram else { return Ok(()) };
                    inside.send(&datagram).await?;
                }
                readable = inside.readable() => {
                    readable?;
                    let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
                    if inside.try_recv_buf(&mut datagram).is_ok() {
                        reply(&datagram);
                    }
                }
            }
        }
    }
}

/// Returns the source that the policies judge. A client with the host's own address is the host.
fn source_of(client: SocketAddr, own: IpAddr) -> SocketAddr {
    if client.ip() == own { (Ipv6Addr::LOCALHOST, client.port()).into() } else { client }
}

/// Returns a datagram with its sender, and the host's address to which it was sent.
fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddrV6, in6_pktinfo)> {
    let (mut buffer, mut space) = ([0; MAX_DATAGRAM], nix::cmsg_space!(in6_pktinfo));
    let mut parts = [IoSliceMut::new(&mut buffer)];
    let message = recvmsg::<SockaddrIn6>(
        socket.as_raw_fd(),
        &mut parts,
        Some(&mut space),
        MsgFlags::empty(),
    )?;
    let own = message.cmsgs()?.find_map(|it| match it {
        ControlMessageOwned::Ipv6PacketInfo(own) => Some(own),
        _ => None,
    });
    let (length, (client, own)) =
        (message.bytes, message.address.zip(own).ok_or(io::ErrorKind::InvalidData)?);
    Ok((buffer.get(..length).unwrap_or_default().to_vec(), client.into(), own))
}

/// Sends a datagram from the address that the client has used. If the socket is full, the datagram is lost.
fn send(socket: &UdpSocket, datagram: &[u8], client: SocketAddrV6, own: &in6_pktinfo) {
    let own = in6_pktinfo { ipi6_ifindex: client.scope_id(), ..*own };
    let (parts, control) = ([IoSlice::new(datagram)], [ControlMessage::Ipv6PacketInfo(&own)]);
    let _ = sendmsg(
        socket.as_raw_fd(),
        &parts,
        &control,
        MsgFlags::empty(),
        Some(&SockaddrIn6::from(client)),
    );
}
