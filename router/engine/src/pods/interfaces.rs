//! The interfaces of Pods, and the addresses of those that have none any more.
//!
//! A runtime that is killed, or a host that loses power, never detaches its Pods. Their addresses are released if the
//! interface is gone for certain. That needs evidence that it was Weft's veth: this daemon has seen it, or the attachment
//! says so ([`Attachment::hairpin`]). Any other attachment may belong to a program that only needs an address, so it causes
//! a warning and stays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tracing::info;
use weft_api::attach::{AttachRequest, Attachment, EXPOSED};
use weft_api::container::Runtime;
use weft_api::diagnosis::Diagnosis;
use weft_desired::host::{PodPort, PortNews};
use weft_gossip::{Node, Time};
use weft_layout::host_ifname;

use super::Pods;
use super::attachments::{AttachmentKey, describe_pod, key_of, port_name};
use crate::naming::join;

/// The time between the end of an interface and the release of its addresses. The runtime usually detaches the Pod
/// within this time.
const RELEASE_DELAY: Duration = Duration::from_secs(1);

/// The time after a request within which its interface must appear. A plugin on an overloaded host can be slow.
const WIRING_TIMEOUT: Duration = Duration::from_secs(60);

/// The time within which the interface must appear for a request that an earlier daemon has answered.
const INHERITED_WIRING_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which an interface must be missing before a warning.
const WARNING_DELAY: Duration = Duration::from_secs(3);

/// The host as a daemon finds it at its start.
#[derive(Debug, Clone, Default)]
pub struct HostAtStart {
    /// Whether the kernel has been started again since the last daemon.
    pub is_new_boot: bool,
    /// Whether the bridge was missing. No program can then be in the middle of connecting a Pod.
    pub is_new_bridge: bool,
    /// Whether nftables still has the last daemon's policies.
    pub has_policies: bool,
    /// Whether nftables still has the address translations for networks and exits.
    pub has_translations: bool,
    /// The names of the network interfaces.
    pub interfaces: BTreeSet<String>,
}

impl HostAtStart {
    fn lacks(&self, attachment: &Attachment) -> bool {
        let is_missing = || !self.interfaces.contains(&port_name(attachment));
        match attachment.external {
            _ if attachment.container == EXPOSED => false,
            true => self.is_new_boot,
            false => self.is_new_bridge && attachment.hairpin.is_some() && is_missing(),
        }
    }
}

/// The veths of the connected Pods.
#[derive(Debug, Default)]
pub(super) struct Interfaces {
    /// The interfaces by the names of their ports.
    all: BTreeMap<String, Interface>,
    /// The names of the ports that were last reported as missing.
    missing: BTreeSet<String>,
}

#[derive(Debug)]
struct Interface {
    key: AttachmentKey,
    port: Option<PodPort>,
    evidence: Evidence,
    missing_since: Option<Time>,
    mtu: Option<u32>,
}

/// The reason to believe that an interface was Weft's veth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    None,
    /// The caller has promised to create the veth by this time.
    Promised(Time),
    Seen,
}

impl Interface {
    /// Returns the time at which its addresses are released.
    fn release_at(&self) -> Option<Time> {
        let settled = self.missing_since? + RELEASE_DELAY;
        match self.evidence {
            Evidence::None => None,
            Evidence::Promised(deadline) => Some(settled.max(deadline)),
            Evidence::Seen => Some(settled),
        }
    }
}

impl Interfaces {
    /// Expects the interface of an attachment, which a caller has just received.
    pub(super) fn expect(&mut self, attachment: &Attachment, is_promised: bool, now: Time) {
        self.watch(attachment, is_promised.then_some(now + WIRING_TIMEOUT));
    }

    fn watch(&mut self, attachment: &Attachment, deadline: Option<Time>) {
        if attachment.container == EXPOSED || attachment.external {
            return;
        }
        let name = port_name(attachment);
        let (missing_since, mtu) =
            self.all.get(&name).map_or((None, None), |it| (it.missing_since, it.mtu));
        let evidence = deadline.map_or(Evidence::None, Evidence::Promised);
        let (key, port) = (key_of(attachment), port_of(attachment));
        self.all.insert(name, Interface { key, port, evidence, missing_since, mtu });
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.missing.iter().filter_map(|name| self.all.get(name)?.release_at()).min()
    }

