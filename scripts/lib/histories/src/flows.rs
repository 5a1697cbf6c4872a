//! The flows that players watch, and the hosts on their way.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::generate::PODS;
use crate::world::{EDGE, HOSTS, Host, SPARE, lan_of};
use crate::{Fate, Mode, Model, Name, Pod, PodId};

/// The end that opens a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Sender {
    /// A Pod.
    Pod(PodId),
    /// A program on a host with an address in the mesh.
    Host(Host),
    /// The device in LAN 1.
    Device,
    /// A client on the Internet.
    Internet,
}

/// The address to which a flow goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// That of a Pod.
    Pod(PodId),
    /// That of a Service, which the sender's host translates to a Pod.
    Service(PodId),
    /// The same, but that host also masquerades the sender, as for a NodePort.
    NodePort(PodId),
    /// The address in LAN 0 of a gateway that is not exposed.
    ClosedGateway(Host),
    /// The link-local multicast group that a Pod has joined. Its flows have no replies.
    Group(PodId),
    /// A further address of a Pod.
    Further(PodId),
    /// That of a host in the mesh.
    Host(Host),
    /// The port of a host that Pods may publish.
    Port(Host),
    /// That of the device in a LAN.
    Device(u8),
    /// The alias of the device in LAN 1.
    Alias,
    /// That of the server on the Internet.
    Internet,
}

impl Target {
    /// Returns whether other software translates the address.
    pub fn is_service(self) -> bool {
        matches!(self, Self::Service(_) | Self::NodePort(_))
    }
}

/// Traffic with replies, of any protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// The client.
    pub from: Sender,
    /// The server.
    pub to: Target,
    /// The address family.
    pub is_ipv6: bool,
}

impl Model {
    /// Returns the flows to watch: a sample of all that are possible, which stays the same from step to step.
    pub fn flows(&self) -> Vec<Flow> {
        let pods = || self.pods().map(|(id, _)| id);
        let is_router = |id: &PodId| {
            self.lingers(*id) || self.orders.pods.get(id).is_some_and(|it| it.is_router)
        };
        let outside = [Target::Device(0), Target::Device(1), Target::Alias, Target::Internet];
        let targets = pods()
            .flat_map(|id| {
                [Target::Pod(id), Target::Group(id), Target::Service(id), Target::NodePort(id)]
            })
            .chain((0..PODS).filter(is_router).map(Target::Further));
        let hosts = || HOSTS.into_iter().filter(|host| self.has_address(*host));
        let targets = targets.chain(outside).chain(HOSTS.map(Target::Port));
        let targets = targets
            .chain(hosts().filter(|host| self.is_closed_gateway(*host)).map(Target::ClosedGateway));
        let targets: Vec<_> = targets.chain(hosts().map(Target::Host)).collect();
        let senders = pods()
            .map(Sender::Pod)
            .chain(hosts().map(Sender::Host))
            .chain([Sender::Device, Sender::Internet]);
        let pairs = senders.flat_map(|from| targets.iter().map(move |to| (from, *to)));
        let sampled = pairs.filter_map(|(from, to)| {
            let percent = match (from, to) {
                (
                    Sender::Pod(one),
                    Target::Pod(other) | Target::Group(other) | Target::Further(other),
                ) if one == other => 0,
                (Sender::Pod(id), _) if self.uses_service(id, to) => 25,
                (Sender::Device, Target::ClosedGateway(_)) => 100,
                (_, Target::Service(_) | Target::NodePort(_) | Target::ClosedGateway(_)) => 0,
                (Sender::Internet, Target::Port(host)) if host != EDGE || !self.mesh.nat => 100,
                (Sender::Internet, _) | (_, Target::Port(_)) => 0,
                (Sender::Pod(_), Target::Internet) | (Sender::Device, Target::Device(0)) => 100,
                (Sender::Pod(_), Target::Host(_)) if !self.mesh.tiers => 0,
                (Sender::Pod(id), Target::Host(host)) if self.orders.pods[&id].host == host => 80,
                (Sender::Pod(_), Target::Group(_) | Target::Host(_)) => 20,
                (Sender::Pod(_), Target::Device(_)) => 70,
                (Sender::Pod(_), _) | (Sender::Device, Target::Pod(_)) => 40,
                (Sender::Host(host), Target::Device(lan)) if lan_of(host) != Some(lan) => 70,
                (Sender::Host(_), Target::Pod(_)) => 20,
                _ => 0,
            };
            let hash =
                BuildHasherDefault::<DefaultHasher>::new().hash_one((self.mesh.salt, from, to));
            let is_ipv6 = self.mesh.dual_stack && hash >> 63 == 1;
            (hash % 100 < percent).then_some(Flow { from, to, is_ipv6 })
        });
        sampled.collect()
    }

