//! The orders of operators, as they are or as a host knows them.

use std::collections::{BTreeMap, BTreeSet};

use crate::world::Host;
use crate::{Exit, Mode, Namespace, Pod, PodId, Policy, Step, TierPolicy};

/// Everything that operators have ordered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Orders {
    pub(crate) pods: BTreeMap<PodId, Pod>,
    pub(crate) policies: BTreeMap<(Namespace, u8), Policy>,
    pub(crate) tiers: BTreeMap<u8, TierPolicy>,
    pub(crate) routes: BTreeMap<Host, Mode>,
    pub(crate) exit: Option<Exit>,
    pub(crate) exposed: BTreeSet<Host>,
}

impl Orders {
    /// Returns the host of a step that a host can also take while it is away.
    pub(crate) fn place_of(&self, step: &Step) -> Option<Host> {
        match step {
            Step::Attach(_, pod) => Some(pod.host),
            Step::Detach(id) | Step::Label(id, _) | Step::Name(id, _) => {
                self.pods.get(id).map(|pod| pod.host)
            }
            Step::Policy(host, ..) | Step::Tier(host, ..) | Step::Damage(host, _) => Some(*host),
            _ => None,
        }
    }

    pub(crate) fn apply(&mut self, step: &Step) {
        match step.clone() {
            Step::Attach(id, pod) | Step::Move(id, pod) | Step::Join(id, pod) => {
                self.pods.insert(id, pod);
            }
            Step::Detach(id) | Step::Vanish(id) => _ = self.pods.remove(&id),
            Step::Label(id, app) => _ = self.pods.entry(id).and_modify(|pod| pod.app = app),
            Step::Name(id, is_web) => _ = self.pods.entry(id).and_modify(|pod| pod.is_web = is_web),
            Step::Policy(_, namespace, number, Some(policy)) => {
                self.policies.insert((namespace, number), policy);
            }
            Step::Policy(_, namespace, number, None) => {
                self.policies.remove(&(namespace, number));
            }
            Step::Tier(_, number, Some(policy)) => _ = self.tiers.insert(number, policy),
            Step::Tier(_, number, None) => _ = self.tiers.remove(&number),
            Step::Route(host, Some(mode)) => _ = self.routes.insert(host, mode),
            Step::Route(host, None) => _ = self.routes.remove(&host),
            Step::Exit(_, exit) => self.exit = exit,
            Step::Expose(host, true) => _ = self.exposed.insert(host),
            Step::Expose(host, false) => _ = self.exposed.remove(&host),
            Step::Remove(host) => {
                self.exposed.remove(&host);
                self.routes.remove(&host);
                self.pods.retain(|_, pod| pod.host != host);
            }
            _ => {}
        }
    }
}