    /// Returns a warning about addresses without an interface that only an operator can release.
    pub(super) fn warning(&self, now: Time) -> Option<Diagnosis> {
        let is_leaked = |it: &&Interface| {
            it.evidence == Evidence::None
                && it.missing_since.is_some_and(|at| at + WARNING_DELAY <= now)
        };
        let gone = self.all.values().filter(is_leaked).count();
        let cause =
            format!("addresses still belong to Pods that no longer exist (number of Pods: {gone})");
        (gone > 0).then(|| Diagnosis::new(cause).run("weft ipam check --release"))
    }
}

impl Pods {
    /// Releases the addresses of the Pods that ended while no daemon ran, and watches the others. `host` is `None` if
    /// the data directory may have been used elsewhere, as a backup is. Addresses are then released only after this
    /// daemon has seen their interface.
    pub(super) fn restore_interfaces(
        &mut self,
        host: Option<&HostAtStart>,
        node: &mut Node,
        now: Time,
    ) {
        let gone = self.attachments.iter().filter(|it| host.is_some_and(|host| host.lacks(it)));
        for key in gone.map(key_of).collect::<Vec<_>>() {
            self.release_gone(&key, node, now);
        }
        for attachment in self.attachments.iter() {
            let is_promised = host.is_some() && attachment.hairpin.is_some();
            self.interfaces
                .watch(attachment, is_promised.then_some(now + INHERITED_WIRING_TIMEOUT));
        }
    }

    /// Returns the ports of the connected Pods by their names.
    pub(crate) fn ports(&self) -> BTreeMap<String, PodPort> {
        self.interfaces.all.iter().filter_map(|(name, it)| Some((name.clone(), it.port?))).collect()
    }

    /// Updates the port of an attachment that has changed, or stops watching it.
    pub(super) fn update_interface(&mut self, key: &AttachmentKey) {
        let name = host_ifname(&key.0, &key.1);
        let Some(attachment) = self.attachments.get(key).filter(|it| it.fenced.is_none()) else {
            self.interfaces.all.remove(&name);
            self.interfaces.missing.remove(&name);
            return;
        };
        if let Some(interface) = self.interfaces.all.get_mut(&name) {
            interface.port = port_of(attachment);
        }
    }

    /// Returns the Pods whose MTU is known and matches `is_wanted`, with that MTU.
    fn mtus(&self, is_wanted: impl Fn(u32) -> bool) -> impl Iterator<Item = (&Attachment, u32)> {
        let present = self.interfaces.all.values().filter(|it| it.missing_since.is_none());
        present
            .filter_map(move |it| Some((it.mtu.filter(|mtu| is_wanted(*mtu))?, &it.key)))
            .filter_map(|(mtu, key)| Some((self.attachments.get(key)?, mtu)))
    }

    /// Returns the addresses of Pods with a smaller MTU than the node, and that MTU.
    pub fn narrow_addresses(&self) -> BTreeMap<IpAddr, u32> {
        let narrow = self.mtus(|mtu| mtu < self.settings.mtu);
        narrow.flat_map(|(pod, mtu)| pod.ips.iter().map(move |ip| (ip.addr(), mtu))).collect()
    }

    /// Returns a warning if the bridge drops large packets of a Pod, because another port has a smaller MTU.
    pub(super) fn mtu_warning(&self) -> Option<Diagnosis> {
        let (widest, most) = self.mtus(|_| true).max_by_key(|(_, mtu)| *mtu)?;
        let (narrowest, least) = self.mtus(|_| true).min_by_key(|(_, mtu)| *mtu)?;
        let (own, wide) = (self.settings.mtu, describe_pod(widest));
        if most > own {
            let cause = format!(
                "{wide} has an MTU of {most}, but this node one of {own}, so its large packets are lost"
            );
            return Some(Diagnosis::new(cause).advise("recreate the Pod"));
        }
        let cause = format!(
            "{} has an MTU of {least}, so large UDP packets from {wide} with {most} do not reach it",
            describe_pod(narrowest)
        );
        (least < most).then(|| Diagnosis::new(cause).advise("recreate the Pod with the same MTU"))
    }

