//! Chooses the relay routes, and decides which members are dialled through relays.
//!
//! A captured node may claim to be the fastest relay, and then drop packets. So relays that failed are avoided for
//! longer each time, and the control connection always uses a second relay as well.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;
use weft_crypto::PeerName;
use weft_forwarding::{Path, RelayRoute};
use weft_gossip::{Time, Topology};

use super::routes::{DirectLinks, relays_of};

/// The time for which the relays of a route are avoided after its first failure. It doubles with each further failure,
/// up to [`MAX_AVOID_TIME`].
const AVOID_TIME: Duration = Duration::from_secs(10);
const MAX_AVOID_TIME: Duration = Duration::from_secs(640);

/// The time after which a route whose probes got no reply is tried again, if there is no other one. On a congested line,
/// a route can fail although it still works.
const RETRY_TIME: Duration = Duration::from_secs(2);

/// The time without a failure, after the relays are used again, until earlier failures are forgotten.
const FORGET_TIME: Duration = Duration::from_secs(1800);

/// The time for direct dials to a member before it is dialled through relays, and the additional delay if no packet waits.
/// On a busy host, a direct dial takes seconds.
const DIAL_DELAY: Duration = Duration::from_secs(1);
const PATIENT_DELAY: Duration = Duration::from_secs(4);

/// The interval between dials through relays to the same member. A dial never takes longer.
const DIAL_INTERVAL: Duration = Duration::from_secs(12);

/// The number of members above which changes of paths are collected before the routes are updated, and the time for each
/// member.
const MANY: u32 = 30;
const MEMBER_INTERVAL: Duration = Duration::from_micros(250);

/// The interval between updates of the routes while any node has no direct path.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// A new route replaces the current one only if it costs at most this percentage of the current one.
const REPLACE_PERCENT: u32 = 70;

/// The last failure of a route.
#[derive(Debug, Clone, Copy)]
struct Failure {
    at: Time,
    /// The time for which its relays are used only if all others have failed too.
    avoid_time: Duration,
    /// Whether even probes got no reply. For [`AVOID_TIME`], the route is then used only if there is no other.
    silent: bool,
}

impl Failure {
    fn is_avoided(&self, now: Time) -> bool {
        now.since(self.at) < self.avoid_time
    }
}

/// The routes through other nodes.
#[derive(Debug, Default)]
pub(super) struct Relays {
    /// The links of the mesh, while any route is needed.
    links: DirectLinks,
    /// The earliest time of the next update that is not urgent.
    paused_until: Time,
    /// The route to each member without a direct path, even if there is no link to it yet.
    routes: BTreeMap<PeerName, Arc<RelayRoute>>,
    /// A second route to each of these members, through another relay. Only the control connection uses it.
    spares: BTreeMap<PeerName, Arc<RelayRoute>>,
    failures: BTreeMap<(PeerName, RelayRoute), Failure>,
    /// A path to each member whose routes all wait for their [`RETRY_TIME`].
    paused: BTreeMap<PeerName, Path>,
    /// The members that need a link and have none, with the times of the first and the next dial through relays.
    unlinked: BTreeMap<PeerName, (Time, Time)>,
    update_at: Option<Time>,
}

impl Relays {
    /// Returns the route to a node, if it needs one.
    pub(super) fn route_to(&self, peer: PeerName) -> Option<&Arc<RelayRoute>> {
        self.routes.get(&peer)
    }

    /// Returns the failed path to a node that has no other, until it is probed again.
    pub(super) fn paused(&self, peer: PeerName) -> Option<&Path> {
        self.paused.get(&peer)
    }

    /// Returns the route to each node that has no direct path.
    pub(super) fn routes(&self) -> &BTreeMap<PeerName, Arc<RelayRoute>> {
        &self.routes
    }

    /// Returns the routes for control connections to nodes that have no direct path: one or two for each.
    pub(super) fn control_routes(&self) -> impl Iterator<Item = (PeerName, Arc<RelayRoute>)> {
        let routes = self.routes.iter().chain(&self.spares);
        routes.map(|(peer, route)| (*peer, Arc::clone(route)))
    }

