//! The sockets of the clients and servers. None of them blocks.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{MsgFlags, recv};
use socket2::{Domain, InterfaceIndexOrAddress, Socket, Type};

/// The port of all servers, and the one under which a host publishes it.
pub(super) const PORT: u16 = 7000;
pub(super) const PUBLISHED: u16 = 8000;

/// The port of multicast groups.
pub(super) const GROUP_PORT: u16 = 7001;

/// The port at which a server keeps sending to its clients, as a partner in SIP or WireGuard does.
pub(super) const PARTNER_PORT: u16 = 7002;

/// The number of rounds for which a partner sends to a silent client.
const PERSISTENCE: u32 = 100;

const MARK: &[u8; 8] = b"READABLE";

/// The number of copies of a message that make it large: no path carries it in one packet.
const COPIES: usize = 64;

/// A request, or its echo.
#[derive(Debug, Clone, Copy)]
pub(super) struct Message {
    /// The number of the flow.
    pub(super) flow: u32,
    /// The tick at which the request was sent.
    pub(super) sent: u32,
    /// The client's address as the server has seen it.
    pub(super) seen: IpAddr,
}

impl Message {
    const LEN: usize = 32;

    pub(super) fn request(flow: u32, sent: u32) -> Self {
        Self { flow, sent, seen: Ipv6Addr::UNSPECIFIED.into() }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let seen = match self.seen {
            IpAddr::V4(four) => four.to_ipv6_mapped(),
            IpAddr::V6(six) => six,
        };
        [&MARK[..], &self.flow.to_be_bytes(), &self.sent.to_be_bytes(), &seen.octets()].concat()
    }

    /// Returns the message at the end of a packet.
    pub(super) fn decode(packet: &[u8]) -> Option<Self> {
        let (flow, rest) =
            packet.last_chunk::<{ Self::LEN }>()?.strip_prefix(MARK)?.split_first_chunk()?;
        let (sent, seen) = rest.split_first_chunk()?;
        let seen = IpAddr::from(*seen.first_chunk::<16>()?).to_canonical();
        Some(Self { flow: u32::from_be_bytes(*flow), sent: u32::from_be_bytes(*sent), seen })
    }
}

/// Opens a socket in the namespace of this thread, for the family of an address.
pub(super) fn socket(address: SocketAddr, kind: Type) -> Socket {
    let socket =
        Socket::new(Domain::for_address(address), kind.nonblocking(), None).expect("a socket");
    // A closed connection must not keep the namespace of its Pod alive.
    socket.set_linger(Some(Duration::ZERO)).expect("a socket option");
    socket.set_freebind_v4(true).expect("a socket option");
    socket
}

/// Reads the complete messages that wait at a socket.
fn read_whole(socket: &impl AsRawFd, buffer: &mut [u8]) -> std::io::Result<usize> {
    match recv(socket.as_raw_fd(), buffer, MsgFlags::MSG_PEEK)? {
        0 => Ok(0),
        1..Message::LEN => Err(ErrorKind::WouldBlock.into()),
        len => {
            let whole = &mut buffer[..len - len % Message::LEN];
            Ok(recv(socket.as_raw_fd(), whole, MsgFlags::empty())?)
        }
    }
}

/// An echo server for UDP and TCP at one address.
pub(super) struct Server {
    datagrams: UdpSocket,
    /// A member of a group has none, and answers nothing.
    listener: Option<TcpListener>,
    connections: Vec<(TcpStream, SocketAddr)>,
    partner: Option<UdpSocket>,
    /// The last address of each flow to the partner, and the rounds for which that still sends there.
    callers: BTreeMap<u32, (SocketAddr, u32)>,
}

impl Server {
    pub(super) fn bind(address: IpAddr) -> Self {
        if address.is_multicast() {
            return Self::join(address);
        }
        let address = SocketAddr::new(address, PORT);
        let [datagrams, partner, listener] =
            [Type::DGRAM, Type::DGRAM, Type::STREAM].map(|kind| socket(address, kind));
        partner
            .bind(&SocketAddr::new(address.ip(), PARTNER_PORT).into())
            .expect("the port is free");
        datagrams.bind(&address.into()).expect("the port is free");
        listener
            .bind(&address.into())
            .and_then(|()| listener.listen(128))
            .expect("the port is free");
        Self {
            datagrams: datagrams.into(),
            listener: Some(listener.into()),
            connections: Vec::new(),
            partner: Some(partner.into()),
            callers: BTreeMap::new(),
        }
    }

    fn join(group: IpAddr) -> Self {
        let interface = nix::net::if_::if_nametoindex("eth0").expect("the Pod has an interface");
        let member = socket((group, 0).into(), Type::DGRAM);
        let joined = match group {
            IpAddr::V4(group) => {
                member.bind(&SocketAddr::from((group, GROUP_PORT)).into()).and_then(|()| {
                    member.join_multicast_v4_n(&group, &InterfaceIndexOrAddress::Index(interface))
                })
            }
            IpAddr::V6(group) => member
                .bind(&SocketAddrV6::new(group, GROUP_PORT, 0, interface).into())
                .and_then(|()| member.join_multicast_v6(&group, interface)),
        };
        joined.expect("the group can be joined");
        Self {
            datagrams: member.into(),
            listener: None,
            connections: Vec::new(),
            partner: None,
            callers: BTreeMap::new(),
        }
    }

