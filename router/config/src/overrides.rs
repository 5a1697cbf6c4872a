//! The settings that `weft cluster` has changed. They are in ConfigMaps of their own, which Helm, Argo CD and Flux leave alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weft_api::diagnosis::Diagnosis;

use crate::Pairs;

/// The volume with the keys of `weft-overrides` and `weft-migration`, and its directory beside that of the ConfigMap `weft`.
pub const DIR: &str = "overrides";

/// The key of `weft-overrides`, which has [`Overrides`] as JSON.
pub const KEY: &str = "settings";

/// The keys of `weft-migration`, each with the setting that it gives until the move ends.
const OF_MOVE: [(&str, &str); 4] =
    [("range", "ipalloc-range"), ("old", "old-range"), ("port", "port"), ("status", "status-addr")];

/// Values by their settings. Each holds until the operator declares a new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overrides(BTreeMap<String, Override>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Override {
    value: String,
    /// The value that was declared at the time.
    replaces: String,
}

fn value_of<'a>(keys: &'a Pairs, key: &str) -> &'a str {
    keys.get(key).map_or("", |value| value.trim())
}

impl Overrides {
    /// Reads the value of [`KEY`].
    ///
    /// # Errors
    /// Somebody has edited it.
    pub fn parse(text: &str) -> Result<Self, Diagnosis> {
        serde_json::from_str(if text.is_empty() { "{}" } else { text }).map_err(|error| {
            Diagnosis::new(format!("the ConfigMap weft-overrides is invalid ({error})"))
                .advise("put its settings into your manifest or values, and delete it")
        })
    }

    /// Returns the value of a setting, or an empty text.
    pub fn value<'a>(&'a self, declared: &'a Pairs, key: &str) -> &'a str {
        let declared = value_of(declared, key);
        self.0
            .get(key)
            .filter(|it| declared.is_empty() || it.replaces == declared)
            .map_or(declared, |it| &it.value)
    }

    /// Gives a setting a value.
    pub fn set(&mut self, declared: &Pairs, key: &str, value: &str) {
        let (value, replaces) = (value.to_owned(), value_of(declared, key).to_owned());
        match value.is_empty() && replaces.is_empty() {
            true => self.0.remove(key),
            false => self.0.insert(key.to_owned(), Override { value, replaces }),
        };
    }
}

/// Returns the keys of the ConfigMap `weft` with the changes that the files in [`DIR`] make.
///
/// # Errors
/// See [`Overrides::parse`].
pub fn apply(declared: &Pairs, files: &Pairs) -> Result<Pairs, Diagnosis> {
    let (overrides, mut keys) = (Overrides::parse(value_of(files, KEY))?, declared.clone());
    keys.extend(
        overrides.0.keys().map(|key| (key.clone(), overrides.value(declared, key).to_owned())),
    );
    if !matches!(value_of(files, "phase"), "moved" | "undone") {
        keys.extend(
            OF_MOVE
                .iter()
                .filter_map(|(file, key)| Some(((*key).to_owned(), files.get(*file)?.clone()))),
        );
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_outlasts_restored_values_but_not_new_ones() {
        let declared = |port: &str| Pairs::from([("port".to_owned(), port.to_owned())]);
        let mut overrides = Overrides::default();
        overrides.set(&declared("6783"), "port", "6793");
        for (port, expected) in [("6783", "6793"), ("", "6793"), ("7000", "7000")] {
            assert_eq!(overrides.value(&declared(port), "port"), expected);
        }
    }
}
