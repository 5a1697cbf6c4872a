//! The state of a mesh after some steps.

use std::collections::{BTreeMap, BTreeSet};

use crate::orders::Orders;
use crate::world::{EDGE, HUBS, Host, LOW_LIMIT, lan_of};
use crate::{Damage, End, Mesh, Mode, Namespace, Pod, PodId, Software, Step};

/// The number of steps for which the further addresses of an ended Pod are watched. Weft protects them for far longer.
const LINGERING_STEPS: u8 = 3;

/// The one host that is stopped or partitioned.
#[derive(Debug, Clone)]
struct Away {
    host: Host,
    /// The end of its daemon; `None` in a partition.
    end: Option<End>,
    /// The orders as this host knows them, and as all others do.
    knows: Orders,
    others_know: Orders,
    /// Whether its nftables rules were flushed while no daemon ran.
    lacks_rules: bool,
}

impl Away {
    fn new(host: Host, end: Option<End>, orders: &Orders) -> Self {
        Self { host, end, knows: orders.clone(), others_know: orders.clone(), lacks_rules: false }
    }
}

/// The state of a mesh.
#[derive(Debug, Clone)]
pub struct Model {
    /// The properties that never change.
    pub mesh: Mesh,
    pub(crate) orders: Orders,
    pub(crate) members: BTreeSet<Host>,
    /// The hosts that have an address in the mesh.
    pub(crate) addressed: BTreeSet<Host>,
    unplugged: BTreeSet<Host>,
    /// The hosts whose packets get lost on the way to their LAN, and to the Internet.
    without_lan: BTreeSet<Host>,
    without_internet: BTreeSet<Host>,
    /// The hosts that have ever lost one of the two. They may prefer others to themselves for a long time.
    pub(crate) shaken: BTreeSet<Host>,
    /// The hosts that have lost one of the two, or met other software, since their daemon has started.
    pub(crate) disturbed: BTreeSet<Host>,
    /// Those of them that were a gateway or an exit at that time. They may doubt their health.
    pub(crate) doubting: BTreeSet<Host>,
    /// The orders that each host knew when its firewall's rules were last saved.
    saved: BTreeMap<Host, Orders>,
    away: Option<Away>,
    /// The Pods that have ended, each with the number of steps since.
    ended: BTreeMap<PodId, (Pod, u8)>,
}

impl Model {
    /// Returns the state before the first step: all hosts but the edge are members.
    pub fn new(mesh: Mesh) -> Self {
        Self {
            mesh,
            orders: Orders::default(),
            members: (1..EDGE).collect(),
            addressed: BTreeSet::new(),
            unplugged: BTreeSet::new(),
            without_lan: BTreeSet::new(),
            without_internet: BTreeSet::new(),
            shaken: BTreeSet::new(),
            doubting: BTreeSet::new(),
            disturbed: BTreeSet::new(),
            saved: BTreeMap::new(),
            away: None,
            ended: BTreeMap::new(),
        }
    }

    fn away(&self, host: Host) -> Option<&Away> {
        self.away.as_ref().filter(|away| away.host == host)
    }

    /// Returns the orders as far as a host can know them.
    pub(crate) fn view(&self, host: Host) -> &Orders {
        match &self.away {
            Some(away) if away.host == host => &away.knows,
            Some(away) => &away.others_know,
            None => &self.orders,
        }
    }

    /// Returns whether the saved rules of a host's firewall follow other orders than the present ones.
    pub(crate) fn has_outdated_copy(&self, host: Host) -> bool {
        self.saved.get(&host).is_some_and(|saved| saved != self.view(host))
    }

    /// Returns whether a host is a gateway or a node of the exit.
    pub(crate) fn leads_outside(&self, host: Host) -> bool {
        let Orders { routes, exit, .. } = self.view(host);
        routes.contains_key(&host) || exit.iter().any(|exit| exit.via.contains(&host))
    }

    /// Returns whether a host has lost its nftables rules, and has no daemon that could restore them.
    pub fn lacks_rules(&self, host: Host) -> bool {
        self.away(host).is_some_and(|away| away.lacks_rules)
    }

    /// Returns the same state without such a loss.
    pub(crate) fn with_rules(&self) -> Self {
        let mut model = self.clone();
        model.away.iter_mut().for_each(|away| away.lacks_rules = false);
        model
    }

    /// Returns whether a host is a member that reaches the others.
    pub fn is_present(&self, host: Host) -> bool {
        self.members.contains(&host) && self.away(host).is_none()
    }

    /// Returns the number of such members, including those without steps.
    pub fn present_nodes(&self) -> usize {
        let others = if self.mesh.low_limit { LOW_LIMIT.1 - EDGE } else { 0 };
        self.members.len() + others - usize::from(self.away.is_some())
    }

    /// Returns whether the daemon of a host runs.
    pub fn is_running(&self, host: Host) -> bool {
        self.members.contains(&host) && self.away(host).is_none_or(|away| away.end.is_none())
    }

