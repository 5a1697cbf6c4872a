//! The content of the conflist. Operators add plugins and keys to it, so an existing one is updated, and not replaced.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Map, Value, json};

use super::{PLUGINS, failed, is_there};
use crate::Failure;
use crate::args::Switch;

/// The first version of CNI with the commands GC and STATUS.
const WITH_GC: &str = "1.1.0";

/// The key that marks the plugins of `--chain`.
const CHAINED: &str = "chainedByWeft";

fn kind(plugin: &Value) -> String {
    plugin.get("type").and_then(Value::as_str).unwrap_or_default().to_owned()
}

/// Reads the file of `--chain`. With a plugin that is not installed, no Pod could start.
pub(super) fn read_chain(file: &Path, bin_dir: &Path) -> Result<Vec<Value>, Failure> {
    let text = std::fs::read(file).map_err(|error| failed("read", file, &error))?;
    let plugins: Vec<Map<String, Value>> = serde_json::from_slice(&text).map_err(|error| {
        Failure::Failed(format!("{} is no JSON list of plugins: {error}", file.display()))
    })?;
    let mark = |mut plugin: Map<String, Value>| {
        plugin.insert(CHAINED.to_owned(), json!(true));
        let plugin = Value::from(plugin);
        let name = kind(&plugin);
        if name.is_empty() || name == PLUGINS[0] {
            return Err(Failure::Failed(format!(
                "each plugin in {} needs a type other than {}",
                file.display(),
                PLUGINS[0]
            )));
        }
        is_there(&bin_dir.join(&name)).then_some(plugin).ok_or_else(|| {
            Failure::Failed(format!(
                "the plugin {name} is not in {}, so no Pod could start: install it there, or do not chain it",
                bin_dir.display()
            ))
        })
    };
    plugins.into_iter().map(mark).collect()
}

/// Returns the new content of the conflist at `path`. Without `ip_masq` or `chain`, these stay as they are.
pub(super) fn update(
    path: &Path,
    socket: Option<&Path>,
    bin_dir: &Path,
    ip_masq: Option<Switch>,
    chain: Option<Vec<Value>>,
) -> Result<Value, Failure> {
    let text = match std::fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Vec::new()
        }
        outcome => outcome.map_err(|error| failed("read", path, &error))?,
    };
    let unusable = |why: &str| {
        Failure::Failed(format!(
            "{} was not changed, because {why}: correct it, or delete it",
            path.display()
        ))
    };
    // A power cut can leave an empty file, or one with zeros.
    let mut list: Map<String, Value> =
        match text.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()) {
            true => Map::new(),
            false => serde_json::from_slice(&text)
                .map_err(|error| unusable(&format!("it is no JSON object ({error})")))?,
        };
    list.entry("cniVersion").or_insert(json!("1.0.0"));
    list.entry("name").or_insert(json!("weft"));
    let plugins = list.entry("plugins").or_insert(json!([])).as_array_mut();
    let plugins = plugins.ok_or_else(|| unusable("its plugins are no list"))?;
    if let Some(chain) = chain {
        plugins.retain(|old| {
            old.get(CHAINED).is_none() && chain.iter().all(|new| kind(new) != kind(old))
        });
        plugins.extend(chain);
    }
    let others: Vec<_> = plugins.iter().map(kind).filter(|it| it != PLUGINS[0]).collect();
    if others.len() == plugins.len() {
        plugins.insert(0, json!({"type": PLUGINS[0]}));
    }
    for ours in
        plugins.iter_mut().filter(|it| kind(it) == PLUGINS[0]).filter_map(Value::as_object_mut)
    {
        // Earlier releases left the ports to portmap, which must stay to remove the ports of running Pods.
        complete(ours, socket, ip_masq, !others.iter().any(|it| it == "portmap"));
    }
    // Runtimes that know this key call GC and STATUS. They use the newest version for all plugins.
    let offered = json!(["1.0.0", WITH_GC]);
    if others.iter().all(|plugin| supports(&bin_dir.join(plugin), WITH_GC)) {
        list.entry("cniVersions").or_insert(offered);
    } else if list.get("cniVersions") == Some(&offered) {
        list.remove("cniVersions");
    }
    Ok(list.into())
}

/// Returns the keys in a conflist that `weft-net` ignores, or the reason why runtimes cannot connect Pods with it.
pub(super) fn check(path: &Path) -> Result<Vec<String>, String> {
    let text = std::fs::read(path).map_err(|error| format!("cannot be read ({error})"))?;
    if text.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()) {
        return Err("is empty".to_owned());
    }
    let mut list =
        weft_input::strict_json(&text).map_err(|error| format!("is invalid JSON ({error})"))?;
    if let Some(key) =
        ["cniVersion", "name"].iter().find(|key| !list.get(key).is_some_and(Value::is_string))
    {
        return Err(format!("has no {key}"));
    }
    let plugins = list.get_mut("plugins").and_then(Value::as_array_mut).into_iter().flatten();
    let mut ours = plugins
        .filter_map(Value::as_object_mut)
        .filter(|it| it.get("type").is_some_and(|kind| kind == PLUGINS[0]));
    let ours = ours.next().ok_or_else(|| format!("has no plugin of the type {}", PLUGINS[0]))?;
    weft_api::cni::check_keys(ours).map_err(|why| format!("has a mistake ({why})"))
}

