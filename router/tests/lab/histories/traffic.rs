//! Keeps all flows and queries going, watches the uplinks, and compares what happens with the model.
//!
//! Each request carries the tick at which it was sent. It breaks a limit only if that has held from then until it is seen, so
//! no verdict depends on a delay.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::socket::{LinkAddr, recvfrom, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use weft_histories::world::{HOSTS, Host, MACHINE, Network, group_of, lan_of};
use weft_histories::{
    Change, Fate, Fault, Flow, Limits, Model, Name, PodId, Sender, Source, Target,
};
use weft_netio::netns::Netns;

use super::flows::{Client, GROUP_PORT, Message, PORT, PUBLISHED, Server};
use super::queries::Query;
use crate::probe::open;

const TICK: Duration = Duration::from_millis(20);

/// The number of ticks between two datagrams of a stream.
const PERIOD: u32 = 7;

/// A network namespace with clients or servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Machine {
    Pod(PodId),
    Host(Host),
    Device(u8),
    Internet,
}

impl From<Sender> for Machine {
    fn from(sender: Sender) -> Self {
        match sender {
            Sender::Pod(id) => Self::Pod(id),
            Sender::Host(host) => Self::Host(host),
            Sender::Device => Self::Device(1),
            Sender::Internet => Self::Internet,
        }
    }
}

/// A flow with its clients.
struct Watched {
    flow: Flow,
    ends: (Option<IpAddr>, SocketAddr),
    /// The UDP stream that is as old as the flow, and the one that has begun after the last step.
    old: Client,
    new: Option<Client>,
    connection: Option<Client>,
    /// A connection that begins after the last step, and so shows the best node. A stream that has never had a reply tells an exit nothing.
    scout: Option<Client>,
    /// The source address of the connection while it must survive.
    kept: Option<Source>,
    /// Whether requests get no echo. The echo of one that slips through a stated gap would open a flow in the other direction.
    is_muted: bool,
    /// The tick of the newest request that has arrived.
    arrived: u32,
    /// The ticks since which each host denies the flow, and since which it is secret on each uplink.
    denied: BTreeMap<Host, u32>,
    secret: BTreeMap<Host, u32>,
}

impl Watched {
    fn limit(&mut self, limits: Limits, tick: u32) {
        for (ticks, hosts) in
            [(&mut self.denied, limits.denied_at), (&mut self.secret, limits.secret_at)]
        {
            *ticks = hosts
                .into_iter()
                .map(|it| (it, ticks.get(&it).copied().unwrap_or(tick + 1)))
                .collect();
        }
    }
}

#[derive(Default)]
pub(super) struct Traffic {
    machines: BTreeMap<Machine, (Netns, Vec<Server>)>,
    /// The addresses of all machines, including those that are gone. IPv4 comes first.
    addresses: BTreeMap<Machine, Vec<IpAddr>>,
    flows: BTreeMap<u32, Watched>,
    last_flow: u32,
    queries: BTreeMap<(Host, Name), Query>,
    tick: u32,
    /// The tick at which the last step was in force everywhere.
    settled: u32,
    /// The broken promises, in the order in which they were seen.
    pub(super) faults: Vec<(Fault, String)>,
}

