//! The promises that hold during a step.

use crate::world::{EDGE, HOSTS, HUBS, Host, lan_of};
use crate::{
    Damage, End, Exemption, Fate, Flow, Limits, Model, Name, Sender, Source, Step, Target,
};

/// A step with the states around it.
#[derive(Debug)]
pub struct Change {
    /// The settled state before the step.
    pub before: Model,
    /// The step.
    pub step: Step,
    /// The settled state after it.
    pub after: Model,
    old_flows: Vec<Flow>,
}

impl Change {
    pub(crate) fn new(before: Model, step: Step, after: Model) -> Self {
        Self { old_flows: before.flows(), before, step, after }
    }

    fn is_rebooted(&self, host: Host) -> bool {
        self.step == Step::Restart(host, End::PowerCut)
    }

    /// Returns whether a host is without some of its nftables rules for a part of the step.
    pub fn lifts_rules(&self, host: Host) -> bool {
        matches!(self.step, Step::Damage(on, damage) if on == host && damage.lifts_rules())
            || self.before.lacks_rules(host)
    }

    /// Returns whether a host may have to track running connections again, from whichever packet comes first.
    pub fn loses_tracking(&self, host: Host) -> bool {
        self.step == Step::Forget(host)
            || self.before.lacks_rules(host) && !self.after.lacks_rules(host)
    }

    /// Returns whether the device in LAN 1 may open a stream of a Pod again, because its exposed gateway forgets it.
    pub fn lets_device_reopen(&self, flow: Flow) -> bool {
        self.after.admits_device(flow) && (self.loses_tracking(EDGE) || self.is_rebooted(EDGE))
    }

    /// Returns the limits that hold from the beginning of the step for a flow of [`Self::after`].
    pub fn limits(&self, flow: Flow) -> Limits {
        let mut limits = self.lasting_limits(flow);
        limits.denied_at.retain(|host| self.may_admit(flow, *host).is_none());
        limits.secret_at.retain(|_| self.may_leak(flow).is_none());
        limits
    }

    /// Returns the limits that the states before and after the step have in common.
    fn lasting_limits(&self, flow: Flow) -> Limits {
        let mut limits = self.after.limits(flow);
        if self.old_flows.contains(&flow) {
            let old = match self.step {
                // A daemon first restores the rules that it last knew, which ends the closure after a flush.
                Step::Start(_) => self.before.with_rules().limits(flow),
                _ => self.before.limits(flow),
            };
            let is_new_server =
                self.before.receiver(flow).is_none() && matches!(flow.to, Target::Port(_));
            limits.denied_at.retain(|host| is_new_server || old.denied_at.contains(host));
            limits.secret_at.retain(|host| old.secret_at.contains(host));
        }
        limits
    }

    /// Returns whether an exemption lets a host admit a flow that it denies after the step.
    pub fn excuses_denial(&self, flow: Flow) -> bool {
        let mut denials = self
            .lasting_limits(flow)
            .denied_at
            .into_iter()
            .chain(self.after.denials(flow).into_iter().flatten());
        denials.any(|host| self.may_admit(flow, host).is_some())
    }

    fn may_admit(&self, flow: Flow, host: Host) -> Option<Exemption> {
        if self.step == Step::Damage(host, Damage::SavedRules)
            && self.before.has_outdated_copy(host)
        {
            return Some(Exemption::OutdatedRules);
        }
        if matches!(self.step, Step::Damage(on, Damage::Table(_) | Damage::BridgeFilter) if on == host)
        {
            return Some(Exemption::EditedRules);
        }
        let is_open = flow.from == Sender::Device
            && [&self.before, &self.after].iter().any(|it| !it.is_guarded(flow, host, false));
        (is_open && self.lifts_rules(host)).then_some(Exemption::ExposedWithoutRules)
    }

    fn may_leak(&self, flow: Flow) -> Option<Exemption> {
        let (entry, is_new) = (self.after.entry(flow), !self.old_flows.contains(&flow));
        let is_from_host = matches!(flow.from, Sender::Host(_) | Sender::Device);
        let gets_address = self.is_rebooted(entry) || is_new && !self.before.has_address(entry);
        match flow.to {
            Target::Further(_) if is_new => Some(Exemption::UnknownPrefix),
            _ if is_from_host && gets_address => Some(Exemption::HostWithoutAddress),
            Target::Device(_)
                if is_from_host && self.step == Step::Damage(entry, Damage::Rules) =>
            {
                Some(Exemption::DeletedRoutingRules)
            }
            _ => None,
        }
    }

