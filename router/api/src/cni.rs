//! The keys of the CNI plugins' configuration, which both they and `weft check` examine.
//!
//! Runtimes and other plugins add keys of their own, so an unknown key is no error. A key that was probably
//! meant for Weft is an error.

use serde_json::{Map, Value};
use weft_input::nearest;

/// The keys that Weft reads.
const OWN: [&str; 15] = [
    "socket",
    "mtu",
    "routes",
    "defaultRoute",
    "ipMasq",
    "ipMasqExempt",
    "hairpinMode",
    "retrySeconds",
    "dns",
    "subnet",
    "allowedAddresses",
    "previousNetwork",
    "ipam",
    "runtimeConfig",
    "args",
];
/// The keys of the specification.
const GENERAL: [&str; 8] = [
    "type",
    "name",
    "cniVersion",
    "cniVersions",
    "capabilities",
    "prevResult",
    "cni.dev/valid-attachments",
    "cni.dev/attachments",
];
/// Keys that users put into the plugin's configuration by mistake, each with its correct place.
const MISPLACED: [(&str, &str); 5] = [
    ("labels", "args.cni.labels"),
    ("ips", "args.cni.ips"),
    ("namespace", "K8S_POD_NAMESPACE in CNI_ARGS"),
    ("ranges", "subnet"),
    ("portMappings", "runtimeConfig.portMappings"),
];

/// Normalises the case of Weft's keys, because plugins that are written in Go accept keys in any case. Returns the keys
/// that Weft ignores.
///
/// # Errors
/// A key is probably a slip, or in the wrong place.
pub fn check_keys(plugin: &mut Map<String, Value>) -> Result<Vec<String>, String> {
    let is_known = |key: &&String| OWN.iter().chain(&GENERAL).any(|known| known == key);
    let mut ignored = Vec::new();
    for key in plugin.keys().filter(|key| !is_known(key)).cloned().collect::<Vec<_>>() {
        let misplaced = MISPLACED.iter().find(|(other, _)| *other == key).map(|(_, place)| *place);
        match misplaced.or_else(|| nearest(&key, OWN)) {
            Some(own) if own.eq_ignore_ascii_case(&key) && !plugin.contains_key(own) => {
                let value = plugin.remove(&key).unwrap_or_default();
                plugin.insert(own.to_owned(), value);
            }
            Some(own) => return Err(slip(&key, own)),
            None => ignored.push(key),
        }
    }
    let names_plugin =
        plugin.get("ipam").and_then(|ipam| ipam.get("type")).is_some_and(|name| name != "");
    if let Some(key) = keys(plugin.get("ipam")).find(|key| *key != "type" && !names_plugin) {
        return Err(match nearest(key, OWN) {
            Some(own) => slip(&format!("ipam.{key}"), &format!("{own}, outside of ipam")),
            None => format!("unsupported field ipam.{key}: remove it"),
        });
    }
    let args = plugin.get("args");
    let nested = keys(args.and_then(|args| args.get("cni"))).map(|key| ("args.cni", key));
    for (place, key) in keys(args).map(|key| ("args", key)).chain(nested) {
        let own = nearest(key, ["labels", "ips"]);
        if let Some(own) = own.filter(|own| (place, key.as_str()) != ("args.cni", own)) {
            return Err(slip(&format!("{place}.{key}"), &format!("args.cni.{own}")));
        }
    }
    let routes = plugin.get("routes").and_then(Value::as_array).into_iter().flatten();
    let is_gateway = |key: &&String| ["gateway", "via", "nexthop"].contains(&key.as_str());
    match routes.flat_map(|route| keys(Some(route))).find(is_gateway) {
        Some(key) => Err(slip(&format!("{key} of a route"), "gw")),
        None => Ok(ignored),
    }
}

/// Returns the keys of a value, if it is an object.
fn keys(value: Option<&Value>) -> impl Iterator<Item = &String> {
    value.and_then(Value::as_object).into_iter().flat_map(Map::keys)
}

fn slip(key: &str, own: &str) -> String {
    format!("unsupported field {key}; did you mean {own}?")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn keys_that_were_meant_for_weft_are_read_or_refused() {
        let mut plugin = json!({"type": "weft-net", "MTU": 1300, "ipam": {}, "deviceID": "0", "args": {"cni": {"labels": []}, "other": 1}});
        assert_eq!(check_keys(plugin.as_object_mut().unwrap()), Ok(vec!["deviceID".to_owned()]));
        assert_eq!(plugin["mtu"], 1300);
        for (mut plugin, meant) in [
            (json!({"subnets": []}), "subnet"),
            (json!({"hairpin": true}), "hairpinMode"),
            (json!({"ip_masq": true}), "ipMasq"),
            (json!({"mtu": 1400, "MTU": 1300}), "mtu"),
            (json!({"labels": {}}), "args.cni.labels"),
            (json!({"args": {"labels": []}}), "args.cni.labels"),
            (json!({"args": {"cni": {"label": []}}}), "args.cni.labels"),
            (json!({"ipam": {"subnet": "10.32.9.0/24"}}), "subnet, outside of ipam"),
            (json!({"routes": [{"dst": "10.0.0.0/8", "via": "10.32.0.1"}]}), "gw"),
        ] {
            let error = check_keys(plugin.as_object_mut().unwrap()).unwrap_err();
            assert!(error.ends_with(&format!("did you mean {meant}?")), "{error}");
        }
    }
}
