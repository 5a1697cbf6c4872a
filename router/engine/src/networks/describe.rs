//! The networks and exits as operators see them: the rows of their lists.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::networks::{ExitNode, ExitRow, GatewayState, Health, NetworkRow, Summary};
use weft_crypto::PeerName;
use weft_desired::evidence::internet;
use weft_gossip::{Announcement, Behind, Evidence};
use weft_policy::Pod;

use super::health::describe;
use super::view::Offer;
use super::warnings::{explain, family_name};
use super::{Networks, prefixes};
use crate::naming::named;
use crate::{Mesh, Policy};

fn health(evidence: Evidence) -> Health {
    Health {
        failing: evidence.health() == weft_gossip::Health::Failing,
        evidence: describe(evidence),
    }
}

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
                health: health(if offer.is_alive { offer.reach.evidence } else { Evidence::None }),
                priority: offer.reach.priority,
                metered: offer.rank.is_metered(),
            }
        };
        let offers = self.offers.values().flat_map(|offers| offers.iter().enumerate());
        offers.filter(|(_, it)| !it.lingers()).map(row).collect()
    }

    /// Returns the rows of `weft exit list`, sorted by name.
    pub fn exit_list(&self, mesh: &Mesh, policy: &Policy) -> Vec<ExitRow> {
        let rows = self.exits.iter().map(|(name, exit)| {
            let families = || self.settings.ranges.iter().map(IpNet::addr);
            let ranked = families().next().map(|family| self.ranked_nodes(name, family, mesh));
            let active = ranked.and_then(|it| Some(it.first()?.node));
            let node = |&node| {
                let state = match mesh.is_alive(node) {
                    true if active == Some(node) => GatewayState::Active,
                    true => GatewayState::Standby,
                    false => GatewayState::Unreachable,
                };
                let of = |family| {
                    (
                        family_name(family).to_owned(),
                        health(self.reach(mesh, node, internet(family)).evidence),
                    )
                };
                let health = families().filter(|_| mesh.is_alive(node)).map(of).collect();
                ExitNode { node: named(&mesh.node, node), state, health }
            };
            let takes = |pod: &&Pod| self.exit_of(pod).is_some_and(|(taken, _)| taken == name);
            ExitRow {
                name: name.clone(),
                namespace: exit.namespace.clone(),
                labels: exit.labels.clone(),
                nodes: self.nodes_of(name).iter().map(node).collect(),
                pods: policy.own_pods().chain(policy.remote_pods()).filter(takes).count(),
                local_addresses: policy
                    .own_pods()
                    .filter(takes)
                    .flat_map(|it| it.addresses.clone())
                    .collect(),
                also_to: exit.also_to.clone(),
                local_dns: exit.local_dns,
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
        let alive = self.offers.values().flatten().filter(|it| it.is_alive && it.is_allowed());
        let failing = alive.filter(|it| health(it.reach.evidence).failing).count();
        Some(Summary { own, others, exits: self.exits.keys().cloned().collect(), failing })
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
        let offers = self.offers.values().flatten().filter(|it| it.is_allowed());
        offers.filter(|it| !it.announcement.is_down).map(|it| (it.node, it.announcement))
    }

    /// Returns the further prefixes of all Pods.
    pub(crate) fn further_prefixes(&self) -> BTreeSet<IpNet> {
        let all = self.working_announcements().map(|(_, announcement)| announcement);
        all.filter(|it| matches!(it.behind, Behind::Pod(_))).map(|it| it.prefix).collect()
    }

    /// Returns this node's health as the gateway to an address of its networks, or else as an exit.
    /// It is for a trace, which must not pass on a doubt.
    pub(crate) fn own_health(&self, address: IpAddr) -> Option<Health> {
        let (network, judged) = prefixes::around(address.into())
            .find_map(|network| Some((network, health(self.watches.evidence(network)?))))?;
        if judged.failing || !self.watches.is_unconfirmed(network) {
            return Some(judged);
        }
        let doubt = "no recent packet has had a reply from there: check that way, or set health-targets to a server that answers";
        Some(Health { failing: true, evidence: Some(doubt.to_owned()) })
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
}
