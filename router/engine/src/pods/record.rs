//! The networks, aliases and health of a Pod, as labels of its record.
//!
//! No label of a user has a colon in its key, so no policy selects these. Nodes of earlier releases pass them on.

use weft_policy::{Isolation, Labels, Membership, Pod};

/// The beginnings of the keys. The name of a network, an alias or a subnet follows.
pub(crate) const NETWORK: &str = "weft:network:";
const ALIAS: &str = "weft:alias:";
const SUBNET: &str = "weft:subnet:";

const UNHEALTHY: &str = "weft:unhealthy";

/// The value for an open network, and the end of the value for the network of another interface.
pub(crate) const OPEN: &str = "open";
const OTHER: &str = " other";

/// Returns all labels of a Pod's record.
pub(crate) fn labels_of(pod: &Pod) -> Labels {
    let mut labels = Labels::clone(&pod.labels);
    for Membership { network, isolation, is_own } in &pod.networks {
        let end = if *is_own { "" } else { OTHER };
        labels.insert(format!("{NETWORK}{network}"), format!("{}{end}", isolation.as_str()));
    }
    labels.extend(pod.aliases.iter().map(|alias| (format!("{ALIAS}{alias}"), String::new())));
    labels.extend(pod.subnets.iter().map(|it| (format!("{SUBNET}{it}"), String::new())));
    labels.extend(pod.is_unhealthy.then(|| (UNHEALTHY.to_owned(), String::new())));
    labels
}

/// Returns a Pod that has only what the labels of its record say.
pub(crate) fn pod_with(labels: Vec<(String, String)>) -> Pod {
    let mut pod = Pod::default();
    for (key, value) in labels {
        if let Some(network) = key.strip_prefix(NETWORK) {
            let isolation = match value.trim_end_matches(OTHER) {
                OPEN => Isolation::Open,
                "internal" => Isolation::Internal,
                _ => Isolation::Isolated,
            };
            let is_own = !value.ends_with(OTHER);
            pod.networks.push(Membership { network: network.to_owned(), isolation, is_own });
        } else if let Some(alias) = key.strip_prefix(ALIAS) {
            pod.aliases.push(alias.to_owned());
        } else if let Some(subnet) = key.strip_prefix(SUBNET) {
            pod.subnets = pod.subnets.iter().copied().chain(subnet.parse()).collect();
        } else if key == UNHEALTHY {
            pod.is_unhealthy = true;
        } else {
            std::sync::Arc::make_mut(&mut pod.labels).insert(key, value);
        }
    }
    pod
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_aliases_and_health_pass_through_labels() {
        let membership = |(network, isolation, is_own): (&str, _, _)| Membership {
            network: network.into(),
            isolation,
            is_own,
        };
        let networks = [
            ("", Isolation::Open, false),
            ("a b:c", Isolation::Internal, true),
            ("shop_front", Isolation::Isolated, false),
        ];
        let pod = Pod {
            labels: Labels::from([("app".into(), "db".into())]).into(),
            networks: networks.map(membership).into(),
            aliases: vec!["db".into(), "sql.example".into()],
            is_unhealthy: true,
            subnets: ["10.32.9.0/24".parse().unwrap()].into(),
            ..Pod::default()
        };
        assert_eq!(pod_with(labels_of(&pod).into_iter().collect()), pod);
        let newer = pod_with(vec![(format!("{NETWORK}a"), "unknown".into())]);
        assert!(newer.is_confined() && !newer.is_internal());
    }
}
