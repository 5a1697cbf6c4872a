//! The starting points and the budgets of events.

use std::{thread, time::Duration};

use ipnet::IpNet;
use stateright::{Checker, HasDiscoveries, Model, Property};
use weft_gossip::ipam::Init;

use crate::{
    host::{Lie, ModelNode, Mutation, RecordKinds},
    state::{Action, Budget, State},
};

/// A starting point and a budget for each kind of event.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The title for the output.
    pub title: &'static str,
    /// The number of nodes that vote on the founders; 0 if the first nodes found rings themselves.
    pub voters: usize,
    /// The number of nodes that found a ring each, if there is no vote.
    pub founders: usize,
    /// The number of nodes.
    pub hosts: usize,
    /// The nodes that name a trustee.
    pub ephemeral: &'static [usize],
    /// The address space.
    pub range: &'static str,
    /// Nodes that have exchanged their records and have Pods at the start.
    pub first_group: &'static [usize],
    /// A second group of such nodes, which does not know the first.
    pub second_group: &'static [usize],
    /// The nodes on which Pods are started and stopped.
    pub pod_hosts: &'static [usize],
    /// The number of Pods to start.
    pub allocations: u8,
    /// The number of Pods to start with a specific address.
    pub specific: u8,
    /// The number of Pods to start with an address from a subnet.
    pub subnets: u8,
    /// The possible merge orders: the node on which the order is given, and a node of the other ring.
    pub merges: &'static [(usize, usize)],
    /// The number of merge orders.
    pub merge_count: u8,
    /// The nodes that may leave.
    pub may_leave: &'static [usize],
    /// The number of nodes that leave.
    pub leaves: u8,
    /// The number of Pods to stop.
    pub releases: u8,
    /// The possible removals: the node on which the removal is requested, and the removed node.
    pub removals: &'static [(usize, usize)],
    /// The number of removals.
    pub removal_count: u8,
    /// Whether removals may also use force.
    pub force: bool,
    /// The nodes that may crash.
    pub may_crash: &'static [usize],
    /// The number of crashes.
    pub crashes: u8,
    /// The nodes that may die.
    pub may_die: &'static [usize],
    /// The number of deaths.
    pub deaths: u8,
    /// The number of times that one node is disconnected from all others.
    pub disconnections: u8,
    /// Whether a node's earlier records can still arrive, even after its death.
    pub old_records: bool,
    /// The number of ticks of the clock.
    pub ticks: u8,
    /// The captured nodes. They should have no Pods.
    pub may_lie: &'static [usize],
    /// The number of false transfers.
    pub lies: u8,
    /// Whether a node delivers all its records at once, instead of those of one origin at a time.
    pub sync_all_records: bool,
    /// Whether acknowledgements travel separately from ownership records.
    pub separate_acks: bool,
    /// The fraction of states whose end is checked: one in this many.
    pub end_check_interval: u64,
    /// The maximum number of steps.
    pub max_steps: usize,
    /// The rule to break.
    pub mutation: Option<Mutation>,
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            title: "",
            voters: 0,
            founders: 1,
            hosts: 3,
            ephemeral: &[],
            range: "10.32.0.0/29",
            first_group: &[],
            second_group: &[],
            pod_hosts: &[],
            allocations: 0,
            specific: 0,
            subnets: 0,
            merges: &[],
            merge_count: 0,
            may_leave: &[],
            leaves: 0,
            releases: 0,
            removals: &[],
            removal_count: 0,
            force: false,
            may_crash: &[],
            crashes: 0,
            may_die: &[],
            deaths: 0,
            disconnections: 0,
            old_records: false,
            ticks: 0,
            may_lie: &[],
            lies: 0,
            sync_all_records: true,
            separate_acks: false,
            end_check_interval: 16,
            max_steps: usize::MAX,
            mutation: None,
        }
    }
}

/// The result of a check.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The number of different states visited.
    pub states: usize,
    /// Whether all states within the budgets were visited.
    pub complete: bool,
    /// The violated properties, each with the events that lead to the violation.
    pub failures: Vec<String>,
}

impl Scenario {
    /// Returns whether operators may remove nodes on which other removals were ordered.
    fn has_war(&self) -> bool {
        let removes = |node: usize| self.removals.iter().any(|(on, _)| *on == node);
        self.force || self.removals.iter().any(|(_, removed)| removes(*removed))
    }

    /// Visits all states.
    pub fn check(&self) -> Outcome {
        self.visit(HasDiscoveries::All)
    }

    /// Visits the states until one violates this property.
    pub fn find(&self, property: &'static str) -> Outcome {
        self.visit(HasDiscoveries::AnyOf([property].into()))
    }

