//! Copies the cluster's policies and namespaces into shared objects, as long as the mesh has members outside the cluster.
//!
//! The copies are ordinary objects, so such members enforce them in any release that knows their kind. An annotation tells them from the objects of
//! `weft policy apply`, which are never changed. The reachable node with the lowest name writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ipnet::IpNet;
use serde_json::{Value, json};
use tracing::info;
use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::PeerName;
use weft_desired::kubernetes::Resource;
use weft_gossip::limits::MAX_OBJECT;
use weft_gossip::{Node, ObjectKey, Time};
use weft_policy::{MAX_LIST, Peer, TierPolicy, Tiers};

use super::ApiMode;
use super::cache::{POLICY_RESOURCES, key_of};
use crate::policy::parse::{COPY_ANNOTATION, PolicyObject, is_mirrored};

/// The beginning of the names of the policies' copies. It keeps them apart from the members' own policies.
const PREFIX: &str = "kubernetes.";

/// The least time between two comparisons.
const INTERVAL: Duration = Duration::from_millis(250);

/// The time for which copies may be outdated without a warning.
const PATIENCE: Duration = Duration::from_secs(10);

/// The state of the copies.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// The time of the next comparison, if one is needed, and that of the last one.
    due: Option<Time>,
    compared: Option<Time>,
    /// The time since which the copies are outdated, and the warning about that.
    outdated: Option<(Time, Diagnosis)>,
    /// A member outside the cluster, from the last comparison. Removing a member without addresses causes no gossip event, so
    /// each update checks whether this one is gone, and then compares again.
    outsider: Option<PeerName>,
}

impl Mirror {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.due
    }
}

impl ApiMode {
    /// Notes that members, shared objects or the objects of the cluster may have changed.
    pub(crate) fn invalidate_mirror(&mut self, now: Time) {
        let earliest = self.mirror.compared.map_or(now, |last| now.max(last + INTERVAL));
        self.mirror.due.get_or_insert(earliest);
    }

    /// Corrects the copies if that is due. Returns whether it has written any.
    pub(crate) fn update_mirror(
        &mut self,
        gossip: &mut Node,
        has_pods: impl Fn(PeerName) -> bool,
        now: Time,
    ) -> bool {
        if self.mirror.outsider.take_if(|it| gossip.ipam().is_gone(*it)).is_some() {
            self.invalidate_mirror(now);
        }
        if self.mirror.due.take_if(|due| *due <= now).is_none() {
            return false;
        }
        self.mirror.compared = Some(now);
        let since = self.mirror.outdated.take().map_or(now, |(since, _)| since);
        let mut needed = POLICY_RESOURCES.into_iter().chain([Resource::Nodes]);
        if self.own_node().is_none() || !needed.all(|it| self.watches.works(it)) {
            return false;
        }
        let (copies, others): (BTreeMap<_, _>, BTreeMap<_, _>) = gossip
            .objects(now)
            .map(|it| (it.key, it.body))
            .partition(|(_, body)| is_mirrored(body));
        let outsiders = self.outsiders(gossip, |it| !copies.is_empty() || has_pods(it));
        self.mirror.outsider = outsiders.first().copied();
        let wanted = if outsiders.is_empty() { BTreeMap::new() } else { self.copies() };
        let gone =
            copies.keys().filter(|key| !wanted.contains_key(key)).map(|key| (key.clone(), None));
        let mut changes: Vec<_> = gone.collect();
        let is_missing = |(key, body): &(ObjectKey, Vec<u8>)| {
            copies.get(key).is_none_or(|copy| **copy != **body)
        };
        let (writable, blocked): (Vec<_>, Vec<_>) = (wanted.into_iter().filter(is_missing))
            .partition(|(key, body)| body.len() <= MAX_OBJECT && !others.contains_key(key));
        changes.extend(writable.into_iter().map(|(key, body)| (key, Some(body))));
        let mut why = blocked.first().map(|(key, _)| match others.contains_key(key) {
            true => Diagnosis::new(format!("{key} comes from `weft policy apply`"))
                .advise("delete it on a member outside the cluster"),
            false => Diagnosis::new(format!("{key} is too long")).advise("split it"),
        });
        let (writer, mut has_written) = (self.writer(gossip), false);
        if !changes.is_empty() {
            let label = gossip.label(writer);
            why = Some(
                Diagnosis::new(format!("{label} has not passed them on"))
                    .advise("see `weft status` there, or upgrade Weft"),
            );
            if writer == self.node_settings.name {
                info!(count = changes.len(), "copying objects for members outside the cluster");
                match gossip.write_objects(changes, now) {
                    Ok(_) => has_written = true,
                    Err(error) => why = Some(error.to_string().into()),
                }
            }
        }
        let names = few(outsiders.iter().map(|it| gossip.label(*it)));
        let effect = format!("the members outside the cluster ({names}) lack some of its policies");
        self.mirror.outdated =
            why.filter(|_| !outsiders.is_empty()).map(|why| (since, why.context(effect)));
        has_written
    }

