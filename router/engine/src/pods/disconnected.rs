//! Disconnects Pods whose addresses were revoked.
//!
//! Addresses are revoked if this node was removed from the ring while it was unreachable, if it got them from such a
//! node, or if an old copy of its disk was restored. The check does not depend on the order of events: it finds every
//! attachment whose addresses are no longer allocated to it.
//!
//! The event loop disconnects the ports on [`Output::DisconnectPods`] and reports the result. Until then, the
//! forwarding tables contain no peers, so no packet with a revoked address leaves this node
//! ([`Pods::has_pods_to_disconnect`]). The attachments remain, so that the Pods can be detached.

use ipnet::IpNet;
use tracing::{error, warn};
use weft_api::attach::{Attachment, EXPOSED};
use weft_api::diagnosis::Diagnosis;
use weft_desired::host::DisconnectedPort;
use weft_gossip::ipam::CarriedAddresses;
use weft_gossip::{Node, Time};

use super::attachments::{AttachmentKey, allocation_key, describe_pod, key_of, port_name};
use super::{MAX_POD_WARNINGS, Orders, Output, Pods};
use crate::naming::join;
use crate::output::{Reset, ResetCause};

/// The progress of disconnecting Pods.
#[derive(Debug, Default)]
pub(super) struct DisconnectedPods {
    /// Whether the addresses of all attachments must be checked.
    check_due: bool,
    requests: Orders<()>,
    /// The error of the last request to the host, if it failed.
    failure: Option<String>,
}

impl Pods {
    /// Schedules a check of all addresses, because some were revoked.
    pub(crate) fn check_addresses(&mut self) {
        self.disconnected.check_due = true;
    }

    /// Disconnects the Pods whose addresses were revoked since the last check.
    pub(super) fn disconnect_revoked(&mut self, node: &Node) {
        if !std::mem::take(&mut self.disconnected.check_due) {
            return;
        }
        let is_revoked = |it: &&Attachment| !is_allocated(node, &key_of(it), &it.ips);
        let revoked: Vec<_> = self.attachments.unfenced().filter(is_revoked).map(key_of).collect();
        if !revoked.is_empty() {
            self.disconnect(revoked, |pod| {
                format!("{} now belongs to another node", join(&pod.ips))
            });
        }
    }

    /// Releases all addresses of this node, including the host's own, because the node is being reset. Returns
    /// descriptions of the Pods that are disconnected.
    pub(crate) fn release_all(&mut self, node: &mut Node, now: Time) -> Vec<String> {
        for key in self.attachments.unfenced().map(key_of) {
            node.release(&allocation_key(&key), now);
        }
        self.disconnect_all(released_reason)
    }

    /// Disconnects all Pods, and removes the host's own addresses. Returns descriptions of the Pods.
    pub(crate) fn disconnect_all(&mut self, reason: impl Fn(&Attachment) -> String) -> Vec<String> {
        let keys = self.attachments.unfenced().map(key_of).collect();
        self.disconnect(keys, reason)
    }

    /// Disconnects these Pods, and removes the host's own addresses if they are among them. Returns descriptions of the
    /// Pods.
    fn disconnect(
        &mut self,
        keys: Vec<AttachmentKey>,
        reason: impl Fn(&Attachment) -> String,
    ) -> Vec<String> {
        let mut disconnected = Vec::new();
        for key in keys {
            if key.0 == EXPOSED {
                self.revoke_exposure();
            } else if let Some(attachment) = self.attachments.get_mut(&key) {
                let (pod, why) = (describe_pod(attachment), reason(attachment));
                warn!("{pod} is disconnected: {why}");
                attachment.fenced = Some(why);
                disconnected.push(pod);
            }
        }
        self.update_host();
        self.request_disconnect();
        disconnected
    }

    /// Asks the event loop to disconnect all Pods without valid addresses, including those of earlier requests.
    pub(super) fn request_disconnect(&mut self) {
        let port =
            |pod: &Attachment| DisconnectedPort { ifname: port_name(pod), mac: pod.mac.clone() };
        let ports: Vec<_> = self.disconnected().map(port).collect();
        if !ports.is_empty() {
            let token = self.disconnected.requests.start();
            self.outputs.push_back(Output::DisconnectPods { token, ports });
            self.changed = true;
        }
    }

