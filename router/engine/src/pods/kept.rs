//! The addresses of Pods that have ended.
//!
//! A Pod with the same name gets them back, so clients that never look a name up again keep working. Other Pods get them last.
//! A Pod with other labels or networks that asks for one waits until all nodes know that its predecessor has ended.

use std::collections::VecDeque;

use ipnet::IpNet;
use weft_api::attach::{AttachRequest, Attachment};
use weft_api::container::{KeptAddress, Membership, RESERVED};
use weft_api::dns::NAME_LABEL;
use weft_gossip::ipam::{HANDOVER, Request};
use weft_gossip::{Node, Time};

/// The maximum number of addresses that are kept: one for each Pod that a bridge can have.
const MAX_KEPT: usize = 1024;

/// The addresses of Pods that have ended. Invariant: no attachment has one of them, except a reservation.
#[derive(Debug)]
pub(super) struct KeptAddresses {
    /// Oldest first. Each address occurs once.
    kept: VecDeque<KeptAddress>,
    /// Whether `kept` differs from what was written.
    has_changed: bool,
    /// The Pods that have ended within [`HANDOVER`], oldest first.
    recent: VecDeque<Predecessor>,
}

#[derive(Debug)]
struct Predecessor {
    /// The time at which other nodes have learned that the Pod has ended.
    forgotten_at: Time,
    pod: Attachment,
}

impl Predecessor {
    /// Returns whether policies treat a new Pod like this one, networks aside.
    fn is_like(&self, request: &AttachRequest) -> bool {
        // A container of Docker gets its aliases only after its start.
        let is_same = request.pod.is_some() && request.pod == self.pod.pod;
        let counts = |(key, _): &(&String, &String)| !(is_same && key.starts_with(NAME_LABEL));
        self.pod.namespace() == request.namespace.as_deref().unwrap_or("default")
            && self.pod.labels.iter().filter(counts).eq(request.labels.iter().filter(counts))
    }
}

fn isolated(networks: &[Membership]) -> impl Iterator<Item = &Membership> {
    networks.iter().filter(|it| !it.is_open())
}