    /// Returns whether a member has power.
    pub fn is_on(&self, host: Host) -> bool {
        self.members.contains(&host)
            && self.away(host).is_none_or(|it| it.end != Some(End::PowerCut))
    }

    /// Returns whether a host has an address in the mesh.
    pub fn has_address(&self, host: Host) -> bool {
        self.addressed.contains(&host) && self.is_on(host)
    }

    /// Returns whether the interface of a host in its LAN is up.
    pub fn is_plugged(&self, host: Host) -> bool {
        !self.unplugged.contains(&host)
    }

    /// Returns whether packets pass between a host and its LAN.
    pub fn reaches_lan(&self, host: Host) -> bool {
        self.is_plugged(host) && !self.without_lan.contains(&host)
    }

    /// Returns whether packets pass between a host and the Internet.
    pub fn reaches_internet(&self, host: Host) -> bool {
        !self.without_internet.contains(&host)
    }

    pub(crate) fn are_linked(&self, one: Host, other: Host) -> bool {
        one == other || self.is_present(one) && self.is_present(other)
    }

    /// Returns the running Pods.
    pub fn pods(&self) -> impl Iterator<Item = (PodId, Pod)> {
        self.orders.pods.iter().filter(|(_, pod)| self.is_on(pod.host)).map(|(id, pod)| (*id, *pod))
    }

    /// Returns a running Pod.
    pub fn pod(&self, id: PodId) -> Option<Pod> {
        self.orders.pods.get(&id).copied().filter(|pod| self.is_on(pod.host))
    }

    /// Returns whether a Pod with further addresses has just ended.
    pub(crate) fn lingers(&self, id: PodId) -> bool {
        self.ended.get(&id).is_some_and(|(pod, age)| pod.is_router && *age < LINGERING_STEPS)
    }

    fn is_limited(&self, host: Host) -> bool {
        self.mesh.locked && host == EDGE
    }

    /// Returns whether a step makes sense now.
    pub fn allows(&self, step: &Step) -> bool {
        let Orders { pods, routes, exit, exposed, .. } = &self.orders;
        let is_whole = self.away.is_none();
        let running = |id| pods.get(id).filter(|pod| self.is_running(pod.host));
        let may_write = |host: &Host| self.is_running(*host) && !self.is_limited(*host);
        // Further addresses come and go only where the other hosts learn of it.
        let may_change = |pod: &Pod| self.is_present(pod.host) || !pod.is_router;
        let fits = |id, pod: &Pod| {
            let is_port_free = !pods.values().any(|it| it.host == pod.host && it.publishes);
            !pods.contains_key(id)
                && !self.view(pod.host).pods.contains_key(id)
                && (!pod.publishes || pod.has_gateway && is_port_free)
                && (pod.namespace == Namespace::Shop || !self.is_limited(pod.host))
        };
        match step {
            Step::Attach(id, pod) => self.is_running(pod.host) && may_change(pod) && fits(id, pod),
            Step::Move(id, pod) => {
                let moves = self.ended.get(id).is_some_and(|(old, _)| old.host != pod.host);
                is_whole && moves && self.is_present(pod.host) && fits(id, pod)
            }
            Step::Join(id, pod) => is_whole && !self.members.contains(&pod.host) && fits(id, pod),
            Step::Detach(id) => running(id).is_some_and(may_change),
            Step::Vanish(id) => pods.get(id).is_some_and(|pod| self.is_present(pod.host)),
            Step::Label(id, app) => running(id).is_some_and(|pod| pod.app != *app),
            Step::Name(id, is_web) => running(id).is_some_and(|pod| pod.is_web != *is_web),
            Step::Policy(on, namespace, number, policy) => {
                may_write(on)
                    && self.view(*on).policies.get(&(*namespace, *number)) != policy.as_ref()
            }
            Step::Tier(on, number, policy) => {
                may_write(on) && self.view(*on).tiers.get(number) != policy.as_ref()
            }
            Step::Route(host, None) => self.is_present(*host) && routes.contains_key(host),
            Step::Route(host, Some(mode)) => {
                self.is_present(*host)
                    && lan_of(*host).is_some()
                    && self.is_plugged(*host)
                    && routes.get(host) != Some(mode)
                    && (*mode == Mode::Masquerade || *host == EDGE)
            }
            Step::Exit(on, new) => {
                let via = new.as_ref().map_or(&[][..], |exit| &exit.via);
                may_write(on)
                    && self.is_present(*on)
                    && new != exit
                    && via.iter().all(|host| self.is_present(*host) && *host != EDGE)
            }
            Step::Expose(host, is_on) => self.is_present(*host) && exposed.contains(host) != *is_on,
            Step::Cable(host, is_up) => {
                self.is_present(*host)
                    && lan_of(*host).is_some()
                    && self.is_plugged(*host) != *is_up
            }
            Step::Switch(host, works) => {
                lan_of(*host).is_some() && self.without_lan.contains(host) == *works
            }
            Step::Internet(host, works) => {
                *host != EDGE && self.without_internet.contains(host) == *works
            }
            Step::Remove(host) => is_whole && self.is_present(*host) && !HUBS.contains(host),
            // After a crash, the disk may lack the last changes, and a node that is alone cannot learn them.
            Step::Restart(host, end) => {
                self.is_present(*host) || self.is_running(*host) && *end == End::Clean
            }
            Step::Stop(host, _) | Step::Partition(host) => is_whole && self.is_present(*host),
            Step::Start(host) => self.away(*host).is_some_and(|away| away.end.is_some()),
            Step::Heal(host) => self.away(*host).is_some_and(|away| away.end.is_none()),
            Step::Damage(host, damage) => {
                self.is_running(*host) || self.is_on(*host) && *damage == Damage::Firewall
            }
            Step::Software(host, _) if self.mesh.bystanders != Some(*host) => false,
            Step::Software(host, Software::Podman) => {
                self.is_present(*host) && self.has_address(*host) && !self.is_limited(*host)
            }
            // The rules that a stopped daemon has left cannot adapt to these. docs/reference/host.md states that.
            Step::Software(
                host,
                Software::Docker | Software::Router | Software::OneInterface | Software::Vpn(_),
            ) => self.is_running(*host) || !self.is_on(*host),
            Step::Software(..) => true,
            Step::Forget(host) => self.is_on(*host),
            // The questions of a trace would open sessions, which evict others at a low limit.
            Step::Filter(_) => !self.mesh.low_limit,
        }
    }

