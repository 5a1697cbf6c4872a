//! Requests for addresses: `weft attach`, `weft detach` and the CNI plugin.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use tracing::info;
use weft_api::attach::{
    AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply, EXPOSED, Outbound,
};
use weft_api::dns::DnsSettings;
use weft_api::error::ErrorBody;
use weft_gossip::ipam::{AllocateError, RequestId};
use weft_gossip::{Node, Time};
use weft_layout::mac_for;

use super::attachments::{allocation_key, describe_pod, key_of};
use super::disconnected::is_allocated;
use super::expose::Waiter;
use super::request::{AttachCall, WaitingReply, code_of, selects};
use super::{Caller, Pods};
use crate::errors::{conflict, not_ready};
use crate::naming::join;

impl Pods {
    /// Returns whether the interface of a request is already attached.
    pub(crate) fn is_attached(&self, call: &AttachCall) -> bool {
        self.attachments.get(&call.key()).is_some()
    }

    /// Requests addresses for an interface. Repeating the call returns the same addresses.
    pub(crate) fn attach(&mut self, call: AttachCall, node: &mut Node, now: Time) {
        let request = &call.request;
        if (request.outbound.is_some() || request.dns) && !self.exposure.is_configured() {
            let deadline = call.deadline;
            self.when_exposed(Waiter::Attach(Box::new(call)), deadline, node, now);
        } else if let Some(existing) = self.attachments.get(&call.key()) {
            match check_repeated(existing, request) {
                Ok(()) => {
                    self.interfaces.expect(existing, request.hairpin.is_some(), now);
                    let reply = Box::new(self.reply_for(existing.clone()));
                    self.reply_when_configured(WaitingReply::Update(call.caller, reply));
                }
                Err(error) => self.outputs.push_back(call.refuse(error)),
            }
        } else {
            self.release_predecessors(request, node, now);
            let has_gateway = request.outbound.is_some();
            if let Err(body) =
                self.check_published(&request.container, &request.published, has_gateway)
            {
                return self.outputs.push_back(call.refuse(body));
            }
            let wanted = self.kept.request_for(request);
            let id = node.allocate(&allocation_key(&call.key()), wanted, call.deadline, now);
            self.pending.insert(id, call);
        }
    }

    /// Handles the result of an allocation.
    pub(crate) fn handle_allocated(
        &mut self,
        id: RequestId,
        result: Result<Vec<IpNet>, AllocateError>,
        node: &mut Node,
        now: Time,
    ) {
        if self.handle_host_allocated(id, &result, node) {
            return;
        }
        let Some(call) = self.pending.remove(&id) else { return };
        let key = call.key();
        let prepared = self.attachments.take_prepared(&key, id);
        let ips = match result {
            Ok(ips) if is_allocated(node, &key, &ips) => ips,
            Ok(ips) => {
                // The addresses were revoked before the caller received them.
                let message =
                    format!("{} was just reassigned to another node: try again", join(&ips));
                return self.outputs.push_back(call.refuse(not_ready(message)));
            }
            Err(mut e) => {
                if let AllocateError::InUse { key, .. } = &mut e
                    && let Some(pod) = self
                        .connected()
                        .find(|it| allocation_key(&key_of(it)) == *key && it.pod.is_some())
                {
                    *key = describe_pod(pod);
                }
                let error = ErrorBody { code: code_of(&e), message: e.to_string() };
                return self.outputs.push_back(call.refuse(error));
            }
        };
        let prepared = prepared.filter(|prepared| prepared.attachment.ips == ips);
        // A prepared attachment was written together with its addresses.
        let written = prepared.as_ref().map(|prepared| prepared.token);
        let prepared = prepared.map(|prepared| prepared.attachment);
        let Some(attachment) = prepared.or_else(|| self.attachment_for(&call.request, ips)) else {
            // This cannot happen, because the allocator returns one address for each pool, and there is at least
            // one pool.
            node.release(&allocation_key(&key), now);
            return;
        };
        log(&attachment, "attached");
        self.kept.note_start(&attachment);
        self.interfaces.expect(&attachment, attachment.hairpin.is_some(), now);
        let reply = Box::new(self.reply_for(attachment.clone()));
        let reply = WaitingReply::Attach(call.caller, reply);
        self.changed = true;
        match written {
            Some(_) => self.attachments.insert_written(attachment),
            None => self.attachments.insert(attachment),
        }
        self.update_host();
        let token = written.unwrap_or_else(|| self.write());
        self.reply_when_saved(token, reply);
    }

    /// Creates the attachment for a request that got these addresses. Returns `None` if there are no addresses.
    fn attachment_for(&self, request: &AttachRequest, ips: Vec<IpNet>) -> Option<Attachment> {
        let first = ips.first()?;
        let (gateways, masqueraded) = match &request.outbound {
            Some(outbound) => (self.gateways(&ips), masqueraded(outbound, &ips)),
            None => (Vec::new(), Vec::new()),
        };
        let request = request.clone();
        Some(Attachment {
            mac: request.mac.unwrap_or_else(|| mac_for(first.addr()).to_string()),
            container: request.container,
            ifname: request.ifname,
            namespace: request.namespace,
            pod: request.pod,
            uid: request.uid,
            labels: request.labels,
            ports: request.ports,
            ips,
            network: request.network,
            external: request.external,
            hairpin: request.hairpin,
            gateways,
            masqueraded,
            published: request.published,
            allowed_addresses: request.allowed_addresses,
            networks: request.networks,
            profile: request.profile,
            fenced: None,
            unprotected: None,
            exposed: None,
        })
    }