    /// Handles the news that ports have appeared, changed or disappeared. Returns whether that may change
    /// [`Self::narrow_addresses`].
    pub(crate) fn handle_ports(&mut self, news: Vec<(String, PortNews)>, now: Time) -> bool {
        let mut is_narrow = false;
        for (name, news) in news {
            let Some(interface) = self.interfaces.all.get_mut(&name) else { continue };
            let PortNews::Present { hairpin, mtu } = news else {
                interface.missing_since = Some(now);
                self.interfaces.missing.insert(name);
                continue;
            };
            (interface.evidence, interface.missing_since) = (Evidence::Seen, None);
            self.interfaces.missing.remove(&name);
            let before = std::mem::replace(&mut interface.mtu, mtu);
            is_narrow |= before.into_iter().chain(mtu).any(|mtu| mtu < self.settings.mtu);
            // Callers of earlier releases did not say that they create a veth.
            let lacks_mode =
                self.attachments.get(&interface.key).is_some_and(|it| it.hairpin.is_none());
            if lacks_mode
                && hairpin.is_some()
                && let Some(attachment) = self.attachments.get_mut(&interface.key)
            {
                attachment.hairpin = hairpin;
            }
        }
        is_narrow
    }

    /// Releases the addresses of interfaces that have been gone for long enough.
    pub(super) fn release_missing(&mut self, node: &mut Node, now: Time) {
        self.release_where(
            |interface, _| interface.release_at().is_some_and(|end| end <= now),
            node,
            now,
        );
    }

    /// Releases the attachments that a request replaces, so that it need not wait: the reservation of its addresses, and a Pod
    /// with its name, addresses or published ports whose interface has just ended.
    pub(super) fn release_predecessors(
        &mut self,
        request: &AttachRequest,
        node: &mut Node,
        now: Time,
    ) {
        let has_wanted = |it: &Attachment| {
            it.ips.iter().any(|held| request.ips.iter().any(|ip| ip.addr() == held.addr()))
        };
        if Runtime::of(request.network.as_deref()) == Some(Runtime::Docker) {
            let reserved =
                self.attachments.iter().filter(|it| it.is_reservation() && has_wanted(it));
            for key in reserved.map(key_of).collect::<Vec<_>>() {
                self.release(&key, node, now);
            }
        }
        let is_predecessor = |interface: &Interface, it: &Attachment| {
            let has_name =
                it.pod.is_some() && (&it.namespace, &it.pod) == (&request.namespace, &request.pod);
            let is_wanted = |port| request.published.iter().any(|other| other.overlaps(port));
            let has_port = || it.published.iter().any(is_wanted);
            interface.evidence == Evidence::Seen && (has_wanted(it) || has_name || has_port())
        };
        self.release_where(is_predecessor, node, now);
    }

    fn release_where(
        &mut self,
        is_gone: impl Fn(&Interface, &Attachment) -> bool,
        node: &mut Node,
        now: Time,
    ) {
        let attachments = &self.attachments;
        let gone = self.interfaces.all.extract_if(.., |_, it| {
            it.missing_since.is_some()
                && attachments.get(&it.key).is_none_or(|found| is_gone(it, found))
        });
        for key in gone.map(|(_, interface)| interface.key).collect::<Vec<_>>() {
            self.release_gone(&key, node, now);
            self.update_host();
        }
    }

    fn release_gone(&mut self, key: &AttachmentKey, node: &mut Node, now: Time) {
        if let Some(attachment) = self.release(key, node, now) {
            let (container, ips) = (attachment.container, join(&attachment.ips));
            info!(container, ips, "released the addresses of a Pod whose interface is gone");
        }
    }
}

fn port_of(attachment: &Attachment) -> Option<PodPort> {
    Some(PodPort { mac: attachment.mac.parse().ok()?, hairpin: attachment.hairpin })
}
