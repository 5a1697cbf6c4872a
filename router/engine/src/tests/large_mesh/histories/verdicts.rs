//! Reads from the published state of the hosts what flows and queries would meet, and compares that with the model.

use weft_desired::evidence::internet;
use weft_desired::policy::PolicyState;
use weft_forwarding::{Path, PeerGroups};
use weft_histories::world::{MACHINE, Network, group_of, lan_of};
use weft_histories::{Fate, Flow, Name, Sender, Source, Target};
use weft_policy::{Connection, Endpoint, Family, FlowState, Protocol, Traffic};

use super::steps::prefix;
use super::*;

/// Returns whether a host's rules let a connection pass, as far as an end is a Pod there.
fn admits(rules: &PolicyState, flow: Flow, [source, destination]: [IpAddr; 2]) -> Option<bool> {
    let owner =
        rules.ports.values().find(|port| port.prefixes.iter().any(|it| it.contains(&destination)));
    let receiver = owner.and_then(|port| port.addresses.first()).unwrap_or(&destination);
    let end = |address| {
        if rules.gateway.addresses.contains(&address) {
            return Endpoint::OwnNode(address);
        }
        rules
            .cluster
            .all_pods()
            .find(|pod| pod.addresses.contains(&address))
            .map_or(Endpoint::Address(address), Endpoint::Pod)
    };
    let verdict = |to| {
        let traffic = Traffic::Port(Protocol::Udp, 7000);
        let state =
            if matches!(flow.to, Target::Port(_)) { FlowState::Translated } else { FlowState::New };
        rules.cluster.evaluate(&Connection {
            state,
            ..Connection::new(end(source), end(to), Family::of(source), traffic)
        })
    };
    let is_local = |address| rules.ports.values().any(|port| port.addresses.contains(address));
    let named =
        if let Target::Group(id) = flow.to { group_of(id, flow.is_ipv6) } else { destination };
    let egress = is_local(&source).then(|| verdict(named).egress.allowed);
    let ingress = is_local(receiver).then(|| verdict(*receiver).ingress.allowed);
    egress.into_iter().chain(ingress).reduce(|one, other| one && other)
}

/// Returns the gateways or exit nodes to which the data plane would send a packet.
fn gateways(published: &Published, [source, destination]: [IpAddr; 2]) -> Option<&Gateways> {
    let Forwarding { gateways, routed, adjacent, exit_elsewhere, .. } =
        &published.tables.forwarding;
    let mut prefixes = routed.iter().chain(adjacent.iter().map(|(prefix, place)| (prefix, place)));
    let place = prefixes.find(|(prefix, _)| prefix.contains(&destination)).map(|(_, place)| place);
    place
        .or(exit_elsewhere.get(&source).filter(|_| {
            !published.kernel.routes.exit_bypass.iter().any(|it| it.contains(&destination))
        }))
        .map(|place| &gateways[*place])
}

/// Returns whether routes or rules keep a packet from the default route.
pub(super) fn is_guarded(state: &NetworkState, [source, destination]: [IpAddr; 2]) -> bool {
    state.exit_elsewhere.contains(&source)
        || state.routes.keys().chain(&state.lans).any(|it| it.contains(&destination))
}

/// Returns the addresses in an answer; `None` if it waits.
pub(super) fn resolve(published: &Published, name: Name) -> Option<BTreeSet<IpAddr>> {
    let name = name.to_string().replace(".weft.internal", "");
    let named = published
        .names
        .as_ref()?
        .cluster
        .all_pods()
        .filter_map(pod_names)
        .filter(|it| it.names.contains(&name));
    let all: Vec<IpAddr> = named.map(|it| it.addresses[0]).collect();
    let answers = [Presence::Alive, Presence::Missing].map(|worst| {
        all.iter()
            .copied()
            .filter(|it| published.directory.presence(*it) <= worst)
            .collect::<BTreeSet<_>>()
    });
    Some(answers.into_iter().find(|it| !it.is_empty()).unwrap_or_default())
}

