//! The last known namespaces, policies and Pods of this node, and their form on disk.
//!
//! Only the relevant fields of each object are kept. So the file is small and rarely changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tracing::warn;
use weft_desired::kubernetes::{Object, ObjectId, Resource};
use weft_gossip::ObjectKey;
use weft_policy::{CLUSTER_POLICY, Host};

use super::hosts::SelectableNode;
use super::origin::VerifiedOrigin;
use super::pods::{KnownPod, PodKey};
use crate::policy::hosts::HostAddresses;
use crate::policy::parse::{NAMESPACE, POLICY, Parsed, PolicySet, read_value};

/// The namespace whose UID identifies a cluster.
const SYSTEM: &str = "kube-system";

/// The resources that policies are made of.
pub(super) const POLICY_RESOURCES: [Resource; 3] =
    [Resource::Namespaces, Resource::NetworkPolicies, Resource::ClusterNetworkPolicies];

/// The saved state of the Kubernetes API.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedKubernetes {
    /// Whether the namespaces and policies are all objects of the cluster.
    complete: bool,
    namespaces: Vec<SavedObject>,
    policies: Vec<SavedObject>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cluster_policies: Vec<SavedObject>,
    /// The Nodes, while a ClusterNetworkPolicy names any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) nodes: Option<Vec<SelectableNode>>,
    pods: Vec<(PodKey, KnownPod)>,
    /// The peers that Nodes have named, by full name, each with the name of its Node.
    pub(super) peers: BTreeMap<String, String>,
    /// The addresses of the Nodes, by the full names of their peers.
    #[serde(default)]
    pub(super) addresses: BTreeMap<String, Vec<IpAddr>>,
    /// The full names of the nodes of each declared exit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) exits: BTreeMap<String, Vec<String>>,
    /// The ports of the API servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) api_ports: Vec<u16>,
    #[serde(default)]
    pub(super) home: VerifiedOrigin,
}

impl SavedKubernetes {
    /// Returns the identity of the cluster to which the state belongs.
    pub fn cluster(&self) -> Option<&str> {
        // Releases before 0.3.0 saved it only with the namespaces.
        let system = self.namespaces.iter().find(|it| it.value["metadata"]["name"] == SYSTEM);
        self.home.cluster.as_deref().or(system.map(|it| it.uid.as_str()))
    }

