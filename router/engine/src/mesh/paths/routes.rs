//! Computes relay routes from the links that all nodes publish.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_crypto::PeerName;
use weft_forwarding::{MAX_RELAYS, RelayRoute};
use weft_gossip::{LinkState, Topology};

use super::rtt_class;

/// The cost of a relay in addition to the round-trip time of its links. It stands for the work of the relay and for the
/// risk that it fails.
const RELAY_COST: Duration = Duration::from_millis(1);

/// Returns the relays on a route, in order.
pub(super) fn relays_of(route: &RelayRoute) -> impl Iterator<Item = &PeerName> {
    std::iter::once(&route.first).chain(&route.then)
}

/// The direct links between all nodes, with their round-trip times. Nodes are numbered in the order of their names.
#[derive(Debug, Default)]
pub(super) struct DirectLinks {
    /// The generation of the topology that they were taken from.
    pub(super) generation: u64,
    names: Vec<PeerName>,
    /// The links of each node, sorted by the other end.
    links: Vec<Vec<(usize, Duration)>>,
}

/// The fastest known path to a node: its time, and the relays on it.
#[derive(Debug, Clone, Copy, Default)]
struct Found {
    cost: Duration,
    relays: [usize; MAX_RELAYS],
    count: usize,
}

impl DirectLinks {
    /// Collects the direct links that both ends have published, except those of this node, `us`.
    pub(super) fn new(us: PeerName, topology: &Topology) -> Self {
        let names = topology.nodes().map(|(name, _)| name).collect();
        let mut all = Self { generation: topology.generation(), names, links: Vec::new() };
        let mut reported: Vec<Vec<_>> = Vec::new();
        for (name, links) in topology.nodes() {
            let direct = links.iter().filter(|_| name != us).filter_map(|link| match link.state {
                LinkState::Direct(class) => {
                    Some((all.number(link.peer)?, rtt_class::to_rtt(class)))
                }
                LinkState::Pending | LinkState::Relayed | LinkState::Dead => None,
            });
            reported.push(direct.collect());
        }
        let links = reported.iter().enumerate().map(|(from, to)| {
            let is_mutual =
                |to: usize| reported.get(to).is_some_and(|back| time_to(back, from).is_some());
            to.iter().copied().filter(|(to, _)| is_mutual(*to)).collect()
        });
        all.links = links.collect();
        all
    }

    /// Lets no route lead on from nodes that do not relay.
    pub(super) fn keep_relays(&mut self, may_relay: &dyn Fn(PeerName) -> bool) {
        let nodes = self.names.iter().zip(&mut self.links);
        nodes.filter(|(name, _)| !may_relay(**name)).for_each(|(_, links)| links.clear());
    }

    /// Sets the links of this node, `us`. Its own data is newer than what it has published.
    pub(super) fn set_own(&mut self, us: PeerName, own: &BTreeMap<PeerName, Duration>) {
        let known = own.iter().filter_map(|(peer, time)| Some((self.number(*peer)?, *time)));
        let known = known.collect();
        if let Some(links) = self.number(us).and_then(|at| self.links.get_mut(at)) {
            *links = known;
        }
    }

    fn number(&self, name: PeerName) -> Option<usize> {
        self.names.binary_search(&name).ok()
    }

    fn links_of(&self, node: usize) -> &[(usize, Duration)] {
        self.links.get(node).map_or(&[], Vec::as_slice)
    }

    /// Returns the round-trip time of a route, including the cost of its relays. Returns `None` if one of its links
    /// does not exist.
    pub(super) fn cost(&self, us: PeerName, to: PeerName, route: &RelayRoute) -> Option<Duration> {
        let mut from = self.number(us)?;
        let mut cost = Duration::ZERO;
        for next in relays_of(route).chain([&to]) {
            let next = self.number(*next)?;
            cost += time_to(self.links_of(from), next)? + RELAY_COST;
            from = next;
        }
        Some(cost)
    }

    /// Returns the fastest route with a single relay, among the relays with the lowest `rank`. Relays without a rank are
    /// not used.
    pub(super) fn detour<R: Ord>(
        &self,
        us: PeerName,
        to: PeerName,
        rank: impl Fn(&PeerName) -> Option<R>,
    ) -> Option<RelayRoute> {
        let to = self.number(to)?;
        let routes = self.links_of(self.number(us)?).iter().filter_map(|(relay, time)| {
            let cost = *time + time_to(self.links_of(*relay), to)?;
            let first = *self.names.get(*relay)?;
            Some((rank(&first)?, cost, RelayRoute { first, then: Vec::new() }))
        });
        routes.min().map(|(.., route)| route)
    }