impl Simulation {
    /// Returns the source and the destination of a flow, as policies see them.
    pub(super) fn ends(&self, flow: Flow, model: &Model) -> Option<[IpAddr; 2]> {
        let (family, outside) =
            (usize::from(flow.is_ipv6), |network: Network| network.address(MACHINE, flow.is_ipv6));
        let source = match flow.from {
            Sender::Pod(id) => self.addresses[&id][family],
            Sender::Host(host) => {
                self.shell(host).published.kernel.host.addresses.get(family)?.addr()
            }
            Sender::Device => outside(Network::Lan(1)),
            Sender::Internet => outside(Network::Internet),
        };
        let destination = match flow.to {
            Target::Pod(_) | Target::Group(_) | Target::Port(_) => {
                self.addresses[&model.receiver(flow)?.0][family]
            }
            Target::Host(host) => {
                self.shell(host).published.kernel.host.addresses.get(family)?.addr()
            }
            // Only the kernel decides about these.
            Target::Service(_) | Target::NodePort(_) | Target::ClosedGateway(_) => return None,
            Target::Further(id) => outside(Network::Further(id)),
            Target::Device(lan) => outside(Network::Lan(lan)),
            Target::Alias => outside(Network::Alias),
            Target::Internet => outside(Network::Internet),
        };
        Some([source, destination])
    }

    /// Follows a packet and its reply outside the mesh. Returns the source with which it arrives.
    fn send(&mut self, flow: Flow, model: &Model) -> Option<Source> {
        let (source, last) = self.send_inside(flow, model)?;
        let network = match flow.to {
            Target::Device(lan) => prefix(Network::Lan(lan), flow.is_ipv6),
            Target::Alias => prefix(Network::Lan(1), flow.is_ipv6),
            Target::Internet => internet(Network::Internet.address(MACHINE, flow.is_ipv6)),
            Target::Port(host) => return model.reaches_internet(host).then_some(source),
            _ => return Some(source),
        };
        let now = self.mesh.now;
        self.node(last).outside.forward(network, now).then_some(source)
    }

    /// Follows a packet. Returns the source with which it leaves the mesh or arrives, and the host at which it does.
    pub(super) fn send_inside(&mut self, flow: Flow, model: &Model) -> Option<(Source, Host)> {
        let (entry, ends @ [source, destination]) = (model.entry(flow), self.ends(flow, model)?);
        let here = &self.shell(entry).published;
        let (rules, networks) = here.kernel.rules.as_ref().map(|it| (it, &it.networks))?;
        let has_gateway = !matches!(flow.from, Sender::Pod(id) if !model.pod(id)?.has_gateway);
        let bypasses_exit =
            lan_of(entry).map(Target::Device) == Some(flow.to) && model.is_plugged(entry);
        let is_shut_out = match flow.from {
            Sender::Device => rules.gateway.exposed_to.is_empty() || !model.reaches_lan(entry),
            Sender::Internet => {
                !here.kernel.host.published.iter().flatten().any(|(_, pod)| *pod == destination)
            }
            _ => false,
        };
        if is_shut_out || admits(rules, flow, ends) == Some(false) {
            return None;
        }
        let is_aliased =
            flow.from == Sender::Device && networks.gateway_to.iter().any(|it| it.alias.is_some());
        let owner = here.tables.routes.iter().find(|it| (it.start..=it.end).contains(&destination));
        let is_detour =
            networks.detours.as_ref().filter(|_| matches!(flow.from, Sender::Pod(_))).is_some_and(
                |it| {
                    it.prefixes.iter().any(|it| it.contains(&destination))
                        || flow.to == Target::Internet && it.exit_users.contains(&source)
                },
            );
        let next = match (owner, gateways(here, ends)) {
            (Some(route), _) => route.owner,
            (_, Some(group)) if is_detour => *group.chosen.first()?,
            _ if flow.to == Target::Internet && networks.local_exit_users.contains(&source) => {
                self.mesh.name(entry - 1)
            }
            _ if bypasses_exit && has_gateway
                || networks.served.iter().any(|(it, _)| it.contains(&destination)) =>
            {
                self.mesh.name(entry - 1)
            }
            (_, Some(group)) => *group.chosen.first()?,
            _ => self.mesh.name(entry - 1),
        };
        let last = self.mesh.names[&next] + 1;
        if let Target::Group(id) = flow.to
            && last != entry
        {
            let groups = here
                .tables
                .links
                .get(&next)
                .map(|it| &it.groups)
                .or(here.tables.awaited.get(&next))?;
            let is_member = matches!(groups, PeerGroups::Joined(all) if all.contains(&group_of(id, flow.is_ipv6)));
            (is_member || *groups == PeerGroups::All).then_some(())?;
        }
        if last != entry {
            for (from, to) in [(entry, last), (last, entry)] {
                let name = self.mesh.name(to - 1);
                self.node(from).talks_to.insert(name);
            }
            (next == self.mesh.name(last - 1) && self.mesh.passes(entry - 1, last - 1))
                .then_some(())?;
        }
        let there = &self.shell(last).published;
        let (rules, forwarding) = (there.kernel.rules.as_ref()?, &there.tables.forwarding);
        let is_served =
            last == entry || forwarding.served.iter().any(|(it, _)| it.contains(&destination));
        let seen = if is_aliased { Network::Alias.address(MACHINE, flow.is_ipv6) } else { source };
        let is_open = rules.networks.sites.as_ref().is_some_and(|it| {
            [&it.admitted, &it.others].iter().all(|all| all.iter().any(|it| it.contains(&seen)))
        });
        let source = match flow.to {
            Target::Device(_) if flow.from == Sender::Device && !is_open => None,
            Target::Pod(_) | Target::Group(_) | Target::Port(_) => admits(rules, flow, ends)?
                .then_some(if is_aliased { Source::Alias } else { Source::Own }),
            Target::Service(_) | Target::NodePort(_) | Target::ClosedGateway(_) => None,
            Target::Host(host) => (host == last).then_some(Source::Own),
            Target::Further(_) => {
                (is_served && model.receiver(flow)?.1.host == last && admits(rules, flow, ends)?)
                    .then_some(Source::Own)
            }
            Target::Device(_) | Target::Alias => match rules
                .networks
                .gateway_to
                .iter()
                .find(|it| is_served && it.prefix().contains(&destination))
            {
                Some(route) if route.keep_addresses => Some(Source::Own),
                route => {
                    (route.is_some() || bypasses_exit && has_gateway).then_some(Source::Lan(last))
                }
            },
            Target::Internet => {
                let has_uplink = last == entry
                    && has_gateway
                    && !(entry == EDGE && model.mesh.nat && flow.is_ipv6);
                let is_exit = forwarding.remote_exit_users.contains(&source)
                    || rules.networks.local_exit_users.contains(&source);
                (is_exit || has_uplink && there.kernel.host.masquerade)
                    .then_some(Source::Uplink(last))
            }
        };
        Some((source?, last))
    }

