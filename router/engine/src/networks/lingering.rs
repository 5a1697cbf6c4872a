//! Keeps the further addresses of a Pod announced for a while after its end. Otherwise, each restart of a VPN or a router
//! would send the packets for its networks to the uplinks of all hosts, unencrypted.

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;
use weft_gossip::limits::MAX_PREFIXES;
use weft_gossip::{Announcement, Behind, Time};

use super::{Networks, Offer};

/// The time for which a prefix stays announced. It begins again at each start of the daemon.
const LINGERING_TIME: Duration = Duration::from_secs(600);

impl Networks {
    pub(super) fn lingering_end(&self) -> Option<Time> {
        self.lingering.values().min().copied()
    }

    /// Adds the prefixes of ended Pods to this node's other announcements.
    pub(super) fn add_lingering(
        &mut self,
        announced: &mut BTreeMap<IpNet, Announcement>,
        now: Time,
    ) {
        let ends = std::mem::take(&mut self.lingering);
        for (&prefix, &pod) in &self.saved.of_pods {
            let end = ends.get(&prefix).copied().unwrap_or(now + LINGERING_TIME);
            let is_own = |it: &&Offer| it.node == self.settings.name;
            let is_refused = self.offers_for(prefix).filter(is_own).any(|it| it.refusal.is_some());
            if now < end
                && !is_refused
                && !announced.contains_key(&prefix)
                && announced.len() < MAX_PREFIXES
            {
                announced.insert(
                    prefix,
                    Announcement { prefix, behind: Behind::Pod(pod), is_down: true, claim: 0 },
                );
                self.lingering.insert(prefix, end);
            }
        }
        let of_pods = announced.values().filter_map(|it| match it.behind {
            Behind::Pod(pod) => Some((it.prefix, pod)),
            Behind::Host { .. } => None,
        });
        if std::mem::replace(&mut self.saved.of_pods, of_pods.collect()) != self.saved.of_pods {
            self.save();
        }
    }
}
