//! A model of a cluster, which carries out steps. It panics at a step that would harm a real one.

use std::collections::BTreeSet;

use ipnet::IpNet;
use serde_json::json;
use weft_config::{Pairs, overrides};

use crate::Outcome;
use crate::plan::drain::Drain;
use crate::plan::{Goal, Step, has_left, plan};
use crate::ranges::{cover, parse};
use crate::state::{Cluster, Daemons, Health, Name, Node, Pod, Proxy};
use crate::task::{Dirs, Facts, Network, Task};

pub(super) const OLD: &str = "10.42.0.0/16";

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) is_deleted: bool,
    /// The settings of the running daemons.
    pub(super) running: Option<Pairs>,
    /// The nodes with a saved state, and its range.
    pub(super) saved: BTreeSet<(String, Vec<IpNet>)>,
    switched: BTreeSet<String>,
    running_proxy: Vec<IpNet>,
    /// The number of changes until the command is killed.
    fuel: usize,
}

impl World {
    /// Returns three nodes with another network that occupies Weft's ports, and two controllers with two Pods on each.
    pub(super) fn new() -> Self {
        let other = Some(("/old/10-flannel.conflist".into(), Some(Network::Flannel)));
        let facts = Facts {
            other,
            old_ranges: parse(OLD),
            udp: vec![6783],
            tcp: vec![6782],
            ..Facts::default()
        };
        let pod = |n: usize| Pod {
            name: Name { namespace: "shop".into(), name: format!("p{n}") },
            uid: n.to_string(),
            node: format!("n{}", n % 3),
            group: (n % 2).to_string(),
            addresses: parse(OLD),
            ..Pod::default()
        };
        let dirs = Dirs { conf: "/conf".into(), bin: "/bin".into() };
        let cluster = Cluster {
            weft: Daemons {
                reads_overrides: true,
                desired: 3,
                dirs,
                uid: "0-123456789abc".into(),
                ..Daemons::default()
            },
            nodes: (0..3)
                .map(|n| (format!("n{n}"), Node { facts: facts.clone(), ..Node::default() }))
                .collect(),
            pods: (0..12).map(pod).collect(),
            services: parse("10.43.0.0/16"),
            proxy: Some(Proxy { ranges: parse(OLD), has_other_mode: false }),
            old_daemons: vec![(Network::Flannel, Name::default())],
            ..Cluster::default()
        };
        Self { cluster, running_proxy: parse(OLD), ..Self::default() }
    }

    /// Runs a command, which is killed before it makes more than `fuel` changes.
    pub(super) fn run(&mut self, goal: &Goal, fuel: usize) -> Outcome {
        let steps = plan(&self.cluster, goal)?.steps;
        self.fuel = fuel;
        let outcome = steps.iter().try_for_each(|step| self.take(step));
        self.fuel = 0;
        outcome
    }

    pub(super) fn after(&self, goal: &Goal) -> Self {
        let mut world = self.clone();
        world.run(goal, usize::MAX).unwrap();
        world
    }

    /// Returns the state after an interruption at each point of a command.
    pub(super) fn interruptions(&self, goal: &Goal) -> Vec<Self> {
        let killed = |fuel| {
            let mut world = self.clone();
            let why = world.run(goal, fuel).err()?;
            assert_eq!(why.cause, "killed");
            Some(world)
        };
        (1..).map_while(killed).collect()
    }

    fn spend(&mut self) -> Outcome {
        if self.cluster.moving.is_some() {
            self.check_workloads();
        }
        self.fuel = self.fuel.checked_sub(1).ok_or("killed")?;
        Ok(())
    }

    fn setting(&self, key: &str) -> Vec<IpNet> {
        parse(self.running.as_ref().and_then(|all| all.get(key)).map_or("", String::as_str))
    }

    /// Checks that all Pods have a network and reach each other, and that no controller lacks two.
    pub(super) fn check_workloads(&self) {
        let (pods, new) = (&self.cluster.pods, self.setting("ipalloc-range"));
        for pod in pods {
            let has_old = self.cluster.nodes[&pod.node].facts.other.is_some()
                && !self.cluster.old_daemons.is_empty();
            let is_joined =
                self.cluster.pods_in(&new).is_empty() || self.setting("old-range") == parse(OLD);
            assert!(
                pod.is_in(&new) || pod.is_in(&parse(OLD)) && has_old && is_joined,
                "{pod} is cut off"
            );
            assert!(
                self.running_proxy.is_empty() || cover(&self.running_proxy, &pod.addresses[0]),
                "{pod} is masqueraded"
            );
            assert!(
                pods.iter()
                    .filter(|other| other.group == pod.group && other.health != Health::Ready)
                    .count()
                    < 2
            );
        }
    }

