//! Reads long listings and notifications of rtnetlink no faster than they are used.
//!
//! The connections of the crate `rtnetlink` queue all that the kernel has. For a router's table, that is hundreds of megabytes.

use std::collections::VecDeque;
use std::io;

use netlink_packet_route::route::{RouteAttribute, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::sys::constants::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, Socket, TokioSocket};

use crate::HostError;

/// The maximum length of a datagram from the kernel, in bytes.
pub(crate) const MAX_DATAGRAM: usize = 64 << 10;

/// Returns the bytes of a request.
pub(crate) fn encode(request: Message, flags: u16) -> Vec<u8> {
    let mut request = NetlinkMessage::from(request);
    request.header.flags = flags;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    bytes
}

/// Returns the messages in a datagram, except those that the library cannot read.
pub(crate) fn decode(mut bytes: &[u8]) -> impl Iterator<Item = NetlinkMessage<Message>> {
    let parts = std::iter::from_fn(move || {
        let length = usize::try_from(NetlinkBuffer::new_checked(bytes).ok()?.length()).ok()?;
        let part = bytes.get(..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(part)
    });
    parts.filter_map(|part| NetlinkMessage::deserialize(part).ok())
}

/// A socket that keeps the messages of one datagram at most.
pub(crate) struct Reader {
    socket: TokioSocket,
    buffer: Vec<u8>,
    messages: VecDeque<NetlinkPayload<Message>>,
}

impl Reader {
    /// Opens a socket on the current runtime.
    pub(crate) fn open() -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_ROUTE)?;
        socket.socket_mut().bind_auto()?;
        Ok(Self { socket, buffer: Vec::with_capacity(MAX_DATAGRAM), messages: VecDeque::new() })
    }

    pub(crate) fn socket(&self) -> &Socket {
        self.socket.socket_ref()
    }

    /// Waits for a message. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> io::Result<NetlinkPayload<Message>> {
        loop {
            if let Some(message) = self.messages.pop_front() {
                return Ok(message);
            }
            // The kernel always has the next part of a listing ready.
            tokio::task::yield_now().await;
            self.buffer.clear();
            self.socket.recv(&mut self.buffer).await?;
            self.messages.extend(decode(&self.buffer).map(|message| message.payload));
        }
    }
}

/// The routes of a listing.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Filter {
    All,
    Table(u32),
    Protocol(u8),
}

/// Returns the table of a route. The header has room only for small numbers.
pub(crate) fn table_of(route: &RouteMessage) -> u32 {
    let table = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Table(table) => Some(*table),
        _ => None,
    });
    table.unwrap_or(route.header.table.into())
}

/// Passes routes to `each`. The kernel leaves out those that the filter refuses.
pub(crate) async fn routes(
    filter: Filter,
    mut each: impl FnMut(RouteMessage),
) -> Result<(), HostError> {
    let listing = async {
        let mut reader = Reader::open()?;
        reader.socket().set_netlink_get_strict_chk(true)?;
        for address_family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut request = RouteMessage::default();
            request.header.address_family = address_family;
            match filter {
                Filter::All => {}
                Filter::Table(table) => request.attributes.push(RouteAttribute::Table(table)),
                Filter::Protocol(protocol) => request.header.protocol = protocol.into(),
            }
            reader
                .socket()
                .send(&encode(Message::GetRoute(request), NLM_F_REQUEST | NLM_F_DUMP), 0)?;
            loop {
                match reader.next().await? {
                    // A kernel without IPv6 lists all other families instead.
                    NetlinkPayload::InnerMessage(Message::NewRoute(route))
                        if route.header.address_family == address_family =>
                    {
                        each(route)
                    }
                    NetlinkPayload::Error(error)
                        if error.to_io().kind() != io::ErrorKind::NotFound =>
                    {
                        return Err(error.to_io());
                    }
                    // A table without routes does not exist.
                    NetlinkPayload::Done(_) | NetlinkPayload::Error(_) => break,
                    _ => {}
                }
            }
        }
        io::Result::Ok(())
    };
    listing
        .await
        .map_err(|error| HostError::Other(format!("cannot list the routes: {error}").into()))
}
