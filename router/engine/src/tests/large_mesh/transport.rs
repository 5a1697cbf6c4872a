//! Stand-ins for QUIC and the data plane. They send on the paths that the engines select, so a connection through a NAT
//! or through relays works only if the real one would. Only [`super::underlay::Line`]s limit the bandwidth.

use weft_forwarding::{Arrival, Local, Path, Stream, StreamId};
use weft_gossip::{DialError, Retry};

use super::simulator::{Arriving, Report};
use super::underlay::{LAN, address_on, host_at, is_in_lan};
use super::*;
use crate::link::{is_virtual, virtual_address};

/// The time after which a handshake or a silent connection ends, and the interval between checks for that.
const TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(2500);

/// The length of a full packet, in bytes.
const PACKET: usize = 1400;

/// The length of a probe without headers, that of QUIC's headers or of an acknowledgement, and that of a dial's first datagrams.
const PROBE: usize = 41;
const QUIC: usize = 40;
const HELLO: usize = 2400;

/// The length of the headers of IPv4 and UDP.
const HEADERS: usize = 28;

/// One end of a control connection.
pub(super) struct Connection {
    far: usize,
    name: PeerName,
    /// The address of the other end when the connection began.
    remote: SocketAddr,
    /// The direct path that was selected when the connections were last checked.
    direct: Option<Path>,
    /// The time at which the last frame arrives at the other end.
    last: Time,
    /// The last time at which packets got through in both directions.
    heard: Time,
    /// The frames that wait for a working path.
    unsent: Vec<Frame>,
    /// Whether the engine knows that they wait.
    is_stalled: bool,
}

/// The URL of a listener, and the result of its dial.
type DialledStream = (String, Result<(PeerName, Stream), String>);

/// An event on a control connection.
pub(super) enum Frame {
    Admitted(Box<LinkInfo>),
    DialFailed(Box<Endpoint>, Retry),
    StreamDialled(Box<DialledStream>),
    StreamClosed(StreamId),
    Gossip(Vec<u8>),
    Neighbour(bool),
    Punch,
    Closed(Option<CloseCode>),
}

/// A handshake in progress.
#[derive(Clone)]
pub(super) struct Dial {
    link: LinkId,
    endpoint: Endpoint,
    from: usize,
    boot_id: u64,
    to: usize,
    remote: SocketAddr,
    since: Time,
    /// Whether the dialled end has tried to reply before.
    has_arrived: bool,
    /// The knocks that are left, until one is answered.
    knock: Option<Knock>,
}

/// A probe on its way.
pub(super) struct Probe {
    from: usize,
    /// The connection whose keys seal it.
    link: LinkId,
    via: Arrival,
    /// The hosts on its way, from the receiver to the sender, and its length there.
    way: Vec<usize>,
    len: usize,
    hops: u32,
    token: u32,
    kind: ProbeKind,
}

impl LargeMesh {
    /// Sends a packet on a path. Returns the number of its hops if it can get through.
    pub(super) fn travel(&mut self, from: usize, to: usize, path: &Path) -> Option<u32> {
        match path {
            Path::Stream(stream) => self.is_flowing(stream.id).then_some(1),
            Path::Direct(pair) => {
                let passes = self.underlay.passes(from, *pair, self.now);
                (passes && host_at(pair.remote) == to && self.hosts[to].is_alive).then_some(1)
            }
            Path::Tunnel => {
                let pair = self.hosts[from].engine.mesh.paths().get(self.name(to))?.pair()?;
                self.travel(from, to, &Path::Direct(pair))
            }
            Path::Relay(route) => {
                let relays = [&route.first].into_iter().chain(&route.then).map(|it| self.names[it]);
                let nodes: Vec<usize> = [from].into_iter().chain(relays).chain([to]).collect();
                let hop = |pair: &[usize]| {
                    self.hosts[pair[1]].engine.mesh.link_to(self.name(pair[0]))?;
                    let path = self
                        .selected(pair[0], pair[1])
                        .filter(|it| !matches!(it, Path::Relay(_)))?;
                    self.travel(pair[0], pair[1], &path)
                };
                nodes.windows(2).map(hop).sum()
            }
            Path::Kernel(_) => None,
        }
    }

