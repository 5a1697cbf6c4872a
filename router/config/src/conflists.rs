//! The directory in which container runtimes look for their network.

use std::path::Path;
use std::{fs, io};

/// The name of the conflist. Runtimes use the first one in alphabetical order, and this name
/// precedes most others.
pub const CONFLIST: &str = "10-weft.conflist";

/// The file extensions of network configurations that runtimes recognise (`ConfFiles` in libcni).
const CONFIGURATIONS: [&str; 3] = ["conf", "conflist", "json"];

/// Returns the sorted names of all configurations.
///
/// # Errors
/// The directory cannot be read.
pub fn configurations(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        // Names that are not UTF-8 are not considered.
        let Ok(name) = entry?.file_name().into_string() else { continue };
        let is_network = Path::new(&name)
            .extension()
            .is_some_and(|end| CONFIGURATIONS.iter().any(|known| end == *known));
        if is_network && !name.starts_with('.') {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the sorted names of the configurations that runtimes prefer to Weft's, because they use
/// the first file by name.
///
/// # Errors
/// The directory cannot be read.
pub fn preferred_configurations(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = configurations(dir)?;
    names.retain(|name| name.as_str() < CONFLIST);
    if names.first().is_some_and(|first| delegates_to_weft(&dir.join(first))) {
        names.clear();
    }
    Ok(names)
}

/// Returns whether a configuration is that of Multus, and leaves the Pods' first network to Weft. The thin plugin has a copy
/// of that network's configuration, and the thick one its path.
fn delegates_to_weft(file: &Path) -> bool {
    let text = fs::read(file).unwrap_or_default();
    let list: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    let plugin = list.pointer("/plugins/0").unwrap_or(&list);
    let is_ours = |network: &str| network == "weft" || network.ends_with(CONFLIST);
    matches!(plugin["type"].as_str(), Some("multus" | "multus-shim"))
        && (plugin["delegates"][0]["plugins"][0]["type"] == "weft-net"
            || plugin["clusterNetwork"].as_str().is_some_and(is_ours))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configurations_that_precede_the_conflist_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["05-other.conf", "10-flannel.conflist", "00-a.json", "10-weft.conflist"];
        let harmless = ["11-z.conflist", "00-readme.txt", ".05-hidden.conf", "05-other.conf.bak"];
        for name in names.iter().chain(&harmless) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let found = preferred_configurations(dir.path()).unwrap();
        assert_eq!(found, ["00-a.json", "05-other.conf", "10-flannel.conflist"]);
    }

    #[test]
    fn multus_may_come_first_if_it_delegates_to_weft() {
        let dir = tempfile::tempdir().unwrap();
        for (text, is_obstacle) in [
            (r#"{"type": "multus", "delegates": [{"plugins": [{"type": "weft-net"}]}]}"#, false),
            (
                r#"{"plugins": [{"type": "multus-shim", "clusterNetwork": "/host/etc/cni/net.d/10-weft.conflist"}]}"#,
                false,
            ),
            (r#"{"type": "multus", "delegates": [{"plugins": [{"type": "flannel"}]}]}"#, true),
        ] {
            fs::write(dir.path().join("00-multus.conf"), text).unwrap();
            assert_eq!(
                !preferred_configurations(dir.path()).unwrap().is_empty(),
                is_obstacle,
                "{text}"
            );
        }
    }
}
