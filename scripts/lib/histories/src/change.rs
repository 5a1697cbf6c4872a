//! The promises that hold during a step.

use crate::world::{EDGE, HUBS, Host, lan_of};
use crate::{Damage, End, Fate, Flow, Limits, Model, Name, Sender, Source, Step, Target};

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

    /// Returns whether a host learns of several changes one by one, so that it briefly enforces a mix of old and new orders.
    fn learns_gradually(&self, host: Host) -> bool {
        matches!(self.step, Step::Heal(_)) && self.before.has_missed_changes(host)
    }

    /// Returns whether a host is without some of its nftables rules for a part of the step.
    pub fn lifts_rules(&self, host: Host) -> bool {
        matches!(self.step, Step::Damage(on, damage) if on == host && damage.lifts_rules())
            || self.before.lacks_rules(host)
    }

    /// Returns the limits that hold from the beginning of the step for a flow of [`Self::after`].
    pub fn limits(&self, flow: Flow) -> Limits {
        let Limits { mut denied_at, mut secret_at } = self.after.limits(flow);
        let (entry, is_from_host) =
            (self.after.entry(flow), matches!(flow.from, Sender::Host(_) | Sender::Device));
        if self.old_flows.contains(&flow) {
            let old = self.before.limits(flow);
            let is_new_server =
                self.before.receiver(flow).is_none() && matches!(flow.to, Target::Port(_));
            denied_at.retain(|host| is_new_server || old.denied_at.contains(host));
            secret_at.retain(|host| old.secret_at.contains(host));
        } else if is_from_host || matches!(flow.to, Target::Further(_)) {
            // Nothing waits for a host's first address, or for other hosts to learn of a prefix.
            secret_at.clear();
        }
        // These are the gaps that docs/security.md states.
        denied_at.retain(|host| !self.lifts_rules(*host) && !self.learns_gradually(*host));
        let has_no_rules =
            self.is_rebooted(entry) || self.step == Step::Damage(entry, Damage::Rules);
        if is_from_host && has_no_rules
            || self.learns_gradually(entry) && !matches!(flow.to, Target::Pod(_))
        {
            secret_at.clear();
        }
        Limits { denied_at, secret_at }
    }

    /// Returns whether a connection that worked with this source must survive the step.
    pub fn keeps(&self, flow: Flow, source: Source) -> bool {
        let Fate::Arrives(sources) = self.after.fate(flow) else { return false };
        let entry = self.after.entry(flow);
        let translator = match (source, flow.to) {
            (Source::Lan(host) | Source::Uplink(host), _) | (_, Target::Port(host)) => Some(host),
            (Source::Alias, _) | (_, Target::Device(_)) => Some(EDGE),
            (Source::Own, _) => None,
        };
        let hosts = [Some(entry), translator, self.after.last_host(flow)];
        let has_reason = match self.step {
            // Without its translation, a packet meets a closed port.
            Step::Damage(..) => translator
                .into_iter()
                .chain(self.before.has_alias(flow).then_some(EDGE))
                .any(|host| self.lifts_rules(host)),
            // The other gateway then sees another source.
            Step::Route(EDGE, _)
                if flow.from == Sender::Device
                    && self.before.has_alias(flow) != self.after.has_alias(flow) =>
            {
                true
            }
            // Only a gateway marks the connections that its Pods open through another one.
            Step::Route(host, Some(_)) if host == entry && translator != Some(entry) => {
                matches!((flow.from, flow.to), (Sender::Pod(_), Target::Device(0)))
                    && lan_of(host) == Some(0)
            }
            // A daemon saves the gateways of new flows only once a second.
            Step::Restart(host, End::Crash) => host == entry && sources.len() > 1,
            _ => hosts
                .into_iter()
                .flatten()
                .any(|host| self.is_rebooted(host) || self.learns_gradually(host)),
        };
        sources.contains(&source) && !has_reason
    }

    /// Returns whether a host must never answer during the step that a name has no address.
    pub fn keeps_name(&self, host: Host, name: Name) -> bool {
        let [before, after] =
            [&self.before, &self.after].map(|model| model.resolve(host, name).reached);
        before
            .intersection(&after)
            .filter_map(|id| self.after.pod(*id))
            .any(|pod| !self.is_rebooted(pod.host) && !self.loses_relay([host, pod.host]))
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
