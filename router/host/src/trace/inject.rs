//! Sends probes without `CAP_NET_RAW`, and without entering the namespace of a Pod.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::tc::TcMirrorActionType::IngressRedir;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use rtnetlink::LinkUnspec;
use weft_api::publish::PortProtocol;
use weft_layout::Mac;
use weft_netio::tap::{Tap, VNET_HEADER_LEN};

use super::probe::{Probe, datagram};
use crate::tc;

/// The beginning of the names of the TAPs.
const PREFIX: &str = "weft-t-";
/// Below 1,280 bytes, the kernel gives an interface no IPv6 address.
const MTU: u32 = 576;

/// Returns whether an interface is the TAP of a trace.
pub(crate) fn is_injector(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// A TAP whose frames the kernel treats as if they had arrived on another interface. It ends with its process.
#[derive(Debug)]
pub(super) struct Injector(Tap);

impl Injector {
    /// Creates a TAP for frames to the address `to` that arrive on `interface`.
    pub(super) fn open(number: u32, interface: &str, to: Mac) -> io::Result<Self> {
        let name = format!("{PREFIX}{number:08x}");
        let tap = Tap::open(&name).map_err(io::Error::other)?;
        let (index, target) = (if_nametoindex(&*name)?, if_nametoindex(interface)?);
        // The TAP decides whether a frame is addressed to this host.
        let link = LinkUnspec::new_with_index(index).address(to.octets().into()).mtu(MTU).up();
        let netlink = Socket::new(NETLINK_ROUTE)?;
        for (request, action) in [
            (Message::SetLink(link.build()), "cannot configure a TAP"),
            (
                Message::NewQueueDiscipline(tc::queue(index, "ingress")),
                "the kernel needs sch_ingress",
            ),
            (
                tc::redirection(index, 0, IngressRedir, target),
                "the kernel needs cls_u32 and act_mirred",
            ),
        ] {
            tc::create(&netlink, request)
                .map_err(|error| io::Error::other(format!("{action}: {error}")))?;
        }
        Ok(Self(tap))
    }

    pub(super) fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.0.send(&[&[0; VNET_HEADER_LEN], frame].concat()).map(drop)
    }
}

/// Sends one packet with this priority from a socket of the host. A rule must turn it into the probe.
pub(super) fn send_from_host(Probe { tuple, number }: Probe, priority: u32) -> io::Result<()> {
    let family = if tuple.source.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let is_tcp = tuple.protocol == PortProtocol::Tcp;
    let kind = if is_tcp { SockType::Stream } else { SockType::Datagram };
    let sender =
        socket::socket(family, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&sender, sockopt::Priority, &priority.cast_signed())?;
    socket::bind(
        sender.as_raw_fd(),
        &SockaddrStorage::from(SocketAddr::new(tuple.source.ip(), 0)),
    )?;
    match socket::connect(sender.as_raw_fd(), &SockaddrStorage::from(tuple.destination)) {
        Ok(()) | Err(Errno::EINPROGRESS) => {}
        Err(error) => return Err(error.into()),
    }
    if !is_tcp {
        // This fails if a rule drops or holds the packet, which the kernel's events show.
        let _ = UdpSocket::from(sender).send(&datagram(number));
    }
    Ok(())
}
