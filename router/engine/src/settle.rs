//! Passes events between the parts of the engine.

use std::cell::LazyCell;

use tracing::{debug, warn};
use weft_api::attach::Attachment;
use weft_gossip::{Event, Time};

use crate::pods::forms::{local_pod, with_siblings};
use crate::{ApiMode, Engine, Output};

impl Engine {
    /// Passes events between the parts until none has any left, and collects their outputs. Writes come first.
    pub fn settle(&mut self, now: Time) {
        loop {
            let before = self.outputs.len();
            self.mesh.settle_paths(now);
            self.saving.write_node(&mut self.mesh.node);
            if self.mesh.node.take_inherited() {
                let what = weft_gossip::DiskWrite::Snapshot(Vec::new());
                self.outputs.push_back(Output::Save {
                    kind: crate::Kind::Inheritance,
                    token: 0,
                    what,
                });
            }
            let mut again = self.pods.settle(&mut self.mesh.node, now);
            self.policy.settle(&mut self.mesh.node, now);
            self.mesh.send_gossip();
            again |= self.handle_gossip_events(now);
            again |= self.settle_catch_up(now);
            again |= self.settle_kubernetes(now);
            again |= self.settle_pods(now);
            for call in self.copies.settle(&self.mesh, &self.pods, now) {
                self.check_and_attach(call, now);
                again = true;
            }
            again |= self.mesh.settle_members(now);
            again |= self.membership.repeat_removals(&mut self.mesh.node, now);
            self.membership.drive_reset(&self.mesh, &self.pods, now);
            again |= self.membership.remove_absent(
                &mut self.mesh.node,
                self.settings.ephemeral.is_some(),
                now,
            );
            self.mesh.dial(now);
            let has_rules = self.inherits_policies || self.policy.has_result();
            self.outputs.extend(self.held_host_state.take_if(|_| has_rules));
            self.tables_changed |= has_rules && std::mem::take(&mut self.is_flushed);
            while let Some(output) = self.poll_part() {
                if let Output::Save { kind, what, .. } = &output {
                    self.saving.note_write(*kind, what);
                }
                match output {
                    Output::Host { .. } if !has_rules => self.held_host_state = Some(output),
                    _ => self.outputs.push_back(output),
                }
            }
            if !again && !self.mesh.is_unsettled() && self.outputs.len() == before {
                self.outputs.extend(self.saving.poll_checkpoint(&self.pods, &self.mesh.node));
                return self.settle_confirmations(now);
            }
        }
    }

    fn poll_part(&mut self) -> Option<Output> {
        self.saving
            .poll_output()
            .or_else(|| self.mesh.poll_output())
            .or_else(|| self.membership.poll_output())
            .or_else(|| self.catch_up.poll_output())
            .or_else(|| self.copies.poll_output())
            .or_else(|| self.pods.poll_output())
            .or_else(|| self.policy.poll_output())
            .or_else(|| self.networks.poll_output())
            .or_else(|| self.kubernetes.as_mut()?.poll_output())
    }

    /// Passes the events of the gossip node to the other parts. Returns whether there were any.
    fn handle_gossip_events(&mut self, now: Time) -> bool {
        let (mut any, mut nodes_changed) = (false, false);
        while let Some(event) = self.mesh.node.poll_event() {
            any = true;
            if !matches!(event, Event::GroupsChanged | Event::Warning(_)) {
                self.networks.invalidate();
            }
            nodes_changed |= matches!(event, Event::LinksChanged | Event::RoutesChanged);
            if matches!(event, Event::MemberChanged(_) | Event::ObjectsChanged | Event::PodsChanged)
            {
                self.kubernetes.iter_mut().for_each(|it| it.invalidate_mirror(now));
            }
            if matches!(event, Event::MemberChanged(_) | Event::UplinksChanged) {
                self.policy.handle_members_changed();
            }
            match event {
                Event::Allocated { id, result } => {
                    self.pods.handle_allocated(id, result, &mut self.mesh.node, now);
                }
                Event::MemberChanged(member) => {
                    self.mesh.handle_member_changed(member, now);
                    self.membership.handle_members_changed(&self.mesh.node, now);
                    self.copies.handle_member_changed(member, &mut self.pods, &self.mesh.node, now);
                }
                Event::LinksChanged => self.mesh.handle_links_changed(),
                Event::UplinksChanged => self.mesh.handle_uplinks_changed(),
                Event::NetworksChanged => {}
                Event::GroupsChanged => self.tables_changed = true,
                Event::RoutesChanged | Event::HostsChanged => {
                    self.tables_changed = true;
                    self.policy.handle_hosts_changed();
                    self.kubernetes.iter_mut().for_each(ApiMode::invalidate_hosts);
                }
                Event::TrustChanged => {
                    self.membership.handle_trust_changed(&self.mesh.node);
                    self.mesh.handle_trust_changed(now);
                }
                Event::LevelChanged => self.mesh.handle_level_changed(now),
                Event::ObjectsChanged => {
                    self.policy.handle_objects_changed(&mut self.mesh.node, now);
                    self.networks.handle_objects_changed(&self.mesh.node, now);
                }
                Event::PodsChanged => self.policy.handle_pods_changed(&mut self.mesh.node),
                Event::ObjectsWritten(id) => self.policy.handle_written(id),
                Event::AddressesRevoked { key, addresses } => {
                    debug!(key, ?addresses, "addresses in use now belong to another node");
                    self.pods.check_addresses();
                }
                Event::Warning(text) => warn!("{text}"),
            }
        }
        if nodes_changed && self.mesh.update_vacated() {
            self.save_targets();
        }
        any
    }