    /// Prepares attachments for requests whose addresses are allocated but not yet on disk, so that both are written
    /// together.
    pub(super) fn prepare_decided(&mut self, node: &Node) {
        for (id, result) in node.decided() {
            if let Some(call) = self.pending.get(&id)
                && let Ok(ips) = result
                && !self.attachments.contains(&call.key())
                && let Some(attachment) = self.attachment_for(&call.request, ips.clone())
            {
                self.attachments.prepare(id, attachment);
            }
        }
    }

    /// Removes the selected attachments, releases their addresses and cancels pending requests for them.
    pub(crate) fn detach(
        &mut self,
        caller: Caller<DetachReply>,
        query: &AttachmentQuery,
        node: &mut Node,
        now: Time,
    ) {
        self.outputs.extend(self.exposure.cancel(query));
        for (id, call) in self.pending.extract_if(.., |_, call| call.is_selected(query)) {
            node.cancel(id, now);
            // The addresses may be allocated already and only wait for the disk.
            let key = call.key();
            node.release(&allocation_key(&key), now);
            self.attachments.take_prepared(&key, id);
            self.outputs.push_back(call.cancel());
        }
        let is_selected = |a: &&Attachment| a.container != EXPOSED && selects(query, a);
        let keys: Vec<_> = self.attachments.iter().filter(is_selected).map(key_of).collect();
        let detached: Vec<_> = keys.iter().filter_map(|key| self.release(key, node, now)).collect();
        detached.iter().for_each(|attachment| log(attachment, "detached"));
        self.update_host();
        self.reply_when_written(WaitingReply::Detach(caller, DetachReply { detached }));
    }

    /// Releases addresses that belong to no attachment. This happens if the node crashed after the addresses were
    /// written and before the attachment was. No caller has received these addresses.
    pub(super) fn release_orphans(&self, node: &mut Node, now: Time) {
        let known: BTreeSet<String> =
            self.attachments.iter().map(|a| allocation_key(&key_of(a))).collect();
        let allocated = node.allocations().map(|(key, _)| key.to_owned());
        let orphans: Vec<String> = allocated.filter(|key| !known.contains(key)).collect();
        for key in orphans {
            info!(key, "freeing addresses that no attachment uses");
            node.release(&key, now);
        }
    }

    pub(super) fn reply_for(&self, attachment: Attachment) -> AttachReply {
        let (bridge, mtu) = (self.settings.bridge.clone(), self.settings.mtu);
        let servers = self.gateways(&attachment.ips);
        let domain = self.settings.dns_domain.as_ref().filter(|_| !servers.is_empty());
        let dns = domain
            .map(|domain| DnsSettings { servers, search: domain.search(attachment.namespace()) });
        AttachReply { attachment, bridge, mtu, dns }
    }
}

fn log(attachment: &Attachment, event: &str) {
    let Attachment { pod, container, ips, .. } = attachment;
    if !attachment.is_reservation() {
        let lost = &attachment.profile.unmapped_labels;
        let unmapped_labels = (!lost.is_empty()).then(|| join(lost));
        info!(pod, container, ips = join(ips), unmapped_labels, "{event}");
    }
}

/// Checks whether a request for an interface that is already attached can have the same addresses again.
fn check_repeated(existing: &Attachment, request: &AttachRequest) -> Result<(), ErrorBody> {
    let refuse = |cause: String| Err(conflict(format!("{cause}: detach it first")));
    let pod = describe_pod(existing);
    if let Some(why) = &existing.fenced {
        return refuse(format!("{pod} is disconnected because {why}"));
    }
    let is_other = |wanted: &Option<String>, has| wanted.is_some() && wanted != has;
    if is_other(&request.pod, &existing.pod)
        || is_other(&request.namespace, &existing.namespace)
        || !request.labels.is_empty() && request.labels != existing.labels
    {
        return refuse(format!("{pod} is already attached with another name or other labels"));
    }
    let AttachRequest { ifname, container, published, allowed_addresses: allowed, .. } = request;
    let is_other_mac = |mac: &String| !mac.eq_ignore_ascii_case(&existing.mac);
    let others = [
        ("other published ports", !published.is_empty() && *published != existing.published),
        (
            "other allowed addresses",
            !allowed.iter().all(|it| existing.allowed_addresses.contains(it)),
        ),
        ("other networks", !request.networks.is_empty() && request.networks != existing.networks),
        ("other named ports", !request.ports.iter().all(|port| existing.ports.contains(port))),
        ("another MAC address", request.mac.as_ref().is_some_and(is_other_mac)),
    ];
    if let Some((what, _)) = others.iter().find(|(_, differs)| *differs) {
        return refuse(format!("{pod} is already attached with {what}"));
    }
    let ips = &existing.ips;
    let has_wanted = request.ips.iter().all(|ip| ips.iter().any(|held| held.addr() == ip.addr()));
    let is_within =
        request.subnets.iter().all(|subnet| ips.iter().any(|ip| subnet.contains(&ip.addr())));
    if has_wanted && is_within {
        return Ok(());
    }
    refuse(format!("{ifname} of {container} already has {}", join(ips)))
}

/// Returns the addresses of a Pod that are masqueraded outside the mesh.
fn masqueraded(outbound: &Outbound, ips: &[IpNet]) -> Vec<IpAddr> {
    let exempt = |ip: &IpAddr| outbound.exempt.iter().any(|range| range.contains(ip));
    let ips = ips.iter().map(IpNet::addr).filter(|_| outbound.masquerade);
    ips.filter(|ip| !exempt(ip)).collect()
}
