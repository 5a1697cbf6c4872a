//! Passes DEL on to the plugins of the network from which a node has been switched.
//!
//! containerd ends each Pod with the present configuration, whichever network started it. Without this, the old network would keep
//! the Pod's address, and its host ports would lead nowhere.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Map, Value};

/// The key with the path of the old network's configuration.
const KEY: &str = "previousNetwork";

/// Runs DEL of the old network's plugins, if the configuration names one. A failure is only logged, because the Pod could not end
/// otherwise.
pub(super) fn del(input: &[u8], plugin_path: &str) {
    let own: Value = serde_json::from_slice(input).unwrap_or_default();
    let Some(file) = own[KEY].as_str() else { return };
    // The file is gone after the move.
    let Ok(text) = std::fs::read(file) else { return };
    let list = serde_json::from_slice(&text).unwrap_or_default();
    for config in configurations(&list, &own["runtimeConfig"]) {
        if let Err(why) = run(&config, plugin_path) {
            let _ = writeln!(
                std::io::stderr(),
                "weft-net: DEL of {} in {file} failed: {why}",
                config["type"]
            );
        }
    }
}

/// Returns the input of each plugin of a network, in the order of DEL (section 3).
fn configurations(list: &Value, arguments: &Value) -> Vec<Value> {
    let plugins = list["plugins"].as_array().map_or(std::slice::from_ref(list), Vec::as_slice);
    let complete = |plugin: &Value| {
        let mut config = plugin.as_object()?.clone();
        // With such a file, this plugin would call itself for ever.
        if config.remove(KEY).is_some() {
            return None;
        }
        config.extend(["name", "cniVersion"].map(|key| (key.to_owned(), list[key].clone())));
        let mut wanted: Map<_, _> = arguments.as_object().cloned().unwrap_or_default();
        wanted.retain(|name, _| plugin["capabilities"][name] == true);
        config.insert("runtimeConfig".to_owned(), wanted.into());
        Some(config.into())
    };
    plugins.iter().rev().filter_map(complete).collect()
}

fn run(config: &Value, plugin_path: &str) -> Result<(), String> {
    let name = config["type"].as_str().filter(|it| !it.contains('/')).unwrap_or_default();
    let mut candidates = std::env::split_paths(plugin_path).map(|dir| dir.join(name));
    let program: PathBuf = candidates.find(|it| it.is_file()).ok_or("it is not installed")?;
    let started = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = started.map_err(|error| error.to_string())?;
    // A plugin that reads nothing reports its own error.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(config.to_string().as_bytes()));
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn old_plugins_get_their_network_and_their_arguments_in_reverse_order() {
        let portmap = json!({"type": "portmap", "capabilities": {"portMappings": true}});
        let own = json!({"type": "weft-net", KEY: "again"});
        let list = json!({"name": "cbr0", "cniVersion": "0.3.1", "plugins": [{"type": "flannel"}, own, portmap]});
        let found = configurations(&list, &json!({"portMappings": [1], "ips": [2]}));
        let summary =
            |it: &Value| json!([it["type"], it["name"], it["cniVersion"], it["runtimeConfig"]]);
        assert_eq!(
            Vec::from_iter(found.iter().map(summary)),
            [
                json!(["portmap", "cbr0", "0.3.1", {"portMappings": [1]}]),
                json!(["flannel", "cbr0", "0.3.1", {}])
            ]
        );
        let single = json!({"name": "weave", "cniVersion": "0.3.0", "type": "weave-net"});
        assert_eq!(configurations(&single, &Value::Null).len(), 1);
        assert!(configurations(&json!([7]), &Value::Null).is_empty());
    }
}
