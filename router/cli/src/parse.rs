//! Parsers for the arguments of the client commands. Their errors say what is expected.

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;
use weft_api::attach::NamedPort;
use weft_api::policy::ObjectName;
use weft_input::PortName;
use weft_policy::CLUSTER_POLICY;
use weft_policy::PortSpec;

use crate::Failure;

/// Parses a label, `key=value`.
pub(super) fn label(text: &str) -> Result<(String, String), String> {
    weft_input::label(text).map(|(key, value)| (key.into(), value.into()))
}

/// Parses the change of a label as `kubectl label` does: `key=value`, or `key-` to remove it.
pub(super) fn label_change(text: &str) -> Result<(String, Option<String>), String> {
    match text.strip_suffix('-') {
        _ if text.contains('=') => label(text).map(|(key, value)| (key, Some(value))),
        // The key is not checked, because an earlier release may have stored an invalid one.
        Some(key) => Ok((key.to_owned(), None)),
        None => Err("write key=value, or key- to remove the label".to_owned()),
    }
}

/// Collects labels or their changes. A key may be repeated only with the same value.
pub(super) fn distinct<V: PartialEq>(
    labels: impl IntoIterator<Item = (String, V)>,
) -> Result<BTreeMap<String, V>, Failure> {
    let mut all = BTreeMap::new();
    for (key, value) in labels {
        if all.get(&key).is_some_and(|earlier| *earlier != value) {
            return Err(Failure::Usage(format!(
                "the label {key} is given twice: a Pod has one value for each key"
            )));
        }
        all.insert(key, value);
    }
    Ok(all)
}

/// Parses a named port, `name=80/tcp`. The default protocol is TCP, as in a Pod's manifest.
pub(super) fn named_port(text: &str) -> Result<NamedPort, String> {
    const FORM: &str = "write name=80/tcp, with tcp, udp or sctp";
    let (name, target) = text.split_once('=').ok_or(FORM)?;
    let Ok(PortSpec::Number(port, protocol)) = target.parse() else { return Err(FORM.to_owned()) };
    let name = name.parse::<PortName>().map_err(|why| format!("{name:?} {why}"))?;
    Ok(NamedPort { name: name.into(), port, protocol: protocol.to_string() })
}

/// Parses the lifetime of a join token. It needs a unit, because operators rarely mean seconds.
pub(super) fn lifetime(text: &str) -> Result<Duration, &'static str> {
    let lifetime = weft_input::duration(text)?;
    let is_valid =
        text.ends_with(char::is_alphabetic) && (1..=9999 * 86_400).contains(&lifetime.as_secs());
    is_valid.then_some(lifetime).ok_or("must be from 1s to 9999d, with its unit: s, m, h or d")
}

/// Parses a number of nodes.
pub(super) fn node_count(text: &str) -> Result<usize, &'static str> {
    text.parse().map_err(|_| "must be a number, such as 3; without it, all reachable nodes count")
}

/// Parses an address with its prefix length.
pub(super) fn cidr(text: &str) -> Result<IpNet, &'static str> {
    text.parse()
        .map_err(|_| "write an address with the range's prefix length, such as 10.32.0.5/12")
}

pub(crate) const POLICY: &str = "NetworkPolicy";
pub(crate) const NAMESPACE: &str = "Namespace";

/// Parses `NS/NAME` for a NetworkPolicy, `ClusterNetworkPolicy/NAME`, or `NAME` for a Namespace. No namespace has capitals.
pub(crate) fn object_name(text: &str) -> Result<ObjectName, String> {
    let (kind, namespace, name) = match text.split_once('/') {
        Some((CLUSTER_POLICY, name)) => (CLUSTER_POLICY, None, name),
        Some((namespace, name)) => (POLICY, Some(namespace), name),
        None => (NAMESPACE, None, text),
    };
    if name.is_empty() || name.contains('/') || namespace == Some("") {
        return Err("must be NAMESPACE/NAME or ClusterNetworkPolicy/NAME for a policy, or NAME for a Namespace".to_owned());
    }
    Ok(ObjectName {
        kind: kind.to_owned(),
        namespace: namespace.map(str::to_owned),
        name: name.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_parsed() {
        assert_eq!(label("app=web"), Ok(("app".into(), "web".into())));
        assert_eq!(label("app="), Ok(("app".into(), String::new())));
        assert!(label("a=b=c").is_err());
        assert!(label("app").is_err());
        assert!(label("=web").is_err());
    }

    #[test]
    fn named_ports_are_parsed() {
        let port = |name: &str, port, protocol: &str| {
            Ok(NamedPort { name: name.into(), port, protocol: protocol.into() })
        };
        assert_eq!(named_port("http=80/tcp"), port("http", 80, "TCP"));
        assert_eq!(named_port("dns=53/UDP"), port("dns", 53, "UDP"));
        assert_eq!(named_port("http=80"), port("http", 80, "TCP"));
        for text in ["http", "=80/tcp", "http=0/tcp", "http=65536/tcp", "http=80/icmp", "http=/tcp"]
        {
            assert!(named_port(text).is_err(), "{text}");
        }
    }

    #[test]
    fn names_in_place_of_a_number_of_nodes_are_refused_with_a_fix() {
        assert_eq!(node_count("3"), Ok(3));
        assert!(node_count("all").unwrap_err().contains("must be a number, such as 3"));
    }

    #[test]
    fn addresses_need_a_prefix_length() {
        assert_eq!(cidr("10.32.0.5/12").unwrap().to_string(), "10.32.0.5/12");
        assert!(cidr("10.32.0.5").is_err());
    }
}