    /// Returns whether Weft must refuse a step: a member may not take an address that is kept for another namespace.
    pub fn refuses(&self, step: &Step) -> bool {
        matches!(step, Step::Move(id, pod) if self.is_limited(pod.host)
            && self.ended.get(id).is_some_and(|(old, _)| old.namespace != Namespace::Shop))
    }

    /// Takes a step that the model [allows](Self::allows).
    pub fn apply(&mut self, step: &Step) {
        match *step {
            Step::Damage(host, _) | Step::Software(host, _) => self.disturb(host),
            Step::Restart(host, _) | Step::Start(host) => {
                self.disturbed.remove(&host);
                self.doubting.remove(&host);
            }
            _ => {}
        }
        if self.refuses(step)
            || matches!(step, Step::Software(..) | Step::Filter(_) | Step::Forget(_))
        {
            return;
        }
        self.ended.values_mut().for_each(|(_, age)| *age = age.saturating_add(1));
        match *step {
            Step::Attach(id, pod) | Step::Move(id, pod) | Step::Join(id, pod) => {
                self.members.insert(pod.host);
                self.addressed.extend(pod.has_gateway.then_some(pod.host));
                self.ended.remove(&id);
                // An exit follows the name of its node.
                let via = self.orders.exit.iter().flat_map(|it| &it.via);
                self.addressed.extend(via.filter(|it| **it == pod.host));
            }
            Step::Detach(id) | Step::Vanish(id) => {
                self.ended.extend(self.orders.pods.get(&id).map(|pod| (id, (*pod, 0))))
            }
            Step::Route(host, Some(_)) | Step::Expose(host, true) => {
                _ = self.addressed.insert(host)
            }
            Step::Exit(_, Some(ref exit)) => self.addressed.extend(&exit.via),
            Step::Cable(host, true) => _ = self.unplugged.remove(&host),
            Step::Cable(host, false) => _ = self.unplugged.insert(host),
            Step::Switch(host, true) => _ = self.without_lan.remove(&host),
            Step::Switch(host, false) => _ = self.without_lan.insert(host),
            Step::Internet(host, true) => _ = self.without_internet.remove(&host),
            Step::Internet(host, false) => _ = self.without_internet.insert(host),
            Step::Remove(host) => {
                self.members.remove(&host);
                self.addressed.remove(&host);
                self.ended.retain(|_, (pod, _)| pod.host != host);
                if self.mesh.ephemeral {
                    // The absence is longer than the protection.
                    self.ended.values_mut().for_each(|(_, age)| *age = LINGERING_STEPS);
                }
            }
            Step::Stop(host, end) => self.away = Some(Away::new(host, Some(end), &self.orders)),
            Step::Partition(host) => self.away = Some(Away::new(host, None, &self.orders)),
            Step::Start(_) | Step::Heal(_) => self.away = None,
            Step::Damage(host, _) if self.is_running(host) => {
                self.saved.insert(host, self.view(host).clone());
            }
            _ => {}
        }
        if let Some(away) = &mut self.away {
            let is_there = self.orders.place_of(step) == Some(away.host);
            away.lacks_rules |= is_there && away.end.is_some();
            if is_there { &mut away.knows } else { &mut away.others_know }.apply(step);
        }
        self.orders.apply(step);
        for host in &(&self.unplugged | &self.without_lan) | &self.without_internet {
            self.shaken.insert(host);
            self.disturb(host);
        }
    }

    fn disturb(&mut self, host: Host) {
        self.disturbed.insert(host);
        self.doubting.extend(self.leads_outside(host).then_some(host));
    }
}