    /// Restarts all daemons. Another tool can cause that at any time.
    pub(super) fn restart(&mut self) {
        let Cluster { declared, overrides, moving, nodes, weft, .. } = &self.cluster;
        if weft.is_stopped {
            return;
        }
        let mut files: Pairs = serde_json::from_value(json!(moving)).unwrap_or_default();
        files.insert(overrides::KEY.to_owned(), json!(overrides).to_string());
        let mut settings = overrides::apply(declared, &files).unwrap();
        settings.retain(|_, value| !value.is_empty());
        let has_other = nodes.values().any(|node| node.facts.other.is_some());
        self.running = (settings.contains_key("old-range") || !has_other || !self.saved.is_empty())
            .then_some(settings);
        let range = self.setting("ipalloc-range");
        assert!(self.saved.iter().all(|(_, saved)| *saved == range), "a daemon cannot start");
        for (name, node) in self.cluster.nodes.iter_mut().filter(|_| self.running.is_some()) {
            node.ranges.clone_from(&range);
            self.saved.insert((name.clone(), range.clone()));
        }
        self.cluster
            .pods
            .iter_mut()
            .filter(|pod| pod.addresses.is_empty())
            .for_each(|pod| pod.addresses.clone_from(&range));
    }

    fn new_address(&self, node: &str) -> Vec<IpNet> {
        let is_old =
            self.cluster.nodes[node].facts.other.is_some() && !self.switched.contains(node);
        if is_old { parse(OLD) } else { self.setting("ipalloc-range") }
    }

    /// Lets each ending Pod be replaced, and each new one become ready.
    pub(super) fn tick(&mut self) {
        for place in 0..self.cluster.pods.len() {
            let address = self.new_address(&self.cluster.pods[place].node);
            let pod = &mut self.cluster.pods[place];
            if std::mem::take(&mut pod.health) == Health::Ending {
                (pod.health, pod.addresses) = (Health::Unready, address);
            }
        }
    }

    fn drain(&mut self, mut drain: Drain<'_>) -> Outcome {
        for _ in 0..50 {
            let pods = self.cluster.pods.clone();
            let round = drain.round(&pods);
            if round.evict.is_empty() && round.awaited.is_empty() {
                return Ok(());
            }
            self.tick();
            for pod in round.evict {
                self.spend()?;
                drain.note_eviction(pod);
                self.cluster.pods.iter_mut().find(|other| other.uid == pod.uid).unwrap().health =
                    Health::Ending;
            }
        }
        Err("stuck".into())
    }

    fn work(&mut self, node: &str, task: &Task) {
        match task {
            Task::Inspect { .. } | Task::Reach(_) => assert!(self.running.is_some()),
            Task::Switch => drop(self.switched.insert(node.to_owned())),
            Task::Unswitch => drop(self.switched.remove(node)),
            Task::RemoveOld(..) => {
                let facts = std::mem::take(&mut self.cluster.nodes.get_mut(node).unwrap().facts);
                assert!(
                    self.cluster.old_daemons.is_empty() && !facts.is_embedded,
                    "it would come back"
                );
                self.switched.remove(node);
            }
            Task::Wipe => {
                assert!(self.running.is_none() && !self.switched.contains(node));
                self.saved.retain(|(name, _)| name != node);
            }
        }
    }

    fn take(&mut self, step: &Step) -> Outcome {
        if !matches!(step, Step::Say(_)) {
            self.spend()?;
        }
        match step {
            Step::Say(_) => {}
            Step::SaveMove(moving) => self.cluster.moving = Some(moving.clone()),
            Step::ForgetMove => self.cluster.moving = None,
            Step::SaveOverrides(overrides) => self.cluster.overrides = overrides.clone(),
            Step::RestartDaemons => self.restart(),
            Step::StopDaemons => (self.cluster.weft.is_stopped, self.running) = (true, None),
            Step::StartDaemons if std::mem::take(&mut self.cluster.weft.is_stopped) => {
                self.restart()
            }
            Step::StartDaemons => {}
            Step::AwaitDaemons => assert!(self.running.is_some()),
            Step::SetProxy(ranges) => {
                self.cluster.proxy.as_mut().unwrap().ranges = parse(ranges);
                self.spend()?;
                self.running_proxy = parse(ranges);
            }
            Step::OnNodes(nodes, task) => {
                for node in nodes {
                    self.work(node, task);
                    self.spend()?;
                }
            }
            Step::TryPod { node, ranges, .. } => assert_eq!(self.new_address(node), *ranges),
            Step::Drain { node, ranges, force } => self.drain(Drain::new(node, ranges, *force))?,
            Step::RequireLeft(nodes, ranges) => {
                has_left(&self.cluster, nodes, ranges)?;
                (0..2).for_each(|_| self.tick());
            }
            Step::Halt(why) => return Err(why.clone()),
            Step::DeleteOld(_, names) => {
                self.cluster.old_daemons.retain(|(_, name)| !names.contains(name))
            }
            Step::DeletePods(ranges) => {
                while let Some(pod) = self.cluster.pods.iter_mut().find(|pod| pod.is_in(ranges)) {
                    pod.addresses.clear();
                    self.spend()?;
                }
            }
            Step::ClearNodes => {
                self.cluster.nodes.values_mut().for_each(|node| node.ranges.clear())
            }
            Step::DeleteWeft => self.is_deleted = true,
        }
        Ok(())
    }
}
