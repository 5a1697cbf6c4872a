//! The settings of a cluster, as its ConfigMap declares them: one key for each flag, and four of its own.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Command};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_api::diagnosis::Diagnosis;
use weft_api::networks::{DeclaredExit, Exit, parse_prefix};
use weft_crypto::Secrets;
use weft_input::{LabelKey, LabelValue, NamespaceName, Subdomain};

use crate::{Config, Problems, Sources};

/// Keys with their values: those of a ConfigMap, settings, or labels.
pub type Pairs = BTreeMap<String, String>;

/// The settings without which the daemon finds neither its data nor its Node.
const ACCESS: [&str; 6] =
    ["data-dir", "kubeconfig", "kubernetes-api", "kubernetes-node", "kubernetes-pod", "nickname"];

/// The other settings that cannot differ between nodes.
const COMMON: [&str; 4] = ["bridge", "ipalloc-range", "old-range", "port"];

/// The maximum number of exits in a mesh.
const MAX_EXITS: usize = 64;

/// The content of a ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Declared {
    settings: Pairs,
    /// The settings for some Nodes, each with the labels of these. Later ones win.
    nodes: Vec<(Pairs, Pairs)>,
    exits: Vec<DeclaredExit>,
    /// Whether the traffic that leaves the mesh gets the address of its node.
    pub ip_masq: bool,
    /// The configurations of the plugins that follow Weft's.
    pub cni_plugins: Vec<Value>,
}

