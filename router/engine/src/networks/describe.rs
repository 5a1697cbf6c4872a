//! The networks and exits as operators see them: the rows of their lists, and the warnings.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::networks::{ExitNode, ExitRow, GatewayState, NetworkRow, Summary};
use weft_api::problem::{Code, Problem};
use weft_crypto::PeerName;
use weft_gossip::limits::MAX_PREFIXES;
use weft_gossip::{Announcement, Behind};
use weft_policy::Pod;

use super::own::unreachable_network;
use super::view::{MAX_ROUTED, Offer, Refusal};
use super::{Networks, exits, level_problem, prefixes};
use crate::naming::named;
use crate::{Mesh, Policy};

const FEWER_NETWORKS: &str = "name fewer and larger networks";

impl Networks {
    /// Returns the rows of `weft route list`, sorted by prefix.
    pub fn list(&self, mesh: &Mesh) -> Vec<NetworkRow> {
        let row = |(place, offer): (usize, &Offer)| {
            let prefix = offer.announcement.prefix;
            let (network, pod, masquerade) = match offer.announcement.behind {
                Behind::Host { network, masquerades } => {
                    (IpNet::new(network, prefix.prefix_len()).unwrap_or(prefix), None, masquerades)
                }
                Behind::Pod(pod) => (prefix, Some(pod), false),
            };
            let state = match offer {
                Offer { refusal: Some(_), .. } => GatewayState::Ignored,
                Offer { is_alive: false, .. } => GatewayState::Unreachable,
                _ if offer.announcement.is_down => GatewayState::Down,
                _ if place == 0 => GatewayState::Active,
                _ => GatewayState::Standby,
            };
            let detail = offer.refusal.as_ref().map(|it| explain(it, offer, mesh).to_string());
            NetworkRow {
                prefix,
                network,
                gateway: named(&mesh.node, offer.node),
                pod,
                masquerade,
                state,
                detail,
            }
        };
        let offers = self.offers.values().flat_map(|offers| offers.iter().enumerate());
        offers.filter(|(_, it)| !it.lingers()).map(row).collect()
    }

    /// Returns the rows of `weft exit list`, sorted by name.
    pub fn exit_list(&self, mesh: &Mesh, policy: &Policy) -> Vec<ExitRow> {
        let rows = self.exits.iter().map(|(name, exit)| {
            let active = exits::chosen(exit, mesh).first().copied();
            let node = |node| {
                let state = match mesh.is_alive(node) {
                    _ if active == Some(node) => GatewayState::Active,
                    true => GatewayState::Standby,
                    false => GatewayState::Unreachable,
                };
                ExitNode { node: named(&mesh.node, node), state }
            };
            let takes = |pod: &&Pod| self.exit_of(pod).is_some_and(|(taken, _)| taken == name);
            ExitRow {
                name: name.clone(),
                namespace: exit.namespace.clone(),
                labels: exit.labels.clone(),
                nodes: exits::nodes(exit).map(node).collect(),
                pods: policy.own_pods().chain(policy.remote_pods()).filter(takes).count(),
                local_addresses: exits::addresses(policy.own_pods().filter(takes)),
            }
        });
        rows.collect()
    }

    /// Returns the part of `weft status` about networks and exits, if there are any.
    pub(crate) fn summary(&self) -> Option<Summary> {
        let own = self.own.announced.iter().map(|it| it.prefix);
        let own: Vec<_> = own.filter(|it| !self.lingering.contains_key(it)).collect();
        let listed = self.offers.values().filter(|it| !it.iter().all(Offer::lingers));
        let others = listed.count().saturating_sub(own.len());
        Some(Summary { own, others, exits: self.exits.keys().cloned().collect() })
            .filter(|it| *it != Summary::default())
    }

    /// Returns the best gateway to an address, and the prefix that it announces. A gateway that fails still counts.
    pub(crate) fn gateway_to(&self, address: IpAddr) -> Option<(PeerName, IpNet)> {
        let best = |prefix| self.offers.get(&prefix)?.iter().find(|it| it.refusal.is_none());
        let (offer, prefix) =
            prefixes::around(address.into()).find_map(|prefix| Some((best(prefix)?, prefix)))?;
        (offer.node == self.settings.name || self.captures(address)).then_some((offer.node, prefix))
    }

    /// Returns the announcements that are allowed and not down, the best one for each prefix first.
    pub(crate) fn working_announcements(&self) -> impl Iterator<Item = (PeerName, Announcement)> {
        let is_allowed = |it: &&Offer| matches!(it.refusal, None | Some(Refusal::OwnNetwork));
        let offers = self.offers.values().flatten().filter(is_allowed);
        offers.filter(|it| !it.announcement.is_down).map(|it| (it.node, it.announcement))
    }

    /// Returns the reason why no gateway takes the packets for a prefix.
    pub(crate) fn why_down(&self, prefix: IpNet, mesh: &Mesh) -> String {
        let states = self.offers_for(prefix).map(|offer| {
            let state = match offer {
                Offer { refusal: Some(_), .. } => "ignored",
                Offer { is_alive: false, .. } => "unreachable",
                _ if offer.lingers() => "its Pod has ended",
                _ => "network down",
            };
            format!("{}: {state}", mesh.label(offer.node))
        });
        format!("no gateway to {prefix} works ({})", states.collect::<Vec<_>>().join(", "))
    }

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
            for offer in
                offers.iter().filter(|it| it.refusal != Some(Refusal::OwnNetwork) || is_distant(it))
            {
                all.extend(offer.refusal.as_ref().map(|refusal| {
                    let (node, why) = (mesh.label(offer.node), explain(refusal, offer, mesh));
                    Code::NetworkIgnored.with(why.context(format!("{prefix} of {node} is ignored")))
                }));
            }
            all.extend(self.hidden_network_warning(*prefix, offers, mesh));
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
                    false => cause("is unreachable"),
                }));
            }
        }
        for (name, _) in self.exits.iter().filter(|(_, exit)| exits::chosen(exit, mesh).is_empty())
        {
            let cause = format!(
                "the Pods of the exit {name} cannot reach the Internet, because none of its nodes is reachable"
            );
            let fix = match self.cluster.exits.get(name) {
                Some(exit) if exit.via.is_empty() => "give a Node the labels of its nodeSelector",
                _ => "see `weft exit list`",
            };
            all.push(Code::NetworkDown.with(Diagnosis::new(cause).advise(fix)));
        }
        all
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

/// Returns the cause of a refusal, and the fix.
fn explain(refusal: &Refusal, offer: &Offer, mesh: &Mesh) -> Diagnosis {
    let (node, prefix) = (offer.node.short(), offer.announcement.prefix);
    match refusal {
        Refusal::Invalid(why) => why.into(),
        Refusal::NoRight => Diagnosis::new("the node's certificate does not allow it").fix(
            Fix::run([&format!("weft member set {node} --networks {prefix}")]).only_if("it should"),
        ),
        Refusal::Level => level_problem(&mesh.node),
        Refusal::OwnNetwork => Diagnosis::new("this host is in that network itself")
            .advise("if it is another one with the same addresses, add it there with --as"),
        Refusal::TooMany => Diagnosis::new(format!("the mesh has more than {MAX_ROUTED} prefixes"))
            .advise(FEWER_NETWORKS),
    }
}
