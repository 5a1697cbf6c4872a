//! Reads the settings of a running daemon again, and finds those that have changed.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use weft_api::settings::Draft;
use weft_crypto::Secrets;

use crate::{Config, Problems, value};

/// The flags, the environment and the configuration file with which a daemon was launched.
pub trait Reread: Send + Sync {
    /// Returns the settings and secrets that the same launch would have now, or with a draft in the place of the file.
    ///
    /// # Errors
    /// All errors in the sources, and the paths that this process cannot reach.
    fn resolve(&self, draft: Option<&Draft>) -> Result<(Config, Option<Secrets>), Problems>;

    /// Returns these settings without reading a secret.
    ///
    /// # Errors
    /// All errors in the sources.
    fn settings(&self) -> Result<Config, Problems>;

    /// Adapts the process to the settings with which a node has just started.
    fn adopt(&self, config: &Config);
}

/// The text of each setting. The debug output omits them, because one may be a token or a password.
#[derive(Clone, Default)]
pub struct Values {
    /// The configuration file, which need not exist.
    pub file: PathBuf,
    items: BTreeMap<String, Vec<String>>,
}

impl Values {
    /// Adds a setting with its text, or else with its default.
    pub(crate) fn insert(&mut self, setting: &clap::Arg, text: Option<&str>) {
        let text = text.or_else(|| setting.get_default_values().first()?.to_str());
        let canonical = |item: &str| {
            weft_input::switch(item).map_or_else(|_| item.to_owned(), |is_on| is_on.to_string())
        };
        let items = value::items(text.unwrap_or_default()).map(canonical).collect();
        self.items.insert(setting.get_id().as_str().replace('_', "-"), items);
    }

    /// Returns the keys that have another value in `other`.
    pub fn differences(&self, other: &Self) -> Vec<&str> {
        let changed = self.items.iter().filter(|(key, items)| other.items.get(*key) != Some(items));
        changed.map(|(key, _)| key.as_str()).collect()
    }
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    fn values(draft: &str) -> Values {
        let sources = Sources {
            flags: &|id| (id == "port").then(|| "7000".to_owned()),
            environment: &|_| None,
            variables: Vec::new(),
            default_file: PathBuf::new(),
            draft: Some(draft),
            hostname: "host1".to_owned(),
        };
        Config::settings(&sources).unwrap().values
    }

    #[test]
    fn only_edits_with_an_effect_are_differences() {
        let running = values("peers = 'a b'\nproxy = 'user:old@proxy'");
        let same =
            "# a comment\nproxy = 'user:old@proxy'\npeers = ['a', 'b']\nrealtime = true\nport = 9";
        assert_eq!(running.differences(&values(same)), [""; 0]);
        let edited = values("mtu = 1300\nproxy = 'user:new@proxy'");
        assert_eq!(running.differences(&edited), ["mtu", "peers", "proxy"]);
    }
}