impl KeptAddresses {
    pub(super) fn new(kept: Vec<KeptAddress>) -> Self {
        Self { kept: kept.into(), has_changed: false, recent: VecDeque::new() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &KeptAddress> {
        self.kept.iter()
    }

    /// Passes the kept addresses to the address ring, which must not grant them to members that are limited to other
    /// namespaces.
    pub(super) fn withhold(&self, node: &mut Node) {
        node.set_kept(self.kept.iter().map(|it| (it.address, &*it.namespace)));
    }

    /// Returns the addresses if they must be written.
    pub(super) fn take_changed(&mut self) -> Option<&VecDeque<KeptAddress>> {
        std::mem::take(&mut self.has_changed).then_some(&self.kept)
    }

    /// Notes the end of a Pod. `keeps` is whether it may get its addresses back.
    pub(super) fn note_end(&mut self, pod: &Attachment, keeps: bool, now: Time) {
        if pod.is_reservation() {
            return;
        }
        self.recent.retain(|it| it.forgotten_at > now);
        self.recent.push_back(Predecessor { forgotten_at: now + HANDOVER, pod: pod.clone() });
        let Some(name) = pod.pod.as_ref().filter(|_| keeps && pod.fenced.is_none()) else { return };
        self.note_start(pod);
        self.kept.extend(pod.ips.iter().map(|ip| KeptAddress {
            address: ip.addr(),
            namespace: pod.namespace().to_owned(),
            pod: name.clone(),
            network: pod.network.clone(),
        }));
        self.kept.drain(..self.kept.len().saturating_sub(MAX_KEPT));
        self.has_changed = true;
    }

    /// Notes that a Pod has got its addresses.
    pub(super) fn note_start(&mut self, pod: &Attachment) {
        if pod.is_reservation() {
            return;
        }
        let is_own = |it: &KeptAddress| {
            (&*it.namespace, Some(&it.pod)) == (pod.namespace(), pod.pod.as_ref())
        };
        // An interface may have got the address of another network of its container. That network then gets this one's.
        for address in pod.ips.iter().map(IpNet::addr) {
            let Some(taken) = self.iter().find(|it| is_own(it) && it.address == address).cloned()
            else {
                continue;
            };
            let is_left = |it: &&mut KeptAddress| {
                is_own(it) && it.network == pod.network && it.address.is_ipv4() == address.is_ipv4()
            };
            self.kept
                .iter_mut()
                .filter(is_left)
                .for_each(|it| it.network.clone_from(&taken.network));
        }
        let is_replaced = |it: &KeptAddress| {
            pod.ips.iter().any(|ip| ip.addr() == it.address)
                || is_own(it) && it.network == pod.network
        };
        let before = self.kept.len();
        self.kept.retain(|it| !is_replaced(it));
        self.has_changed |= self.kept.len() < before;
    }

    /// Returns the request to the address ring.
    pub(super) fn request_for(&self, request: &AttachRequest) -> Request {
        let namespace = request.namespace.as_deref().unwrap_or("default");
        // Docker does not say for which network it reserves an address.
        let is_reservation = request.container.starts_with(RESERVED);
        let is_own = |it: &&KeptAddress| {
            (&*it.namespace, Some(&it.pod)) == (namespace, request.pod.as_ref())
                && (is_reservation || it.network == request.network)
        };
        let preferred: Vec<_> = self.iter().filter(is_own).map(|it| it.address).collect();
        let avoided = self.iter().filter(|it| !is_own(it)).map(|it| it.address).collect();
        let is_taken_over = |ip: &IpNet| {
            preferred.contains(&ip.addr()) || request.ips.iter().any(|it| it.addr() == ip.addr())
        };
        // The interfaces of a container that starts again may swap their addresses.
        let had_networks = |former: &Predecessor| {
            let is_sibling = |it: &&Predecessor| it.pod.container == former.pod.container;
            self.recent
                .iter()
                .filter(is_sibling)
                .any(|it| isolated(&it.pod.networks).eq(isolated(&request.networks)))
        };
        let unlike = self.recent.iter().filter(|it| {
            !is_reservation
                && it.pod.ips.iter().any(is_taken_over)
                && !(it.is_like(request) && had_networks(it))
        });
        Request {
            not_before: unlike.map(|it| it.forgotten_at).max(),
            wanted: request.ips.clone(),
            within: request.subnets.clone(),
            only_within: is_reservation && !request.subnets.is_empty(),
            preferred,
            avoided,
            spared: request.spared.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn pod(name: &str, number: usize, labels: &[&str]) -> Attachment {
        let address = IpAddr::from(u32::try_from(0x0a20_0000 + number).unwrap().to_be_bytes());
        let labels = labels.iter().map(|key| ((*key).to_owned(), String::new())).collect();
        Attachment {
            pod: Some(name.into()),
            ips: vec![address.into()],
            labels,
            ..Attachment::default()
        }
    }

    #[test]
    fn only_a_pod_that_policies_treat_differently_waits_for_an_address() {
        let mut kept = KeptAddresses::new(Vec::new());
        kept.note_end(&pod("db", 1, &["app", "dns.weft.internal/sql"]), true, Time::START);
        let waits = |Attachment { pod, ips, labels, .. }| {
            kept.request_for(&AttachRequest { pod, ips, labels, ..AttachRequest::default() })
                .not_before
        };
        assert_eq!(waits(pod("db", 1, &["app"])), None);
        assert_eq!(waits(pod("db2", 1, &["app", "dns.weft.internal/sql"])), None);
        assert_eq!(waits(pod("other", 2, &[])), None);
        assert_eq!(waits(pod("db", 1, &[])), Some(Time::START + HANDOVER));
        assert_eq!(waits(pod("db2", 1, &["app"])), Some(Time::START + HANDOVER));
    }

    #[test]
    fn container_keeps_all_addresses_if_its_networks_swap_them() {
        let on = |network: &str, number| Attachment {
            network: Some(network.into()),
            ..pod("web", number, &[])
        };
        let mut kept = KeptAddresses::new(Vec::new());
        kept.note_end(&on("front", 1), true, Time::START);
        kept.note_end(&on("back", 2), true, Time::START);
        kept.note_start(&on("front", 2));
        let Attachment { pod, network, ips, .. } = on("back", 1);
        let request = AttachRequest { pod, network, ..AttachRequest::default() };
        assert_eq!(kept.request_for(&request).preferred, [ips[0].addr()]);
    }

    #[test]
    fn newest_address_of_each_name_is_kept_up_to_a_limit() {
        let mut kept = KeptAddresses::new(Vec::new());
        for number in 0..=MAX_KEPT {
            kept.note_end(&pod(&format!("p{number}"), number, &[]), true, Time::START);
        }
        kept.note_end(&pod("p5", 5000, &[]), true, Time::START);
        kept.note_start(&pod("newcomer", 6, &[]));
        let preferred = |name: &str| {
            kept.request_for(&AttachRequest { pod: Some(name.into()), ..AttachRequest::default() })
                .preferred
        };
        assert_eq!(["p0", "p1", "p6"].map(|name| preferred(name).len()), [0, 1, 0]);
        assert_eq!(preferred("p5"), [pod("", 5000, &[]).ips[0].addr()]);
    }
}