    /// Returns the fastest route from `us` to each wanted node. It has at most [`MAX_RELAYS`] relays, and is not in
    /// `avoid`. Of two equal routes, the one through nodes with lower names is chosen.
    pub(super) fn routes(
        &self,
        us: PeerName,
        wanted: &BTreeSet<PeerName>,
        avoid: &BTreeSet<(PeerName, RelayRoute)>,
    ) -> BTreeMap<PeerName, RelayRoute> {
        let Some(start) = self.number(us) else { return BTreeMap::new() };
        let mut routes = self.search(start, None, wanted, avoid);
        // The search keeps only the fastest path to each relay. If that leads through the peer itself, it misses the route around
        // the peer's link. So search again without that link.
        for peer in wanted {
            let linked =
                self.number(*peer).filter(|it| time_to(self.links_of(start), *it).is_some());
            if linked.is_some() && !routes.contains_key(peer) {
                routes.extend(self.search(start, linked, &BTreeSet::from([*peer]), avoid));
            }
        }
        routes
    }

    /// Returns the [`Self::routes`] that do not begin with the link to `skipped`.
    fn search(
        &self,
        start: usize,
        skipped: Option<usize>,
        wanted: &BTreeSet<PeerName>,
        avoid: &BTreeSet<(PeerName, RelayRoute)>,
    ) -> BTreeMap<PeerName, RelayRoute> {
        let is_avoided = |to: usize, found: &Found| {
            let route = || self.names.get(to).copied().zip(self.route(found));
            !avoid.is_empty() && route().is_some_and(|route| avoid.contains(&route))
        };
        let mut best: Vec<Option<Found>> = vec![None; self.names.len()];
        // The fastest known paths with the current number of relays, by the node at their end.
        let mut frontier = best.clone();
        let mut next = best.clone();
        for (to, time) in self.links_of(start).iter().filter(|(to, _)| Some(*to) != skipped) {
            let found = Found { cost: *time + RELAY_COST, ..Found::default() };
            keep_faster(&mut frontier, *to, found);
        }
        for count in 0..MAX_RELAYS {
            next.fill(None);
            let known = frontier.iter().enumerate();
            for (relay, found) in known.filter_map(|(at, found)| Some((at, found.as_ref()?))) {
                let mut relays = found.relays;
                if let Some(last) = relays.get_mut(count) {
                    *last = relay;
                }
                let used = relays.get(..=count).unwrap_or_default();
                for (to, time) in self.links_of(relay) {
                    let cost = found.cost + *time + RELAY_COST;
                    let found = Found { cost, relays, count: count + 1 };
                    // A path that is no faster than one with fewer relays need not be continued.
                    let is_faster =
                        best.get(*to).is_some_and(|best| best.is_none_or(|it| cost < it.cost));
                    if is_faster && *to != start && !used.contains(to) && !is_avoided(*to, &found) {
                        keep_faster(&mut best, *to, found);
                        keep_faster(&mut next, *to, found);
                    }
                }
            }
            std::mem::swap(&mut frontier, &mut next);
        }
        let found = wanted.iter().filter_map(|peer| {
            let found = best.get(self.number(*peer)?)?.as_ref()?;
            Some((*peer, self.route(found)?))
        });
        found.collect()
    }

    fn route(&self, found: &Found) -> Option<RelayRoute> {
        let relays = found.relays.iter().take(found.count);
        let mut names = relays.filter_map(|relay| self.names.get(*relay).copied());
        Some(RelayRoute { first: names.next()?, then: names.collect() })
    }
}

/// Returns the round-trip time to a node, if there is a link to it.
fn time_to(links: &[(usize, Duration)], to: usize) -> Option<Duration> {
    let at = links.binary_search_by_key(&to, |(peer, _)| *peer).ok()?;
    links.get(at).map(|(_, time)| *time)
}

