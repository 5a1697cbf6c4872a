//! The daemon's UDP port, which a socket for QUIC and sockets for data packets share.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::num::NonZeroU8;
use std::os::fd::{AsFd, AsRawFd};

use socket2::{Domain, Protocol, Socket, Type};

use crate::kernel;
use crate::steer::{Steering, steer, steer_by_source};

/// The error number for a datagram that exceeds the path MTU (`EMSGSIZE`).
pub const MESSAGE_TOO_LONG: i32 = libc::EMSGSIZE;

/// The requested size of each socket's kernel buffers, in bytes. It holds 20 ms of traffic at 3
/// Gbit/s.
const SOCKET_BUFFER: usize = 8 << 20;

/// The sockets that share a port. The kernel selects a socket by the first bytes of each datagram.
#[derive(Debug)]
pub struct PortGroup {
    /// Receives QUIC: datagrams whose first byte has the bit 0x40 set.
    pub control: UdpSocket,
    /// Receive all other datagrams, which are data packets. All packets of a session and a bucket go to
    /// the same socket, unless [`steer`] changes that.
    pub data: Vec<UdpSocket>,
    /// The address of all sockets. If port 0 was requested, it contains the port that was found.
    pub local: SocketAddr,
}

/// The reason that a port could not be bound. No socket stays bound.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The port belongs to another socket.
    #[error("UDP port {port} is in use: stop the process that uses it, or set --port")]
    InUse {
        /// The requested port.
        port: u16,
    },
    /// The process may not bind this port.
    #[error(
        "not permitted to bind UDP port {port}: run weft as root, or set --port to a port above \
         1023"
    )]
    Denied {
        /// The requested port.
        port: u16,
    },
    /// Any other failure.
    #[error("cannot bind {addr}: {step}: {source}")]
    Io {
        /// The requested address.
        addr: SocketAddr,
        /// The step that failed.
        step: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
}

/// Binds the sockets of one port: one for QUIC, and `data` sockets for data packets.
///
/// The unspecified address of either family stands for all addresses of both: `[::]` if the kernel
/// has IPv6, otherwise `0.0.0.0`. Port 0 selects a free port. All sockets are non-blocking. They
/// set "don't fragment" and ignore the path MTU that ICMP reports (`IP_PMTUDISC_PROBE`).
///
/// # Errors
/// [`BindError::InUse`] also if the other process would share the port. Otherwise a second daemon
/// would receive part of the first one's packets.
pub fn bind_group(addr: SocketAddr, data: NonZeroU8) -> Result<PortGroup, BindError> {
    let failed = |step| move |source| BindError::Io { addr, step, source };
    // The filter numbers the sockets in the order in which they were bound.
    let control = bind(addr, false)?;
    share_port(&control).map_err(failed("SO_REUSEPORT"))?;
    let local = local_addr(&control, addr)?;
    let sockets = (0..data.get()).map(|_| bind(local, true)).collect::<Result<Vec<_>, _>>()?;
    steer(&control, data, Steering::BySession).map_err(failed("SO_ATTACH_REUSEPORT_CBPF"))?;
    for data in &sockets {
        set_distinct_hop_limits(&control, data, local.is_ipv6()).map_err(failed("IP_TTL"))?;
    }
    let data = sockets.into_iter().map(UdpSocket::from).collect();
    Ok(PortGroup { control: control.into(), data, local })
}

/// Binds several sockets to one address. The kernel selects one by the source address of a datagram, so
/// that a flood from one address fills only one queue. All sockets are non-blocking.
///
/// # Errors
/// The kernel's error, also if another process would share the port. No socket stays bound.
pub fn bind_by_source(addr: SocketAddr, sockets: NonZeroU8) -> io::Result<Vec<UdpSocket>> {
    let bind = |addr: SocketAddr, shared| {
        let kind = Type::DGRAM.nonblocking();
        let socket = Socket::new(Domain::for_address(addr), kind, Some(Protocol::UDP))?;
        socket.set_reuse_port(shared)?;
        socket.bind(&addr.into())?;
        io::Result::Ok(UdpSocket::from(socket))
    };
    let first = bind(addr, false)?;
    share_port(&first)?;
    let local = first.local_addr()?;
    let others = (1..sockets.get()).map(|_| bind(local, true)).collect::<io::Result<Vec<_>>>()?;
    if !others.is_empty() {
        steer_by_source(&first, sockets, addr.is_ipv6())?;
    }
    Ok(std::iter::once(first).chain(others).collect())
}

