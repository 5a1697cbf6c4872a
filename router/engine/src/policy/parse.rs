//! Parses policies and namespaces, from other nodes or from the Kubernetes API.
//!
//! They may be invalid, even though `weft policy apply` and the API server check them. An invalid policy isolates all
//! Pods of its namespace and allows nothing.

use std::sync::Arc;

use super::hosts::{HostAddresses, add_aliases};
use serde_json::Value;
use weft_api::policy::ObjectName;
use weft_gossip::{ObjectKey, ObjectView};
use weft_policy::{
    Cluster, Labels, Namespace, Namespaces, NetworkPolicy, Object, Policies, Selector, parse_value,
};

/// The kinds of shared objects.
pub(crate) const POLICY: &str = "NetworkPolicy";
pub(crate) const NAMESPACE: &str = "Namespace";

/// A Namespace or a policy.
#[derive(Debug)]
pub(crate) enum PolicyObject {
    Namespace(Namespace),
    Policy(Arc<NetworkPolicy>),
}

impl PolicyObject {
    pub(crate) fn from_object(object: Object) -> Option<Self> {
        match object {
            Object::Namespace(namespace) => Some(Self::Namespace(namespace)),
            Object::NetworkPolicy(policy) => Some(Self::Policy(Arc::new(policy))),
            Object::Pod(_) => None,
        }
    }
}

/// All namespaces and policies. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct PolicySet {
    namespaces: Arc<Namespaces>,
    policies: Arc<Policies>,
    pub(super) hosts: Arc<[HostAddresses]>,
}

impl PolicySet {
    pub(crate) fn new<'a>(objects: impl Iterator<Item = &'a PolicyObject>) -> Self {
        let (mut namespaces, mut policies) = (Namespaces::new(), Policies::new());
        for object in objects {
            match object {
                PolicyObject::Namespace(namespace) => {
                    namespaces.insert(namespace.name.clone(), namespace.clone());
                }
                PolicyObject::Policy(policy) => {
                    let key = (policy.namespace.clone(), policy.name.clone());
                    policies.insert(key, Arc::clone(policy));
                }
            }
        }
        Self {
            namespaces: Arc::new(namespaces),
            policies: Arc::new(policies),
            hosts: Arc::default(),
        }
    }

    /// Lets the policies recognise these hosts by all their addresses.
    pub(crate) fn with_hosts(mut self, hosts: Arc<[HostAddresses]>) -> Self {
        Arc::make_mut(&mut self.policies)
            .values_mut()
            .for_each(|policy| add_aliases(policy, &hosts));
        Self { hosts, ..self }
    }

    /// Replaces the namespaces and policies of `cluster` with these.
    pub(crate) fn apply_to(&self, cluster: &mut Cluster) {
        cluster.namespaces = Arc::clone(&self.namespaces);
        cluster.policies = Arc::clone(&self.policies);
    }
}

/// Parses a shared object. Returns the object to use, and a description of what is invalid in it.
pub(crate) fn read_object(view: &ObjectView) -> (Option<Object>, Option<String>) {
    match serde_json::from_slice::<Value>(&view.body) {
        Ok(value) => read_value(&view.key, &value),
        Err(error) => check_parsed(&view.key, None, Some(format!("is not JSON ({error})"))),
    }
}

/// Parses a shared object from JSON. Returns the object to use, and a description of what is invalid in it.
pub(crate) fn read_value(key: &ObjectKey, value: &Value) -> (Option<Object>, Option<String>) {
    let parsed = parse_value("object", value);
    let fault = parsed.faults.first().map(|fault| format!("{}: {}", fault.field, fault.message));
    check_parsed(key, parsed.objects.into_iter().next(), fault)
}

/// Returns the object to use for `key`, given the result of parsing. A missing or wrong object is replaced: a Namespace
/// by one without labels, and a policy by one that isolates the namespace.
fn check_parsed(
    key: &ObjectKey,
    object: Option<Object>,
    fault: Option<String>,
) -> (Option<Object>, Option<String>) {
    let ObjectKey { kind, namespace, name } = key;
    if kind != POLICY && kind != NAMESPACE {
        return (None, None);
    }
    match object {
        Some(Object::NetworkPolicy(policy))
            if kind == POLICY && policy.namespace == *namespace && policy.name == *name =>
        {
            let fault = fault.map(|fault| format!("{fault}; the affected rules allow nothing"));
            (Some(Object::NetworkPolicy(policy)), fault)
        }
        Some(Object::Namespace(found)) if kind == NAMESPACE && found.name == *name => {
            (Some(Object::Namespace(found)), fault)
        }
        _ => {
            let fault = fault.unwrap_or_else(|| "contains another object".to_owned());
            if kind == NAMESPACE {
                let bare = Namespace::new(name, Labels::new());
                return (
                    Some(Object::Namespace(bare)),
                    Some(format!("{fault}; it counts as having no labels")),
                );
            }
            let closed = NetworkPolicy {
                namespace: namespace.clone(),
                name: name.clone(),
                subjects: Selector::default(),
                ingress: Some(Vec::new()),
                egress: Some(Vec::new()),
            };
            let fault = format!(
                "{fault}; all Pods in {namespace} are isolated: apply it again, or delete it"
            );
            (Some(Object::NetworkPolicy(closed)), Some(fault))
        }
    }
}

pub(crate) fn key_of(name: &ObjectName) -> ObjectKey {
    ObjectKey {
        kind: name.kind.clone(),
        namespace: name.namespace.clone().unwrap_or_default(),
        name: name.name.clone(),
    }
}

pub(crate) fn name_of(key: &ObjectKey) -> ObjectName {
    let namespace = Some(key.namespace.clone()).filter(|namespace| !namespace.is_empty());
    ObjectName { kind: key.kind.clone(), namespace, name: key.name.clone() }
}