    /// Lets the partner send to its clients unasked. Call this once in each round.
    pub(super) fn speak(&mut self) {
        let Some(partner) = &self.partner else { return };
        self.callers.retain(|_, (client, rounds)| {
            let _ = partner.send_to(&[0; Message::LEN], *client);
            *rounds -= 1;
            *rounds > 0
        });
    }

    /// Answers the waiting requests, and adds them to `arrived`. The datagrams of `muted` flows get no echo.
    pub(super) fn serve(&mut self, arrived: &mut Vec<Message>, muted: &[u32]) {
        let mut buffer = [0; COPIES * Message::LEN];
        let mut echo = |request: &[u8], client: SocketAddr| {
            let message = Message::decode(request).map(|it| Message { seen: client.ip(), ..it });
            arrived.extend(message);
            message.map(Message::encode).unwrap_or_default().repeat(request.len() / Message::LEN)
        };
        while let Ok((len, client)) = self.datagrams.recv_from(&mut buffer) {
            let echo = echo(&buffer[..len], client);
            let is_muted =
                Message::decode(&echo).is_some_and(|message| muted.contains(&message.flow));
            if self.listener.is_some() && !is_muted {
                let _ = self.datagrams.send_to(&echo, client);
            }
        }
        while let Some(partner) = &self.partner
            && let Ok((len, client)) = partner.recv_from(&mut buffer)
        {
            let _ = partner.send_to(&echo(&buffer[..len], client), client);
            self.callers.extend(
                Message::decode(&buffer[..len])
                    .map(|request| (request.flow, (client, PERSISTENCE))),
            );
        }
        while let Some(Ok((stream, client))) = self.listener.as_ref().map(TcpListener::accept) {
            stream.set_nonblocking(true).expect("a socket option");
            self.connections.push((stream, client));
        }
        self.connections.retain_mut(|(stream, client)| match read_whole(stream, &mut buffer) {
            Ok(len) => len > 0 && stream.write_all(&echo(&buffer[..len], *client)).is_ok(),
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        });
    }
}

/// A UDP stream or a TCP connection.
pub(super) struct Client {
    socket: Socket,
    /// The server of a UDP stream. Like many programs, it does not connect its socket.
    server: Option<SocketAddr>,
    /// The number of bytes whose echo a connection waits for. It sends one request at a time.
    awaited: usize,
    /// Whether requests are large. The first one of each connection is.
    pub(super) is_large: bool,
    /// The echo of the newest request.
    pub(super) echo: Option<Message>,
    /// The most ticks between the requests of two successive echoes. Only losses raise it, and no delay does.
    pub(super) longest_gap: u32,
    /// The error that has ended a connection.
    pub(super) error: Option<ErrorKind>,
}

impl Client {
    /// Opens a client in the namespace of this thread.
    pub(super) fn open(kind: Type, from: Option<SocketAddr>, to: SocketAddr) -> Self {
        let socket = socket(to, kind);
        if let Some(from) = from {
            // A child process may still hold the last socket with a fixed port.
            socket.set_reuse_address(from.port() != 0).expect("a socket option");
            socket.bind(&from.into()).expect("a free port");
        }
        if kind == Type::STREAM {
            // The first read or write has the result.
            let _ = socket.connect(&to.into());
        }
        Self {
            socket,
            server: (kind == Type::DGRAM).then_some(to),
            awaited: 0,
            is_large: kind == Type::STREAM,
            echo: None,
            longest_gap: 0,
            error: None,
        }
    }

    pub(super) fn send(&mut self, request: Message) {
        self.receive();
        let bytes = request.encode().repeat(if self.is_large { COPIES } else { 1 });
        if let Some(server) = self.server {
            let _ = self.socket.send_to(&bytes, &server.into());
        } else if self.awaited == 0 && self.socket.send(&bytes).is_ok() {
            (self.awaited, self.is_large) = (bytes.len(), false);
        }
    }

    pub(super) fn receive(&mut self) {
        let mut buffer = [0; COPIES * Message::LEN];
        while self.error.is_none() {
            match read_whole(&self.socket, &mut buffer) {
                Ok(0) => self.error = Some(ErrorKind::UnexpectedEof),
                Ok(len) => {
                    self.awaited = self.awaited.saturating_sub(len);
                    let Some(echo) = Message::decode(&buffer[..len]) else { continue };
                    // A path that has stalled may deliver its packets long after newer ones.
                    let gap = self.echo.map_or(Some(0), |last| echo.sent.checked_sub(last.sent));
                    let Some(gap) = gap else { continue };
                    self.longest_gap = self.longest_gap.max(gap);
                    self.echo = (self.awaited == 0).then_some(echo);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => self.error = Some(error.kind()),
            }
        }
    }
}

#[test]
fn late_echo_is_no_pause() {
    let (socket, server) = Socket::pair(Domain::UNIX, Type::DGRAM.nonblocking(), None).unwrap();
    let unused = SocketAddr::from(([127, 0, 0, 1], PORT));
    let mut client = Client { socket, ..Client::open(Type::DGRAM, None, unused) };
    for sent in [100, 107, 2, 121] {
        server.send(&Message::request(1, sent).encode()).unwrap();
    }
    client.receive();
    assert_eq!(client.longest_gap, 14);
}