    /// Returns whether a daemon in this Pod has used the state.
    pub fn is_of_pod(&self, pod: &str) -> bool {
        self.home.pod.as_deref() == Some(pod)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct SavedObject {
    uid: String,
    value: Value,
}

/// A Namespace or a policy from the API.
#[derive(Debug)]
pub(super) struct ApiObject {
    pub(super) uid: String,
    pub(super) value: Value,
    pub(super) parsed: Parsed,
}

/// Parses an object in the same way as those from other nodes.
fn parse_object(resource: Resource, id: &ObjectId, uid: String, value: Value) -> ApiObject {
    let parsed = read_value(&key_of(resource, id), &value);
    if let Some(fault) = &parsed.fault {
        warn!(kind = resource.as_str(), namespace = id.namespace, name = id.name, "{fault}");
    }
    ApiObject { uid, value, parsed }
}

pub(super) fn key_of(resource: Resource, id: &ObjectId) -> ObjectKey {
    let kind = match resource {
        Resource::Namespaces => NAMESPACE,
        Resource::ClusterNetworkPolicies => CLUSTER_POLICY,
        _ => POLICY,
    };
    ObjectKey { kind: kind.to_owned(), namespace: id.namespace.clone(), name: id.name.clone() }
}

/// The last known objects.
#[derive(Debug, Default)]
pub(super) struct Cache {
    /// The kinds that have been listed at any time, also before a restart.
    listed: BTreeSet<Resource>,
    pub(super) namespaces: BTreeMap<ObjectId, ApiObject>,
    pub(super) policies: BTreeMap<ObjectId, ApiObject>,
    pub(super) cluster_policies: BTreeMap<ObjectId, ApiObject>,
    pub(super) pods: BTreeMap<PodKey, KnownPod>,
    pub(super) hosts: Arc<[HostAddresses]>,
    /// The hosts of the Nodes, while a ClusterNetworkPolicy names any.
    pub(super) node_hosts: Arc<[Host]>,
    /// The valid namespaces and policies, as of the last [`Cache::update_policy_set`].
    pub(super) policy_set: PolicySet,
}

impl Cache {
    /// Returns the identity of the cluster: the UID of the namespace `kube-system`.
    pub(super) fn cluster(&self) -> Option<&String> {
        let id = ObjectId { namespace: String::new(), name: SYSTEM.to_owned() };
        self.namespaces.get(&id).map(|namespace| &namespace.uid)
    }

    /// Returns whether a namespace is unknown, although ClusterNetworkPolicies may select its Pods by its labels.
    pub(super) fn needs_labels_of(&self, namespace: &str) -> bool {
        let id = ObjectId { namespace: String::new(), name: namespace.to_owned() };
        !self.cluster_policies.is_empty() && !self.namespaces.contains_key(&id)
    }

    /// Updates `policy_set`. Call this after changes of namespaces, policies or hosts.
    pub(super) fn update_policy_set(&mut self) {
        let all = self.all_objects().filter_map(|(.., object)| object.parsed.object.as_ref());
        self.policy_set = PolicySet::new(all).with_hosts(self.hosts.clone());
        self.policy_set.tiers.hosts = self.node_hosts.clone();
    }

    /// Returns the namespaces, then the policies of both kinds, each sorted by name.
    pub(super) fn all_objects(&self) -> impl Iterator<Item = (Resource, &ObjectId, &ApiObject)> {
        let kinds = POLICY_RESOURCES.into_iter().zip([
            &self.namespaces,
            &self.policies,
            &self.cluster_policies,
        ]);
        kinds.flat_map(|(resource, all)| all.iter().map(move |(id, object)| (resource, id, object)))
    }

    pub(super) fn restored(saved: SavedKubernetes) -> Self {
        let mut cache = Self { pods: saved.pods.into_iter().collect(), ..Self::default() };
        let kinds = [saved.namespaces, saved.policies, saved.cluster_policies];
        for (resource, objects) in POLICY_RESOURCES.into_iter().zip(kinds) {
            for SavedObject { uid, value } in objects {
                let text = |name: &str| value["metadata"][name].as_str().unwrap_or_default();
                let id =
                    ObjectId { namespace: text("namespace").into(), name: text("name").into() };
                cache.apply(resource, Object { id, uid, value });
            }
            if saved.complete {
                cache.listed.insert(resource);
            }
        }
        cache.update_policy_set();
        cache
    }

    pub(super) fn saved(&self) -> SavedKubernetes {
        let all = |objects: &BTreeMap<ObjectId, ApiObject>| {
            let saved =
                |it: &ApiObject| SavedObject { uid: it.uid.clone(), value: it.value.clone() };
            objects.values().map(saved).collect()
        };
        SavedKubernetes {
            complete: self.is_complete(),
            namespaces: all(&self.namespaces),
            policies: all(&self.policies),
            cluster_policies: all(&self.cluster_policies),
            pods: self.pods.clone().into_iter().collect(),
            ..SavedKubernetes::default()
        }
    }

    /// Returns whether all namespaces and policies are known, as of the last contact with the API.
    pub(super) fn is_complete(&self) -> bool {
        POLICY_RESOURCES.iter().all(|r| self.listed.contains(r))
    }

    /// Replaces all objects of a resource.
    pub(super) fn replace_all(&mut self, resource: Resource, objects: Vec<Object>) {
        self.listed.insert(resource);
        if let Some(held) = self.objects_mut(resource) {
            let present: BTreeSet<&ObjectId> = objects.iter().map(|object| &object.id).collect();
            held.retain(|id, _| present.contains(id));
        } else if resource == Resource::Pods {
            let present: BTreeSet<PodKey> = objects.iter().map(PodKey::of).collect();
            for (key, pod) in &mut self.pods {
                pod.gone |= !present.contains(key);
            }
        }
        for object in objects {
            self.apply(resource, object);
        }
    }

    /// Adds or changes an object.
    pub(super) fn apply(&mut self, resource: Resource, object: Object) {
        if let Some(held) = self.objects_mut(resource) {
            let (id, uid, value) = (object.id, object.uid, relevant_fields(&object.value));
            if held.get(&id).is_none_or(|known| known.uid != uid || known.value != value) {
                let parsed = parse_object(resource, &id, uid, value);
                held.insert(id, parsed);
            }
        } else if resource == Resource::Pods {
            self.pods.extend(KnownPod::parse(&object).map(|pod| (PodKey::of(&object), pod)));
        }
    }

    /// Deletes an object. A Pod remains in the cache until it is detached.
    pub(super) fn delete(&mut self, resource: Resource, id: &ObjectId) {
        if let Some(held) = self.objects_mut(resource) {
            held.remove(id);
        }
        if resource == Resource::Pods {
            let same = |key: &PodKey| key.namespace == id.namespace && key.name == id.name;
            self.pods.iter_mut().filter(|(key, _)| same(key)).for_each(|(_, pod)| pod.gone = true);
        }
    }

    /// Removes the deleted Pods that are no longer in use.
    pub(super) fn remove_unused_pods(&mut self, in_use: impl Fn(&PodKey, &KnownPod) -> bool) {
        self.pods.retain(|key, pod| !pod.gone || in_use(key, pod));
    }

    fn objects_mut(&mut self, resource: Resource) -> Option<&mut BTreeMap<ObjectId, ApiObject>> {
        match resource {
            Resource::Namespaces => Some(&mut self.namespaces),
            Resource::NetworkPolicies => Some(&mut self.policies),
            Resource::ClusterNetworkPolicies => Some(&mut self.cluster_policies),
            Resource::Nodes | Resource::Pods => None,
        }
    }
}

/// Returns the fields of a Namespace or a policy that matter here.
fn relevant_fields(value: &Value) -> Value {
    let mut metadata = Map::new();
    for field in ["name", "namespace", "labels", "creationTimestamp"] {
        if let Some(found) = value["metadata"].get(field) {
            metadata.insert(field.to_owned(), found.clone());
        }
    }
    let mut relevant = json!({
        "apiVersion": value["apiVersion"], "kind": value["kind"], "metadata": metadata,
    });
    // The `spec` of a Namespace does not matter for policies.
    if value["kind"] != NAMESPACE
        && let Some(spec) = value.get("spec")
    {
        relevant["spec"] = spec.clone();
    }
    relevant
}