    /// Returns the hosts on a path, in order.
    fn way(&self, from: usize, to: usize, path: &Path) -> Vec<usize> {
        let route = match path {
            Path::Relay(route) => route,
            // Nothing is counted there.
            Path::Direct(pair) if is_in_lan(pair.remote.ip()) => return vec![from],
            _ => return vec![from, to],
        };
        let relays = [&route.first].into_iter().chain(&route.then).map(|it| self.names[it]);
        [from].into_iter().chain(relays).chain([to]).collect()
    }

    /// Returns the path that a host has selected for packets to another.
    pub(super) fn selected(&self, from: usize, to: usize) -> Option<Path> {
        Some(self.hosts[from].engine.mesh.paths().selected(self.name(to))?.0.clone())
    }

    /// Sends a packet of QUIC as `links::socket` does. `path` is the selected one, if the connection is a link.
    fn travel_control(
        &mut self,
        from: usize,
        to: usize,
        remote: SocketAddr,
        path: Option<Path>,
    ) -> Option<u32> {
        match path {
            Some(path @ (Path::Direct(_) | Path::Tunnel | Path::Stream(_))) => {
                self.travel(from, to, &path)
            }
            None if stream_at(&remote).is_some_and(|id| self.is_flowing(id)) => Some(1),
            None if !is_virtual(&remote) => self.travel(from, to, &Path::Direct(remote.into())),
            _ => {
                let routes = self.hosts[from].engine.mesh.paths().relays();
                let routes: Vec<_> = routes.filter(|(peer, _)| *peer == self.name(to)).collect();
                routes.into_iter().find_map(|(_, route)| self.travel(from, to, &Path::Relay(route)))
            }
        }
    }

    /// Sends a packet on a connection.
    fn travel_link(&mut self, from: usize, link: LinkId) -> Option<u32> {
        let &Connection { far, remote, .. } = self.hosts[from].connections.get(&link)?;
        self.travel_control(from, far, remote, self.selected(from, far))
    }

    /// Carries out an output that needs the network.
    pub(super) fn carry_out(&mut self, at: usize, output: Output) {
        match output {
            Output::Send { link, bytes } => {
                self.hosts[at].sent += bytes.len();
                self.send(at, link, Frame::Gossip(bytes));
            }
            Output::Neighbour { link, wanted } => self.send(at, link, Frame::Neighbour(wanted)),
            Output::Punch { link } => self.send(at, link, Frame::Punch),
            Output::Close { link, code } => {
                // The engine has forgotten the path, but the daemon keeps a direct one for this frame.
                if let Some(connection) = self.hosts[at].connections.get_mut(&link)
                    && is_virtual(&connection.remote)
                    && let Some(Path::Direct(pair)) = connection.direct
                {
                    connection.remote = pair.remote;
                }
                self.send(at, link, Frame::Closed(Some(code)));
                self.hosts[at].connections.remove(&link);
            }
            Output::Dial { endpoint, knock, .. } => self.dial(at, endpoint, knock),
            Output::DialStream { url, .. } => self.dial_stream(at, url),
            Output::CheckNetworks(checks) => {
                checks.into_iter().for_each(|it| self.hosts[at].outside.check(it, self.now))
            }
            Output::QueryGroups => {
                let SimulatedNode { engine, outside, .. } = &mut self.hosts[at];
                outside.report_groups(engine, self.now);
            }
            Output::Probe { peer, path, token, kind } => {
                let to = self.names[&peer];
                let Some(link) = self.hosts[at].engine.mesh.link_to(peer).map(|it| it.id) else {
                    return;
                };
                self.hosts[at].probes += 1;
                let hops = self.travel(at, to, &path);
                let (mut way, len) = (self.way(at, to, &path), PROBE + path.header_len());
                let long = if let ProbeKind::Mtu(long) = kind { long } else { len };
                let Some(waited) = self.underlay.carry(&way, long, self.now) else { return };
                let Some(hops) = hops.filter(|hops| !self.underlay.loses(*hops)) else { return };
                if self.underlay.loses_on(&way) {
                    return;
                }
                let Some(late) = self.delay_of_probe(at, to, &path, kind) else { return };
                way.reverse();
                let via = match path {
                    Path::Direct(pair) => Arrival::Direct(self.underlay.reversed(at, pair)),
                    Path::Relay(_) => Arrival::Relay,
                    Path::Tunnel => Arrival::Tunnel,
                    Path::Stream(stream) => Arrival::Stream(stream),
                    Path::Kernel(path) => Arrival::Kernel(path),
                };
                let probe = Probe { from: at, link, via, way, len, hops, token, kind };
                self.push(to, waited + late + self.underlay.latency * hops, Arriving::Probe(probe));
            }
            _ => {}
        }
    }

