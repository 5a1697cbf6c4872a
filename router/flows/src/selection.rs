//! Chooses the labels by which a suggested policy selects a workload.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use weft_input::{LabelKey, LabelValue, NamespaceName};
use weft_policy::{Expression, Labels, Operator, Selector};

use crate::workload::{Title, rank};

/// The endings of the keys whose values change with each release of an application.
const OF_RELEASE: [&str; 7] =
    ["version", "chart", "revision", "commit", "sha", "build", "checksum"];

/// The sets of labels that the Pods of each workload have.
pub(crate) type Variants<'a> = BTreeMap<Title<'a>, BTreeSet<Labels>>;

/// Returns a short selector for a workload, and the names of the others that it cannot exclude. Returns `None` if the workload
/// has no stable label, because any selector would then match a stranger without labels.
pub(crate) fn select<'a>(
    all: &Variants<'a>,
    title @ (namespace, _): Title<'a>,
) -> Option<(Selector, BTreeSet<&'a str>)> {
    let own = all.get(&title).filter(|_| NamespaceName::check(namespace).is_ok())?;
    let is_stable = |key: &str| {
        LabelKey::check(key).is_ok()
            && !OF_RELEASE.iter().any(|end| key.rsplit(['.', '/', '-', '_']).next() == Some(end))
    };
    let shared = own.first()?.iter().filter(|(key, value)| {
        is_stable(key)
            && LabelValue::check(value).is_ok()
            && own.iter().all(|labels| labels.get(*key) == Some(value))
    });
    let shared = shared.sorted_by_key(|(key, value)| (rank(key), *value != title.1)).collect_vec();
    let (key, value) = *shared.first()?;
    let mut selector =
        Selector { labels: [(key.clone(), value.clone())].into(), expressions: Vec::new() };
    let mut twins = BTreeSet::new();
    let neighbours = all.range((namespace, "")..).take_while(|(other, _)| other.0 == namespace);
    for (other, variants) in neighbours.filter(|(other, _)| **other != title) {
        for labels in variants {
            if !selector.matches(labels) {
                continue;
            }
            let extra = labels
                .keys()
                .filter(|key| is_stable(key) && own.iter().all(|own| !own.contains_key(*key)));
            if let Some(&(key, value)) =
                shared.iter().find(|(key, value)| labels.get(*key) != Some(value))
            {
                selector.labels.insert(key.clone(), value.clone());
            } else if let Some(key) = extra.min_by_key(|key| rank(key)).cloned() {
                selector.expressions.push(Expression {
                    key,
                    operator: Operator::DoesNotExist,
                    values: BTreeSet::new(),
                });
            } else {
                twins.insert(other.1);
            }
        }
    }
    Some((selector, twins))
}

/// Returns a selector of [`select`] as one line of YAML.
pub(crate) fn yaml(Selector { labels, expressions }: &Selector) -> String {
    let labels =
        labels.iter().map(|(key, value)| format!("{}: {}", scalar(key), scalar(value))).join(", ");
    let absent = expressions
        .iter()
        .map(|absent| format!("{{key: {}, operator: DoesNotExist}}", scalar(&absent.key)))
        .join(", ");
    let absent = if absent.is_empty() { absent } else { format!(", matchExpressions: [{absent}]") };
    format!("{{matchLabels: {{{labels}}}{absent}}}")
}

/// Returns a text as a string of YAML 1.1, which kubectl reads.
pub(crate) fn scalar(text: &str) -> String {
    const KEYWORDS: [&str; 12] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
        && !KEYWORDS.contains(&&*text.to_ascii_lowercase());
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}
