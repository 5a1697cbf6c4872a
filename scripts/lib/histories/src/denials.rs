//! The verdicts of policies and isolated networks.

use crate::world::Host;
use crate::{Flow, Model, Peer, Pod, Policy, Sender, Target};

impl Model {
    /// Returns whether the policies that its host knows let a Pod talk with a peer.
    fn admits(&self, pod: Pod, is_egress: bool, peer: Sender) -> bool {
        let view = self.view(pod.host);
        let known = if let Sender::Pod(id) = peer { view.pods.get(&id) } else { None };
        let policies = self.policies_of(pod).filter(|policy| policy.is_egress == is_egress);
        let verdicts = policies.map(|policy| match policy.allows {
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
        let is_hidden =
            |pod: &Pod| matches!(flow.to, Target::NodePort(_)) || self.is_published(flow, *pod);
        let open = open.filter(|pod| !is_hidden(pod));
        [egress, ingress.or(open.map(|pod| pod.host))]
    }

    /// Returns whether a flow leaves the networks of one of its ends, because that Pod's host translates it.
    fn is_published(&self, flow: Flow, pod: Pod) -> bool {
        matches!(flow.to, Target::Port(_) | Target::Service(_) | Target::NodePort(_))
            && pod.host == self.entry(flow)
            && !pod.is_internal()
    }

    /// Returns the denials that hold whether or not a host has learned of the other end.
    pub(crate) fn own_denials(&self, flow: Flow) -> [Option<Host>; 2] {
        let server = match flow.to {
            Target::Pod(id) | Target::Service(id) | Target::NodePort(id) => Sender::Pod(id),
            Target::Host(host) => Sender::Host(host),
            _ => Sender::Internet,
        };
        let is_masqueraded = matches!(flow.to, Target::NodePort(_));
        let client = if is_masqueraded { Sender::Host(self.entry(flow)) } else { flow.from };
        let is_member =
            |pod: Pod, peer| pod.networks == 0 || pod.networks & self.networks_of(peer, pod) != 0;
        let may_send = |pod: Pod| {
            if matches!(flow.to, Target::Group(_)) {
                // To rules, a group is like a host that is no node.
                return self.admits(pod, true, Sender::Host(0));
            }
            let leaves = server == Sender::Host(pod.host)
                || !matches!(server, Sender::Pod(_)) && !pod.is_internal();
            (leaves || self.is_published(flow, pod) || is_member(pod, server))
                && self.admits(pod, true, server)
                && !self.denies_before_masquerading(flow)
        };
        let may_receive = |pod: Pod| {
            (self.is_published(flow, pod)
                || client == Sender::Host(pod.host)
                || is_member(pod, client))
                && self.admits(pod, false, client)
        };
        let egress = self.sending_pod(flow).filter(|pod| !may_send(*pod));
        let ingress = self.receiver(flow).map(|(_, pod)| pod).filter(|pod| !may_receive(*pod));
        [egress, ingress].map(|pod| Some(pod?.host))
    }

    /// Returns whether a `Deny` of the receiver matches a sender that only its own host still knows.
    fn denies_before_masquerading(&self, flow: Flow) -> bool {
        let (host, Target::NodePort(id)) = (self.entry(flow), flow.to) else { return false };
        let Some(known) = self.view(host).pods.get(&id) else { return false };
        let pod = Pod { host, ..*known };
        let tier = |is_baseline| self.tier_verdict(is_baseline, pod, false, flow.from);
        let is_isolated = self.policies_of(pod).any(|policy| !policy.is_egress);
        tier(false).or_else(|| tier(true).filter(|_| !is_isolated)) == Some(false)
    }

    /// Returns the NetworkPolicies that select a Pod, as far as its host knows.
    fn policies_of(&self, pod: Pod) -> impl Iterator<Item = &Policy> {
        self.view(pod.host).policies.iter().filter_map(move |((namespace, _), policy)| {
            (*namespace == pod.namespace && policy.app.is_none_or(|app| app == pod.app))
                .then_some(policy)
        })
    }

    /// Returns whether a flow has a Pod on a host to which a policy or an isolated network applies.
    pub(crate) fn has_guarded_end(&self, flow: Flow, host: Host) -> bool {
        self.is_guarded(flow, host, false) || self.is_guarded(flow, host, true)
    }

    /// Returns whether one applies to the receiver of the flow's requests or replies, or to the egress of their sender.
    pub(crate) fn is_guarded(&self, flow: Flow, host: Host, for_replies: bool) -> bool {
        let sender = self.sending_pod(flow).map(|pod| (pod, !for_replies));
        let receiver = self.receiver(flow).map(|(_, pod)| (pod, for_replies));
        sender.into_iter().chain(receiver).filter(|(pod, _)| pod.host == host).any(
            |(pod, is_egress)| {
                let mut tiers = self.view(host).tiers.values();
                pod.networks != 0
                    || self.policies_of(pod).any(|policy| policy.is_egress || !is_egress)
                    || tiers
                        .any(|policy| (policy.is_egress || !is_egress) && policy.subject.has(pod))
            },
        )
    }
}