    /// Replies to a probe after a delay, on the path by which it came.
    pub(super) fn answer_probe(&mut self, at: usize, probe: &Probe, delay: Duration) {
        let &Probe { from, link, via, ref way, len, hops, token, kind } = probe;
        if self.hosts[at].engine.mesh.link_to(self.name(from)).is_none_or(|it| it.id != link) {
            return;
        }
        self.hosts[at].probes += 1;
        self.handle(at, Arriving::Report(Report::Probe(self.name(from), via, kind)));
        let passes = match via {
            Arrival::Direct(source) => self.underlay.passes(at, source, self.now),
            Arrival::Tunnel => {
                let avoided = self.hosts[at].engine.mesh.avoided(self.name(from));
                !avoided.covers(&Path::Tunnel, |_| None) && self.travel_link(at, link).is_some()
            }
            _ => true,
        };
        if let Some(waited) = self.underlay.carry(way, len, self.now)
            && passes
            && !self.underlay.loses(hops)
            && !self.underlay.loses_on(way)
        {
            let reply = Arriving::Report(Report::Reply(self.name(at), token));
            self.push(from, delay + waited + self.underlay.latency * hops, reply);
        }
    }

    /// Sends a frame, after those that wait for a working path.
    fn send(&mut self, at: usize, link: LinkId, frame: Frame) {
        if let Some(connection) = self.hosts[at].connections.get_mut(&link) {
            connection.unsent.push(frame);
            self.flush(at, link);
        }
    }

    fn flush(&mut self, at: usize, link: LinkId) {
        let Some(hops) = self.travel_link(at, link) else { return };
        let (one_way, far) = (self.underlay.latency * hops, self.connection(at, link).far);
        let path = self.selected(at, far).unwrap_or(Path::Direct(address(far).into()));
        let way = self.way(at, far, &path);
        self.connection(at, link).is_stalled = false;
        for frame in std::mem::take(&mut self.connection(at, link).unsent) {
            let len = if let Frame::Gossip(bytes) = &frame { bytes.len() } else { 1 };
            let mut packets = len.div_ceil(PACKET);
            let len = len + (packets + 1) * (QUIC + path.header_len());
            let tries = (1..=8).find_map(|tries| {
                let waited = self.underlay.carry(&way, len, self.now);
                Some(tries * waited.or_else(|| self.underlay.paced(at))?)
            });
            let mut time = self.now + one_way + tries.unwrap_or(TIMEOUT);
            // QUIC sends lost packets again after about one and a half round trips. Later frames wait for them.
            while packets > 0 {
                packets = (0..packets).filter(|_| self.underlay.loses(hops)).count();
                time += 3 * one_way * u32::from(packets > 0);
            }
            let connection = self.connection(at, link);
            connection.last = connection.last.max(time);
            let (far, time) = (connection.far, connection.last);
            self.push(far, time.since(self.now), Arriving::Frame(link, frame));
        }
    }

    fn connection(&mut self, at: usize, link: LinkId) -> &mut Connection {
        self.hosts[at].connections.get_mut(&link).unwrap()
    }

