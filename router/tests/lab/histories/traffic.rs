//! Keeps all flows and queries going, and notes the packets that break a limit.
//!
//! Each request carries the tick at which it was sent. It breaks a limit only if that has held from then until it is seen, so
//! no verdict depends on a delay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use socket2::{Socket, Type};
use weft_histories::world::{EDGE, HOSTS, Host, MACHINE, Network, group_of, lan_of, service_of};
use weft_histories::{
    Change, Damage, Exemption, Fault, Flow, Limits, Model, Name, PodId, Sender, Source, Step,
    Target,
};
use weft_lab::namespace::run;
use weft_netio::netns::Netns;

use super::flows::{Client, GROUP_PORT, Message, PARTNER_PORT, PORT, PUBLISHED, Server};
use super::queries::Query;
use crate::probe::open;

const TICK: Duration = Duration::from_millis(20);

/// The number of ticks between two datagrams of a stream.
pub(super) const PERIOD: u32 = 7;

/// The number of ticks for which a connection counts as too young for its gateway to be saved.
const YOUTH: u32 = 20 * PERIOD;

/// The first of the fixed ports from which Pods talk with partners.
const FIXED_PORTS: u16 = 20_000;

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
pub(super) struct Watched {
    pub(super) flow: Flow,
    pub(super) ends: (Option<IpAddr>, SocketAddr),
    /// The UDP stream that is as old as the flow, and the one that has begun after the last step.
    pub(super) old: Client,
    pub(super) new: Option<Client>,
    pub(super) connection: Option<Client>,
    /// A connection that begins after the last step, and so shows the best node. A stream that has never had a reply tells an exit nothing.
    pub(super) scout: Option<Client>,
    /// Such a connection to the second server on the Internet.
    pub(super) second_scout: Option<Client>,
    /// The source address of the connection while it must survive.
    pub(super) kept: Option<Source>,
    /// The tick at which the connection first worked.
    pub(super) kept_since: u32,
    /// A UDP stream from a fixed port to a partner that keeps sending.
    pub(super) call: Option<Client>,
    /// Whether a gateway may take that stream for replies to the partner, which it never masquerades.
    pub(super) may_answer_partner: bool,
    /// Whether the old stream must not pause during this step.
    pub(super) is_steady: bool,
    /// The tick of the newest request that has arrived.
    pub(super) arrived: u32,
    /// The ticks since which each host denies the flow, and since which it is secret on each uplink.
    denied: BTreeMap<Host, u32>,
    pub(super) secret: BTreeMap<Host, u32>,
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

/// Returns whether a flow has a stream to a partner. A denied one has none, because a Pod may still reply to it.
fn has_partner(flow: Flow, model: &Model) -> bool {
    model.mesh.partners
        && matches!((flow.from, flow.to), (Sender::Pod(_), Target::Internet | Target::Device(_)))
        && model.denials(flow) == [None; 2]
}

#[derive(Default)]
pub(super) struct Traffic {
    pub(super) underlay: weft_lab::Underlay,
    pub(super) machines: BTreeMap<Machine, (Netns, Vec<Server>)>,
    /// The addresses of all machines, including those that are gone. IPv4 comes first.
    pub(super) addresses: BTreeMap<Machine, Vec<IpAddr>>,
    pub(super) flows: BTreeMap<u32, Watched>,
    last_flow: u32,
    /// All flows that were ever watched.
    pub(super) made: BTreeSet<Flow>,
    /// The denied flows that an exemption lets pass in this step. An echo after the repair would open an allowed flow in
    /// the other direction.
    muted: Vec<u32>,
    pub(super) queries: BTreeMap<(Host, Name), Query>,
    pub(super) tick: u32,
    /// The tick at which the last step was in force everywhere.
    pub(super) settled: u32,
    /// The tick until which only partners send in their streams.
    partners_until: u32,
    /// The Pods whose Services each host translates.
    pub(super) services: BTreeSet<(Host, PodId)>,
    /// The tick of the last control message that was seen on each uplink.
    pub(super) sniffed: BTreeMap<Host, u32>,
    /// The number of times that each host has found its exit unanswered.
    pub(super) trials: BTreeMap<Host, usize>,
    /// The broken promises, in the order in which they were seen.
    pub(super) faults: Vec<(Fault, String)>,
}

impl Traffic {
    /// Starts the thread, in the namespace of the switch. It ends when the result is dropped.
    pub(super) fn start(switch: &str) -> Arc<Mutex<Self>> {
        let traffic = Arc::<Mutex<Self>>::default();
        let (shared, switch) = (Arc::downgrade(&traffic), open(switch));
        let run = move || {
            let wire = super::uplinks::sniffer();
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
        for server in self.machines.values_mut().flat_map(|(_, servers)| servers) {
            server.serve(&mut arrived, &self.muted);
            if self.tick.is_multiple_of(PERIOD) {
                server.speak();
            }
        }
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
            let call = watched.call.as_mut().filter(|_| self.tick > self.partners_until);
            for client in new.chain(call).chain([&mut watched.old]).chain(&mut watched.connection) {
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

    /// Changes a host while nothing is sent. In the streams with partners, these then send first.
    pub(super) fn let_partners_speak_after(&mut self, change: impl FnOnce()) {
        change();
        self.partners_until = self.tick + 2 * PERIOD;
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
            Target::Pod(id) | Target::Group(id) | Target::Service(id) | Target::NodePort(id) => {
                machine == Machine::Pod(id)
            }
            Target::Host(host) | Target::ClosedGateway(host) => machine == Machine::Host(host),
            _ => false,
        };
        self.flows.retain(|_, it| machine != it.flow.from.into() && !is_server(it.flow.to));
        self.queries.retain(|(host, _), _| machine != Machine::Host(*host));
        self.services
            .retain(|&(host, id)| ![Machine::Host(host), Machine::Pod(id)].contains(&machine));
        self.machines.remove(&machine);
    }

    /// Lifts the limits and promises that a step may break.
    pub(super) fn begin(&mut self, change: &Change) {
        let flows = change.after.flows();
        self.flows.retain(|_, it| flows.contains(&it.flow));
        if let Step::Damage(host, Damage::Firewall | Damage::SavedRules) = change.step {
            // This deletes the host's Services too.
            self.services.retain(|(proxy, _)| *proxy != host);
            self.flows.retain(|_, Watched { flow, .. }| {
                !Exemption::Untranslated
                    .skips_if(flow.to.is_service() && change.after.entry(*flow) == host)
            });
        }
        self.muted.clear();
        for (number, watched) in &mut self.flows {
            self.muted.extend(change.excuses_denial(watched.flow).then_some(*number));
            let (flow, is_young) = (watched.flow, self.tick < watched.kept_since + YOUTH);
            watched.limit(change.limits(flow), self.tick);
            watched.is_steady = watched.kept.is_some() && change.is_steady(flow);
            watched.old.longest_gap = 0;
            watched.kept.take_if(|source| !change.keeps(flow, *source, is_young));
            watched.call.take_if(|_| !has_partner(flow, &change.after));
            watched.may_answer_partner &= change.after.admits_device(flow);
            watched.may_answer_partner |= change.lets_device_reopen(flow);
            (watched.new, watched.scout, watched.second_scout) = (None, None, None);
        }
        for ((host, name), query) in &mut self.queries {
            query.is_alive = change.keeps_name(*host, *name);
        }
    }

    /// Begins the flows whose machines have appeared.
    pub(super) fn open_flows(&mut self, change: &Change) {
        for flow in change.after.flows() {
            let lacks_server = match flow.to {
                Target::Host(host) | Target::ClosedGateway(host) => !self.has(Machine::Host(host)),
                Target::Service(id) | Target::NodePort(id) => {
                    !self.services.contains(&(change.after.entry(flow), id))
                }
                _ => false,
            };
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
                second_scout: None,
                kept: None,
                kept_since: 0,
                call: None,
                may_answer_partner: false,
                is_steady: false,
                arrived: 0,
                denied: BTreeMap::new(),
                secret: BTreeMap::new(),
            };
            watched.limit(change.limits(flow), self.tick);
            self.last_flow += 1;
            self.made.insert(flow);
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
            if has_partner(watched.flow, after) && watched.call.is_none() {
                watched.may_answer_partner |=
                    after.admits_device(watched.flow) && self.has_partner_called(watched.flow);
                watched.call = Some(self.call(watched.flow));
            }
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

    /// Returns the source and the destination of a flow, as an operator names them.
    pub(super) fn ends_in_mesh(&self, flow: Flow, model: &Model) -> (IpAddr, SocketAddr) {
        let source = if model.has_alias(flow) { Source::Alias } else { Source::Own };
        let mut server = self.server(flow);
        if let Target::Port(host) = flow.to
            && model.mesh.is_in_cloud(host)
        {
            let inside = weft_lab::Nat::inner_address(host, flow.is_ipv6);
            server.set_ip(inside.parse().expect("an address"));
        }
        (self.source(flow, source), server)
    }

    /// Replaces the streams and connections that a host may now track as if the server had opened them. A later policy
    /// would take their requests for replies. Returns whether there were any.
    pub(super) fn renew_untracked(&mut self, change: &Change) -> bool {
        let mut has_renewed = false;
        for (number, mut watched) in std::mem::take(&mut self.flows) {
            let mut hosts = change.after.hosts_of(watched.flow).into_iter();
            let may_be_reversed =
                watched.denied.is_empty() && hosts.any(|host| change.loses_tracking(host));
            if Exemption::LostTracking.skips_if(may_be_reversed) {
                watched.old = self.client(watched.flow, Type::DGRAM, watched.ends);
                (watched.connection, watched.kept, has_renewed) = (None, None, true);
            }
            self.flows.insert(number, watched);
        }
        has_renewed
    }

    /// Returns the address from which a Pod talks with a partner. The successor of a Pod uses the same port.
    fn caller(&self, flow: Flow) -> SocketAddr {
        let Sender::Pod(id) = flow.from else { unreachable!("only Pods have partners") };
        let partner = if let Target::Device(lan) = flow.to { lan + 1 } else { 0 };
        (self.source(flow, Source::Own), FIXED_PORTS + u16::from_be_bytes([partner, id])).into()
    }

    /// Returns whether the gateway of LAN 1 tracks a stream that the partner has opened to that address. Holds do not count.
    fn has_partner_called(&self, flow: Flow) -> bool {
        let (ip, port) = (self.caller(flow).ip(), self.caller(flow).port());
        let options = format!("-L -p udp --sport {PARTNER_PORT} --dport {port} --reply-src {ip}");
        let list = || run(Command::new("conntrack").args(options.split(' ')), "");
        self.machines.get(&Machine::Host(EDGE)).is_some_and(|(gateway, _)| {
            let found = gateway.run(list).expect("the namespace exists");
            !found.expect("conntrack lists the flows").is_empty()
        })
    }

    /// Opens a stream to a partner.
    fn call(&self, flow: Flow) -> Client {
        let to = (self.server(flow).ip(), PARTNER_PORT);
        let open = || Client::open(Type::DGRAM, Some(self.caller(flow)), to.into());
        self.machines[&flow.from.into()].0.run(open).expect("the namespace exists")
    }

    pub(super) fn client(
        &self,
        flow: Flow,
        kind: Type,
        (from, to): (Option<IpAddr>, SocketAddr),
    ) -> Client {
        self.machines[&flow.from.into()]
            .0
            .run(|| Client::open(kind, from.map(|address| (address, 0).into()), to))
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
            Target::Service(id) => return (service_of(id, false, flow.is_ipv6), PORT).into(),
            Target::NodePort(id) => return (service_of(id, true, flow.is_ipv6), PORT).into(),
            Target::ClosedGateway(host) => {
                return (self.source(flow, Source::Lan(host)), PORT).into();
            }
            Target::Further(id) => Network::Further(id),
            Target::Device(lan) => Network::Lan(lan),
            Target::Alias => Network::Alias,
            Target::Internet => Network::Internet,
        };
        (network.address(MACHINE, flow.is_ipv6), PORT).into()
    }

    pub(super) fn source(&self, Flow { from, is_ipv6, .. }: Flow, source: Source) -> IpAddr {
        match source {
            Source::Own => self.addresses[&from.into()][usize::from(is_ipv6)],
            Source::Host(host) => self.addresses[&Machine::Host(host)][usize::from(is_ipv6)],
            Source::Alias => Network::Alias.address(MACHINE, is_ipv6),
            Source::Lan(host) => Network::Lan(lan_of(host).expect("a LAN")).address(host, is_ipv6),
            Source::Uplink(host) => {
                self.underlay.address(host, is_ipv6).parse().expect("an address")
            }
        }
    }
}