    fn is_closed_gateway(&self, host: Host) -> bool {
        lan_of(host) == Some(0)
            && self.orders.routes.contains_key(&host)
            && !self.orders.exposed.contains(&host)
    }

    /// Returns whether a target is a Service that a Pod can use. A flush deletes the rules of Services too.
    fn uses_service(&self, id: PodId, to: Target) -> bool {
        let pod = self.orders.pods[&id];
        let fits = match to {
            Target::Service(server) => server != id,
            Target::NodePort(server) => self.orders.pods[&server].host != pod.host,
            _ => false,
        };
        fits && self.mesh.services && pod.has_gateway && !self.lacks_rules(pod.host)
    }

    /// Returns the hosts at the ends of a flow, and its gateways or exit nodes.
    pub fn hosts_of(&self, flow: Flow) -> BTreeSet<Host> {
        let entry = self.entry(flow);
        let gateways = self.gateways(entry, flow.to).into_iter().map(|(gateway, _)| gateway);
        let exits = self.exit_nodes(flow).filter(|_| flow.to == Target::Internet);
        gateways
            .chain(exits.unwrap_or_default())
            .chain(self.last_host(flow))
            .chain([entry])
            .collect()
    }

    /// Returns whether a host is one of these, or may be a relay between them.
    pub fn may_pass(&self, flow: Flow, host: Host) -> bool {
        let hosts = self.hosts_of(flow);
        let may_be_relayed = self.mesh.nat && hosts.contains(&EDGE)
            || self.mesh.lossy && hosts.is_superset(&[1, SPARE].into());
        hosts.contains(&host) || hosts.len() > 1 && may_be_relayed
    }

    /// Returns whether a flow needs a connection of one of the hosts that are at their limit.
    pub fn needs_connection(&self, flow: Flow, full: &[Host]) -> bool {
        !full.is_empty()
            && self.hosts_of(flow).len() > 1
            && self.fate(flow) != Fate::Lost
            && full.iter().any(|host| self.may_pass(flow, *host))
    }

    /// Returns the same for a host's answer about a name.
    pub fn name_needs_connection(&self, host: Host, name: Name, full: &[Host]) -> bool {
        let flow = |id| Flow { from: Sender::Host(host), to: Target::Pod(id), is_ipv6: false };
        let mut flows = self.resolve(host, name).reached.into_iter().map(flow);
        flows.any(|flow| {
            self.hosts_of(flow).len() > 1 && full.iter().any(|full| self.may_pass(flow, *full))
        })
    }

    /// Returns the host at which a flow enters the mesh.
    pub fn entry(&self, flow: Flow) -> Host {
        match (flow.from, flow.to) {
            (Sender::Pod(id), _) => self.orders.pods[&id].host,
            (Sender::Host(host), _) | (_, Target::Port(host)) => host,
            _ => EDGE,
        }
    }

    /// Returns the Pod at which a flow ends.
    pub fn receiver(&self, flow: Flow) -> Option<(PodId, Pod)> {
        self.pods().find(|(id, pod)| match flow.to {
            Target::Pod(to) | Target::Group(to) | Target::Service(to) | Target::NodePort(to) => {
                to == *id
            }
            Target::Further(to) => to == *id && pod.is_router,
            Target::Port(host) => host == pod.host && pod.publishes,
            _ => false,
        })
    }

    /// Returns the host at which a flow ends, if that is in the mesh.
    pub fn last_host(&self, flow: Flow) -> Option<Host> {
        match flow.to {
            Target::Host(host) => Some(host),
            _ => self.receiver(flow).map(|(_, pod)| pod.host),
        }
    }

    /// Returns whether the mesh knows the sender of a flow by an alias.
    pub fn has_alias(&self, flow: Flow) -> bool {
        flow.from == Sender::Device && self.orders.routes.get(&EDGE) == Some(&Mode::Alias)
    }

    pub(crate) fn sending_pod(&self, flow: Flow) -> Option<Pod> {
        if let Sender::Pod(id) = flow.from { self.pod(id) } else { None }
    }
}