    /// Sends waiting frames, and ends the connections whose other end is gone or silent. Idle ones send nothing.
    pub(super) fn check_connections(&mut self, at: usize) {
        let now = self.now;
        let SimulatedNode { engine, connections, .. } = &mut self.hosts[at];
        for it in connections.values_mut() {
            let selected = engine.mesh.paths().selected(it.name).map(|(path, _)| path.clone());
            it.direct = selected.filter(|path| matches!(path, Path::Direct(_)));
        }
        let has_path = |it: &Connection| engine.mesh.paths().is_established(it.name);
        connections
            .values_mut()
            .filter(|it| has_path(it) && it.unsent.is_empty())
            .for_each(|it| it.heard = now);
        for (link, connection) in connections.iter_mut().filter(|(_, it)| !it.unsent.is_empty()) {
            if !std::mem::replace(&mut connection.is_stalled, true) {
                engine.mesh.handle_stalled(*link, now);
            }
        }
        let all = connections.iter();
        let due =
            all.filter(|(_, it)| now.since(it.heard) >= CHECK_INTERVAL || !it.unsent.is_empty());
        for (link, far, heard) in
            due.map(|(link, it)| (*link, it.far, it.heard)).collect::<Vec<_>>()
        {
            let arrives = self.travel_link(at, link).is_some();
            let is_reset = arrives && !self.hosts[far].connections.contains_key(&link);
            if arrives && self.travel_link(far, link).is_some() {
                self.connection(at, link).heard = now;
                self.flush(at, link);
            } else if is_reset || now.since(heard) >= TIMEOUT {
                self.push(
                    at,
                    2 * self.underlay.latency,
                    Arriving::Frame(link, Frame::Closed(None)),
                );
            }
        }
    }

    pub(super) fn handle_frame(&mut self, at: usize, link: LinkId, frame: Frame) {
        let (now, host) = (self.now, &mut self.hosts[at]);
        let engine = &mut host.engine;
        match frame {
            Frame::DialFailed(endpoint, retry) => {
                engine.mesh.handle_dial_failed(
                    &endpoint,
                    DialError { text: "no answer".to_owned(), retry },
                    now,
                );
            }
            Frame::StreamDialled(dialled) => {
                engine.mesh.handle_stream_dialled(&dialled.0, dialled.1, now)
            }
            Frame::StreamClosed(id) => engine.mesh.handle_stream_closed(id, "it was closed", now),
            _ if !host.connections.contains_key(&link) => {}
            Frame::Admitted(info) => {
                if let LinkDecision::Decline(code) = engine.mesh.handle_admitted(&info, now) {
                    self.carry_out(at, Output::Close { link, code });
                }
            }
            Frame::Gossip(bytes) => {
                host.received += bytes.len();
                engine.mesh.handle_message(link, &bytes, now);
            }
            Frame::Neighbour(wanted) => engine.mesh.handle_neighbour(link, wanted, now),
            Frame::Punch => engine.mesh.handle_punch(link, now),
            Frame::Closed(code) => {
                host.connections.remove(&link);
                if code == Some(CloseCode::Limit) {
                    engine.mesh.handle_full_peer(link, now);
                }
                engine.mesh.handle_closed(link, "the connection has ended", now);
            }
        }
    }

    fn dial(&mut self, from: usize, endpoint: Endpoint, knock: Option<Knock>) {
        let (to, remote) = match &endpoint {
            Endpoint::Target(text) => text.parse().map(|at| (host_at(at), at)).unwrap(),
            Endpoint::Address(address, peer) => (self.names[peer], *address),
        };
        self.dials += 1;
        let (link, boot_id, since) = (self.dials, self.hosts[from].boot_id, self.now);
        self.attempt(Box::new(Dial {
            link,
            endpoint,
            from,
            boot_id,
            to,
            remote,
            since,
            has_arrived: false,
            knock,
        }));
    }