/// Lets further sockets bind the port of this one.
///
/// The first socket is bound without sharing, because only then does the kernel refuse a port that another process
/// shares. A separate socket cannot make that test: after it is closed, a child process that is just starting may still
/// hold a copy, and so the port.
fn share_port(first: &impl AsFd) -> io::Result<()> {
    socket2::SockRef::from(first).set_reuse_port(true)
}

/// Sets different hop limits for data packets and QUIC.
///
/// The receiving kernel joins datagrams of one flow (`UDP_GRO`) before it selects their socket, and
/// it considers QUIC and data packets the same flow. So a QUIC packet could end a GRO batch of data
/// packets and reach the wrong socket. The kernel never joins packets with different hop limits,
/// except for old versions ([`kernel::joins_different_flows`]).
fn set_distinct_hop_limits(control: &Socket, data: &Socket, v6: bool) -> io::Result<()> {
    let other = |hops: u32| if hops < 255 { hops + 1 } else { hops - 1 };
    data.set_ttl_v4(other(control.ttl_v4()?))?;
    if v6 {
        data.set_unicast_hops_v6(other(control.unicast_hops_v6()?))?;
    }
    Ok(())
}

fn bind(addr: SocketAddr, shared: bool) -> Result<Socket, BindError> {
    let failed = |step: &'static str| {
        move |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { port: addr.port() },
            io::ErrorKind::PermissionDenied => BindError::Denied { port: addr.port() },
            _ => BindError::Io { addr, step, source },
        }
    };
    let any = addr.ip().is_unspecified();
    let v6 = addr.is_ipv6() || any;
    let domain = if v6 { Domain::IPV6 } else { Domain::IPV4 };
    let socket = match Socket::new(domain, Type::DGRAM.nonblocking(), Some(Protocol::UDP)) {
        Err(error) if any && no_ipv6(&error) => return bind_v4_only(addr.port(), shared),
        other => other.map_err(failed("socket"))?,
    };
    let bound = if any { SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port()) } else { addr };
    if v6 {
        socket.set_only_v6(!any).map_err(failed("IPV6_V6ONLY"))?;
    }
    prepare(&socket, v6, shared).map_err(failed("setsockopt"))?;
    match socket.bind(&bound.into()) {
        Err(error) if any && no_ipv6(&error) => bind_v4_only(addr.port(), shared),
        other => other.map_err(failed("bind")).map(|()| socket),
    }
}

/// Returns whether the kernel has IPv6. It lacks it after a boot with `ipv6.disable=1`.
pub fn has_ipv6() -> bool {
    !Socket::new(Domain::IPV6, Type::DGRAM, None).is_err_and(|error| no_ipv6(&error))
}

/// Binds all IPv4 addresses, if the kernel has no IPv6.
fn bind_v4_only(port: u16, shared: bool) -> Result<Socket, BindError> {
    let addr = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port);
    let failed = |step: &'static str| {
        move |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { port },
            io::ErrorKind::PermissionDenied => BindError::Denied { port },
            _ => BindError::Io { addr, step, source },
        }
    };
    let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), Some(Protocol::UDP))
        .map_err(failed("socket"))?;
    prepare(&socket, false, shared).map_err(failed("setsockopt"))?;
    socket.bind(&addr.into()).map_err(failed("bind"))?;
    Ok(socket)
}

fn no_ipv6(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL))
}

/// Sets the sizes of the buffers, and forbids fragmentation. If `shared`, the socket can join others on a port.
fn prepare(socket: &Socket, v6: bool, shared: bool) -> io::Result<()> {
    if shared {
        socket.set_reuse_port(true)?;
    }
    // Only a privileged process may exceed the system's limit. Without privileges, the socket gets
    // as much as the limit allows.
    for (force, set) in [
        (libc::SO_RCVBUFFORCE, Socket::set_recv_buffer_size as fn(&Socket, usize) -> _),
        (libc::SO_SNDBUFFORCE, Socket::set_send_buffer_size),
    ] {
        let size = libc::c_int::try_from(SOCKET_BUFFER).unwrap_or(libc::c_int::MAX);
        if set_option(socket, libc::SOL_SOCKET, force, size).is_err() {
            set(socket, SOCKET_BUFFER)?;
        }
    }
    set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
    if v6 {
        let (level, value) = (libc::IPPROTO_IPV6, libc::IPV6_PMTUDISC_PROBE);
        set_option(socket, level, libc::IPV6_MTU_DISCOVER, value)?;
    }
    Ok(())
}

