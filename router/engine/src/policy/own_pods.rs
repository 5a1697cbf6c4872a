//! This node's Pods in the forms that policies and other nodes need. A change converts only the Pods that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::attach::Attachment;
use weft_gossip::{Node, Time};
use weft_policy::nft::Port;
use weft_policy::{Membership, Pod};

use super::pods::port;
use crate::pods::forms::pod_info;
use crate::pods::{AttachmentKey, allocation_key};

/// The maximum length of [`OwnPods::standby`].
const MAX_STANDBY: usize = 32;

/// The connected and the prepared Pods.
#[derive(Debug, Default)]
pub(super) struct OwnPods {
    pods: BTreeMap<AttachmentKey, OwnPod>,
    pub(super) ports: BTreeMap<String, Port>,
    /// The keys of the Pods that cannot be published.
    pub(super) unpublished: BTreeSet<String>,
    /// The combinations of isolated networks that containers have had, oldest first.
    pub(super) standby: Vec<Vec<Membership>>,
}

#[derive(Debug, PartialEq)]
struct OwnPod {
    pod: Arc<Pod>,
    port: Option<String>,
    is_published: bool,
}

/// The present state of an attachment: its Pod, whether the Pod is connected, and the prefixes of its annotation.
/// `None` if the Pod is neither connected nor prepared.
pub(crate) type PodState<'a> = Option<(&'a Attachment, Pod, bool, Vec<IpNet>)>;

impl OwnPods {
    pub(super) fn pods(&self) -> Vec<Arc<Pod>> {
        self.pods.values().map(|own| own.pod.clone()).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Pod> {
        self.pods.values().map(|own| &*own.pod)
    }

    fn note_networks(&mut self, pod: &Pod) {
        let mut networks: Vec<_> =
            pod.networks.iter().map(|it| Membership { is_own: false, ..it.clone() }).collect();
        networks.sort();
        if pod.is_confined() && !pod.aliases.is_empty() && !self.standby.contains(&networks) {
            self.standby.push(networks);
            self.standby.drain(..self.standby.len().saturating_sub(MAX_STANDBY));
        }
    }

    /// Applies and publishes changes. Returns whether the rules depend on any of them.
    pub(super) fn update<'a>(
        &mut self,
        changes: impl Iterator<Item = (AttachmentKey, PodState<'a>)>,
        node: &mut Node,
        now: Time,
    ) -> bool {
        let (mut is_changed, mut news) = (false, Vec::new());
        for (key, found) in changes {
            let before = self.pods.remove(&key);
            let old_port = before.as_ref().and_then(|own| self.ports.remove(own.port.as_ref()?));
            let new_port =
                found.as_ref().and_then(|(attachment, .., annotated)| port(attachment, annotated));
            let after = found.map(|(_, pod, is_connected, _)| OwnPod {
                is_published: is_connected && !pod.finished,
                port: new_port.as_ref().map(|(name, _)| name.clone()),
                pod: pod.into(),
            });
            let [old, new] = [&before, &after].map(Option::as_ref);
            is_changed |= old.map(|own| &own.pod) != new.map(|own| &own.pod)
                || old_port.as_ref() != new_port.as_ref().map(|(_, port)| port);
            let [old, new] =
                [old, new].map(|own| own.filter(|own| own.is_published).map(|own| &own.pod));
            if old != new {
                news.push((allocation_key(&key), new.map(|pod| pod_info(pod))));
            }
            after.iter().for_each(|own| self.note_networks(&own.pod));
            self.ports.extend(new_port);
            self.pods.extend(after.map(|own| (key, own)));
        }
        if self.unpublished.is_empty() {
            self.unpublished.extend(node.change_pods(news, now));
        } else {
            // A Pod that has ended may leave room in the records for a Pod that did not fit.
            let published = self.pods.iter().filter(|(_, own)| own.is_published);
            let all = published.map(|(key, own)| (allocation_key(key), pod_info(&own.pod)));
            self.unpublished = node.set_pods(all.collect(), now).into_iter().collect();
        }
        is_changed
    }
}
