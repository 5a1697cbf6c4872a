//! The warnings about traffic of Pods that the host drops.

use std::io;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, Fix};

use super::advice::Culprit;
use super::traffic::PodTraffic;
use super::{Chain, Firewall, Place, Reading, Rule, Verdict, legacy, nft};
use crate::netfilter::netlink::Netfilter;

impl Firewall {
    /// Explains why a kind of traffic is lost. `culprit` is missing if the packet could not be followed. Returns `None`
    /// if the operator's rules drop it on purpose.
    pub(super) fn explain(
        &self,
        traffic: PodTraffic,
        range: IpNet,
        culprit: Option<Culprit>,
    ) -> Option<Diagnosis> {
        let (bridge, readings, is_ipv6) =
            (&self.bridge, [&self.nft, &self.legacy], range.addr().is_ipv6());
        let place = culprit.as_ref().map(|culprit| format!(" ({culprit})")).unwrap_or_default();
        let search = || Fix::manual("find the rule that drops them, in iptables, ebtables or tc");
        match traffic {
            PodTraffic::Pods => {
                let failure =
                    readings.into_iter().flat_map(|reading| &reading.failures).next().cloned();
                let fix = culprit.and_then(|culprit| culprit.owner).map_or_else(search, |owner| {
                    owner.allow_pods(bridge, range).only_if("Pods should reach each other")
                });
                let family = if is_ipv6 { "IPv6" } else { "IPv4" };
                let cause = format!("this host drops {family} packets between Pods{place}");
                failure.or(Some(Diagnosis::new(cause).fix(fix)))
            }
            PodTraffic::Dns => {
                let owner = culprit.and_then(|culprit| culprit.owner_or_legacy("INPUT", is_ipv6));
                let cause = format!("the host's firewall drops DNS queries of Pods{place}");
                Some(
                    Diagnosis::new(cause)
                        .fix(owner.map_or_else(search, |owner| owner.allow_dns(bridge))),
                )
            }
            PodTraffic::Outside | PodTraffic::Forwarded(_) => {
                let is_culprit = |chain: &&Chain| match (
                    &chain.place,
                    culprit.as_ref().map(|found| &found.rule),
                ) {
                    (Place::Nft { family, table, .. }, Some(Some(rule))) => {
                        *family == rule.family && *table == rule.table
                    }
                    (Place::Legacy { .. }, Some(None)) | (_, None) => chain.concerns(&range),
                    _ => false,
                };
                let chains = readings.into_iter().flat_map(|reading| &reading.chains);
                chains.filter(is_culprit).find_map(|chain| chain.against_outside(bridge))
            }
        }
    }

    /// Returns the warnings that a daemon would probably have once its Pods may reach other networks. Until then, the
    /// host forwards no packet that could show it.
    ///
    /// # Errors
    /// The kernel could not list the rules.
    pub(crate) fn examine(
        &self,
        netlink: &mut Netfilter,
        ranges: &[IpNet],
    ) -> io::Result<Vec<Diagnosis>> {
        let Reading { chains, failures, .. } = legacy::read(&self.bridge);
        let chains = nft::chains(netlink, &self.bridge)?.into_iter().chain(chains);
        let chains = chains.filter(|chain| ranges.iter().any(|range| chain.concerns(range)));
        Ok(chains.filter_map(|chain| chain.against_outside(&self.bridge)).chain(failures).collect())
    }
}

impl Chain {
    fn concerns(&self, range: &IpNet) -> bool {
        if range.addr().is_ipv6() { self.is_ipv6 } else { self.is_ipv4 }
    }

    /// Returns a warning if the chain drops packets to other networks by default, and the operator has no rule for the
    /// packets of Pods. No packet can show that intent.
    fn against_outside(&self, bridge: &str) -> Option<Diagnosis> {
        let decides = |rule: &Rule| {
            let is_exception = rule.verdict == Verdict::Drop && rule.is_conditional;
            rule.from_bridge && !rule.to_bridge && !is_exception
        };
        (self.drops && !self.rules.iter().any(decides)).then(|| {
            let cause = "the host's firewall drops packets from Pods to other networks";
            Diagnosis::new(format!("{cause} ({})", self.place)).fix(self.advice(bridge))
        })
    }
}
