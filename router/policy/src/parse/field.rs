//! Reads the fields of an object and collects faults, each with the path of its field.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use weft_input::nearest;

use super::{Fault, Severity};

/// Collects the faults of one object.
pub(super) struct Reader {
    source: String,
    object: String,
    faults: Vec<Fault>,
}

impl Reader {
    pub(super) fn new(source: &str, object: &str) -> Self {
        Self { source: source.to_owned(), object: object.to_owned(), faults: Vec::new() }
    }

    /// Sets the name of the object in faults, including those found before.
    pub(super) fn name(&mut self, object: String) {
        for fault in &mut self.faults {
            fault.object.clone_from(&object);
        }
        self.object = object;
    }

    pub(super) fn invalid(&mut self, field: &str, message: impl Into<String>) {
        self.push(Severity::Invalid, field, message.into());
    }

    /// Returns the value of a result. An error is reported as the rule that the field breaks.
    pub(super) fn check<T>(
        &mut self,
        field: &str,
        result: Result<T, impl Into<String>>,
    ) -> Option<T> {
        result.map_err(|rule| self.invalid(field, rule)).ok()
    }

    pub(super) fn unknown(&mut self, field: &str, message: impl Into<String>) {
        self.push(Severity::Unknown, field, message.into());
    }

    fn push(&mut self, severity: Severity, field: &str, message: String) {
        self.faults.push(Fault {
            severity,
            source: self.source.clone(),
            object: self.object.clone(),
            field: field.to_owned(),
            message,
        });
    }

    pub(super) fn is_clean(&self) -> bool {
        self.faults.is_empty()
    }

    /// Returns the number of faults. What was read without adding one is valid.
    pub(super) fn count(&self) -> usize {
        self.faults.len()
    }

    pub(super) fn into_faults(self) -> Vec<Fault> {
        self.faults
    }
}

/// The fields of one JSON object. A field that is null is absent, as in Kubernetes.
pub(super) struct Fields<'v> {
    path: String,
    map: Option<&'v Map<String, Value>>,
    known: BTreeSet<&'static str>,
}

impl<'v> Fields<'v> {
    /// Creates a reader for the fields of `value` at `path`.
    pub(super) fn new(reader: &mut Reader, value: &'v Value, path: &str) -> Self {
        let map = reader.check(path, value.as_object().ok_or("must be an object"));
        Self { path: path.to_owned(), map, known: BTreeSet::new() }
    }

    /// Returns whether the value is an object. Otherwise a fault has been reported.
    pub(super) fn is_object(&self) -> bool {
        self.map.is_some()
    }

    /// Returns the path of a field.
    pub(super) fn at(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// Returns the path of the object itself.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// Declares fields that are valid but not needed.
    pub(super) fn allow(&mut self, keys: &[&'static str]) {
        self.known.extend(keys);
    }

    pub(super) fn value(&mut self, key: &'static str) -> Option<&'v Value> {
        self.known.insert(key);
        self.map?.get(key).filter(|value| !value.is_null())
    }

    pub(super) fn text(&mut self, reader: &mut Reader, key: &'static str) -> Option<&'v str> {
        let value = self.value(key)?;
        reader.check(&self.at(key), string(value))
    }

    pub(super) fn boolean(&mut self, reader: &mut Reader, key: &'static str) -> Option<bool> {
        let value = self.value(key)?.as_bool();
        reader.check(&self.at(key), value.ok_or("must be true or false"))
    }

    /// Returns the elements of a list, each with its path. An absent list is empty.
    pub(super) fn list(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
    ) -> Vec<(&'v Value, String)> {
        let path = self.at(key);
        let Some(value) = self.value(key) else { return Vec::new() };
        let list =
            reader.check(&path, value.as_array().ok_or("must be a list")).into_iter().flatten();
        list.enumerate().map(|(i, value)| (value, format!("{path}[{i}]"))).collect()
    }

    /// Reads each element of a list with `read`, which gets its value and its path. Invalid elements are left out.
    pub(super) fn each<T>(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
        read: impl Fn(&mut Reader, &Value, &str) -> Option<T>,
    ) -> Vec<T> {
        let list = self.list(reader, key).into_iter();
        list.filter_map(|(value, path)| read(reader, value, &path)).collect()
    }

    pub(super) fn object(&mut self, reader: &mut Reader, key: &'static str) -> Option<Self> {
        let value = self.value(key)?;
        Some(Fields::new(reader, value, &self.at(key)))
    }

    /// Returns a map of strings, ordered by key.
    pub(super) fn texts(
        &mut self,
        reader: &mut Reader,
        key: &'static str,
    ) -> Vec<(&'v str, &'v str)> {
        let path = self.at(key);
        let Some(value) = self.value(key) else { return Vec::new() };
        let map = reader.check(&path, value.as_object().ok_or("must be an object"));
        let text = |(name, value): (&'v String, _)| {
            Some((name.as_str(), reader.check(&format!("{path}[{name}]"), string(value))?))
        };
        map.into_iter().flatten().filter_map(text).collect()
    }

    /// Reports fields that were neither read nor declared.
    pub(super) fn finish(self, reader: &mut Reader) {
        for key in self.map.into_iter().flatten().map(|(key, _)| key) {
            if !self.known.contains(key.as_str()) {
                let hint = match nearest(key, self.known.iter().copied()) {
                    Some(field) => format!("; did you mean {field}?"),
                    None if ["labels", "namespace", "name"].contains(&key.as_str()) => {
                        ": check its indentation".to_owned()
                    }
                    None => String::new(),
                };
                reader.unknown(&self.at(key), format!("is not a known field{hint}"));
            }
        }
    }
}

/// Returns the rule for a value that is none of these words. Their case matters.
pub(super) fn one_of(value: &Value, words: &[&str]) -> String {
    let (last, others) = words.split_last().unwrap_or((&"", &[]));
    let near = value.as_str().and_then(|text| nearest(text, words.iter().copied()));
    let hint = near.map(|word| format!("; did you mean {word}?")).unwrap_or_default();
    format!("must be {} or {last}{hint}", others.join(", "))
}

/// Returns the text of a string. The error has advice for a common mistake in YAML: a value that needs quotes.
fn string(value: &Value) -> Result<&str, &'static str> {
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Err("must be a string: put it in quotes"),
        Value::Null | Value::Array(_) | Value::Object(_) => Err("must be a string"),
    }
}

/// Returns a port number, or the rule that the value breaks.
pub(super) fn port_number(value: Option<&Value>) -> Result<u16, &'static str> {
    let number = value.and_then(Value::as_u64).and_then(|number| u16::try_from(number).ok());
    number.filter(|number| *number != 0).ok_or("must be a number from 1 to 65535")
}