    /// Returns whether a connection that worked with this source must survive the step. Counts an exemption.
    pub fn keeps(&self, flow: Flow, source: Source, is_young: bool) -> bool {
        let Fate::Arrives(sources) = self.after.fate(flow) else { return false };
        let is_unsaved = is_young
            && sources.len() > 1
            && self.step == Step::Restart(self.after.entry(flow), End::Crash);
        sources.contains(&source)
            && self.may_cut(flow, source).inspect(|exemption| exemption.count(1)).is_none()
            && !Exemption::UnsavedGateway.skips_if(is_unsaved)
    }

    fn may_cut(&self, flow: Flow, source: Source) -> Option<Exemption> {
        let entry = self.after.entry(flow);
        let translator = match (source, flow.to) {
            (Source::Lan(host) | Source::Uplink(host) | Source::Host(host), _)
            | (_, Target::Port(host)) => Some(host),
            (_, Target::Service(_)) => Some(entry),
            (Source::Alias, _) | (_, Target::Device(_)) => Some(EDGE),
            (Source::Own, _) => None,
        };
        let translates =
            |host| translator == Some(host) || host == EDGE && self.before.has_alias(flow);
        let is_end = |host| host == entry || self.after.last_host(flow) == Some(host);
        match self.step {
            Step::Damage(host, damage) if damage.lifts_rules() && translates(host) => {
                Some(Exemption::Untranslated)
            }
            // The kernel deletes the entries that are masqueraded to an address which goes away.
            Step::Damage(host, Damage::Addresses | Damage::Bridge(_))
                if source == Source::Host(host) =>
            {
                Some(Exemption::LostTracking)
            }
            Step::Forget(host) => {
                // The entry also has the way of replies to a LAN, and a gateway's choice of another one.
                let has_way = flow.from == Sender::Device && is_end(host)
                    || host == entry && translator.is_some() && self.after.leads_outside(host);
                (translates(host) || has_way || self.after.has_guarded_end(flow, host))
                    .then_some(Exemption::LostTracking)
            }
            Step::Route(EDGE, _) if self.before.has_alias(flow) != self.after.has_alias(flow) => {
                Some(Exemption::NewAlias)
            }
            Step::Route(host, Some(_))
                if host == entry && !translates(host) && lan_of(host) == Some(0) =>
            {
                matches!((flow.from, flow.to), (Sender::Pod(_), Target::Device(0)))
                    .then_some(Exemption::NewGateway)
            }
            Step::Restart(host, End::PowerCut) if is_end(host) || translates(host) => {
                Some(Exemption::PowerCut)
            }
            _ => None,
        }
    }

    /// Returns whether a flow of [`Self::after`] must work without a pause during the step. Counts an exemption.
    pub fn is_steady(&self, flow: Flow) -> bool {
        let fate = self.after.fate(flow);
        let is_unchanged = matches!(fate, Fate::Arrives(_))
            && self.old_flows.contains(&flow)
            && self.before.fate(flow) == fate
            && self.before.has_alias(flow) == self.after.has_alias(flow);
        let is_on_the_way = |host| self.after.may_pass(flow, host);
        is_unchanged
            && !Exemption::HostOnTheWay.skips_if(
                self.step.disturbed_host().is_some_and(is_on_the_way)
                    || self.adds_broken_exit(flow),
            )
    }

    /// Returns whether the exit of a flow gets a node without the Internet. Only the flows that it loses show it that.
    fn adds_broken_exit(&self, flow: Flow) -> bool {
        let [before, after] =
            [&self.before, &self.after].map(|model| model.exit_nodes(flow).unwrap_or_default());
        flow.to == Target::Internet
            && after
                .into_iter()
                .any(|node| !before.contains(&node) && !self.after.reaches_internet(node))
    }