    /// Handles the result of an [`Output::DisconnectPods`] and of all earlier ones. A failed request is retried.
    pub(crate) fn handle_disconnected(&mut self, token: u64, result: Result<(), String>) {
        if result.is_ok() {
            self.disconnected.requests.finish(token);
        }
        let failure = result.err();
        if let Some(why) = &failure
            && self.disconnected.failure != failure
        {
            error!("{why}");
        }
        self.disconnected.failure = failure;
        self.changed = true;
    }

    /// Returns whether Pods with revoked addresses may still be connected. While they are, no packets may be exchanged
    /// with peers.
    pub fn has_pods_to_disconnect(&self) -> bool {
        self.disconnected.requests.in_flight()
    }

    /// Returns the disconnected Pods.
    pub fn disconnected(&self) -> impl Iterator<Item = &Attachment> {
        self.attachments.iter().filter(|attachment| attachment.fenced.is_some())
    }

    /// Returns a reset that abandons no addresses, and keeps the disconnected Pods known.
    pub(crate) fn reset(&self, cause: ResetCause) -> Reset {
        let (former, disconnected) =
            (self.settings.own_name(), self.disconnected().cloned().collect());
        Reset { cause, former, left_behind: 0, cut_off: Vec::new(), disconnected }
    }

    /// Returns warnings about disconnected Pods.
    pub(super) fn disconnected_warnings(&self) -> Vec<Diagnosis> {
        let all = self.disconnected().filter_map(|pod| Some((pod, pod.fenced.as_ref()?)));
        let warning = |(pod, why)| {
            let cause = format!("{} is disconnected because {why}", describe_pod(pod));
            Diagnosis::new(cause).advise("delete and recreate it")
        };
        let mut warnings = first_warnings(all, warning, |more| {
            Diagnosis::new(format!("{more} more Pods are disconnected")).advise("see `weft ps`")
        });
        warnings.extend(self.disconnected.failure.as_ref().map(Diagnosis::new));
        warnings
    }

    /// Returns a warning for each Pod with carried addresses, because it is not decided yet whether the Pod keeps them.
    pub(super) fn carried_warnings(&self, node: &Node) -> Vec<Diagnosis> {
        let carried = node.ipam().carried();
        let warning = |carried| self.carried_warning(carried, node);
        first_warnings(carried.iter(), warning, |more| {
            format!("{more} more Pods wait for the same reason").into()
        })
    }

    fn carried_warning(&self, carried: &CarriedAddresses, node: &Node) -> Diagnosis {
        let pod = self.iter().find(|known| allocation_key(&key_of(known)) == carried.key);
        let pod = pod.map_or_else(|| carried.key.clone(), describe_pod);
        let mut owners: Vec<String> = carried.owners.iter().map(|name| node.label(*name)).collect();
        owners.dedup();
        let owners = if owners.is_empty() { "its owner".to_owned() } else { owners.join(", ") };
        let cause = format!(
            "{pod} keeps {} from the previous ring of this node, but needs the confirmation of {owners}",
            join(&carried.addresses)
        );
        let remove = node.signed_command("weft member remove NODE");
        Diagnosis::new(cause)
            .advise("make these nodes reachable")
            .advise(format!("run `{remove}` for those that are gone for good"))
    }
}

/// Returns a `warning` for each of the first Pods, followed by a `summary` of the number of the others.
fn first_warnings<T>(
    mut all: impl Iterator<Item = T>,
    warning: impl Fn(T) -> Diagnosis,
    summary: impl Fn(usize) -> Diagnosis,
) -> Vec<Diagnosis> {
    let mut warnings: Vec<_> = all.by_ref().take(MAX_POD_WARNINGS).map(warning).collect();
    warnings.extend(Some(all.count()).filter(|more| *more > 0).map(summary));
    warnings
}

/// Returns whether all of `ips` are allocated to an attachment.
pub(super) fn is_allocated(node: &Node, key: &AttachmentKey, ips: &[IpNet]) -> bool {
    let held = node.allocated(&allocation_key(key));
    ips.iter().all(|ip| held.iter().any(|held| held.addr() == ip.addr()))
}

/// Returns the reason for the disconnection of a Pod whose addresses were released by a reset.
pub fn released_reason(attachment: &Attachment) -> String {
    format!("`weft reset` released {}", join(&attachment.ips))
}

/// Describes the connected Pods among these attachments.
pub fn list_connected_pods<'a>(attachments: impl Iterator<Item = &'a Attachment>) -> Vec<String> {
    attachments.filter(|a| a.container != EXPOSED && a.fenced.is_none()).map(describe_pod).collect()
}