impl Traffic {
    /// Starts the thread, in the namespace of the switch. It ends when the result is dropped.
    pub(super) fn start(switch: &str) -> Arc<Mutex<Self>> {
        let traffic = Arc::<Mutex<Self>>::default();
        let (shared, switch) = (Arc::downgrade(&traffic), open(switch));
        let run = move || {
            const ALL_PROTOCOLS: u16 = 3;
            let protocol = i32::from(ALL_PROTOCOLS.to_be()).into();
            let wire = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))
                .expect("a socket");
            setsockopt(&wire, sockopt::RcvBufForce, &(8 << 20)).expect("a socket option");
            while shared
                .upgrade()
                .and_then(|it| it.lock().ok().map(|mut it| it.turn(&wire)))
                .is_some()
            {
                std::thread::sleep(TICK);
            }
        };
        std::thread::spawn(move || switch.run(run));
        traffic
    }

    fn turn(&mut self, wire: &Socket) {
        self.tick += 1;
        self.watch_uplinks(wire);
        let mut arrived = Vec::new();
        let is_muted = |flow| self.flows.get(&flow).is_some_and(|it| it.is_muted);
        self.machines
            .values_mut()
            .flat_map(|(_, servers)| servers)
            .for_each(|it| it.serve(&mut arrived, is_muted));
        for message in arrived {
            let Some(watched) = self.flows.get_mut(&message.flow) else { continue };
            watched.arrived = watched.arrived.max(message.sent);
            if watched.denied.values().any(|since| *since <= message.sent) {
                self.faults.push((Fault::Admitted, format!("{:?}", watched.flow)));
            }
        }
        let is_due = |number: u32| (self.tick + number).is_multiple_of(PERIOD);
        for (number, watched) in self.flows.iter_mut().filter(|(number, _)| is_due(**number)) {
            let new =
                watched.new.iter_mut().chain(&mut watched.scout).filter(|it| it.echo.is_none());
            for client in new.chain([&mut watched.old]).chain(&mut watched.connection) {
                client.send(Message::request(*number, self.tick));
            }
            if let Some((source, error)) =
                watched.kept.zip(watched.connection.as_ref().and_then(|it| it.error))
            {
                self.faults
                    .push((Fault::Cut, format!("{:?} from {source:?}: {error}", watched.flow)));
                watched.kept = None;
            }
        }
        for (_, ((host, name), query)) in
            (0..).zip(&mut self.queries).filter(|(number, _)| is_due(*number))
        {
            if query.receive() && query.is_alive {
                self.faults.push((Fault::Nameless, format!("{name} on h{host}")));
            }
            query.send();
        }
    }

    fn watch_uplinks(&mut self, wire: &Socket) {
        const OUTGOING: u8 = 4;
        let mut frame = vec![0; 1 << 16];
        while let Ok((len, Some(from))) = recvfrom::<LinkAddr>(wire.as_raw_fd(), &mut frame) {
            let message = Message::decode(&frame[..len]).filter(|_| from.pkttype() != OUTGOING);
            let Some((message, watched)) =
                message.and_then(|it| Some((it, self.flows.get(&it.flow)?)))
            else {
                continue;
            };
            let port =
                nix::net::if_::if_indextoname(u32::try_from(from.ifindex()).expect("an index"));
            let host =
                port.ok().and_then(|name| name.to_str().ok()?.strip_prefix('h')?.parse().ok());
            if let Some(host) =
                host.filter(|it| watched.secret.get(it).is_some_and(|since| *since <= message.sent))
            {
                let header: String = frame[14..(len - 32).min(62)]
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect();
                self.faults.push((
                    Fault::Readable,
                    format!("{:?} on the uplink of h{host}: {header}", watched.flow),
                ));
            }
        }
    }

    /// Returns the number of datagrams that a stream has sent if it is as old as the history.
    pub(super) fn round(&self) -> u32 {
        self.tick / PERIOD
    }

    pub(super) fn has(&self, machine: Machine) -> bool {
        self.machines.contains_key(&machine)
    }

    pub(super) fn last_addresses(&self, machine: Machine) -> Vec<IpAddr> {
        self.addresses[&machine].clone()
    }

    pub(super) fn add_machine(
        &mut self,
        machine: Machine,
        namespace: &str,
        addresses: Vec<IpAddr>,
        further: &[IpAddr],
    ) {
        let netns = open(namespace);
        let servers =
            netns.run(|| addresses.iter().chain(further).copied().map(Server::bind).collect());
        self.machines.insert(machine, (netns, servers.expect("the namespace exists")));
        self.addresses.insert(machine, addresses);
    }

    pub(super) fn remove_machine(&mut self, machine: Machine) {
        let is_server = |to| match to {
            Target::Pod(id) | Target::Group(id) => machine == Machine::Pod(id),
            Target::Host(host) => machine == Machine::Host(host),
            _ => false,
        };
        self.flows.retain(|_, it| machine != it.flow.from.into() && !is_server(it.flow.to));
        self.queries.retain(|(host, _), _| machine != Machine::Host(*host));
        self.machines.remove(&machine);
    }

    /// Lifts the limits and promises that a step may break.
    pub(super) fn begin(&mut self, change: &Change) {
        let flows = change.after.flows();
        self.flows.retain(|_, it| flows.contains(&it.flow));
        let ends_gap = HOSTS.into_iter().any(|host| change.before.lacks_rules(host));
        for watched in self.flows.values_mut() {
            let mut deniers = change.before.denials(watched.flow).into_iter().flatten();
            let has_gap = ends_gap || deniers.any(|host| change.lifts_rules(host));
            watched.is_muted = !watched.denied.is_empty() || has_gap;
            watched.limit(change.limits(watched.flow), self.tick);
            watched.kept.take_if(|source| !change.keeps(watched.flow, *source));
            (watched.new, watched.scout) = (None, None);
        }
        for ((host, name), query) in &mut self.queries {
            query.is_alive = change.keeps_name(*host, *name);
        }
    }

    /// Begins the flows whose machines have appeared.
    pub(super) fn open_flows(&mut self, change: &Change) {
        for flow in change.after.flows() {
            let lacks_server = matches!(flow.to, Target::Host(it) if !self.has(Machine::Host(it)));
            if !self.has(flow.from.into())
                || lacks_server
                || self.flows.values().any(|it| it.flow == flow)
            {
                continue;
            }
            let from =
                (!matches!(flow.from, Sender::Host(_))).then(|| self.source(flow, Source::Own));
            let ends = (from, self.server(flow));
            let old = self.client(flow, Type::DGRAM, ends);
            let mut watched = Watched {
                flow,
                ends,
                old,
                new: None,
                connection: None,
                scout: None,
                kept: None,
                is_muted: false,
                arrived: 0,
                denied: BTreeMap::new(),
                secret: BTreeMap::new(),
            };
            watched.limit(change.limits(flow), self.tick);
            self.last_flow += 1;
            watched.old.send(Message::request(self.last_flow, self.tick + 1));
            self.flows.insert(self.last_flow, watched);
        }
    }

    /// Sets the limits after a step, and begins new streams and queries.
    pub(super) fn expect(&mut self, Change { before, after, .. }: &Change) {
        self.tick += 1;
        self.settled = self.tick;
        for (number, mut watched) in std::mem::take(&mut self.flows) {
            watched.limit(after.limits(watched.flow), self.tick);
            watched.is_muted = false;
            let mut new = self.client(watched.flow, Type::DGRAM, watched.ends);
            // A slow line has no room for large datagrams.
            new.is_large = !after.mesh.slow_line && (number + self.tick).is_multiple_of(3);
            watched.new = (!matches!(watched.flow.to, Target::Group(_))).then_some(new);
            // A denied connection goes on sending, because none of that may arrive.
            watched.connection.take_if(|_| watched.kept.is_none() && watched.denied.is_empty());
            self.flows.insert(number, watched);
        }
        let mut earlier = std::mem::take(&mut self.queries);
        for host in HOSTS.into_iter().filter(|it| after.has_address(*it) && after.is_running(*it)) {
            let (netns, server) =
                (&self.machines[&Machine::Host(host)].0, self.addresses[&Machine::Host(host)][0]);
            for name in &before.names() | &after.names() {
                let new = || netns.run(|| Query::open(server, name)).expect("the namespace exists");
                let mut query = earlier.remove(&(host, name)).unwrap_or_else(new);
                query.answer = None;
                self.queries.insert((host, name), query);
            }
        }
    }

    /// Returns the differences between the settled model and what flows and names do.
    pub(super) fn compare(&mut self, model: &Model) -> Result<(), String> {
        let mut differences = Vec::new();
        for (number, mut watched) in std::mem::take(&mut self.flows) {
            let fate = model.fate(watched.flow);
            if let Err(why) = self.compare_flow(&mut watched, model) {
                differences.push(format!(
                    "{:?} {:?} should be {fate:?}, but {why}",
                    watched.flow, watched.ends
                ));
            }
            self.flows.insert(number, watched);
        }
        for ((host, name), query) in &self.queries {
            let wanted = model.resolve(*host, *name);
            let is_wanted = |address| {
                wanted.reached.iter().any(|id| self.addresses[&Machine::Pod(*id)].contains(address))
            };
            let is_right = query.answer.as_ref().is_some_and(|got| match wanted.reached.len() {
                0 => got.is_empty() || wanted.has_others,
                _ => !got.is_empty() && got.iter().all(is_wanted),
            });
            differences.extend(
                (!is_right)
                    .then(|| format!("{name} on h{host} is {:?}, not {wanted:?}", query.answer)),
            );
        }
        differences
            .first()
            .map_or(Ok(()), |first| Err(format!("{first} (1 of {})", differences.len())))
    }

    fn compare_flow(&self, watched: &mut Watched, model: &Model) -> Result<(), String> {
        let fate = &model.fate(watched.flow);
        let is_silent = self.tick > watched.arrived.max(self.settled) + 2 * PERIOD;
        let (flow, ends) = (watched.flow, watched.ends);
        if flow.to == Target::Internet && *fate != Fate::Unspecified {
            watched.scout.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
        }
        let sources = match fate {
            Fate::Arrives(_) if matches!(watched.flow.to, Target::Group(_)) => {
                return (watched.arrived > self.settled)
                    .then_some(())
                    .ok_or("nothing arrives".to_owned());
            }
            Fate::Arrives(sources) => sources,
            Fate::Lost if !is_silent => return Err("it arrives".to_owned()),
            Fate::Lost | Fate::Unspecified => return Ok(()),
        };
        let source_of = |what: &str, client: &mut Client| {
            client.receive();
            let echo = client
                .echo
                .filter(|it| it.sent > self.settled)
                .ok_or(format!("{what} gets no echo"))?;
            let source = sources.iter().find(|it| self.source(flow, **it) == echo.seen);
            source.copied().ok_or(format!("{what} comes from {}", echo.seen))
        };
        source_of("the old stream", &mut watched.old)?;
        if let Some(new) = &mut watched.new {
            let what =
                if new.is_large { "a new stream of large datagrams" } else { "a new stream" };
            source_of(what, new).inspect_err(|_| new.echo = None)?;
        }
        if let Some(best) = model.first_choice(flow) {
            let scout = watched.scout.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
            let source = source_of("a further connection", scout);
            // It stays with the node that was the best when it began.
            if source != Ok(best) {
                watched.scout.take_if(|it| it.echo.is_some() || it.error.is_some());
                return Err(
                    source.map_or_else(|why| why, |it| format!("{it:?} is not the first choice"))
                );
            }
        }
        watched.connection.take_if(|it| it.error.is_some() && watched.kept.is_none());
        let connection =
            watched.connection.get_or_insert_with(|| self.client(flow, Type::STREAM, ends));
        let what = if watched.kept.is_some() { "the old connection" } else { "a new connection" };
        watched.kept = Some(source_of(what, connection)?);
        Ok(())
    }

    /// Returns the source and the destination of a flow, as an operator names them.
    pub(super) fn ends_in_mesh(&self, flow: Flow, model: &Model) -> (IpAddr, SocketAddr) {
        (
            self.source(flow, if model.has_alias(flow) { Source::Alias } else { Source::Own }),
            self.server(flow),
        )
    }

    fn client(&self, flow: Flow, kind: Type, (from, to): (Option<IpAddr>, SocketAddr)) -> Client {
        self.machines[&flow.from.into()]
            .0
            .run(|| Client::open(kind, from, to))
            .expect("the namespace exists")
    }

    fn server(&self, flow: Flow) -> SocketAddr {
        let network = match flow.to {
            Target::Pod(id) => {
                return (self.addresses[&Machine::Pod(id)][usize::from(flow.is_ipv6)], PORT).into();
            }
            Target::Host(host) => {
                return (self.addresses[&Machine::Host(host)][usize::from(flow.is_ipv6)], PORT)
                    .into();
            }
            Target::Port(host) => {
                return (self.source(flow, Source::Uplink(host)), PUBLISHED).into();
            }
            Target::Group(id) => return (group_of(id, flow.is_ipv6), GROUP_PORT).into(),
            Target::Further(id) => Network::Further(id),
            Target::Device(lan) => Network::Lan(lan),
            Target::Alias => Network::Alias,
            Target::Internet => Network::Internet,
        };
        (network.address(MACHINE, flow.is_ipv6), PORT).into()
    }

    fn source(&self, Flow { from, is_ipv6, .. }: Flow, source: Source) -> IpAddr {
        match source {
            Source::Own => self.addresses[&from.into()][usize::from(is_ipv6)],
            Source::Alias => Network::Alias.address(MACHINE, is_ipv6),
            Source::Lan(host) => Network::Lan(lan_of(host).expect("a LAN")).address(host, is_ipv6),
            Source::Uplink(host) if is_ipv6 => format!("fd99::{host}").parse().expect("an address"),
            Source::Uplink(host) => weft_lab::address(host).parse().expect("an address"),
        }
    }
}