fn keep_faster(known: &mut [Option<Found>], to: usize, new: Found) {
    if let Some(known) = known.get_mut(to)
        && known.is_none_or(|known| new.cost < known.cost)
    {
        *known = Some(new);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use weft_gossip::LinkView;

    use super::*;

    pub(in super::super) fn name(n: u8) -> PeerName {
        PeerName::from_bytes([n; 32])
    }

    /// Creates links from tuples of two ends and a class. Both ends have published each link. Node 1 is this node.
    fn links(all: &[(u8, u8, u8)]) -> DirectLinks {
        let ends = all.iter().flat_map(|(a, b, class)| [(*a, *b, *class), (*b, *a, *class)]);
        let mut members: BTreeMap<u8, Vec<(u8, u8)>> = BTreeMap::new();
        let mut own = BTreeMap::new();
        for (from, to, class) in ends {
            if from == 1 {
                own.insert(name(to), rtt_class::to_rtt(class));
            }
            members.entry(from).or_default().push((to, class));
        }
        let members: Vec<_> = members.iter().map(|(n, links)| (*n, links.as_slice())).collect();
        let mut links = DirectLinks::new(name(1), &topology(&members));
        links.set_own(name(1), &own);
        links
    }

    /// Creates the view of node 1. Each node has published direct links to some others, each with a class.
    pub(in super::super) fn topology(nodes: &[(u8, &[(u8, u8)])]) -> Topology {
        let mut topology = Topology::new(name(1));
        for (node, links) in nodes {
            let links = links.iter().map(|(to, class)| LinkView {
                peer: name(*to),
                address: "192.0.2.1:1".parse().unwrap(),
                outbound: true,
                state: LinkState::Direct(*class),
            });
            let mut links: Vec<_> = links.collect();
            links.sort_by_key(|link| link.peer);
            topology.set_links(name(*node), links.into());
        }
        topology
    }

    fn relays(links: &DirectLinks, to: u8) -> Option<Vec<u8>> {
        let routes = links.routes(name(1), &BTreeSet::from([name(to)]), &BTreeSet::new());
        let route = routes.get(&name(to))?;
        Some(std::iter::once(&route.first).chain(&route.then).map(|n| n.as_bytes()[0]).collect())
    }

    #[test]
    fn fastest_route_with_at_most_eight_relays_is_chosen() {
        let line = links(&(1..11).map(|n| (n, n + 1, 0)).collect::<Vec<_>>());
        assert_eq!(relays(&line, 2), None);
        assert_eq!(relays(&line, 3), Some(vec![2]));
        assert_eq!(relays(&line, 4), Some(vec![2, 3]));
        assert_eq!(relays(&line, 10), Some((2..10).collect()));
        assert_eq!(relays(&line, 11), None, "this would need nine relays");
        let square = links(&[(1, 2, 0), (1, 3, 6), (2, 4, 6), (3, 4, 0), (2, 3, 0)]);
        assert_eq!(relays(&square, 4), Some(vec![2, 3]));
        let triangle = links(&[(1, 2, 9), (1, 3, 0), (3, 2, 0)]);
        assert_eq!(
            relays(&triangle, 2),
            Some(vec![3]),
            "a relay can be faster than the direct link"
        );
    }

    #[test]
    fn route_around_a_link_is_found_although_its_relays_are_nearer_through_that_link() {
        let ring = links(&[(1, 2, 0), (1, 3, 3), (3, 4, 3), (4, 2, 0)]);
        assert_eq!(relays(&ring, 4), Some(vec![2]));
        assert_eq!(relays(&ring, 2), Some(vec![3, 4]));
    }

    #[test]
    fn link_published_by_only_one_end_is_not_used() {
        let mut links = DirectLinks::new(name(1), &topology(&[(2, &[(3, 0)]), (3, &[(4, 0)])]));
        links.set_own(name(1), &BTreeMap::from([(name(2), Duration::ZERO)]));
        assert_eq!(relays(&links, 3), None);
    }

    #[test]
    fn avoided_route_is_replaced_by_the_next_best() {
        let links = links(&[(1, 2, 0), (2, 4, 0), (1, 3, 3), (3, 4, 3)]);
        let via = |n| RelayRoute { first: name(n), then: vec![] };
        let wanted = BTreeSet::from([name(4)]);
        assert_eq!(links.routes(name(1), &wanted, &BTreeSet::new())[&name(4)], via(2));
        let avoid = BTreeSet::from([(name(4), via(2))]);
        assert_eq!(links.routes(name(1), &wanted, &avoid)[&name(4)], via(3));
        assert!(links.cost(name(1), name(4), &via(2)) < links.cost(name(1), name(4), &via(3)));
        assert_eq!(links.cost(name(1), name(4), &via(9)), None);
    }
}
