//! Reads objects from manifests in YAML or JSON: one document, several, or a `List`.
//!
//! Everything that the Kubernetes API would refuse becomes a [`Fault`], and reading continues. The object is built
//! so that the fault cannot allow more. The caller decides what to do with faults: refuse the object if it comes
//! from an operator, or enforce the restricted object and report the fault if others accepted it before.

mod cluster_policy;
mod documents;
mod field;
mod objects;
mod policy;

use std::fmt;

use serde_json::Value;
use weft_input::nearest;

use crate::{Object, Pod};
pub use cluster_policy::{CLUSTER_POLICY, MAX_LIST};
use documents::Document;
pub use documents::MAX_OBJECTS;
use field::{Fields, Reader};
pub use objects::normalize;

/// The kinds that stand for their Pods, each with the fields that lead to its template.
const WORKLOADS: [(&str, &[&str]); 7] = [
    ("Deployment", TEMPLATE),
    ("StatefulSet", TEMPLATE),
    ("DaemonSet", TEMPLATE),
    ("ReplicaSet", TEMPLATE),
    ("ReplicationController", TEMPLATE),
    ("Job", TEMPLATE),
    ("CronJob", &["spec", "jobTemplate", "spec", "template"]),
];
const TEMPLATE: &[&str] = &["spec", "template"];

/// The groups of the API that have the kinds which Weft reads. That of Pods has no name.
const GROUPS: [&str; 6] =
    ["", "networking.k8s.io", "policy.networking.k8s.io", "extensions", "apps", "batch"];

/// The result of reading one source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parsed {
    /// The objects that could be read, in the order of the source.
    pub objects: Vec<Object>,
    /// One Pod for each workload, such as `web[Deployment]`.
    pub workloads: Vec<Pod>,
    /// The faults, in the order of the source.
    pub faults: Vec<Fault>,
    /// The kinds of objects that were left out because no verdict depends on them.
    pub ignored: Vec<String>,
}

/// A fault in an object: something that the API would refuse or does not know.
///
/// The object is still used where possible, in a restricted form. A rule with a fault allows nothing. A policy with
/// a fault in its selector or types isolates all Pods of its namespace and allows nothing. An object without a
/// valid name or kind is left out.
///
/// In a ClusterNetworkPolicy, a Deny or Pass rule with a fault denies everything. With a fault in its subject, tier or
/// priority, it accepts nothing and denies what it would pass: for all Pods, in the Admin tier, or with priority 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Its severity.
    pub severity: Severity,
    /// The name of the file, as given by the caller.
    pub source: String,
    /// The object: `NetworkPolicy default/web`, or `document 3` if it has no name.
    pub object: String,
    /// The field: `spec.ingress[0].ports[1].endPort`. Empty if the fault is about the whole object.
    pub field: String,
    /// The fault, as a phrase that follows the name of the field.
    pub message: String,
}

/// The severity of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// An unknown field, which the API refuses only with strict validation.
    Unknown,
    /// The API refuses it.
    Invalid,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: ", self.source, self.object)?;
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Fault {}

/// The text is neither YAML nor JSON, or exceeds a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}: {reason}")]
pub struct SyntaxError {
    /// The name of the file, as given by the caller.
    pub source_name: String,
    /// The error and its position.
    pub reason: String,
}

/// Reads all objects of a text. `source` is its name in faults and errors.
///
/// # Errors
/// The text is neither valid YAML nor JSON.
pub fn parse(source: &str, text: &str) -> Result<Parsed, SyntaxError> {
    let mut all = Parsed::default();
    for Manifest { parsed, .. } in manifests(source, text)? {
        all.objects.extend(parsed.objects);
        all.workloads.extend(parsed.workloads);
        all.faults.extend(parsed.faults);
        parsed.ignored.into_iter().for_each(|kind| all.ignore(&kind, None));
    }
    Ok(all)
}

/// Reads one object or one list of objects from a JSON value. `source` is its name in faults.
pub fn parse_value(source: &str, value: &Value) -> Parsed {
    let mut parsed = Parsed::default();
    read(source, "object", value, None, &mut parsed);
    parsed
}

/// An object of a text, as written and as read.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// The object, with `kind` and `apiVersion`, which may come from its list.
    pub value: Value,
    /// The result of reading it: at most one object.
    pub parsed: Parsed,
}

/// Like [`parse()`], but returns one object after the other, also as written. Lists are split.
///
/// # Errors
/// The text is neither valid YAML nor JSON.
pub fn manifests<'a>(
    source: &'a str,
    text: &str,
) -> Result<impl Iterator<Item = Manifest> + use<'a>, SyntaxError> {
    let documents = documents::split(text)
        .map_err(|reason| SyntaxError { source_name: source.to_owned(), reason })?;
    let of_document = move |(index, document): (usize, Document)| {
        let called = format!("document {}", index + 1);
        let (head, items) = document.into_values();
        let alone =
            head.get("kind").and_then(Value::as_str).is_none_or(|kind| !kind.ends_with("List"))
                || items.is_none();
        let own =
            (alone && !head.is_null()).then(|| take_apart(source, &called, head.clone(), None));
        let items = items.filter(|_| !alone).into_iter().flatten().enumerate();
        let items = items.flat_map(move |(index, item)| {
            take_apart(source, &format!("{called}, items[{index}]"), item, item_kind(&head))
        });
        own.into_iter().flatten().chain(items)
    };
    Ok(documents.into_iter().enumerate().flat_map(of_document))
}