    /// Returns the time at which [`Relays::update`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.update_at
    }

    /// Requests an update of the routes, because a path of this node has changed.
    pub(super) fn handle_change(&mut self, now: Time) {
        let due = now.max(self.paused_until);
        self.update_at = Some(self.update_at.map_or(due, |at| at.min(due)));
    }

    /// Handles a change of other nodes' links.
    pub(super) fn handle_links_changed(&mut self, now: Time) {
        if self.update_at.is_some() {
            // Other nodes may be metered now.
            self.links = DirectLinks::default();
            self.handle_change(now);
        }
    }

    /// Replaces the members that need a link and have none, each with whether relays must wait longer for it.
    pub(super) fn set_unlinked(&mut self, peers: &BTreeMap<PeerName, bool>, now: Time) {
        let times = peers.iter().map(|(peer, is_patient)| {
            let due = now + if *is_patient { DIAL_DELAY + PATIENT_DELAY } else { DIAL_DELAY };
            let known = self.unlinked.get(peer).filter(|(first, _)| *first <= due);
            (*peer, known.copied().unwrap_or((due, due)))
        });
        let times = times.collect();
        if times != self.unlinked {
            self.unlinked = times;
            self.handle_change(now);
        }
    }

    /// Handles the failure of a relayed path: its probes get no replies.
    pub(super) fn handle_silence(&mut self, peer: PeerName, route: &RelayRoute, now: Time) {
        self.record_failure(peer, route, true, now);
    }

    /// Handles the loss of most packets on a relayed path whose probes get replies. Returns whether this is new: the
    /// relays were not avoided yet.
    pub(super) fn handle_loss(&mut self, peer: PeerName, route: &RelayRoute, now: Time) -> bool {
        self.record_failure(peer, route, false, now)
    }

    fn record_failure(
        &mut self,
        peer: PeerName,
        route: &RelayRoute,
        silent: bool,
        now: Time,
    ) -> bool {
        let key = (peer, route.clone());
        let before = self.failures.get(&key);
        let was_avoided = before.is_some_and(|failure| failure.is_avoided(now));
        let avoid_time = match before {
            None => AVOID_TIME,
            Some(failure) if was_avoided => failure.avoid_time,
            Some(failure) => (2 * failure.avoid_time).min(MAX_AVOID_TIME),
        };
        debug!(peer = peer.short(), ?route, silent, ?avoid_time, "relayed path failed");
        self.failures.insert(key, Failure { at: now, avoid_time, silent });
        self.update_at = Some(now);
        !was_avoided
    }

    /// Returns the routes whose probes have failed within this time, each with its peer.
    fn silent_within(&self, time: Duration, now: Time) -> BTreeSet<(PeerName, RelayRoute)> {
        let silent = self.failures.iter().filter(|(_, it)| it.silent && now.since(it.at) < time);
        silent.map(|(route, _)| route.clone()).collect()
    }

    /// Returns the relays to avoid on the way to a peer, each with the time of its last failure.
    fn suspects(&self, peer: PeerName, now: Time) -> BTreeMap<PeerName, Time> {
        let mut suspects = BTreeMap::new();
        for ((to, route), failure) in &self.failures {
            if *to == peer && failure.is_avoided(now) {
                for relay in relays_of(route) {
                    let at = suspects.entry(*relay).or_insert(failure.at);
                    *at = failure.at.max(*at);
                }
            }
        }
        suspects
    }

    /// Computes the routes again. `own` contains the peers with a path that needs no relay, and their round-trip times.
    /// `others` contains the peers that may need a route, each with whether it needs one now. Returns whether any route has changed.
    pub(super) fn update(
        &mut self,
        us: PeerName,
        (topology, may_relay): (&Topology, &dyn Fn(PeerName) -> bool),
        own: BTreeMap<PeerName, Duration>,
        others: impl Iterator<Item = (PeerName, bool)>,
        now: Time,
    ) -> bool {
        self.failures.retain(|_, failure| now.since(failure.at) < failure.avoid_time + FORGET_TIME);
        // Most dials succeed before a route is needed.
        let unlinked = self.unlinked.iter().map(|(peer, (first, _))| (*peer, *first <= now));
        let others: Vec<_> =
            others.chain(unlinked.filter(|(peer, _)| !own.contains_key(peer))).collect();
        let dials = self.unlinked.values().map(|(_, at)| *at).filter(|at| *at > now);
        self.update_at = dials.chain((!others.is_empty()).then(|| now + UPDATE_INTERVAL)).min();
        let wanted =
            others.into_iter().filter(|(peer, is_due)| *is_due || self.routes.contains_key(peer));
        let wanted: BTreeSet<PeerName> = wanted.map(|(peer, _)| peer).collect();
        let (mut routes, mut spares) = (BTreeMap::new(), BTreeMap::new());
        if wanted.is_empty() {
            self.links = DirectLinks::default();
        } else {
            let count = u32::try_from(topology.nodes().len()).unwrap_or(u32::MAX);
            if count > MANY {
                self.paused_until =
                    now + MEMBER_INTERVAL.saturating_mul(count).min(UPDATE_INTERVAL);
                self.update_at = self.update_at.max(Some(self.paused_until));
            }
            if self.links.generation != topology.generation() {
                self.links = DirectLinks::new(us, topology);
                self.links.keep_relays(may_relay);
            }
            self.links.set_own(us, &own);
            // A link that has failed explains the silence. The route may be used as soon as it works again.
            for ((peer, route), failure) in &mut self.failures {
                failure.silent &= self.links.cost(us, *peer, route).is_some();
            }
            let blocked = self.silent_within(AVOID_TIME, now);
            let mut found = self.links.routes(us, &wanted, &blocked);
            let stranded = blocked
                .iter()
                .map(|(peer, _)| *peer)
                .filter(|it| wanted.contains(it) && !found.contains_key(it));
            let stranded: BTreeSet<PeerName> = stranded.collect();
            if !stranded.is_empty() {
                found.extend(self.links.routes(
                    us,
                    &stranded,
                    &self.silent_within(RETRY_TIME, now),
                ));
            }
            for (peer, route) in found {
                let suspects = self.suspects(peer, now);
                let route = self.choose(us, peer, route, &suspects, &blocked);
                spares.extend(self.spare(us, peer, &route, &suspects).map(|spare| (peer, spare)));
                routes.insert(peer, route);
            }
        }
        let silent = self.silent_within(RETRY_TIME, now).into_iter();
        let paused = silent.filter(|(peer, _)| wanted.contains(peer) && !routes.contains_key(peer));
        let paused = paused.map(|(peer, route)| (peer, Path::Relay(Arc::new(route)))).collect();
        let has_changed = routes != self.routes || spares != self.spares || paused != self.paused;
        if has_changed {
            debug!(?routes, "relay routes changed");
        }
        (self.routes, self.spares, self.paused) = (routes, spares, paused);
        has_changed
    }

    /// Returns the route to a peer: the current one, unless that has failed or the new one is much better.
    fn choose(
        &self,
        us: PeerName,
        peer: PeerName,
        mut new: RelayRoute,
        suspects: &BTreeMap<PeerName, Time>,
        blocked: &BTreeSet<(PeerName, RelayRoute)>,
    ) -> Arc<RelayRoute> {
        let is_blocked = |route: &RelayRoute| blocked.contains(&(peer, route.clone()));
        // The time of the last failure. `None` is less than any time.
        let failed = |route: &RelayRoute| {
            relays_of(route).filter_map(|relay| suspects.get(relay)).max().copied()
        };
        if failed(&new).is_some()
            && let Some(detour) = self.links.detour(us, peer, |relay| Some(suspects.get(relay)))
            && failed(&detour) < failed(&new)
            && !is_blocked(&detour)
        {
            new = detour;
        }
        let cost = |route| self.links.cost(us, peer, route);
        if let Some(old) = self.routes.get(&peer)
            && !is_blocked(old)
            && let (Some(old_cost), Some(new_cost)) = (cost(old), cost(&new))
        {
            let is_kept = match failed(old).cmp(&failed(&new)) {
                Ordering::Less => true,
                Ordering::Equal => new_cost > old_cost * REPLACE_PERCENT / 100,
                Ordering::Greater => false,
            };
            if is_kept {
                return Arc::clone(old);
            }
        }
        Arc::new(new)
    }

    /// Returns a route that has no relay in common with `route`: the current one if it still exists.
    fn spare(
        &self,
        us: PeerName,
        peer: PeerName,
        route: &RelayRoute,
        suspects: &BTreeMap<PeerName, Time>,
    ) -> Option<Arc<RelayRoute>> {
        let rank = |relay: &PeerName| {
            let is_free = relays_of(route).all(|used| used != relay);
            is_free.then(|| suspects.get(relay))
        };
        if let Some(old) = self.spares.get(&peer)
            && rank(&old.first) == Some(None)
            && self.links.cost(us, peer, old).is_some()
        {
            return Some(Arc::clone(old));
        }
        self.links.detour(us, peer, rank).map(Arc::new)
    }

    /// Returns the members that must be dialled through relays now, because they cannot be dialled directly.
    pub(super) fn poll_dials(&mut self, now: Time) -> Vec<PeerName> {
        let mut dials = Vec::new();
        for (peer, (_, due)) in &mut self.unlinked {
            if *due <= now && self.routes.contains_key(peer) {
                *due = now + DIAL_INTERVAL;
                dials.push(*peer);
            }
        }
        dials
    }
}