    /// Returns a warning if the copies have been outdated for a while.
    pub(crate) fn mirror_warning(&self, now: Time) -> Option<Diagnosis> {
        let (since, why) = self.mirror.outdated.as_ref()?;
        (now.since(*since) >= PATIENCE).then(|| why.clone())
    }

    /// Returns the members that belong to no Node. While a Node names no peer yet, it may be any of those for which `is_certain`
    /// returns false.
    fn outsiders(&self, gossip: &Node, is_certain: impl Fn(PeerName) -> bool) -> Vec<PeerName> {
        let are_all_named = self.nodes.others(&self.settings.node).all(|it| it.peer.is_some());
        let members = gossip.members().into_iter().map(|it| it.name);
        let unnamed =
            members.filter(|it| *it != self.node_settings.name && !self.node_peers.contains(*it));
        unnamed
            .filter(|it| !gossip.ipam().is_gone(*it) && (are_all_named || is_certain(*it)))
            .collect()
    }

    fn writer(&self, gossip: &Node) -> PeerName {
        let peers = self.named_peers().map(|(peer, _)| peer);
        let reachable = peers.filter(|it| gossip.topology().is_reachable(*it));
        reachable.fold(self.node_settings.name, Ord::min)
    }

    /// Returns the copies of all objects.
    fn copies(&self) -> BTreeMap<ObjectKey, Vec<u8>> {
        let copies = self.cache.all_objects().map(|(resource, id, object)| {
            let (mut key, mut value) = (key_of(resource, id), object.value.clone());
            if resource != Resource::Namespaces {
                key.name.insert_str(0, PREFIX);
            }
            if let Some(PolicyObject::ClusterPolicy(policy)) = &object.parsed.object {
                spell_out_nodes(&mut value, policy, &self.cache.policy_set.tiers);
            }
            if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
                metadata.remove("creationTimestamp");
                metadata.insert("name".to_owned(), json!(key.name));
                metadata.insert("annotations".to_owned(), json!({COPY_ANNOTATION: "kubernetes"}));
            }
            (key, value.to_string().into_bytes())
        });
        copies.collect()
    }
}

/// Replaces the selectors of Nodes in a policy by their addresses, because members outside the cluster do not know their labels.
/// A selector of all Nodes stays, and then includes the hosts of these members.
fn spell_out_nodes(value: &mut Value, policy: &TierPolicy, tiers: &Tiers) {
    let written = value.pointer_mut("/spec/egress").and_then(Value::as_array_mut);
    for (written, rule) in written.into_iter().flatten().zip(&policy.egress) {
        let selectors = rule.matching.peers.iter().filter_map(|peer| match peer {
            Peer::Nodes(nodes) if rule.matching.usable => Some(nodes),
            _ => None,
        });
        let selectors: Vec<_> = selectors.collect();
        let peers = written.get_mut("to").and_then(Value::as_array_mut);
        let Some(peers) = peers.filter(|_| !selectors.is_empty()) else { continue };
        peers.retain(|peer| peer.get("nodes").is_none());
        if selectors.iter().any(|it| it.keys().next().is_none()) {
            peers.push(json!({"nodes": {}}));
        }
        let addresses: BTreeSet<_> =
            selectors.iter().flat_map(|it| tiers.addresses_of(it)).collect();
        let networks = IpNet::aggregate(&addresses.into_iter().map(IpNet::from).collect());
        peers.extend(networks.chunks(MAX_LIST).map(|it| json!({"networks": it})));
        if peers.is_empty() {
            // A rule needs a peer, and no host has this label.
            peers.push(json!({"nodes": {"matchLabels": {COPY_ANNOTATION: "none"}}}));
        }
    }
}