/// Returns the version and kind that the items of a list have, if its own kind tells.
fn item_kind(list: &Value) -> Option<(&str, &str)> {
    let text = |key| list.get(key).and_then(Value::as_str);
    let kind = text("kind")?.strip_suffix("List").filter(|kind| !kind.is_empty())?;
    Some((text("apiVersion").unwrap_or_default(), kind))
}

fn take_apart(
    source: &str,
    called: &str,
    mut value: Value,
    kind_of_list: Option<(&str, &str)>,
) -> Vec<Manifest> {
    if value.get("kind").and_then(Value::as_str).is_some_and(|kind| kind.ends_with("List"))
        && let Some(Value::Array(items)) = value.get("items")
    {
        let of_item = |(index, item): (usize, &Value)| {
            let called = format!("{called}, items[{index}]");
            take_apart(source, &called, item.clone(), item_kind(&value))
        };
        return items.iter().enumerate().flat_map(of_item).collect();
    }
    let mut parsed = Parsed::default();
    read(source, called, &value, kind_of_list, &mut parsed);
    if let (Value::Object(fields), Some((version, kind))) = (&mut value, kind_of_list) {
        for (key, text) in [("kind", kind), ("apiVersion", version)] {
            if !fields.get(key).is_some_and(Value::is_string) {
                fields.insert(key.to_owned(), text.into());
            }
        }
    }
    vec![Manifest { value, parsed }]
}

/// Reads one object. `called` is its name in faults until its own is known. `item_kind` is its kind according to
/// its list, if there is one.
fn read(
    source: &str,
    called: &str,
    value: &Value,
    item_kind: Option<(&str, &str)>,
    parsed: &mut Parsed,
) {
    let mut reader = Reader::new(source, called);
    let mut top = Fields::new(&mut reader, value, "");
    let kind = top.text(&mut reader, "kind").or(item_kind.map(|(_, kind)| kind));
    let version = top.text(&mut reader, "apiVersion").or(item_kind.map(|(version, _)| version));
    match kind {
        None if reader.is_clean() => reader.invalid("kind", "is missing"),
        None => {}
        Some(kind) if kind.ends_with("List") && value.get("items").is_some() => {
            let item_kind = kind.strip_suffix("List").filter(|kind| !kind.is_empty());
            let item_kind = item_kind.map(|kind| (version.unwrap_or_default(), kind));
            for (item, path) in top.list(&mut reader, "items") {
                let called = format!("{called}, {path}");
                read(source, &called, item, item_kind, parsed);
            }
        }
        Some(kind) if names_another_api(version) && !["Namespace", "Pod"].contains(&kind) => {
            parsed.ignore(kind, version)
        }
        Some("NetworkPolicy") => {
            objects::check_version(&mut reader, version, "networking.k8s.io/v1");
            parsed.objects.extend(policy::read(&mut reader, top).map(Object::NetworkPolicy));
        }
        Some(CLUSTER_POLICY) => {
            let [newest, _] = cluster_policy::VERSIONS;
            let known = cluster_policy::VERSIONS.into_iter().find(|it| Some(*it) == version);
            objects::check_version(&mut reader, version, known.unwrap_or(newest));
            let policy = cluster_policy::read(&mut reader, top);
            parsed.objects.extend(policy.map(Object::ClusterNetworkPolicy));
        }
        Some(kind) if kind.ends_with("AdminNetworkPolicy") => parsed.ignore(kind, version),
        Some("Namespace") => {
            objects::check_version(&mut reader, version, "v1");
            parsed.objects.extend(objects::namespace(&mut reader, top).map(Object::Namespace));
        }
        Some("Pod") => {
            objects::check_version(&mut reader, version, "v1");
            parsed.objects.extend(objects::pod(&mut reader, top).map(Object::Pod));
        }
        Some(other) => {
            match (WORKLOADS.iter().find(|(kind, _)| *kind == other), nearest(other, known_kinds()))
            {
                (Some((kind, path)), _) => {
                    parsed.workloads.extend(objects::workload(&mut reader, top, kind, path))
                }
                (None, _) if other.ends_with("List") => {
                    top.allow(&["items", "metadata"]);
                    top.finish(&mut reader);
                }
                (None, Some(kind)) => {
                    reader.invalid("kind", format!("{other:?} is not known; did you mean {kind}?"))
                }
                (None, None) => parsed.ignore(other, version),
            }
        }
    }
    parsed.faults.extend(reader.into_faults());
}

/// Returns whether objects of this kind stand for their Pods.
pub fn is_workload(kind: &str) -> bool {
    WORKLOADS.iter().any(|(known, _)| *known == kind)
}

fn known_kinds() -> impl Iterator<Item = &'static str> {
    ["NetworkPolicy", CLUSTER_POLICY, "Namespace", "Pod", "List"]
        .into_iter()
        .chain(WORKLOADS.map(|(kind, _)| kind))
}

/// Returns whether an object belongs to another API, such as Calico's NetworkPolicy. A group with one slip does not count.
fn names_another_api(version: Option<&str>) -> bool {
    let group = version.and_then(|version| version.split_once('/')).map_or("", |(group, _)| group);
    // networking.gke.io, networking.istio.io and networking.x-k8s.io are as near as a slip, but exist.
    let is_slip = !["gke", "istio", "x-k8s"].iter().any(|other| group.contains(other))
        && nearest(group, GROUPS).is_some();
    !GROUPS.contains(&group) && !is_slip
}

impl Parsed {
    fn ignore(&mut self, kind: &str, version: Option<&str>) {
        let name = match version {
            Some(version) => format!("{kind} ({version})"),
            None => kind.to_owned(),
        };
        if !self.ignored.contains(&name) {
            self.ignored.push(name);
        }
    }
}

#[cfg(test)]
mod tests;
