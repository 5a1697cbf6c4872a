//! Checks each state that a host has published during a step against the promises of the model.

use weft_histories::{Fate, Flow, Sender, Source, Target};

use super::kernel::{admits, is_guarded};
use super::names::resolve;
use super::packet::{Origin, Packet};
use super::*;

/// Returns the gateways or exit nodes that the plan of the tables has for a packet.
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

impl Simulation {
    /// Returns the flows that must survive a step, with their sources.
    pub(super) fn promises(&mut self, change: &Change) -> BTreeMap<Flow, Source> {
        let after = change.after.flows();
        let lasting = change.before.flows().into_iter().filter(|flow| after.contains(flow));
        let working = lasting.filter(|flow| matches!(change.before.fate(*flow), Fate::Arrives(_)));
        let sources = working.filter_map(|flow| Some((flow, self.send(flow)?)));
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
            let mut states = Vec::from_iter(log);
            states.dedup_by_key(|it| (Arc::as_ptr(&it.name_table), it.directory.clone()));
            for name in
                change.after.names().into_iter().filter(|name| change.keeps_name(host, *name))
            {
                if change.before.is_running(host)
                    && states.iter().any(|it| resolve(it, name).is_some_and(|it| it.is_empty()))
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
        let Some((_, packet)) = self.first_packet(flow) else { return Ok(()) };
        let ends = [packet.source, packet.destination];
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
            let packet =
                if host == entry { packet } else { Packet { origin: Origin::Peer, ..packet } };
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
                let is_latched =
                    rules.basis == Basis::Provisional && change.before.is_latched(flow, host);
                let verdict = has_ports.then(|| {
                    admits(published, packet) && !Exemption::AssumedLatch.skips_if(is_latched)
                });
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
                    _ if verdict == Some(true) && limits.denied_at.contains(&host) => {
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