#[cfg(test)]
mod tests {
    use super::super::routes::tests::{name, topology};
    use super::*;

    /// Updates the routes of node 1 to node 4, which has no direct path. Node 2 claims to be a faster relay than node 3.
    fn update(relays: &mut Relays, seconds: u64) {
        let topology =
            topology(&[(2, &[(4, 0), (1, 0)]), (3, &[(4, 9), (1, 9)]), (4, &[(2, 0), (3, 9)])]);
        let own = [(2, 1), (3, 100)].map(|(n, ms)| (name(n), Duration::from_millis(ms)));
        relays.update(
            name(1),
            (&topology, &|_| true),
            own.into(),
            [(name(4), true)].into_iter(),
            at(seconds),
        );
    }

    /// Returns the relay for packets to node 4 at this time, and the other one for the control connection.
    fn first_relays(relays: &mut Relays, seconds: u64) -> [u8; 2] {
        update(relays, seconds);
        let routes: Vec<_> = relays.control_routes().collect();
        assert_eq!(routes[0].1, *relays.route_to(name(4)).unwrap());
        [0, 1].map(|index| routes[index].1.first.as_bytes()[0])
    }

    fn at(seconds: u64) -> Time {
        Time::from_start(Duration::from_secs(seconds))
    }

    fn via(n: u8) -> RelayRoute {
        RelayRoute { first: name(n), then: Vec::new() }
    }

