//! The health of this node as a gateway and as an exit.

mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use tracing::{info, warn};
use weft_api::networks::HealthTarget;
use weft_desired::evidence::{Check, Checked, Flows, far_address, internet};
use weft_desired::networks::Watched;
use weft_gossip::{Evidence, Health, Reach, Time};

use super::Networks;
use super::extent::sample_address;
use crate::Mesh;
use crate::output::Output;
use watch::Watch;

/// The watches of this node's networks.
#[derive(Debug, Default)]
pub(super) struct Watches {
    /// By the network's own addresses.
    all: BTreeMap<IpNet, Watch>,
    /// The last report of the host.
    flows: BTreeMap<IpNet, Flows>,
    /// The address families, as names of the Internet, in which the host has no route to it.
    unrouted: BTreeSet<IpNet>,
    /// The targets that are the host itself, and so prove nothing.
    own_targets: BTreeSet<HealthTarget>,
}

impl Watches {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.all.values().filter_map(Watch::poll_timeout).min()
    }

    pub(super) fn evidence(&self, network: IpNet) -> Option<Evidence> {
        self.all.get(&network).map(Watch::evidence)
    }

    pub(super) fn is_unconfirmed(&self, network: IpNet) -> bool {
        self.all.get(&network).is_some_and(Watch::is_unconfirmed)
    }

    /// Returns whether the host has no route to the Internet in the family of an address.
    pub(super) fn lacks_route(&self, family: IpAddr) -> bool {
        self.unrouted.contains(&internet(family))
    }

    pub(super) fn mute_targets(&self) -> impl Iterator<Item = HealthTarget> {
        self.all.values().flat_map(Watch::mute_targets).copied()
    }
}

/// Returns the evidence as words.
pub(super) fn describe(evidence: Evidence) -> Option<String> {
    Some(match evidence {
        Evidence::None => return None,
        Evidence::Replies => "the last flows got replies".to_owned(),
        Evidence::Neighbour(address) => format!("the neighbour {address} answers"),
        Evidence::Target(address) => format!("the target {address} answers"),
        Evidence::Flapping => "it works again, but has failed repeatedly".to_owned(),
        Evidence::Untested => "the last flows got no replies".to_owned(),
        Evidence::NoRoute => "the host has no route".to_owned(),
        Evidence::Blocked => "the host's firewall drops the packets".to_owned(),
        Evidence::Silent => "no neighbour answers".to_owned(),
        Evidence::Idle => "no neighbour answers, and no flow waits".to_owned(),
        Evidence::TargetSilent(address) => format!("the target {address} has ceased to answer"),
        Evidence::Unanswered => "flows get no replies".to_owned(),
    })
}

impl Networks {
    /// Finds out in which address families the host has a route to the Internet. Call this with [`Self::follow_routes`].
    pub fn follow_uplinks(&mut self, mut has_route: impl FnMut(IpAddr) -> bool) {
        let far = [false, true].map(far_address).into_iter();
        self.watches.unrouted = far.filter(|it| !has_route(*it)).map(internet).collect();
        self.invalidate();
    }

    /// Handles the host's report about the flows to the watched networks.
    pub(crate) fn handle_flows(&mut self, flows: BTreeMap<IpNet, Flows>, now: Time) {
        for (network, watch) in &mut self.watches.all {
            watch.handle_flows(flows.get(network).copied().unwrap_or_default(), now);
        }
        self.watches.flows = flows;
        self.has_evidence = true;
    }

    /// Handles the results of [`Output::CheckNetworks`].
    pub(crate) fn handle_checked(&mut self, results: Vec<Checked>, now: Time) {
        for checked in results {
            let targets = self.targets_in(checked.network);
            if let Some(watch) = self.watches.all.get_mut(&checked.network) {
                watch.handle_checked(checked, &targets, now);
            }
        }
        self.has_evidence = true;
    }

    /// Returns the network for which a target counts.
    pub(super) fn network_of(&self, target: HealthTarget) -> Option<IpNet> {
        let around = self.watches.all.keys().filter(|it| {
            it.contains(&target.address) && !self.watches.own_targets.contains(&target)
        });
        let is_far = |network: &&IpNet| {
            network.prefix_len() > 0 || weft_desired::network::is_public(target.address)
        };
        around.filter(is_far).max_by_key(|it| it.prefix_len()).copied()
    }

    fn targets_in(&self, network: IpNet) -> Vec<HealthTarget> {
        let all = self.settings.health_targets.iter().copied();
        all.filter(|it| self.network_of(*it) == Some(network)).collect()
    }