    /// Sends the first packet of a handshake. QUIC repeats it after 1, 3 and 7 seconds.
    pub(super) fn attempt(&mut self, dial: Box<Dial>) {
        let Dial { link, from, to, remote, .. } = *dial;
        if self.answered.remove(&link) || self.hosts[from].boot_id != dial.boot_id {
            return;
        }
        let waited = self.now.since(dial.since);
        if to == from || dial.knock.map_or(waited >= TIMEOUT, |it| it.count == 0) {
            let retry = if to == from { Retry::Never } else { Retry::Silence };
            return self.handle(
                from,
                Arriving::Frame(link, Frame::DialFailed(dial.endpoint.into(), retry)),
            );
        }
        let hops = self.travel_control(from, to, remote, None);
        let way = if is_in_lan(remote.ip()) { &[from][..] } else { &[from, to] };
        if let Some(Knock { count, is_large }) = dial.knock {
            let lengths = Knock::LENGTHS.iter().take(1 + usize::from(is_large));
            self.underlay.carry(way, lengths.map(|len| len + HEADERS).sum(), self.now);
            let (delay, knock) = match hops.filter(|hops| !self.underlay.loses(2 * hops)) {
                Some(hops) => (2 * hops * self.underlay.latency, None),
                None => (Knock::INTERVAL, Some(Knock { count: count - 1, is_large })),
            };
            return self.push(
                from,
                delay,
                Arriving::Attempt(Dial { knock, since: self.now + delay, ..*dial }.into()),
            );
        }
        if let Some(queued) = self.underlay.carry(way, HELLO, self.now)
            && let Some(hops) = hops.filter(|hops| !self.underlay.loses(*hops))
        {
            self.push(to, queued + self.underlay.latency * hops, Arriving::Call(dial.clone()));
        }
        self.push(
            from,
            (waited + Duration::from_secs(1)).min(TIMEOUT - waited),
            Arriving::Attempt(dial),
        );
    }

    /// Completes a handshake if the reply gets through.
    pub(super) fn handle_call(&mut self, at: usize, dial: &Dial) {
        let (link, from, caller) = (dial.link, dial.from, self.name(dial.from));
        if self.hosts[at].connections.contains_key(&link) {
            return;
        }
        let mut source = self.underlay.seen(from, at, Local::Routed);
        if is_in_lan(dial.remote.ip()) {
            source = address_on(from, LAN);
        }
        if is_virtual(&dial.remote) {
            source = virtual_address(&caller);
            self.command(at, |engine, now| engine.mesh.handle_caller(caller, now));
        }
        let Some(hops) = self.travel_control(at, from, source, None) else {
            // The first reply through relays has no route yet. QUIC repeats it after a second.
            if is_virtual(&source) && !dial.has_arrived {
                let dial = Dial { has_arrived: true, ..dial.clone() };
                self.push(at, Duration::from_secs(1), Arriving::Call(dial.into()));
            }
            return;
        };
        self.answered.insert(link);
        self.connect(link, [(at, source), (from, dial.remote)], dial.endpoint.clone(), None, hops);
    }

    /// Creates a connection between the dialled host and the dialling one. Each comes with the address at which it sees the other.
    pub(super) fn connect(
        &mut self,
        link: LinkId,
        [(at, source), (from, remote)]: [(usize, SocketAddr); 2],
        endpoint: Endpoint,
        stream: Option<Stream>,
        hops: u32,
    ) {
        let ends = [(at, from, source, None, 2), (from, at, remote, Some(endpoint), 3)];
        let one_way = self.underlay.latency * hops;
        for (end, far, remote, dialled, trips) in ends {
            let last = self.now + 3 * one_way;
            let connection = Connection {
                far,
                name: self.name(far),
                remote,
                direct: None,
                last,
                heard: last,
                unsent: Vec::new(),
                is_stalled: false,
            };
            self.hosts[end].connections.insert(link, connection);
            let info = LinkInfo {
                stream: stream.map(|it| Stream { remote: address(far), ..it }),
                id: link,
                peer: self.name(far),
                address: remote,
                local: Local::Routed,
                dialled,
                boot_id: self.hosts[far].boot_id,
                dial_number: link,
                suite: weft_crypto::Suite::ChaCha20Poly1305,
                levels: self.hosts[far].engine.mesh.node.levels(),
                settings: SharedSettings {
                    knows_uplinks: true,
                    resolves_for_exits: true,
                    reads_compact: true,
                    ..SharedSettings::default()
                },
                credentials: self.hosts[far].credentials.clone(),
                carries_packets: true,
            };
            self.push(end, one_way * trips, Arriving::Frame(link, Frame::Admitted(info.into())));
        }
    }
}