    #[test]
    fn relay_that_drops_packets_is_avoided_for_longer_each_time() {
        let mut relays = Relays::default();
        let mut now = 0;
        for avoid_time in [10, 20, 40, 80, 160, 320, 640, 640] {
            assert_eq!(first_relays(&mut relays, now), [2, 3]);
            assert!(relays.handle_loss(name(4), &via(2), at(now)));
            assert!(!relays.handle_loss(name(4), &via(2), at(now)), "this is known");
            assert_eq!(first_relays(&mut relays, now), [3, 2]);
            assert_eq!(first_relays(&mut relays, now + avoid_time - 1), [3, 2]);
            now += avoid_time;
        }
        // After a long time without failures, the relay is trusted again.
        now += 1800;
        assert_eq!(first_relays(&mut relays, now), [2, 3]);
        relays.handle_loss(name(4), &via(2), at(now));
        assert_eq!(first_relays(&mut relays, now + 10), [2, 3]);
    }

    #[test]
    fn relay_that_failed_first_is_used_if_all_have_failed() {
        let mut relays = Relays::default();
        assert_eq!(first_relays(&mut relays, 0), [2, 3]);
        for (now, failed, next) in [(1, 2, 3), (2, 3, 2), (3, 2, 3)] {
            relays.handle_loss(name(4), &via(failed), at(now));
            assert_eq!(first_relays(&mut relays, now), [next, failed]);
        }
    }

    #[test]
    fn route_whose_probes_get_no_reply_is_soon_tried_again_if_there_is_no_other() {
        let mut relays = Relays::default();
        for (now, relay) in [(0, 2), (1, 3)] {
            assert_eq!(first_relays(&mut relays, now)[0], relay);
            relays.handle_silence(name(4), &via(relay), at(now));
        }
        update(&mut relays, 1);
        assert!(relays.route_to(name(4)).is_none());
        assert_eq!(first_relays(&mut relays, 2)[0], 2);
        assert_eq!(first_relays(&mut relays, 10)[0], 2);
    }
}
