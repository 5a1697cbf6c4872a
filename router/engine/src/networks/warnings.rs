//! The warnings about networks and exits.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::networks::Exit;
use weft_api::problem::{Code, Problem};
use weft_desired::evidence::internet;
use weft_gossip::limits::MAX_PREFIXES;
use weft_gossip::{Evidence, Health};

use super::exit_objects::namesakes;
use super::extent::unreachable_network;
use super::health::describe;
use super::view::{MAX_ROUTED, Offer, Refusal};
use super::{Networks, level_problem};
use crate::Mesh;

const FEWER_NETWORKS: &str = "name fewer and larger networks";

impl Networks {
    /// Returns the warnings for the operator.
    pub(crate) fn warnings(&self, mesh: &Mesh) -> Vec<Problem> {
        let us = self.settings.name;
        let mut all = Vec::new();
        for route in self.routes().filter(|it| !self.is_reachable(it.network)) {
            all.push(Code::NetworkDown.with(unreachable_network(route.network)));
        }
        if self.own.announced.len() > MAX_PREFIXES {
            let cause = format!(
                "this node and its Pods have more than {MAX_PREFIXES} prefixes, so not all are announced"
            );
            all.push(Code::NetworkIgnored.with(Diagnosis::new(cause).advise(FEWER_NETWORKS)));
        }
        let is_wide = |it: &&IpNet| it.prefix_len() < it.max_prefix_len();
        if let Some(prefix) = self
            .state
            .routes
            .keys()
            .filter(is_wide)
            .find(|it| mesh.network().omits_routes_like(**it))
        {
            let cause = format!(
                "this host has too many routes for weft to follow, so announced networks such as {prefix} overrule its longer ones"
            );
            all.push(
                Code::RouteConflict.with(
                    Diagnosis::new(cause)
                        .advise("announce only the networks that the host does not route itself"),
                ),
            );
        }
        for (prefix, offers) in &self.offers {
            // A node in the same LAN is expected to announce it.
            let is_distant = |it: &Offer| {
                it.node == us
                    || mesh.paths().get(it.node).is_some_and(|it| it.is_established())
                        && mesh.uses_uplink(it.node)
            };
            let is_unexpected = |offer: &&Offer| match offer.refusal {
                Some(Refusal::OwnNetwork) => is_distant(offer),
                Some(Refusal::OwnRoute) => !is_inside(*prefix, mesh),
                _ => true,
            };
            for offer in offers.iter().filter(is_unexpected) {
                all.extend(offer.refusal.as_ref().map(|refusal| {
                    let (node, why) = (mesh.label(offer.node), explain(refusal, offer, mesh));
                    Code::NetworkIgnored.with(why.context(format!("{prefix} of {node} is ignored")))
                }));
            }
            all.extend(self.hidden_network_warning(*prefix, offers, mesh));
            all.extend(Code::NetworkDown.each(self.gateway_warning(*prefix, offers, mesh)));
            let allowed = || offers.iter().filter(|it| it.refusal.is_none() && !it.lingers());
            if let Some(best) =
                allowed().next().filter(|it| !(it.is_usable() && it.is_alive) && it.node != us)
            {
                let gateway = mesh.label(best.node);
                let cause = |why| {
                    Diagnosis::new(format!(
                        "packets to {prefix} are dropped, because its gateway {gateway} {why}"
                    ))
                };
                all.push(Code::NetworkDown.with(match best.is_alive {
                    true => cause("does not reach it").advise("see `weft status` there"),
                    false => {
                        cause("is unreachable").advise("start weft there, or repair its connection")
                    }
                }));
            }
        }
        let exits = self.exits.iter().flat_map(|(name, exit)| self.exit_warnings(name, exit, mesh));
        all.extend(Code::NetworkDown.each(exits));
        all.extend(Code::HealthTarget.each(self.target_warnings()));
        all
    }

    /// Returns a warning if the best gateway to a prefix has failed, or this node has. A network whose machines are all off
    /// is no problem until a flow needs it.
    fn gateway_warning(&self, prefix: IpNet, offers: &[Offer], mesh: &Mesh) -> Option<Diagnosis> {
        let usable = || {
            offers.iter().filter(|it| it.is_allowed() && it.is_alive && !it.announcement.is_down)
        };
        let has_failed = |it: &&Offer| it.reach.evidence.health() == Health::Failing;
        let is_awake = usable().any(|it| matches!(it.reach.evidence, Evidence::Neighbour(_)));
        let counts =
            |it: &&Offer| has_failed(it) && (is_awake || it.reach.evidence != Evidence::Idle);
        let is_alone = usable().all(|it| has_failed(&it));
        let failed =
            usable().filter(counts).find(|it| is_alone || it.node == self.settings.name)?;
        let (node, why) = (mesh.label(failed.node), describe(failed.reach.evidence)?);
        let effect =
            if is_alone { "no gateway is better" } else { "another gateway has taken over" };
        let cause = format!("the gateway {node} does not reach {prefix} ({why}), and {effect}");
        Some(advised(cause, failed.reach.evidence))
    }