/// Sets an option with a value of type `int`.
fn set_option(
    socket: &impl AsFd,
    level: libc::c_int,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let len = libc::socklen_t::try_from(size_of_val(&value)).map_err(io::Error::other)?;
    let fd = socket.as_fd().as_raw_fd();
    // SAFETY: the kernel reads `len` bytes of `value`, which outlives the call.
    match unsafe { libc::setsockopt(fd, level, name, (&raw const value).cast(), len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The offloads of a UDP socket, which move many datagrams with one system call.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct UdpOffload {
    /// The kernel splits one message into datagrams of equal length (`UDP_SEGMENT`, Linux 4.18).
    pub gso: bool,
    /// The kernel joins datagrams of equal length from one sender into one message (`UDP_GRO`,
    /// Linux 5.0).
    pub gro: bool,
}

/// Enables all offloads that the kernel supports for `socket`, and returns them. `UDP_GRO` stays off
/// if the kernel would join datagrams for different sockets.
///
/// Afterwards a read may return many datagrams at once, so use [`crate::batch::RecvBatch`].
pub fn enable_offload(socket: &UdpSocket) -> UdpOffload {
    // Zero is the default and disables segmentation. A kernel without the option refuses it.
    let gso = set_option(socket, libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok();
    let gro = !kernel::joins_different_flows()
        && set_option(socket, libc::SOL_UDP, libc::UDP_GRO, 1).is_ok();
    UdpOffload { gso, gro }
}

/// Makes the kernel report the local end and the byte with ECN of each datagram ([`crate::batch::Envelope`]).
///
/// # Errors
/// The kernel's error.
pub fn report_headers(socket: &UdpSocket) -> io::Result<()> {
    set_option(socket, libc::SOL_IP, libc::IP_RECVTOS, 1)?;
    if socket.local_addr()?.is_ipv4() {
        return set_option(socket, libc::SOL_IP, libc::IP_PKTINFO, 1);
    }
    // This includes IPv4, in the mapped form.
    set_option(socket, libc::SOL_IPV6, libc::IPV6_RECVPKTINFO, 1)?;
    set_option(socket, libc::SOL_IPV6, libc::IPV6_RECVTCLASS, 1)
}

/// Binds one socket to a free port of all addresses, with the options of [`bind_group`].
///
/// # Errors
/// See [`BindError`].
pub fn bind_free_port() -> Result<UdpSocket, BindError> {
    bind(SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0), false).map(UdpSocket::from)
}

fn local_addr(socket: &Socket, requested: SocketAddr) -> Result<SocketAddr, BindError> {
    let failed = |source| BindError::Io { addr: requested, step: "getsockname", source };
    let addr = socket.local_addr().map_err(failed)?;
    addr.as_socket()
        .ok_or_else(|| failed(io::Error::new(io::ErrorKind::InvalidData, "not an IP address")))
}

/// Converts an IPv4-mapped IPv6 address to IPv4. Other addresses are unchanged.
pub fn unmapped(addr: SocketAddr) -> SocketAddr {
    match addr.ip() {
        IpAddr::V6(ip) => match ip.to_ipv4_mapped() {
            Some(v4) => SocketAddr::new(v4.into(), addr.port()),
            None => addr,
        },
        IpAddr::V4(_) => addr,
    }
}

/// Converts `addr` for a socket that is bound to `local`. An IPv6 socket needs IPv4 addresses in
/// mapped form.
pub fn mapped_for(local: SocketAddr, addr: SocketAddr) -> SocketAddr {
    match (local, addr.ip()) {
        (SocketAddr::V6(_), IpAddr::V4(v4)) => {
            SocketAddr::new(v4.to_ipv6_mapped().into(), addr.port())
        }
        _ => addr,
    }
}

/// Converts an IPv4-mapped IPv6 address to an IPv4 address. Other addresses stay the same.
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}
