//! Splits a text of YAML or JSON into its documents.
//!
//! A tree of values needs about thirty times the memory of its text. So documents, and the items of lists, are kept as
//! compact JSON until they are read.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::value::to_raw_value;
use serde_saphyr::budget::BudgetBreach;
use weft_input::Strict;

/// The maximum number of documents in a text, and of items in a list.
pub const MAX_OBJECTS: usize = 20_000;
/// The maximum number of nodes in a YAML text. The parser itself limits nodes that aliases repeat to far fewer.
const MAX_NODES: usize = 4_000_000;
/// The maximum length of a document without its items. Kubernetes stores at most 1.5 MB.
const MAX_BYTES: usize = 2 << 20;

/// A document as JSON.
#[derive(Default)]
pub(super) struct Document {
    /// Everything except the items. It is empty if the document is.
    head: String,
    items: Option<Vec<String>>,
}

impl Document {
    /// Returns the document, in which `items` is empty, and the items.
    pub(super) fn into_values(self) -> (Value, Option<impl Iterator<Item = Value>>) {
        let value = |text: String| serde_json::from_str(&text).unwrap_or_default();
        (value(self.head), self.items.map(|items| items.into_iter().map(value)))
    }
}

/// Returns the documents, or one line with the error and its position.
pub(super) fn split(text: &str) -> Result<Vec<Document>, String> {
    // Files that were joined with `cat` keep their byte order marks.
    let text = &text.replace("\n\u{feff}", "\n");
    let json = || serde_json::Deserializer::from_str(text);
    // Text that starts with a brace may also be YAML.
    if text.trim_start().starts_with('{') && json().into_iter::<IgnoredAny>().all(|it| it.is_ok()) {
        let documents: Result<Vec<_>, _> = json().into_iter().take(MAX_OBJECTS + 1).collect();
        let documents = documents.map_err(|error| error.to_string())?;
        return if documents.len() > MAX_OBJECTS { Err(too_many()) } else { Ok(documents) };
    }
    // In YAML 1.2, `y` and `no` are strings. Namespaces and labels have such names.
    let options = serde_saphyr::options! {
        strict_booleans: true,
        legacy_octal_numbers: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_documents: MAX_OBJECTS,
            max_nodes: MAX_NODES,
            max_events: 2 * MAX_NODES,
            enforce_alias_anchor_ratio: false,
        },
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        match error.without_snippet() {
            serde_saphyr::Error::Budget { breach: BudgetBreach::Documents { .. }, .. } => {
                too_many()
            }
            error => {
                let text = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
                text.split_whitespace().collect::<Vec<_>>().join(" ")
            }
        }
    })
}

fn too_many() -> String {
    format!("has more than the {MAX_OBJECTS} objects that Weft reads; a node can apply 4,096")
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for Document {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with apiVersion and kind")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut fields: A) -> Result<Self, A::Error> {
        let (mut head, mut bytes) = (BTreeMap::new(), 0);
        while let Some(key) = fields.next_key::<String>()? {
            let value = if key == "items" {
                self.items = Some(fields.next_value::<Option<Items>>()?.unwrap_or_default().0);
                Value::Array(Vec::new())
            } else {
                fields.next_value::<Strict>()?.0
            };
            let value = to_raw_value(&value).map_err(A::Error::custom)?;
            bytes += key.len() + value.get().len();
            if bytes > MAX_BYTES {
                return Err(A::Error::custom(format!(
                    "an object has more than {} MiB",
                    MAX_BYTES >> 20
                )));
            }
            if head.insert(key.clone(), value).is_some() {
                return Err(A::Error::custom(format!("the key {key:?} is given twice")));
            }
        }
        Ok(Self { head: serde_json::to_string(&head).map_err(A::Error::custom)?, ..self })
    }
}

#[derive(Default)]
struct Items(Vec<String>);

impl<'de> Deserialize<'de> for Items {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Items {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of items")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(Strict(item)) = items.next_element()? {
            if self.0.len() == MAX_OBJECTS {
                return Err(A::Error::custom(too_many()));
            }
            self.0.push(item.to_string());
        }
        Ok(self)
    }
}