    /// Returns whether a host must never answer during the step that a name has no address. Counts an exemption.
    pub fn keeps_name(&self, host: Host, name: Name) -> bool {
        let [before, after] =
            [&self.before, &self.after].map(|model| model.resolve(host, name).reached);
        let mut pods = before.intersection(&after).filter_map(|id| self.after.pod(*id));
        let are_lost =
            pods.all(|pod| self.is_rebooted(pod.host) || self.loses_relay([host, pod.host]));
        !before.is_disjoint(&after) && !Exemption::PowerCut.skips_if(are_lost)
    }

    /// Counts the exemptions from limits, fates, choices and answers, which a player reads many times in each step.
    pub fn count_exemptions(&self) {
        for flow in self.after.flows() {
            let Limits { denied_at, secret_at } = self.lasting_limits(flow);
            let admitted = denied_at.into_iter().filter_map(|host| self.may_admit(flow, host));
            let others = [
                self.may_leak(flow).filter(|_| !secret_at.is_empty()),
                self.after.fate(flow).exemption(),
                self.after.first_choice(flow).and_then(Result::err),
                self.after.needs_relay(flow).and_then(Result::err),
            ];
            admitted.chain(others.into_iter().flatten()).for_each(|exemption| exemption.count(1));
        }
        for host in HOSTS.into_iter().filter(|host| self.after.is_running(*host)) {
            let answers = self.after.names().into_iter().map(|name| self.after.resolve(host, name));
            let open = answers.filter(|answer| answer.reached.is_empty() && answer.has_others);
            Exemption::NameOfAbsentPod.count(open.count());
        }
    }

    /// Returns whether a reboot parts two hosts, because it takes their last relay. Only the hubs listen on TCP.
    fn loses_relay(&self, ends: [Host; 2]) -> bool {
        let is_relayed = self.after.mesh.tcp_only
            && ends[0] != ends[1]
            && !ends.iter().any(|end| HUBS.contains(end));
        is_relayed
            && HUBS.into_iter().all(|hub| self.is_rebooted(hub) || !self.before.is_present(hub))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Exit, History, Mesh, Namespace, Peer, Pod, Policy};

    #[test]
    fn flushed_host_must_deny_a_lan_from_its_start_only_if_it_knew_the_policy() {
        let deny = Policy { app: None, is_egress: false, allows: Peer::Nobody };
        let flow = Flow { from: Sender::Device, to: Target::Pod(0), is_ipv6: false };
        for (place, is_denied) in [(1, true), (3, false)] {
            let mut steps = vec![
                Step::Join(0, Pod::on(EDGE)),
                Step::Stop(EDGE, End::Clean),
                Step::Damage(EDGE, Damage::Firewall),
                Step::Start(EDGE),
            ];
            steps.insert(place, Step::Policy(1, Namespace::Shop, 0, Some(deny)));
            let start = History { mesh: Mesh::default(), steps }
                .changes()
                .nth(4)
                .expect("the model allows every step");
            assert_eq!(start.limits(flow).denied_at.contains(&EDGE), is_denied);
            assert!(start.after.limits(flow).denied_at.contains(&EDGE));
        }
    }

    #[test]
    fn trial_of_an_exit_excuses_only_its_own_pods_on_their_way_to_the_internet() {
        let steps = vec![
            Step::Attach(0, Pod::on(2)),
            Step::Attach(1, Pod::on(1)),
            Step::Exit(1, Some(Exit { app: 0, namespace: None, via: vec![2, 1] })),
            Step::Internet(2, false),
        ];
        let changes: Vec<_> = History { mesh: Mesh::default(), steps }.changes().collect();
        let is_excused = |step: usize, pod, to, tried: &[Host]| {
            let flow = Flow { from: Sender::Pod(pod), to, is_ipv6: false };
            changes[step].after.begins_at_broken_exit(flow, tried)
        };
        assert!(is_excused(3, 0, Target::Internet, &[2]));
        assert!(!is_excused(3, 0, Target::Internet, &[1]));
        assert!(!is_excused(2, 0, Target::Internet, &[2]));
        assert!(!is_excused(3, 1, Target::Internet, &[1, 2]));
        assert!(!is_excused(3, 0, Target::Pod(1), &[2]));
    }
}
