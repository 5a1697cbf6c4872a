//! The fate of each flow in a settled mesh, and the meaning of each name.

use std::collections::BTreeSet;

use crate::orders::Orders;
use crate::world::{EDGE, HOSTS, Host, lan_of};
use crate::{Exemption, Flow, Mode, Model, Namespace, PodId, Sender, Target};

/// The source address that a server sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The sender's own. That of a host is its address in the mesh.
    Own,
    /// The alias of the device in LAN 1.
    Alias,
    /// The address of a host in the mesh.
    Host(Host),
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
    /// It is not judged.
    Unspecified(Exemption),
}

impl Fate {
    /// Returns the reason why the flow is not judged, if it is not.
    pub fn exemption(&self) -> Option<Exemption> {
        if let Self::Unspecified(exemption) = self { Some(*exemption) } else { None }
    }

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
    /// Returns the hosts that announce a target, as far as a host knows.
    pub(crate) fn gateways(&self, host: Host, to: Target) -> Vec<(Host, Mode)> {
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

    /// Returns whether a flush has closed a host for a flow.
    pub fn is_latched(&self, flow: Flow, host: Host) -> bool {
        self.lacks_rules(host) && self.is_guarded(flow, host, false)
    }

    /// Returns the limits of one of the [`Self::flows`].
    pub fn limits(&self, flow: Flow) -> Limits {
        let host = self.entry(flow);
        let mut denied_at: BTreeSet<Host> = self.own_denials(flow).into_iter().flatten().collect();
        if flow.from == Sender::Device
            && !self.orders.exposed.contains(&EDGE)
            && !self.lacks_rules(EDGE)
        {
            denied_at.insert(EDGE);
        }
        if let Target::ClosedGateway(gateway) = flow.to {
            denied_at.insert(gateway);
        }
        denied_at.extend(HOSTS.into_iter().filter(|end| self.is_latched(flow, *end)));
        let is_secret = |uplink: &Host| match flow.to {
            _ if self.mesh.trusted && *uplink != EDGE => false,
            Target::Pod(_) | Target::Group(_) | Target::Host(_) => flow.from != Sender::Device,
            Target::Further(id) => {
                self.is_present(host)
                    || self.view(host).pods.get(&id).is_some_and(|it| it.is_router)
            }
            Target::Service(_) | Target::NodePort(_) => true,
            Target::Port(_) | Target::ClosedGateway(_) => false,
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

    /// Returns whether a flow begins on one of some hosts, which is a node of its exit and lacks the Internet.
    pub fn begins_at_broken_exit(&self, flow: Flow, among: &[Host]) -> bool {
        let host = self.entry(flow);
        flow.to == Target::Internet
            && among.contains(&host)
            && !self.reaches_internet(host)
            && self.exit_nodes(flow).is_some_and(|via| via.contains(&host))
    }

    /// Returns whether a flow leads to the device in LAN 1, and the gateway lets that open flows in the other direction.
    pub fn admits_device(&self, flow: Flow) -> bool {
        flow.to == Target::Device(1) && self.orders.exposed.contains(&EDGE)
    }

    /// Returns the fate of one of the [`Self::flows`].
    pub fn fate(&self, flow: Flow) -> Fate {
        let host = self.entry(flow);
        let has_gateway = self.sending_pod(flow).is_none_or(|pod| pod.has_gateway);
        let is_linked = self.receiver(flow).is_some_and(|(_, pod)| self.are_linked(host, pod.host));
        match flow.to {
            _ if !self.limits(flow).denied_at.is_empty() => Fate::Lost,
            _ if self.denials(flow) != [None; 2] => Fate::Lost,
            Target::ClosedGateway(_) => Fate::Lost,
            _ if self.lacks_rules(host)
                && self.hosts_of(flow).len() == 1
                && self.is_guarded(flow, host, true) =>
            {
                Fate::Unspecified(Exemption::HostOnTheWay)
            }
            _ if self.lacks_rules(host) && self.is_translated_at_entry(flow) => {
                Fate::Unspecified(Exemption::Untranslated)
            }
            Target::Pod(_) if flow.from == Sender::Device => match self.orders.routes.get(&EDGE) {
                _ if !is_linked || !self.reaches_lan(EDGE) => Fate::Lost,
                _ if !self.orders.exposed.contains(&EDGE) => {
                    Fate::Unspecified(Exemption::ExposedWithoutRules)
                }
                _ if !self.is_running(EDGE) => Fate::Unspecified(Exemption::StoppedDaemon),
                None if self.mesh.trusted => Fate::Unspecified(Exemption::UnannouncedLan),
                Some(Mode::Alias) => Fate::with([Source::Alias]),
                _ => Fate::with([Source::Own]),
            },
            Target::Device(_) if flow.from == Sender::Device => self.fate_between_lans(flow),
            Target::Port(_) if !self.reaches_internet(host) => Fate::Lost,
            Target::NodePort(_) => Fate::with(is_linked.then_some(Source::Host(host))),
            Target::Pod(_) | Target::Service(_) | Target::Group(_) | Target::Port(_) => {
                Fate::with(is_linked.then_some(Source::Own))
            }
            Target::Host(other) => Fate::with(self.are_linked(host, other).then_some(Source::Own)),
            // The daemon answers for the next hop of such a Pod.
            _ if !has_gateway && !self.is_running(host) => {
                Fate::Unspecified(Exemption::StoppedDaemon)
            }
            Target::Further(_) => Fate::with(is_linked.then_some(Source::Own)),
            Target::Internet => {
                let has_uplink = has_gateway && !(host == EDGE && self.mesh.nat && flow.is_ipv6);
                let via = self
                    .exit_nodes(flow)
                    .unwrap_or_else(|| Vec::from_iter(has_uplink.then_some(host)));
                let could_serve = via.contains(&host) && self.reaches_internet(host);
                if could_serve && via.len() > 1 && self.may_have_stepped_aside(host) {
                    return Fate::Unspecified(Exemption::StoppedDaemon);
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

    /// Returns whether a flow can pass between the mesh and another network at the host where it begins.
    fn is_translated_at_entry(&self, flow: Flow) -> bool {
        let host = self.entry(flow);
        match flow.to {
            Target::Port(_) => self.receiver(flow).is_some(),
            Target::Internet => self.exit_nodes(flow).is_none_or(|via| via.contains(&host)),
            Target::Device(lan) => lan_of(host) == Some(lan),
            Target::Alias => host == EDGE,
            _ => false,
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
            false if !routes.contains_key(&EDGE) => Fate::Unspecified(Exemption::UnannouncedLan),
            false if !closed.is_empty() => Fate::Unspecified(Exemption::ClosedGateway),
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
            return Fate::Unspecified(Exemption::StoppedDaemon);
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
            return Fate::Unspecified(Exemption::UnannouncedLan);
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