/// Adds what is missing in the configuration of `weft-net`. Services need the hairpin mode.
fn complete(
    ours: &mut Map<String, Value>,
    socket: Option<&Path>,
    ip_masq: Option<Switch>,
    publishes: bool,
) {
    ours.entry("hairpinMode").or_insert(json!(true));
    ours.entry("ipMasq").or_insert(json!(true));
    ours.extend(ip_masq.map(|it| ("ipMasq".to_owned(), json!(it == Switch::On))));
    match socket {
        Some(socket) => ours.insert("socket".to_owned(), json!(socket.to_string_lossy())),
        None => ours.remove("socket"),
    };
    if let Some(capabilities) = ours.entry("capabilities").or_insert(json!({})).as_object_mut() {
        capabilities.entry("ips").or_insert(json!(true));
        if publishes {
            capabilities.entry("portMappings").or_insert(json!(true));
        }
    }
}

/// Returns whether a plugin says that it supports a version of CNI.
fn supports(plugin: &Path, version: &str) -> bool {
    let output = Command::new(plugin).env("CNI_COMMAND", "VERSION").stdin(Stdio::null()).output();
    let reply = output.ok().and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok());
    reply.is_some_and(|it| {
        it["supportedVersions"].as_array().is_some_and(|all| all.contains(&version.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn updated(dir: &Path, before: &str, ip_masq: Option<Switch>) -> Result<Value, String> {
        std::fs::write(dir.join("list"), before).unwrap();
        update(&dir.join("list"), None, dir, ip_masq, None).map_err(|error| error.to_string())
    }

    #[test]
    fn new_conflist_needs_no_other_plugin() {
        let dir = tempfile::tempdir().unwrap();
        let list = update(
            &dir.path().join("list"),
            Some(Path::new("/tmp/w.sock")),
            dir.path(),
            Some(Switch::Off),
            None,
        )
        .unwrap();
        let ours = json!({"type": "weft-net", "ipMasq": false, "hairpinMode": true, "socket": "/tmp/w.sock", "capabilities": {"ips": true, "portMappings": true}});
        assert_eq!(
            list,
            json!({"cniVersion": "1.0.0", "cniVersions": ["1.0.0", "1.1.0"], "name": "weft", "plugins": [ours]})
        );
        assert_eq!(updated(dir.path(), "\0\0", None).unwrap()["plugins"][0]["ipMasq"], true);
    }

    #[test]
    fn edits_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let ours = json!({"type": "weft-net", "ipMasq": false, "hairpinMode": false, "mtu": 1300, "capabilities": {"ips": true}});
        let mut list = json!({"cniVersion": "0.4.0", "name": "mine", "disableCheck": true, "plugins": [ours, {"type": "portmap"}, {"type": "tuning"}]});
        assert_eq!(updated(dir.path(), &list.to_string(), None).unwrap(), list);
        let changed = updated(dir.path(), &list.to_string(), Some(Switch::On)).unwrap();
        list["plugins"][0]["ipMasq"] = true.into();
        assert_eq!(changed, list);
        for broken in ["{\"name\": ", "[]", "{\"plugins\": 1}"] {
            assert!(
                updated(dir.path(), broken, None).unwrap_err().contains("was not changed"),
                "{broken}"
            );
        }
    }

    #[test]
    fn chain_replaces_its_predecessor_and_needs_its_programs() {
        let dir = tempfile::tempdir().unwrap();
        let [list, file] = ["list", "chain"].map(|it| dir.path().join(it));
        std::fs::write(
            &list,
            r#"{"plugins": [{"type": "weft-net"}, {"type": "mine"}, {"type": "tuning"}]}"#,
        )
        .unwrap();
        let chain = |text: &str| {
            std::fs::write(&file, text).unwrap();
            let chain = read_chain(&file, dir.path()).map_err(|it| it.to_string())?;
            let new = update(&list, None, dir.path(), None, Some(chain)).unwrap();
            std::fs::write(&list, new.to_string()).unwrap();
            Ok::<_, String>(new["plugins"].as_array().unwrap().iter().map(kind).collect::<Vec<_>>())
        };
        let both = r#"[{"type": "bandwidth"}, {"type": "tuning"}]"#;
        assert!(chain(both).unwrap_err().contains("the plugin bandwidth is not in"));
        ["bandwidth", "tuning"]
            .iter()
            .for_each(|it| std::fs::write(dir.path().join(it), "").unwrap());
        assert_eq!(chain(both).unwrap(), ["weft-net", "mine", "bandwidth", "tuning"]);
        assert_eq!(chain("[]").unwrap(), ["weft-net", "mine"]);
    }

    #[test]
    fn version_with_gc_is_offered_only_if_all_plugins_support_it() {
        let dir = tempfile::tempdir().unwrap();
        let both = json!(["1.0.0", "1.1.0"]);
        let offered = |versions: &str, list: Value| {
            // A shell writes it: threads of other tests could inherit a file that this process has open.
            let script = format!(
                "#!/bin/sh\n[ $CNI_COMMAND = VERSION ] && echo '{{\"supportedVersions\": {versions}}}'"
            );
            let write = r#"printf %s "$0" >"$1" && chmod +x "$1""#;
            assert!(
                Command::new("sh")
                    .args(["-c", write, &script])
                    .arg(dir.path().join("tuning"))
                    .status()
                    .unwrap()
                    .success()
            );
            updated(dir.path(), &list.to_string(), None).unwrap().get("cniVersions").cloned()
        };
        assert_eq!(
            offered(
                r#"["0.4.0", "1.0.0"]"#,
                json!({"cniVersions": both, "plugins": [{"type": "tuning"}]})
            ),
            None
        );
        assert_eq!(
            offered(&both.to_string(), json!({"plugins": [{"type": "tuning"}]})),
            Some(both)
        );
    }
}
