//! Parses policies and namespaces, from other nodes or from the Kubernetes API.
//!
//! They may be invalid, even though `weft policy apply` and the API server check them. An invalid policy isolates all
//! Pods of its namespace and allows nothing. A ClusterNetworkPolicy of which nothing can be read denies everything.

use std::fmt::Display;
use std::sync::Arc;

use serde_json::Value;
use weft_api::diagnosis::Diagnosis;
use weft_api::policy::ObjectName;
use weft_gossip::{ObjectKey, ObjectView};
use weft_policy::{
    CLUSTER_POLICY, Labels, Namespace, Namespaces, NetworkPolicy, Object, Policies, Selector,
    TierPolicy, Tiers, parse_value,
};

use super::hosts::{HostAddresses, add_aliases};

/// The kinds of shared objects.
pub(crate) const POLICY: &str = "NetworkPolicy";
pub(crate) const NAMESPACE: &str = "Namespace";

/// The annotation of the shared objects that are copies of a cluster's policies and namespaces.
pub(crate) const COPY_ANNOTATION: &str = "weft.network/copy-of";

/// Returns whether the body of a shared object is that of such a copy.
pub(crate) fn is_mirrored(body: &[u8]) -> bool {
    let value = serde_json::from_slice::<Value>(body).unwrap_or_default();
    value.pointer("/metadata/annotations").is_some_and(|it| it.get(COPY_ANNOTATION).is_some())
}

/// A Namespace or a policy.
#[derive(Debug)]
pub(crate) enum PolicyObject {
    Namespace(Namespace),
    Policy(Arc<NetworkPolicy>),
    ClusterPolicy(Arc<TierPolicy>),
}

/// The result of parsing a shared object.
#[derive(Debug, Default)]
pub(crate) struct Parsed {
    /// The object to use; `None` if its kind is unknown.
    pub(crate) object: Option<PolicyObject>,
    /// The description of what is invalid in the object.
    pub(crate) fault: Option<Diagnosis>,
}

impl Parsed {
    /// Returns the fault as a warning that begins with the object's `source`.
    pub(crate) fn warning(&self, source: impl Display) -> Option<Diagnosis> {
        let fault = self.fault.clone()?;
        Some(Diagnosis { cause: format!("{source}: {}", fault.cause), ..fault })
    }
}

/// All namespaces and policies. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct PolicySet {
    pub(super) namespaces: Arc<Namespaces>,
    pub(super) policies: Arc<Policies>,
    pub(crate) tiers: Tiers,
    pub(super) hosts: Arc<[HostAddresses]>,
}

impl PolicySet {
    pub(crate) fn new<'a>(objects: impl Iterator<Item = &'a PolicyObject>) -> Self {
        let (mut namespaces, mut policies) = (Namespaces::new(), Policies::new());
        let mut tiers = Tiers::default();
        for object in objects {
            match object {
                PolicyObject::Namespace(namespace) => {
                    namespaces.insert(namespace.name.clone(), namespace.clone());
                }
                PolicyObject::Policy(policy) => {
                    let key = (policy.namespace.clone(), policy.name.clone());
                    policies.insert(key, Arc::clone(policy));
                }
                PolicyObject::ClusterPolicy(policy) => drop(tiers.insert(Arc::clone(policy))),
            }
        }
        Self {
            namespaces: namespaces.into(),
            policies: policies.into(),
            tiers,
            hosts: Arc::default(),
        }
    }

    /// Lets the policies recognise these hosts by all their addresses.
    pub(crate) fn with_hosts(mut self, hosts: Arc<[HostAddresses]>) -> Self {
        let policies = Arc::make_mut(&mut self.policies);
        policies.values_mut().for_each(|policy| add_aliases(policy, &hosts));
        Self { hosts, ..self }
    }
}

/// Parses a shared object.
pub(crate) fn read_object(view: &ObjectView) -> Parsed {
    match serde_json::from_slice::<Value>(&view.body) {
        Ok(value) => read_value(&view.key, &value),
        Err(error) => check_parsed(&view.key, None, Some(format!("is not JSON ({error})"))),
    }
}

/// Parses a shared object from JSON.
pub(crate) fn read_value(key: &ObjectKey, value: &Value) -> Parsed {
    let parsed = parse_value("object", value);
    let fault = parsed.faults.first().map(|fault| format!("{}: {}", fault.field, fault.message));
    check_parsed(key, parsed.objects.into_iter().next(), fault)
}

/// Returns the object to use for `key`, given the result of parsing. A missing or wrong object is replaced: a Namespace
/// by one without labels, and a policy by one that isolates the namespace.
fn check_parsed(key: &ObjectKey, object: Option<Object>, fault: Option<String>) -> Parsed {
    let ObjectKey { kind, namespace, name } = key;
    if ![POLICY, CLUSTER_POLICY, NAMESPACE].contains(&kind.as_str()) {
        return Parsed::default();
    }
    let reason = fault.as_deref().unwrap_or("contains another object");
    let (object, fault) = match object {
        Some(Object::NetworkPolicy(policy))
            if kind == POLICY && policy.namespace == *namespace && policy.name == *name =>
        {
            let fault = fault.map(|fault| format!("{fault}; the affected rules allow nothing"));
            (PolicyObject::Policy(policy.into()), fault.map(Diagnosis::new))
        }
        Some(Object::Namespace(found)) if kind == NAMESPACE && found.name == *name => {
            (PolicyObject::Namespace(found), fault.map(Diagnosis::new))
        }
        Some(Object::ClusterNetworkPolicy(policy))
            if kind == CLUSTER_POLICY && namespace.is_empty() && policy.name == *name =>
        {
            let effect =
                "affected rules accept nothing, and those that deny or pass may deny everything";
            let fault = fault.map(|fault| Diagnosis::new(format!("{fault}; {effect}")));
            (PolicyObject::ClusterPolicy(policy.into()), fault)
        }
        _ if kind == CLUSTER_POLICY => {
            let cause = Diagnosis::new(format!("{reason}; it denies everything"));
            let fault = cause.advise("apply it again").advise("delete it");
            (PolicyObject::ClusterPolicy(TierPolicy::closed(name).into()), Some(fault))
        }
        _ if kind == NAMESPACE => {
            let fault = Diagnosis::new(format!("{reason}; it counts as having no labels"));
            (PolicyObject::Namespace(Namespace::new(name, Labels::new())), Some(fault))
        }
        _ => {
            let closed = NetworkPolicy {
                namespace: namespace.clone(),
                name: name.clone(),
                subjects: Selector::default(),
                ingress: Some(Vec::new()),
                egress: Some(Vec::new()),
            };
            let cause = Diagnosis::new(format!("{reason}; all Pods in {namespace} are isolated"));
            let fault = cause.advise("apply it again").advise("delete it");
            (PolicyObject::Policy(closed.into()), Some(fault))
        }
    };
    Parsed { object: Some(object), fault }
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
