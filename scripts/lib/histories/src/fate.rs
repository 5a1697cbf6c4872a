//! The fate of each flow in a settled mesh, and the meaning of each name.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::generate::PODS;
use crate::orders::Orders;
use crate::world::{EDGE, HOSTS, Host, lan_of};
use crate::{Mode, Model, Namespace, Peer, Pod, PodId};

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

/// The source address that a server sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The sender's own. That of a host is its address in the mesh.
    Own,
    /// The alias of the device in LAN 1.
    Alias,
    /// The address of a host in its LAN.
    Lan(Host),
    /// The address at which the Internet sees a host.
    Uplink(Host),
}

/// The fate of a flow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// It works in both directions, with one of these sources.
    Arrives(Vec<Source>),
    /// Nothing arrives.
    Lost,
    /// The manual promises neither.
    Unspecified,
}

impl Fate {
    fn with(sources: impl IntoIterator<Item = Source>) -> Self {
        let sources: Vec<_> = sources.into_iter().collect();
        if sources.is_empty() { Self::Lost } else { Self::Arrives(sources) }
    }
}

/// The limits that not even one packet of a flow may break.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// The hosts that must drop it.
    pub denied_at: BTreeSet<Host>,
    /// The hosts whose uplinks must not carry it in clear text.
    pub secret_at: BTreeSet<Host>,
}

/// A name in the mesh's domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// The name of one Pod.
    Pod(Namespace, PodId),
    /// The name that Pods can be given.
    Web(Namespace),
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Pod(namespace, id) => write!(f, "p{id}.{}.pod.weft.internal", namespace.as_str()),
            Self::Web(namespace) => write!(f, "web.{}.weft.internal", namespace.as_str()),
        }
    }
}