    fn is_relayed(&self, [from, to]: [Host; 2]) -> bool {
        matches!(self.mesh.selected(from - 1, to - 1), Some(Path::Relay(_)))
    }

    /// Returns a difference between the settled model and what flows and names do. `full` are the hosts at their limit
    /// of connections.
    pub(super) fn compare(&mut self, model: &Model, full: &[Host]) -> Result<(), String> {
        let mut result = Ok(());
        for flow in model.flows() {
            // A host without rules has no published state that could be read.
            if model.lacks_rules(model.entry(flow))
                || Exemption::ConnectionLimit.skips_if(model.needs_connection(flow, full))
            {
                continue;
            }
            let (best, lossy) = (
                model.first_choice(flow).and_then(Result::ok),
                model.needs_relay(flow).and_then(Result::ok),
            );
            match (model.fate(flow), self.send(flow, model)) {
                (_, Some(source)) if best.is_some_and(|best| best != source) => {
                    result = Err(format!("{flow:?} has {source:?}, which is not the first choice"))
                }
                (_, Some(_)) if lossy.is_some_and(|hosts| !self.is_relayed(hosts)) => {
                    result = Err(format!("{flow:?} takes the lossy path"))
                }
                (Fate::Arrives(sources), Some(source)) if sources.contains(&source) => {}
                (Fate::Lost, None) | (Fate::Unspecified(_), _) => {}
                (fate, source) => {
                    result = Err(format!("{flow:?} should be {fate:?}, but has {source:?}"))
                }
            }
        }
        for host in HOSTS.into_iter().filter(|host| model.is_running(*host)) {
            for name in model.names() {
                let (wanted, got) =
                    (model.resolve(host, name), resolve(&self.shell(host).published, name));
                let addresses = wanted.reached.iter().map(|id| self.addresses[id][0]).collect();
                if got != Some(addresses)
                    && !(wanted.reached.is_empty() && wanted.has_others)
                    && !Exemption::ConnectionLimit
                        .skips_if(model.name_needs_connection(host, name, full))
                {
                    return Err(format!("{name} on h{host} is {got:?}, not {wanted:?}"));
                }
            }
        }
        result
    }

    /// Returns the flows that must survive a step, with their sources.
    pub(super) fn promises(&mut self, change: &Change) -> BTreeMap<Flow, Source> {
        let after = change.after.flows();
        let lasting = change.before.flows().into_iter().filter(|flow| after.contains(flow));
        let working = lasting.filter(|flow| matches!(change.before.fate(*flow), Fate::Arrives(_)));
        let sources = working.filter_map(|flow| Some((flow, self.send(flow, &change.before)?)));
        sources.filter(|(flow, source)| change.keeps(*flow, *source, false)).collect()
    }