    /// Returns the networks to watch, each with its prefix in the mesh and its priority.
    fn to_watch(&self) -> BTreeMap<IpNet, (IpNet, Option<u8>)> {
        let routes = self.routes().filter(|it| !self.is_for_services(it.network));
        let families = self.settings.ranges.iter().filter(|_| self.is_exit());
        let exits = families.map(|range| internet(range.addr())).map(|it| (it, (it, None)));
        routes.map(|it| (it.network, (it.prefix(), it.priority))).chain(exits).collect()
    }

    /// Judges the evidence, requests checks, and publishes the result. Returns whether that has changed.
    pub(super) fn judge_health(&mut self, mesh: &mut Mesh, now: Time) -> bool {
        let targets = self.settings.health_targets.iter().copied();
        self.watches.own_targets =
            targets.filter(|it| mesh.network().has_address(it.address)).collect();
        let (wanted, mut before) = (self.to_watch(), std::mem::take(&mut self.watches.all));
        for network in wanted.keys() {
            let new = || {
                let mut watch = Watch::default();
                watch.handle_flows(
                    self.watches.flows.get(network).copied().unwrap_or_default(),
                    now,
                );
                watch
            };
            let mut watch = before.remove(network).unwrap_or_else(new);
            let is_internet = network.prefix_len() == 0;
            watch.has_route = match is_internet {
                true => !self.watches.unrouted.contains(network),
                false => self.is_reachable(*network),
            };
            watch.is_one_machine = network.prefix_len() == network.max_prefix_len();
            watch.is_thrifty = mesh.is_metered() && (is_internet || !self.is_lan(*network, mesh));
            self.watches.all.insert(*network, watch);
        }
        let (mut reports, mut checks) = (BTreeMap::new(), Vec::new());
        for route in self.routes().filter(|it| it.priority.is_some()) {
            reports.insert(route.prefix(), Reach { priority: route.priority, ..Reach::default() });
        }
        for (network, (prefix, priority)) in wanted {
            let Some(watch) = self.watches.all.get_mut(&network) else { continue };
            let (before, must_check, evidence) =
                (watch.evidence(), watch.update(now), watch.evidence());
            // At the start, no route is known yet.
            match [before, evidence]
                .map(|it| it.health() == Health::Failing && it != Evidence::NoRoute)
            {
                [false, true] => {
                    warn!(%network, evidence = describe(evidence), "network unreachable from this host")
                }
                [true, false] => {
                    info!(%network, evidence = describe(evidence), "network no longer counts as unreachable")
                }
                [true, true] | [false, false] => {}
            }
            reports.insert(prefix, Reach { priority, evidence });
            checks.extend(must_check.then(|| self.check(network, prefix, mesh)));
        }
        if !checks.is_empty() {
            self.outputs.push_back(Output::CheckNetworks(checks));
        }
        let has_changed = reports != self.reports;
        if has_changed || std::mem::take(&mut self.must_report) {
            mesh.node.set_reach(&reports, now);
            self.reports = reports;
        }
        has_changed
    }

    fn is_lan(&self, network: IpNet, mesh: &Mesh) -> bool {
        super::prefixes::covers(&mesh.network().networks, network)
    }

    /// Returns the check of a network. It also asks the machines that answer other gateways, because no flow may come this way.
    fn check(&self, network: IpNet, prefix: IpNet, mesh: &Mesh) -> Check {
        let witnesses = self.offers_for(prefix).filter_map(|offer| match offer.reach.evidence {
            Evidence::Neighbour(address) if offer.is_allowed() => Some(address),
            _ => None,
        });
        let own = self.watches.all.get(&network).map_or(&[][..], Watch::known);
        let mut known = Vec::new();
        for address in own.iter().take(1).copied().chain(witnesses).chain(own.iter().copied()) {
            let is_new = !known.contains(&address) && !mesh.network().has_address(address);
            known.extend((is_new && network.contains(&address)).then_some(address));
        }
        Check { network, sample: sample(network, mesh), known, targets: self.targets_in(network) }
    }

    /// Returns the networks whose flows the host must observe.
    pub(super) fn watched(&self, mesh: &Mesh) -> Vec<Watched> {
        let routed = self.watches.all.iter().filter(|(_, watch)| watch.has_route);
        routed
            .map(|(network, _)| Watched { network: *network, sample: sample(*network, mesh) })
            .collect()
    }
}

fn sample(network: IpNet, mesh: &Mesh) -> IpAddr {
    match network.prefix_len() {
        0 => far_address(network.addr().is_ipv6()),
        _ => sample_address(network, mesh.network()),
    }
}
