//! Describes a JSON document as facts that stay true when fields are added.
//!
//! | fact | meaning |
//! |---|---|
//! | `.peers[].via` | the field exists; it was null |
//! | `.peers[].path: string` | the field has this type in at least one element |
//! | `.peers[].path = "direct"` | the field has this value in at least one element |

use std::collections::BTreeSet;

use serde_json::Value;

/// The ends of paths whose content is described only if it is pinned: users choose the keys, or the content depends on
/// timing or on the machine.
const OPAQUE: [&str; 7] =
    [".warnings", ".problems", ".labels", ".matchLabels", ".faults", ".dropped_by_host", ".groups"];

/// Returns the facts about a document. They include the values of the fields whose paths end with one of `pinned`.
pub(super) fn describe(document: &Value, pinned: &[&str]) -> Vec<String> {
    let mut facts = Vec::new();
    walk(document, "", pinned, &mut facts);
    facts
}

/// Like [`describe`], for the output of a program. Text that is not JSON has no facts.
pub(super) fn describe_text(text: &str, pinned: &[&str]) -> Vec<String> {
    serde_json::from_str(text).map(|document| describe(&document, pinned)).unwrap_or_default()
}

fn walk(value: &Value, path: &str, pinned: &[&str], facts: &mut Vec<String>) {
    let name = if path.is_empty() { "." } else { path };
    let ends_with = |ends: &[&str]| ends.iter().any(|end| path.ends_with(end));
    let kind = match value {
        Value::Null => None,
        Value::Bool(_) => Some("boolean"),
        Value::Number(number) if number.is_f64() => Some("number"),
        Value::Number(_) => Some("integer"),
        Value::String(_) => Some("string"),
        Value::Array(_) => Some("list"),
        Value::Object(_) => Some("object"),
    };
    facts.push(name.to_owned());
    facts.extend(kind.map(|kind| format!("{name}: {kind}")));
    match value {
        _ if ends_with(&OPAQUE) && !ends_with(pinned) => {}
        Value::Null => {}
        Value::Array(items) => {
            for item in items {
                walk(item, &format!("{name}[]"), pinned, facts);
            }
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                walk(field, &format!("{path}.{key}"), pinned, facts);
            }
        }
        _ if ends_with(pinned) => facts.push(format!("{name} = {value}")),
        _ => {}
    }
}

/// Returns whether a fact follows from a more specific one, so that a snapshot does not need it.
pub(super) fn is_implied(fact: &str, facts: &BTreeSet<String>) -> bool {
    let Some((subject, observation)) = fact.split_once(" => .") else { return false };
    let longer = match observation.split_once(": ") {
        None => format!("{fact}: "),
        Some((path, "object")) => format!("{subject} => .{path}."),
        Some((path, "list")) => format!("{subject} => .{path}[]"),
        Some((path, _)) => format!("{subject} => .{path} = "),
    };
    facts.range(longer.clone()..).next().is_some_and(|other| other.starts_with(&longer))
}