    /// Checks everything that the hosts have published during a step.
    pub(super) fn check_promises(&self, change: &Change, kept: &BTreeMap<Flow, Source>) -> Outcome {
        for flow in change.after.flows() {
            self.check_flow(change, flow, kept.get(&flow).copied())
                .map_err(|(fault, host)| (fault, format!("{flow:?} on h{host}")))?;
        }
        for host in HOSTS {
            let Shell { log, has_opened_early, .. } = self.shell(host);
            if *has_opened_early {
                return Err((Fault::Admitted, format!("h{host} forwards before it has rules")));
            }
            for name in
                change.after.names().into_iter().filter(|name| change.keeps_name(host, *name))
            {
                if change.before.is_running(host)
                    && log.iter().any(|it| resolve(it, name).is_some_and(|it| it.is_empty()))
                {
                    return Err((Fault::Nameless, format!("{name} on h{host}")));
                }
            }
            for Published { kernel, tables, .. } in log {
                let installed =
                    kernel.rules.as_ref().map(|it| it.networks.clone()).unwrap_or_default();
                let mut lans =
                    tables.forwarding.served.iter().filter(|(_, mac)| mac.pod_ipv4().is_none());
                if !lans.all(|lan| installed.served.contains(lan))
                    || kernel.rules.is_none() && !tables.forwarding.remote_exit_users.is_empty()
                {
                    return Err((
                        Fault::Readable,
                        format!("h{host} forwards before it translates"),
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_flow(
        &self,
        change: &Change,
        flow: Flow,
        kept: Option<Source>,
    ) -> Result<(), (Fault, Host)> {
        let Some(ends) = self.ends(flow, &change.after) else { return Ok(()) };
        let (limits, entry) = (change.limits(flow), change.after.entry(flow));
        let receiver = change.after.receiver(flow);
        let sender = if let Sender::Pod(id) = flow.from {
            change.after.pod(id).map(|pod| (id, pod))
        } else {
            None
        };
        for host in
            BTreeSet::from_iter([entry].into_iter().chain(receiver.map(|(_, pod)| pod.host)))
        {
            for published in &self.shell(host).log {
                let Some(rules) = &published.kernel.rules else { continue };
                let has_port = |id| {
                    rules
                        .ports
                        .values()
                        .any(|port| port.addresses.contains(&self.addresses[&id][0]))
                };
                let has_ports = sender
                    .into_iter()
                    .chain(receiver)
                    .all(|(id, pod)| pod.host != host || has_port(id));
                let is_closed = flow.from == Sender::Device
                    && host == entry
                    && rules.gateway.exposed_to.is_empty();
                let verdict = admits(rules, flow, ends).filter(|_| has_ports);
                let is_outside = host == entry
                    && has_ports
                    && !matches!(flow.to, Target::Pod(_) | Target::Group(_) | Target::Host(_));
                let is_moved = |gateway: Host| {
                    let name = self.mesh.name(gateway - 1);
                    let lacks_it = |it: &Gateways| {
                        !it.chosen.contains(&name)
                            && it.expected.iter().all(|(node, _)| *node != name)
                    };
                    gateway != entry
                        && published.names.is_some()
                        && gateways(published, ends).is_none_or(lacks_it)
                };
                // Rules from the disk stand in only for missing ones, and the routes of the last daemon stay meanwhile.
                let is_standing_in =
                    rules.basis == Basis::Provisional && is_guarded(&published.kernel.routes, ends);
                let guards =
                    if is_standing_in { &published.kernel.routes } else { &rules.networks };
                let fault = match kept {
                    Some(_) if verdict == Some(false) && rules.basis == Basis::Current => {
                        Fault::Cut
                    }
                    Some(Source::Lan(gateway) | Source::Uplink(gateway))
                        if is_outside && is_moved(gateway) =>
                    {
                        Fault::Cut
                    }
                    _ if verdict == Some(true)
                        && !is_closed
                        && limits.denied_at.contains(&host) =>
                    {
                        Fault::Admitted
                    }
                    _ if is_outside
                        && limits.secret_at.contains(&host)
                        && !is_guarded(guards, ends) =>
                    {
                        Fault::Readable
                    }
                    _ => continue,
                };
                return Err((fault, host));
            }
        }
        Ok(())
    }
}
