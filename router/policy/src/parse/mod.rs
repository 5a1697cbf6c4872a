//! Reads objects from manifests in YAML or JSON: one document, several, or a `List`.
//!
//! Everything that the Kubernetes API would refuse becomes a [`Fault`], and reading continues. The object is built
//! so that the fault cannot allow more. The caller decides what to do with faults: refuse the object if it comes
//! from an operator, or enforce the restricted object and report the fault if others accepted it before.

mod field;
pub(crate) mod names;
mod objects;
mod policy;

use std::fmt;

use serde::Deserialize;
use serde_json::Value;

use crate::Object;
use field::{Fields, Reader};
pub use names::{label_key, label_value};
pub use objects::SERVER_METADATA;

/// The maximum number of documents in a YAML text: enough for a cluster with 10,000 Pods.
const MAX_DOCUMENTS: usize = 100_000;
/// The maximum number of nodes in a YAML text: about 400 for each of 10,000 Pods. The parser itself limits nodes
/// that aliases repeat to far fewer.
const MAX_NODES: usize = 4_000_000;

/// The result of reading one source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parsed {
    /// The objects that could be read, in the order of the source.
    pub objects: Vec<Object>,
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

/// The text is neither YAML nor JSON.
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
    let documents =
        documents(text).map_err(|reason| SyntaxError { source_name: source.to_owned(), reason })?;
    let mut parsed = Parsed::default();
    for (index, document) in documents.iter().enumerate() {
        if !document.is_null() {
            read(source, &format!("document {}", index + 1), document, None, &mut parsed);
        }
    }
    Ok(parsed)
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

/// Like [`parse()`], but also returns each object as written. Lists are split.
///
/// # Errors
/// The text is neither valid YAML nor JSON.
pub fn manifests(source: &str, text: &str) -> Result<Vec<Manifest>, SyntaxError> {
    let documents =
        documents(text).map_err(|reason| SyntaxError { source_name: source.to_owned(), reason })?;
    let mut manifests = Vec::new();
    for (index, document) in documents.into_iter().enumerate() {
        if !document.is_null() {
            let called = format!("document {}", index + 1);
            take_apart(source, &called, document, None, &mut manifests);
        }
    }
    Ok(manifests)
}

fn take_apart(
    source: &str,
    called: &str,
    mut value: Value,
    item_kind: Option<(&str, &str)>,
    manifests: &mut Vec<Manifest>,
) {
    let text = |value: &Value, key: &str| value.get(key).and_then(Value::as_str).map(str::to_owned);
    let kind = text(&value, "kind").or(item_kind.map(|(_, kind)| kind.to_owned()));
    let version = text(&value, "apiVersion").or(item_kind.map(|(version, _)| version.to_owned()));
    if kind.as_deref().is_some_and(|kind| kind.ends_with("List"))
        && let Some(Value::Array(items)) = value.get_mut("items").map(Value::take)
    {
        let kind = kind.as_deref().and_then(|kind| kind.strip_suffix("List"));
        let version = version.unwrap_or_default();
        let item_kind = kind.filter(|kind| !kind.is_empty()).map(|kind| (version.as_str(), kind));
        for (index, item) in items.into_iter().enumerate() {
            let called = format!("{called}, items[{index}]");
            take_apart(source, &called, item, item_kind, manifests);
        }
        return;
    }
    let mut parsed = Parsed::default();
    read(source, called, &value, item_kind, &mut parsed);
    if let Value::Object(fields) = &mut value {
        for (key, text) in [("kind", kind), ("apiVersion", version)] {
            if let (false, Some(text)) = (fields.get(key).is_some_and(Value::is_string), text) {
                fields.insert(key.to_owned(), Value::String(text));
            }
        }
    }
    manifests.push(Manifest { value, parsed });
}

fn documents(text: &str) -> Result<Vec<Value>, String> {
    // Text that starts with a brace is read as JSON first, then as YAML.
    if text.trim_start().starts_with('{')
        && let Ok(values) = serde_json::Deserializer::from_str(text).into_iter().collect()
    {
        return Ok(values);
    }
    // In YAML 1.2, `y` and `no` are strings. Namespaces and labels have such names.
    let options = serde_saphyr::options! {
        strict_booleans: true,
        budget: serde_saphyr::budget! {
            max_documents: MAX_DOCUMENTS,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
        },
    };
    serde_saphyr::from_multiple_with_options::<Document>(text, options)
        .map(|documents| documents.into_iter().map(|Document(value)| value).collect())
        .map_err(|error| {
            one_line(
                &error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter),
            )
        })
}

/// A YAML document. An empty document is null.
#[derive(Deserialize)]
#[serde(transparent)]
struct Document(Value);

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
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
        Some("NetworkPolicy") if names_another_api(version) => {
            parsed.ignore("NetworkPolicy", version)
        }
        Some("NetworkPolicy") => {
            objects::check_version(&mut reader, version, "networking.k8s.io/v1");
            parsed.objects.extend(policy::read(&mut reader, top).map(Object::NetworkPolicy));
        }
        Some("Namespace") => {
            objects::check_version(&mut reader, version, "v1");
            parsed.objects.extend(objects::namespace(&mut reader, top).map(Object::Namespace));
        }
        Some("Pod") => {
            objects::check_version(&mut reader, version, "v1");
            parsed.objects.extend(objects::pod(&mut reader, top).map(Object::Pod));
        }
        Some(other) => parsed.ignore(other, version),
    }
    parsed.faults.extend(reader.into_faults());
}

/// Returns whether a NetworkPolicy belongs to another API, such as Calico's.
fn names_another_api(version: Option<&str>) -> bool {
    let group = version.and_then(|version| version.split_once('/')).map(|(group, _)| group);
    group.is_some_and(|group| group != "networking.k8s.io" && group != "extensions")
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
