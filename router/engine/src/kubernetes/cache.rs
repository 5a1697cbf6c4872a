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

/// The number of objects from which changes are saved without the rest.
const MANY_OBJECTS: usize = 32;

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
    /// The number of the whole state, or of the one that these changes follow. Releases up to 0.4.0 drop it.
    #[serde(default)]
    pub(super) serial: u64,
    /// In changes: the objects that they replace or delete.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) replaced: BTreeSet<Name>,
}

/// The resource, namespace and name of an object.
type Name = (String, String, String);

fn name_of(resource: Resource, namespace: &str, name: &str) -> Name {
    (resource.as_str().to_owned(), namespace.to_owned(), name.to_owned())
}

impl SavedKubernetes {
    /// Returns the state after the saved changes, if these follow it.
    #[must_use]
    pub fn with_changes(self, changes: Option<Self>) -> Self {
        let serial = changes.as_ref().map_or(0, |it| it.serial).max(self.serial);
        let Some(mut next) = changes.filter(|it| it.serial == self.serial) else {
            return Self { serial, ..self };
        };
        let stays = |resource, namespace: &str, name: &str| {
            !next.replaced.contains(&name_of(resource, namespace, name))
        };
        let lists = [
            (self.namespaces, &mut next.namespaces),
            (self.policies, &mut next.policies),
            (self.cluster_policies, &mut next.cluster_policies),
        ];
        for (resource, (earlier, objects)) in POLICY_RESOURCES.into_iter().zip(lists) {
            objects.extend(earlier.into_iter().filter(|object| {
                let text =
                    |field: &str| object.value["metadata"][field].as_str().unwrap_or_default();
                stays(resource, text("namespace"), text("name"))
            }));
        }
        next.pods.extend(
            self.pods
                .into_iter()
                .filter(|(key, _)| stays(Resource::Pods, &key.namespace, &key.name)),
        );
        next
    }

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
    /// The objects that have changed since the whole state was saved.
    pub(super) replaced: BTreeSet<Name>,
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
        cache.replaced = saved.replaced;
        cache
    }

    /// Returns whether the changes are so small a part of the state that a file of their own is worthwhile.
    pub(super) fn has_few_changes(&self) -> bool {
        let all = self.all_objects().count() + self.pods.len();
        all >= MANY_OBJECTS && self.replaced.len().pow(2) <= 2 * all
    }

    /// Returns all objects, or those that have changed since all were last returned.
    pub(super) fn saved(&mut self, is_whole: bool) -> SavedKubernetes {
        self.replaced.retain(|_| !is_whole);
        let is_saved = |resource, namespace: &str, name: &str| {
            is_whole || self.replaced.contains(&name_of(resource, namespace, name))
        };
        let [namespaces, policies, cluster_policies] = POLICY_RESOURCES.map(|resource| {
            let objects = self.all_objects().filter(|(of, id, _)| {
                *of == resource && is_saved(resource, &id.namespace, &id.name)
            });
            objects
                .map(|(.., it)| SavedObject { uid: it.uid.clone(), value: it.value.clone() })
                .collect()
        });
        let pods =
            self.pods.iter().filter(|(key, _)| is_saved(Resource::Pods, &key.namespace, &key.name));
        SavedKubernetes {
            complete: self.is_complete(),
            namespaces,
            policies,
            cluster_policies,
            pods: pods.map(|(key, pod)| (key.clone(), pod.clone())).collect(),
            replaced: self.replaced.clone(),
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
            let gone = Vec::from_iter(held.keys().filter(|id| !present.contains(id)).cloned());
            gone.iter().for_each(|id| self.delete(resource, id));
        } else if resource == Resource::Pods {
            let present: BTreeSet<PodKey> = objects.iter().map(PodKey::of).collect();
            for (key, pod) in self.pods.iter_mut().filter(|(key, _)| !present.contains(key)) {
                pod.gone = true;
                self.replaced.insert(name_of(resource, &key.namespace, &key.name));
            }
        }
        for object in objects {
            self.apply(resource, object);
        }
    }

    /// Adds or changes an object. Returns whether a relevant field has changed.
    pub(super) fn apply(&mut self, resource: Resource, object: Object) -> bool {
        let (name, mut is_new) = (name_of(resource, &object.id.namespace, &object.id.name), false);
        if let Some(held) = self.objects_mut(resource) {
            let (id, uid, value) = (object.id, object.uid, relevant_fields(&object.value));
            is_new = held.get(&id).is_none_or(|known| known.uid != uid || known.value != value);
            if is_new {
                let parsed = parse_object(resource, &id, uid, value);
                held.insert(id, parsed);
            }
        } else if resource == Resource::Pods
            && let Some(pod) = KnownPod::parse(&object)
        {
            is_new = self.pods.insert(PodKey::of(&object), pod.clone()) != Some(pod);
        }
        self.replaced.extend(is_new.then_some(name));
        is_new
    }

    /// Deletes an object. A Pod remains in the cache until it is detached.
    pub(super) fn delete(&mut self, resource: Resource, id: &ObjectId) {
        self.replaced.insert(name_of(resource, &id.namespace, &id.name));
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
        let unused = self.pods.extract_if(.., |key, pod| pod.gone && !in_use(key, pod));
        self.replaced
            .extend(unused.map(|(key, _)| name_of(Resource::Pods, &key.namespace, &key.name)));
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