/// The Pods that a name stands for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Answer {
    /// Those that the asked host reaches. If there are any, an answer has some of them, and no others.
    pub reached: BTreeSet<PodId>,
    /// Whether the name also has Pods that it does not reach. They may be in answers for a while.
    pub has_others: bool,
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
            .flat_map(|id| [Target::Pod(id), Target::Group(id)])
            .chain((0..PODS).filter(is_router).map(Target::Further));
        let hosts = || HOSTS.into_iter().filter(|host| self.has_address(*host));
        let targets = targets.chain(outside).chain(HOSTS.map(Target::Port));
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
            Target::Pod(to) | Target::Group(to) => to == *id,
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

    fn sending_pod(&self, flow: Flow) -> Option<Pod> {
        if let Sender::Pod(id) = flow.from { self.pod(id) } else { None }
    }

    /// Returns whether the policies that its host knows let a Pod talk with a peer.
    fn admits(&self, pod: Pod, is_egress: bool, peer: Sender) -> bool {
        let view = self.view(pod.host);
        let known = if let Sender::Pod(id) = peer { view.pods.get(&id) } else { None };
        let policies = view.policies.iter().filter(|((namespace, _), policy)| {
            *namespace == pod.namespace
                && policy.is_egress == is_egress
                && policy.app.is_none_or(|app| app == pod.app)
        });
        let verdicts = policies.map(|(_, policy)| match policy.allows {
            Peer::Nobody => false,
            Peer::App(app) => known.is_some_and(|it| it.app == app),
            Peer::Namespace => known.is_some_and(|it| it.namespace == pod.namespace),
            Peer::Pods => known.is_some(),
            Peer::Outside => matches!(peer, Sender::Device | Sender::Internet),
        });
        let tier = |is_baseline| self.tier_verdict(is_baseline, pod, is_egress, peer);
        let own = verdicts.reduce(|one, other| one || other);
        let own = own.map(|it| it || peer == Sender::Host(pod.host));
        tier(false).or(own).or_else(|| tier(true)).unwrap_or(true)
    }

    /// Returns the hosts that announce a target, as far as a host knows.
    fn gateways(&self, host: Host, to: Target) -> Vec<(Host, Mode)> {
        let routes = self.view(host).routes.iter().map(|(gateway, mode)| (*gateway, *mode));
        let leads_there = |(gateway, mode): &(Host, Mode)| match mode {
            Mode::Alias => to == Target::Alias,
            _ => lan_of(*gateway).map(Target::Device) == Some(to),
        };
        routes.filter(leads_there).collect()
    }

    /// Returns the nodes of the exit that the sender of a flow takes.
    pub(crate) fn exit_nodes(&self, flow: Flow) -> Option<Vec<Host>> {
        let pod = self.sending_pod(flow)?;
        let exit = self.view(pod.host).exit.as_ref()?;
        let is_selected =
            exit.app == pod.app && exit.namespace.is_none_or(|it| it == pod.namespace);
        is_selected.then(|| exit.via.clone())
    }

    /// Returns the networks of a peer, as far as a Pod's host knows them.
    fn networks_of(&self, peer: Sender, seen_by: Pod) -> u8 {
        let Sender::Pod(id) = peer else { return 0 };
        self.view(seen_by.host).pods.get(&id).map_or(0, |it| it.networks)
    }

    /// Returns the hosts whose networks or policies deny a flow: that of the sender, and that of the receiver.
    pub fn denials(&self, flow: Flow) -> [Option<Host>; 2] {
        let [egress, ingress] = self.own_denials(flow);
        // A Pod on no network refuses a sender as soon as its host knows that this is on one.
        let receiver = self.receiver(flow).map(|(_, pod)| pod);
        let open =
            receiver.filter(|pod| pod.networks == 0 && self.networks_of(flow.from, *pod) != 0);
        [egress, ingress.or(open.map(|pod| pod.host))]
    }

    /// Returns the denials that hold whether or not a host has learned of the other end.
    fn own_denials(&self, flow: Flow) -> [Option<Host>; 2] {
        let server = match flow.to {
            Target::Pod(id) => Sender::Pod(id),
            Target::Host(host) => Sender::Host(host),
            _ => Sender::Internet,
        };
        let is_member =
            |pod: Pod, peer| pod.networks == 0 || pod.networks & self.networks_of(peer, pod) != 0;
        let may_send = |pod: Pod| {
            if matches!(flow.to, Target::Group(_)) {
                // To rules, a group is like a host that is no node.
                return self.admits(pod, true, Sender::Host(0));
            }
            let leaves = server == Sender::Host(pod.host)
                || !matches!(server, Sender::Pod(_)) && !pod.is_internal();
            (leaves || is_member(pod, server)) && self.admits(pod, true, server)
        };
        let may_receive = |pod: Pod| {
            let is_published = matches!(flow.to, Target::Port(_)) && !pod.is_internal();
            (is_published || flow.from == Sender::Host(pod.host) || is_member(pod, flow.from))
                && self.admits(pod, false, flow.from)
        };
        let egress = self.sending_pod(flow).filter(|pod| !may_send(*pod));
        let ingress = self.receiver(flow).map(|(_, pod)| pod).filter(|pod| !may_receive(*pod));
        [egress, ingress].map(|pod| Some(pod?.host))
    }

    /// Returns the limits of one of the [`Self::flows`].
    pub fn limits(&self, flow: Flow) -> Limits {
        let host = self.entry(flow);
        let mut denied_at: BTreeSet<Host> = self.own_denials(flow).into_iter().flatten().collect();
        if flow.from == Sender::Device && !self.orders.exposed.contains(&EDGE) {
            denied_at.insert(EDGE);
        }
        denied_at.retain(|host| !self.lacks_rules(*host));
        let is_secret = |uplink: &Host| match flow.to {
            _ if self.mesh.trusted && *uplink != EDGE => false,
            Target::Pod(_) | Target::Group(_) | Target::Host(_) => flow.from != Sender::Device,
            Target::Further(id) => {
                self.is_present(host)
                    || self.view(host).pods.get(&id).is_some_and(|it| it.is_router)
            }
            Target::Port(_) => false,
            Target::Device(_)
                if flow.from == Sender::Device
                    && !(self.is_on(EDGE) && self.orders.routes.contains_key(&EDGE)) =>
            {
                false
            }
            Target::Device(_) | Target::Alias => !self.gateways(host, flow.to).is_empty(),
            Target::Internet => self.exit_nodes(flow).is_some_and(|via| !via.contains(uplink)),
        };
        Limits { denied_at, secret_at: HOSTS.into_iter().filter(is_secret).collect() }
    }

    /// Returns the fate of one of the [`Self::flows`].
    pub fn fate(&self, flow: Flow) -> Fate {
        let host = self.entry(flow);
        let has_gateway = self.sending_pod(flow).is_none_or(|pod| pod.has_gateway);
        let is_linked = self.receiver(flow).is_some_and(|(_, pod)| self.are_linked(host, pod.host));
        match flow.to {
            _ if !self.limits(flow).denied_at.is_empty() => Fate::Lost,
            _ if self.lacks_rules(host) => Fate::Unspecified,
            _ if self.receiver(flow).is_some_and(|(_, pod)| self.lacks_rules(pod.host)) => {
                Fate::Unspecified
            }
            _ if self.denials(flow) != [None; 2] => Fate::Lost,
            Target::Pod(_) if flow.from == Sender::Device => match self.orders.routes.get(&EDGE) {
                _ if !is_linked || !self.reaches_lan(EDGE) => Fate::Lost,
                _ if !self.is_running(EDGE) => Fate::Unspecified,
                None if self.mesh.trusted => Fate::Unspecified,
                Some(Mode::Alias) => Fate::with([Source::Alias]),
                _ => Fate::with([Source::Own]),
            },
            Target::Device(_) if flow.from == Sender::Device => self.fate_between_lans(flow),
            Target::Port(_) if !self.reaches_internet(host) => Fate::Lost,
            Target::Pod(_) | Target::Group(_) | Target::Port(_) => {
                Fate::with(is_linked.then_some(Source::Own))
            }
            Target::Host(other) => Fate::with(self.are_linked(host, other).then_some(Source::Own)),
            // The daemon answers for the next hop of such a Pod.
            _ if !has_gateway && !self.is_running(host) => Fate::Unspecified,
            Target::Further(_) => Fate::with(is_linked.then_some(Source::Own)),
            Target::Internet => {
                let has_uplink = has_gateway && !(host == EDGE && self.mesh.nat && flow.is_ipv6);
                let via = self
                    .exit_nodes(flow)
                    .unwrap_or_else(|| Vec::from_iter(has_uplink.then_some(host)));
                let could_serve = via.contains(&host) && self.reaches_internet(host);
                if could_serve && via.len() > 1 && self.may_have_stepped_aside(host) {
                    return Fate::Unspecified;
                }
                let via = if via.contains(&host) && !self.shaken.contains(&host) {
                    vec![host]
                } else {
                    via
                };
                let works = |it: &Host| self.are_linked(host, *it) && self.reaches_internet(*it);
                Fate::with(via.into_iter().filter(works).map(Source::Uplink))
            }
            Target::Device(_) | Target::Alias => self.fate_in_lan(flow, host, has_gateway),
        }
    }

    /// Returns whether the daemon of a host may have stopped while it preferred another gateway or exit node. Its routes stay so.
    fn may_have_stepped_aside(&self, host: Host) -> bool {
        !self.is_running(host) && self.shaken.contains(&host) && self.doubting.contains(&host)
    }

    /// Returns whether a flow is lost outside the mesh, at a host that is no gateway or exit for it. Weft does not watch that.
    pub fn is_lost_unseen(&self, flow: Flow) -> bool {
        let host = self.entry(flow);
        match (flow.from, flow.to) {
            (Sender::Device, _) => !self.reaches_lan(EDGE),
            (Sender::Internet, _) | (_, Target::Internet) => {
                !self.reaches_internet(host) && self.exit_nodes(flow).is_none()
            }
            (_, Target::Device(lan)) => {
                lan_of(host) == Some(lan)
                    && !self.reaches_lan(host)
                    && self.gateways(host, flow.to).iter().all(|(it, _)| *it != host)
            }
            _ => false,
        }
    }

    fn fate_between_lans(&self, flow: Flow) -> Fate {
        let Orders { routes, exposed, .. } = &self.orders;
        let gateways = self.gateways(EDGE, flow.to).into_iter().map(|(it, _)| it);
        let offered = gateways.filter(|it| self.are_linked(EDGE, *it) && self.is_plugged(*it));
        let (mut open, closed): (Vec<_>, Vec<_>) = offered.partition(|it| exposed.contains(it));
        // A closed gateway drops these flows, so they never show it that it has lost its LAN.
        open.retain(|it| self.reaches_lan(*it));
        match open.is_empty() || !self.reaches_lan(EDGE) {
            true => Fate::Lost,
            false if !closed.is_empty() || !routes.contains_key(&EDGE) => Fate::Unspecified,
            false => Fate::with(open.into_iter().map(Source::Lan)),
        }
    }

    fn fate_in_lan(&self, flow: Flow, host: Host, has_gateway: bool) -> Fate {
        let source =
            |(gateway, mode)| if mode == Mode::Keep { Source::Own } else { Source::Lan(gateway) };
        let is_in_lan =
            |it: Host| lan_of(it).map(Target::Device) == Some(flow.to) && self.is_plugged(it);
        let mut gateways = self.gateways(host, flow.to);
        let is_announced = !gateways.is_empty();
        let is_gateway = self.is_plugged(host) && gateways.iter().any(|(it, _)| *it == host);
        let could_serve = is_gateway && self.reaches_lan(host);
        if could_serve && gateways.len() > 1 && self.may_have_stepped_aside(host) {
            return Fate::Unspecified;
        }
        gateways.retain(|(it, _)| self.are_linked(host, *it) && self.reaches_lan(*it));
        if is_gateway {
            gateways.retain(|(it, _)| *it == host || self.shaken.contains(&host));
            return Fate::with(gateways.into_iter().map(source));
        }
        if is_in_lan(host) && has_gateway {
            return Fate::with(self.reaches_lan(host).then_some(Source::Lan(host)));
        }
        // A host forwards to a LAN to which it is exposed, or which it announces under an alias, if packets get to it.
        let is_open = |it: Host| {
            is_in_lan(it)
                && (self.orders.exposed.contains(&it) || self.orders.routes.contains_key(&it))
        };
        if is_open(host) || !is_announced && HOSTS.into_iter().any(is_open) {
            return Fate::Unspecified;
        }
        Fate::with(gateways.into_iter().map(source))
    }

    /// Returns the names that have a Pod, and those that Pods can be given.
    pub fn names(&self) -> BTreeSet<Name> {
        let pods = self.orders.pods.iter().map(|(id, pod)| Name::Pod(pod.namespace, *id));
        pods.chain([Namespace::Office, Namespace::Shop].map(Name::Web)).collect()
    }

    /// Returns the answer of a host.
    pub fn resolve(&self, host: Host, name: Name) -> Answer {
        let named = self.view(host).pods.iter().filter(|(id, pod)| {
            name == Name::Pod(pod.namespace, **id) || pod.is_web && name == Name::Web(pod.namespace)
        });
        let (reached, others): (Vec<_>, Vec<_>) =
            named.partition(|(_, pod)| self.are_linked(host, pod.host));
        Answer {
            reached: reached.into_iter().map(|(id, _)| *id).collect(),
            has_others: !others.is_empty(),
        }
    }
}