/// Values that YAML may have read as numbers, booleans or lists.
type Loose = BTreeMap<String, Value>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NodesEntry {
    node_selector: Loose,
    config: Loose,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ExitEntry {
    name: String,
    node_selector: Loose,
    namespace: Option<String>,
    #[serde(default)]
    pod_selector: Loose,
    #[serde(default)]
    also_to: Vec<String>,
}

impl Declared {
    /// Reads a ConfigMap. The values of the settings are checked by [`Self::resolve`].
    ///
    /// # Errors
    /// The first mistake.
    pub fn parse(keys: &Pairs) -> Result<Self, Diagnosis> {
        let mut settings = filled(keys);
        let ip_masq = match settings.remove("ip-masq").as_deref() {
            None | Some("on") => true,
            Some("off") => false,
            Some(other) => return Err(format!("ip-masq must be on or off, not {other}").into()),
        };
        let nodes = list(&mut settings, "nodes", node_settings)?;
        let exits = list(&mut settings, "exits", exit)?;
        let cni_plugins = list(&mut settings, "cni-plugins", plugin)?;
        check_keys(&settings)?;
        let names: BTreeSet<_> = exits.iter().map(|it| &it.name).collect();
        if names.len() < exits.len() || exits.len() > MAX_EXITS {
            return Err(
                format!("invalid exits: there can be {MAX_EXITS}, each with another name").into()
            );
        }
        Ok(Self { settings, nodes, exits, ip_masq, cni_plugins })
    }

    /// Returns the settings with which the daemon finds its data and its Node, whatever else is wrong in a ConfigMap.
    ///
    /// # Errors
    /// The other sources are invalid.
    pub fn access(keys: &Pairs, sources: &Sources<'_>) -> Result<Config, Problems> {
        let mut settings = filled(keys);
        settings.retain(|key, _| ACCESS.contains(&key.as_str()));
        with_flags(&settings, sources, Config::settings).or_else(|_| Config::settings(sources))
    }

    /// Returns whether any setting depends on the labels of the Node.
    pub fn needs_labels(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Returns the settings of a Node with these labels.
    pub fn settings_for(&self, labels: &Pairs) -> Pairs {
        let selects =
            |selector: &Pairs| selector.iter().all(|(key, value)| labels.get(key) == Some(value));
        let mut settings = self.settings.clone();
        settings
            .extend(self.nodes.iter().filter(|(it, _)| selects(it)).flat_map(|(_, it)| it.clone()));
        filled(&settings)
    }

    /// Determines the configuration of a Node with these labels, as [`Config::resolve`] does.
    ///
    /// # Errors
    /// All errors in the sources.
    pub fn resolve(
        &self,
        labels: &Pairs,
        sources: &Sources<'_>,
    ) -> Result<(Config, Option<Secrets>), Problems> {
        // A mistake must stop the rollout, also if it is in the settings of other nodes.
        for (selector, _) in &self.nodes {
            with_flags(&self.settings_for(selector), sources, Config::settings)?;
        }
        let (config, secrets) = with_flags(&self.settings_for(labels), sources, Config::resolve)?;
        Ok((Config { exits: self.exits.clone(), ..config }, secrets))
    }
}

/// Returns the keys that have a value.
fn filled(keys: &Pairs) -> Pairs {
    let trimmed = keys.iter().map(|(key, value)| (key.clone(), value.trim().to_owned()));
    trimmed.filter(|(_, value)| !value.is_empty()).collect()
}

fn with_flags<T>(settings: &Pairs, sources: &Sources<'_>, read: fn(&Sources<'_>) -> T) -> T {
    let flags =
        |id: &str| settings.get(&id.replace('_', "-")).cloned().or_else(|| (sources.flags)(id));
    read(&Sources {
        flags: &flags,
        environment: sources.environment,
        variables: sources.variables.clone(),
        draft: None,
        default_file: sources.default_file.clone(),
        hostname: sources.hostname.clone(),
    })
}

fn check_keys(settings: &Pairs) -> Result<(), String> {
    let command = Config::augment_args_for_update(Command::new("weft"));
    let known = || command.get_arguments().filter_map(clap::Arg::get_long).chain(["config"]);
    let Some(key) = settings.keys().find(|key| known().all(|it| it != *key)) else { return Ok(()) };
    Err(
        match weft_input::nearest(key, known().chain(["nodes", "exits", "cni-plugins", "ip-masq"]))
        {
            Some(near) if near == key => format!("{key} must be the same on all nodes"),
            Some(near) => format!("unknown setting \"{key}\": did you mean \"{near}\"?"),
            None => format!(
                "unknown setting \"{key}\": the valid keys are the flags in `weft launch --help`"
            ),
        },
    )
}

/// Takes a key with a list in YAML, and converts each entry.
fn list<E: DeserializeOwned, T>(
    settings: &mut Pairs,
    key: &str,
    convert: fn(E) -> Result<T, String>,
) -> Result<Vec<T>, Diagnosis> {
    let Some(text) = settings.remove(key) else { return Ok(Vec::new()) };
    let entries: Vec<Value> = serde_saphyr::from_str(&text).map_err(|error| {
        let error = error.to_string();
        format!(
            "invalid {key}: must be a list in YAML ({})",
            error.lines().next().unwrap_or_default()
        )
    })?;
    let convert = |(entry, number): (Value, usize)| {
        let entry = serde_json::from_value(entry).map_err(|error| error.to_string());
        entry
            .and_then(convert)
            .map_err(|why| format!("invalid entry {number} of {key}: {why}").into())
    };
    entries.into_iter().zip(1..).map(convert).collect()
}

fn text_of(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

fn selector(given: Loose) -> Result<Pairs, String> {
    let check = |(key, value): (String, Value)| {
        if value.is_object() || value.is_array() {
            return Err(format!("\"{key}\" must be a label with one value, as in {{zone: edge}}"));
        }
        let value = text_of(&value);
        key.parse::<LabelKey>().map_err(|why| format!("the key \"{key}\" {why}"))?;
        value.parse::<LabelValue>().map_err(|why| format!("the value \"{value}\" {why}"))?;
        Ok((key, value))
    };
    given.into_iter().map(check).collect()
}

fn node_settings(entry: NodesEntry) -> Result<(Pairs, Pairs), String> {
    // YAML reads on and off as true and false.
    let text = |value: &Value| match value.as_bool() {
        Some(is_on) => if is_on { "on" } else { "off" }.to_owned(),
        None => text_of(value),
    };
    let settings: Pairs =
        entry.config.iter().map(|(key, value)| (key.clone(), text(value))).collect();
    check_keys(&settings)?;
    match ACCESS.iter().chain(&COMMON).find(|key| settings.contains_key(**key)) {
        Some(key) => Err(format!("{key} must be the same on all nodes")),
        None => Ok((selector(entry.node_selector)?, settings)),
    }
}

fn exit(entry: ExitEntry) -> Result<DeclaredExit, String> {
    let ExitEntry { name, node_selector, namespace, pod_selector, also_to } = entry;
    name.parse::<Subdomain>().map_err(|why| format!("the name \"{name}\" {why}"))?;
    for namespace in namespace.iter() {
        namespace
            .parse::<NamespaceName>()
            .map_err(|why| format!("the namespace \"{namespace}\" {why}"))?;
    }
    let (nodes, labels) = (selector(node_selector)?, selector(pod_selector)?);
    if nodes.is_empty() || namespace.is_none() && labels.is_empty() {
        return Err("an exit needs a nodeSelector, and a namespace or a podSelector".to_owned());
    }
    let parse = |text: &String| parse_prefix(text).map_err(|why| format!("alsoTo: {text}: {why}"));
    let also_to = also_to.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(DeclaredExit { name, nodes, exit: Exit { namespace, labels, also_to, ..Exit::default() } })
}

fn plugin(entry: Value) -> Result<Value, String> {
    match entry.get("type").and_then(Value::as_str) {
        Some("weft-net") => Err("weft-net always comes first, so leave it out".to_owned()),
        Some(name) if !name.is_empty() && !name.contains('/') => Ok(entry),
        _ => Err("a plugin needs a type, which is the name of its program".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(all: &[(&str, &str)]) -> Pairs {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn later_entries_for_a_node_win() {
        let nodes = "
- {nodeSelector: {site: shop}, config: {metered: on, mtu: 1300, gateway-to: [10.1.0.0/24, 10.2.0.0/24]}}
- {nodeSelector: {site: shop, spare: true}, config: {metered: wwan0, mtu: ''}}";
        let declared =
            Declared::parse(&pairs(&[("mtu", "1400\n"), ("peers", ""), ("nodes", nodes)])).unwrap();
        let routes = ("gateway-to", "10.1.0.0/24,10.2.0.0/24");
        for (labels, expected) in [
            (&[("spare", "true")][..], &[("mtu", "1400")][..]),
            (&[("site", "shop")], &[("mtu", "1300"), ("metered", "on"), routes]),
            (&[("site", "shop"), ("spare", "true")], &[("metered", "wwan0"), routes]),
        ] {
            assert_eq!(declared.settings_for(&pairs(labels)), pairs(expected));
        }
    }

    #[test]
    fn wrong_value_for_other_nodes_is_refused() {
        let nodes = "[{nodeSelector: {site: shop}, config: {uplink-rate: fast}}]";
        let declared = Declared::parse(&pairs(&[("nodes", nodes)])).unwrap();
        let sources = Sources {
            flags: &|_| None,
            environment: &|_| None,
            variables: Default::default(),
            draft: None,
            default_file: "/nonexistent".into(),
            hostname: "h1".into(),
        };
        let error = declared.resolve(&Pairs::new(), &sources).unwrap_err().to_string();
        assert!(error.contains("uplink-rate"), "{error}");
    }

    #[test]
    fn mistakes_are_named() {
        for (key, value, words) in [
            ("conn-limt", "9", "did you mean \"conn-limit\""),
            ("ip-masq", "false", "must be on or off"),
            ("nodes", "metered: on", "must be a list"),
            ("nodes", "[{selector: {}, config: {}}]", "entry 1 of nodes: unknown field `selector`"),
            ("nodes", "[{nodeSelector: {matchLabels: {a: b}}, config: {}}]", "one value"),
            ("nodes", "[{nodeSelector: {}, config: {port: 7000}}]", "port must be the same"),
            ("nodes", "[{nodeSelector: {}, config: {ip-masq: off}}]", "ip-masq must be the same"),
            ("exits", "[{name: a, nodeSelector: {a: b}}]", "a namespace or a podSelector"),
            ("exits", "[{name: a, nodeSelector: {a: b}, namespace: A}]", "the namespace \"A\""),
            ("cni-plugins", "[{type: tuning}, {name: x}]", "entry 2 of cni-plugins"),
        ] {
            let error = Declared::parse(&pairs(&[(key, value)])).unwrap_err().to_string();
            assert!(error.contains(words), "{key}: {error}");
        }
    }
}