    /// Returns the warnings about one exit.
    fn exit_warnings(&self, name: &str, exit: &Exit, mesh: &Mesh) -> Vec<Diagnosis> {
        let (us, nodes) = (self.settings.name, self.nodes_of(name));
        if !nodes.iter().any(|node| mesh.is_alive(*node)) {
            let cause = format!(
                "the Pods of the exit {name} cannot reach the Internet, because none of its nodes is reachable"
            );
            let namesake =
                nodes.iter().find_map(|old| Some((old, namesakes(&mesh.node, exit, *old).pop()?)));
            return vec![Diagnosis::new(cause).advise(match namesake {
                _ if self.cluster.exits.contains_key(name) && exit.via.is_empty() => {
                    "give a Node the labels of its nodeSelector".to_owned()
                }
                Some((old, (new, true))) => {
                    format!("if {} replaces it, run `{}`", mesh.label(new), mesh.node.removal_command(*old))
                }
                Some((_, (new, false))) => format!(
                    "{} has the name of one, but not the right to write policies: name it with `weft exit add`",
                    mesh.label(new)
                ),
                None => "see `weft exit list`".to_owned(),
            })];
        }
        let mut all = Vec::new();
        let families = || self.settings.ranges.iter().map(|range| range.addr());
        let alive = || nodes.iter().copied().filter(|node| mesh.is_alive(*node));
        let evidence = |node, family| self.reach(mesh, node, internet(family)).evidence;
        let has_failed = |node, family| evidence(node, family).health() == Health::Failing;
        for family in families() {
            // Many sites have only one address family.
            let counts = |node| {
                let has_other = families().any(|other| !has_failed(node, other));
                let is_missed = node != us && !self.watches.lacks_route(family);
                has_failed(node, family)
                    && (evidence(node, family) != Evidence::NoRoute || !has_other || is_missed)
            };
            let is_alone = alive().all(|node| has_failed(node, family));
            let Some(node) = alive().find(|node| counts(*node) && (is_alone || *node == us)) else {
                continue;
            };
            let effect =
                if is_alone { "no other node is better" } else { "another node has taken over" };
            let cause = format!(
                "{}, a node of the exit {name}, does not reach the Internet by {} ({}), and {effect}",
                mesh.label(node),
                family_name(family),
                describe(evidence(node, family)).unwrap_or_default()
            );
            all.push(advised(cause, evidence(node, family)));
        }
        all
    }

    /// Returns the warnings about the operator's targets.
    fn target_warnings(&self) -> impl Iterator<Item = Diagnosis> {
        let mute = self.watches.mute_targets().map(|target| {
            let fix = match target.port {
                Some(_) => "correct health-targets",
                None => "correct health-targets, or name a TCP port if weft may not send pings",
            };
            Diagnosis::new(format!("the health target {target} does not answer, so it is ignored"))
                .advise(fix)
        });
        // All nodes may have the same settings.
        let is_used = self.is_exit() || self.routes().next().is_some();
        let unused = self
            .settings
            .health_targets
            .iter()
            .filter(move |it| is_used && self.network_of(**it).is_none());
        mute.chain(unused.map(|target| {
            Diagnosis::new(format!("the health target {target} is ignored, because it is no other machine in this node's networks, nor a public one of its exit"))
                .advise("correct health-targets")
        }))
    }

    /// Returns a warning if the prefix of an ended Pod takes packets from a wider network that works.
    fn hidden_network_warning(
        &self,
        prefix: IpNet,
        offers: &[Offer],
        mesh: &Mesh,
    ) -> Option<Problem> {
        let allowed = || offers.iter().filter(|it| it.refusal.is_none());
        let ended = allowed().next().filter(|_| allowed().all(Offer::lingers))?;
        let works =
            |it: &IpNet| self.offers.get(it).is_some_and(|all| all.iter().any(Offer::is_usable));
        let wider = std::iter::successors(prefix.supernet(), IpNet::supernet).find(works)?;
        let cause = format!(
            "packets to {prefix} are dropped instead of going to {wider}, for ten minutes after the end of the Pod that had \
             these addresses"
        );
        let node = mesh.label(ended.node);
        let fix = format!("if it will not return, run `weft route remove {prefix}` on {node}");
        Some(Code::NetworkDown.with(Diagnosis::new(cause).advise(fix)))
    }
}

fn is_inside(network: IpNet, mesh: &Mesh) -> bool {
    mesh.network().addresses.iter().any(|own| network.contains(own))
}

/// Returns the diagnosis of a node that has failed for this reason.
fn advised(cause: String, evidence: Evidence) -> Diagnosis {
    Diagnosis::new(cause).advise(match evidence {
        Evidence::NoRoute => "give that host a default route",
        Evidence::Blocked => "see `weft status` there, which names the rule",
        Evidence::Unanswered => "check that host's firewall and the routers behind it; if only the servers are down, set health-targets there",
        Evidence::TargetSilent(_) => "check the way from that host to the target, and whether that is on",
        _ => "check the cables and switches of that host, and whether the machines are on",
    })
}

/// Returns the cause of a refusal, and the fix.
pub(super) fn explain(refusal: &Refusal, offer: &Offer, mesh: &Mesh) -> Diagnosis {
    let (node, prefix) = (offer.node, offer.announcement.prefix);
    match refusal {
        Refusal::Invalid(why) => why.into(),
        Refusal::NoRight => Diagnosis::new("the node's certificate does not allow it")
            .fix(Fix::run([&mesh.node.network_command(node, prefix)]).only_if("it should")),
        Refusal::Level => level_problem(&mesh.node),
        Refusal::OwnNetwork => Diagnosis::new("this host is in that network itself")
            .advise("if it is another one with the same addresses, add it there with --as"),
        Refusal::OwnRoute if is_inside(prefix, mesh) => explain(&Refusal::OwnNetwork, offer, mesh),
        Refusal::OwnRoute => {
            Diagnosis::new("this host has a route of its own there, which weft does not encrypt")
                .fix(Fix::manual("delete that route").only_if("the packets should take the mesh"))
        }
        Refusal::TooMany => Diagnosis::new(format!("the mesh has more than {MAX_ROUTED} prefixes"))
            .advise(FEWER_NETWORKS),
    }
}

pub(super) fn family_name(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}