    /// Updates the rules and releases waiting Pods when the node has caught up. Returns whether anything has changed.
    fn settle_catch_up(&mut self, now: Time) -> bool {
        let awaits_kubernetes = self.kubernetes.as_ref().is_some_and(|it| !it.is_synced());
        let has_changed = self.catch_up.update(&mut self.mesh.node, awaits_kubernetes, now);
        if has_changed {
            self.policy.handle_pods_changed(&mut self.mesh.node);
        }
        if self.catch_up.take_joined(&self.mesh.node) {
            self.policy.save_records(self.mesh.node.unsaved_peer_records());
            self.save_targets();
        }
        for call in self.catch_up.release_attaches(&self.mesh.node, now) {
            self.start_attach(call, now);
        }
        has_changed
    }

    /// Passes changes of this node's Pods to the policies and to other nodes. Returns whether there were any.
    fn settle_pods(&mut self, now: Time) -> bool {
        let kubernetes = self.kubernetes.as_mut();
        let data_changed = kubernetes.is_some_and(ApiMode::take_changed);
        let pods_changed = self.pods.take_changed(now);
        let are_attached_changed = pods_changed && !self.pods.are_only_prepared_touched();
        self.tables_changed |= are_attached_changed;
        self.may_connect_ports.take_if(|_| are_attached_changed);
        if pods_changed && self.pods.with_prepared().any(|it| it.fenced.is_none()) {
            self.set_provisional(false);
        }
        let name = LazyCell::new(|| self.settings.name.to_string());
        let kubernetes = self.kubernetes.as_ref();
        let pod = |attachment: &Attachment| {
            let known = kubernetes.and_then(|kubernetes| kubernetes.own_pod(attachment, &name));
            known.unwrap_or_else(|| local_pod(attachment, &name))
        };
        if data_changed {
            self.policy.old_pods = kubernetes.and_then(ApiMode::old_pods);
        }
        if pods_changed || data_changed {
            self.mesh.node.set_host_addresses(&self.pods.host_ips().collect::<Vec<_>>(), now);
            let keys = self.pods.take_touched(data_changed);
            let changes = keys.into_iter().map(|key| {
                let found = self.pods.find(&key).map(|(attachment, is_connected)| {
                    let annotated = kubernetes.map(|it| it.annotated(attachment, &self.settings).0);
                    let all = self.pods.of_container(&attachment.container);
                    (
                        attachment,
                        with_siblings(pod(attachment), all),
                        is_connected,
                        annotated.unwrap_or_default(),
                    )
                });
                (key, found)
            });
            self.policy.update_own(changes, &mut self.mesh.node, now);
            self.networks.invalidate();
        }
        let is_due = self.networks.is_due(&self.policy, now);
        let networks_changed =
            self.networks.update(&mut self.mesh, &mut self.pods, &self.policy, now);
        self.tables_changed |= networks_changed;
        let changed = self.policy.take_changed() | data_changed | networks_changed
            || pods_changed && !self.policy.has_gateway(&self.pods.gateway());
        let basis = self.catch_up.basis();
        if changed && !self.keeps_rules() && kubernetes.is_none_or(ApiMode::knows_policies) {
            self.policy.enforce(
                self.pods.gateway(),
                self.networks.state().clone(),
                self.networks.further_prefixes(),
                kubernetes.map(ApiMode::policy_set),
                basis,
                &self.mesh,
            );
        }
        while let Some((caller, reply)) = self.pods.poll_ready() {
            self.policy.reply_when_enforced(caller, reply);
        }
        changed || pods_changed || is_due
    }

    /// Reacts to changes elsewhere in API mode, for example of the ring, of reachable peers or of the rules in force.
    /// Returns whether the gossip node may have new outputs.
    fn settle_kubernetes(&mut self, now: Time) -> bool {
        let Some(kubernetes) = &mut self.kubernetes else { return false };
        let is_connected = self.mesh.is_connected();
        kubernetes.check_origin(&self.mesh.node, is_connected, &mut self.pods, now);
        kubernetes.check_isolation(is_connected, now);
        kubernetes.update_hosts(&self.mesh.node, now);
        if let Some(cluster) = kubernetes.take_cluster() {
            self.networks.set_cluster(cluster, &self.mesh.node, now);
        }
        let has_pods = |node| self.policy.addresses_of(node).next().is_some();
        let has_written = kubernetes.update_mirror(&mut self.mesh.node, has_pods, now);
        let isolation = kubernetes.isolation().map(|it| it.to_string());
        let mut again = self.why_not_assigning().is_none()
            && self.pods.require_host_address(&mut self.mesh.node, now);
        again |= has_written;
        let why_not_serving = self.why_not_serving().or(isolation);
        let Some(kubernetes) = &mut self.kubernetes else { return false };
        // This takes a moment at each start, which must not make the Node unavailable.
        if !self.pods.is_configuring_host() {
            kubernetes.publish_node_status(&self.mesh.node, why_not_serving);
        }
        again |= kubernetes.update_target_count(&mut self.mesh.node, &self.mesh.connector, now);
        for call in kubernetes.retry_attaches(now) {
            self.start_attach(call, now);
            again = true;
        }
        again
    }
}