    fn visit(&self, end: HasDiscoveries) -> Outcome {
        let threads = thread::available_parallelism().map_or(2, usize::from);
        let mut checker = self.clone().checker().threads(threads).finish_when(end);
        if self.max_steps != usize::MAX {
            checker = checker.target_state_count(self.max_steps);
        }
        let checker = checker.spawn_bfs().join();
        let failures: Vec<String> = checker
            .discoveries()
            .into_iter()
            .map(|(property, path)| {
                let actions = path.clone().into_actions();
                let last = path.last_state().clone();
                let why = last.ends_well().err().unwrap_or_default();
                format!("{}: {property}: {actions:#?}\n{last:?}{why}", self.title)
            })
            .collect();
        let complete = failures.is_empty() && checker.state_count() < self.max_steps;
        Outcome { states: checker.unique_state_count(), complete, failures }
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let range: IpNet = self.range.parse().expect("invariant: a range");
        let init = |index| match (self.voters, index) {
            (0, _) if index < self.founders => Init::Founder,
            (0, _) => Init::Auto,
            (voters, _) if index < voters => Init::Consensus(Some(voters)),
            // It takes no part in the vote, and requests ranges when it needs some.
            (_, _) => Init::Observer,
        };
        let host = |index| {
            ModelNode::new(index, self.hosts, range, init(index), self.old_records, self.mutation)
        };
        let budget = Budget {
            allocations: self.allocations,
            specific: self.specific,
            subnets: self.subnets,
            merges: self.merge_count,
            leaves: self.leaves,
            releases: self.releases,
            removals: self.removal_count,
            crashes: self.crashes,
            deaths: self.deaths,
            disconnections: self.disconnections,
            ticks: self.ticks,
            lies: self.lies,
        };
        let apart = self.founders > 1;
        let mut state = State::new((0..self.hosts).map(host).collect(), budget, apart);
        self.ephemeral.iter().for_each(|index| state.host(*index).make_ephemeral());
        for round in 0..8 {
            let now = state.now;
            for first_group in [self.first_group, self.second_group] {
                for index in first_group {
                    if round == 2 {
                        state.host(*index).allocate("first", now);
                    }
                    first_group
                        .iter()
                        .filter(|to| *to != index)
                        .for_each(|to| state.sync(*index, *to));
                }
            }
            if !self.first_group.is_empty() {
                state.advance(Duration::from_secs(3));
            }
        }
        (0..self.hosts).for_each(|index| state.host(index).refresh());
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let count = state.hosts.len();
        for to in state.alive_hosts() {
            if self.old_records {
                for from in (0..count).filter(|from| *from != to && state.are_connected(*from, to))
                {
                    let alive = state.hosts[from].alive;
                    let ages = usize::from(alive)..=state.hosts[from].former.len();
                    actions.extend(ages.map(|age| Action::ReceiveOld { from, to, age }));
                }
            }
            let others =
                state.alive_hosts().filter(|from| *from != to && state.are_connected(*from, to));
            for from in others {
                if self.sync_all_records {
                    actions.push(Action::Sync { from, to });
                    continue;
                }
                for origin in (0..count).filter(|origin| *origin != to) {
                    let all_kinds: &[RecordKinds] = if self.separate_acks {
                        &[RecordKinds::Ranges, RecordKinds::Removals]
                    } else {
                        &[RecordKinds::All]
                    };
                    let receive =
                        |kinds: &RecordKinds| Action::Receive { from, to, origin, kinds: *kinds };
                    actions.extend(all_kinds.iter().map(receive));
                }
            }
            let may = |left: u8, list: &[usize]| left > 0 && list.contains(&to);
            if may(state.budget.allocations, self.pod_hosts) {
                actions.push(Action::Allocate(to));
            }
            if may(state.budget.specific, self.pod_hosts) {
                actions.push(Action::AllocateSpecific(to));
            }
            if may(state.budget.subnets, self.pod_hosts) {
                actions.push(Action::AllocateInSubnet(to));
            }
            if state.budget.merges > 0 {
                let of_this = self.merges.iter().filter(|(on, _)| *on == to);
                actions.extend(of_this.map(|(on, with)| Action::Merge(*on, *with)));
            }
            if may(state.budget.leaves, self.may_leave) && !state.hosts[to].leaves() {
                actions.push(Action::Leave(to));
            }
            if may(state.budget.releases, self.pod_hosts) {
                actions.push(Action::Release(to));
            }
            if may(state.budget.crashes, self.may_crash) {
                actions.push(Action::Crash(to));
            }
            if may(state.budget.lies, self.may_lie) {
                for other in 0..count {
                    let lies = [Lie::GrantAll(other), Lie::Leave(other), Lie::Close(other)];
                    actions.extend(lies.map(|lie| Action::Lie(to, lie)));
                }
            }
            if may(state.budget.deaths, self.may_die) {
                actions.push(Action::Die(to));
            }
            if state.budget.removals > 0 {
                let of_this = self.removals.iter().filter(|(on, _)| *on == to);
                actions.extend(
                    of_this.clone().map(|(on, removed_node)| Action::Remove(*on, *removed_node)),
                );
                if self.force {
                    actions.extend(
                        of_this.map(|(on, removed_node)| Action::Force(*on, *removed_node)),
                    );
                }
            }
        }
        if state.cut.is_some() {
            actions.push(Action::Reconnect);
        } else if state.budget.disconnections > 0 {
            actions.extend(state.alive_hosts().map(Action::Disconnect));
        }
        if state.budget.ticks > 0 {
            actions.push(Action::Wait);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        state.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("unique anywhere", |_, state: &State| state.unique_anywhere()),
            Property::always("single owners", |_, state: &State| state.has_single_owners()),
            Property::always("removals spare the others", |scenario: &Self, state: &State| {
                scenario.has_war() || state.removals_spare(scenario.first_group)
            }),
            Property::always("unique after exchange", |_, state: &State| {
                state.unique_after_exchange()
            }),
            Property::always("no address is lost", |_, state: &State| state.no_address_is_lost()),
            Property::always("ends well", |scenario: &Self, state: &State| {
                let chosen = state.hosts.iter().fold(0, |sum, host| host.digest ^ sum);
                !chosen.is_multiple_of(scenario.end_check_interval) || state.ends_well().is_ok()
            }),
        ]
    }
}
