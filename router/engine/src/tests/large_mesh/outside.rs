//! A stand-in for what a host observes outside the mesh: the flows that it forwards, its neighbours, and its Pods' groups.

use std::net::IpAddr;

use weft_desired::evidence::{
    CHECK_TIME, Check, Checked, Destinations, Flows, Neighbours, REPLY_TIME, REQUEST_TIME,
};
use weft_forwarding::GroupReports;

use super::*;

/// The networks around one host. The Internet has the prefix of length 0.
#[derive(Debug, Default)]
pub(super) struct Outside {
    /// The networks from which nothing comes back.
    pub(super) dead: BTreeSet<IpNet>,
    /// The networks to which the host's firewall forwards nothing.
    pub(super) blocked: BTreeSet<IpNet>,
    /// Whether a rule of the operator does that.
    pub(super) is_deliberate: bool,
    /// Whether no machine in a LAN is awake, and whether targets never answer.
    pub(super) is_asleep: bool,
    pub(super) has_mute_targets: bool,
    /// Whether the kernel knows no machine in a LAN until a flow has gone there.
    pub(super) lacks_neighbours: bool,
    /// Whether all flows look like streams without replies.
    pub(super) is_one_way: bool,
    /// The destination of all flows, if they have only one.
    pub(super) only_server: Option<IpAddr>,
    /// The groups that Pods have joined.
    pub(super) groups: BTreeSet<IpAddr>,
    /// The number of checks so far.
    pub(super) checks: usize,
    /// The times of the last request and of the last reply.
    asked: BTreeMap<IpNet, Time>,
    answered: BTreeMap<IpNet, Time>,
    reported: BTreeMap<IpNet, Flows>,
    results: Vec<(Time, Checked)>,
}

impl Outside {
    /// Forwards a request to a network. Returns whether it gets a reply.
    pub(super) fn forward(&mut self, network: IpNet, now: Time) -> bool {
        let is_answered = !self.dead.contains(&network) && !self.blocked.contains(&network);
        self.asked.insert(network, now);
        self.answered.extend(is_answered.then_some((network, now)));
        is_answered
    }

    pub(super) fn check(&mut self, Check { network, sample, targets, .. }: Check, now: Time) {
        let is_dead = self.dead.contains(&network);
        let neighbours = match network.prefix_len() {
            0 => Neighbours::Router(address(0).ip()),
            _ if self.lacks_neighbours && !self.asked.contains_key(&network) => Neighbours::Unknown,
            _ if is_dead || self.is_asleep => Neighbours::Silent(vec![sample]),
            _ => Neighbours::Machine(sample),
        };
        let is_mute = is_dead || self.has_mute_targets;
        let waits = matches!(neighbours, Neighbours::Silent(_)) || is_mute && !targets.is_empty();
        let answered = if is_mute { Vec::new() } else { targets };
        self.checks += 1;
        self.results
            .push((now + CHECK_TIME * u32::from(waits), Checked { network, neighbours, answered }));
    }

    pub(super) fn report_groups(&self, engine: &mut Engine, now: Time) {
        engine.pods.handle_groups(
            GroupReports { joined: self.groups.clone(), ..GroupReports::default() },
            now,
        );
    }

    /// Tells the engine what has changed.
    pub(super) fn report(&mut self, engine: &mut Engine, now: Time) {
        let results =
            Vec::from_iter(self.results.extract_if(.., |(due, _)| *due <= now).map(|(_, it)| it));
        if !results.is_empty() {
            engine.handle_host(HostEvent::Checked(results), now);
        }
        let flows = engine.networks.state().watched.iter().map(|it| {
            let is_recent = |all: &BTreeMap<_, Time>, time| {
                all.get(&it.network).is_some_and(|at| now < *at + time)
            };
            let (is_asked, is_answered) =
                (is_recent(&self.asked, REQUEST_TIME), is_recent(&self.answered, REPLY_TIME));
            (
                it.network,
                Flows {
                    is_asked,
                    awaited: match self.only_server {
                        _ if !is_asked || self.is_one_way => Destinations::None,
                        Some(server) => Destinations::One(server),
                        None => Destinations::Several,
                    },
                    is_answered,
                    is_filtered: self.blocked.contains(&it.network),
                    is_blocked: self.blocked.contains(&it.network) && !self.is_deliberate,
                },
            )
        });
        let flows: BTreeMap<_, _> = flows.collect();
        if flows != self.reported {
            self.reported = flows.clone();
            engine.handle_host(HostEvent::Flows(flows), now);
        }
    }
}
