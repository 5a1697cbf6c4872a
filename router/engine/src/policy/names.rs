//! The names and networks that the Pods of a node with limited namespaces may have.
//!
//! Given names are the same in the whole mesh. `web.shop` belongs to the namespace `shop`, and a name without a dot to
//! `default`. The network `shop_back` belongs to the namespace `shop`, as Compose names it, and one without an underscore to `default`.

use std::sync::Arc;

use weft_api::diagnosis::Diagnosis;
use weft_api::dns::NAME_LABEL;
use weft_crypto::Rights;
use weft_gossip::Node;
use weft_input::NamespaceName;
use weft_policy::Pod;

use crate::pods::record::{NETWORK, OPEN};

fn namespace_of(network: &str) -> String {
    let project = network.rsplit_once('_').map_or("default", |(project, _)| project);
    NamespaceName::derived_from(project).map(String::from).unwrap_or_default()
}

/// Returns the reason why this node may not have Pods in a network, if there is one.
pub(super) fn refusal(node: &Node, network: &str) -> Option<Diagnosis> {
    let namespace = namespace_of(network);
    (!node.rights_of(node.name())?.allows_namespace(&namespace)).then(|| {
        Diagnosis::new(format!(
            "this node may not join the network {network}, which belongs to the namespace {namespace}"
        ))
        .fix(node.namespace_fix(node.name(), &namespace))
    })
}

/// Removes what a node with these rights may not say about a Pod from the labels of its record.
pub(super) fn restrict(rights: &Rights, labels: &mut Vec<(String, String)>) {
    labels.retain_mut(|(key, value)| match key.strip_prefix(NETWORK) {
        Some(network) if !rights.allows_namespace(&namespace_of(network)) => {
            // Any Pod may be open, but its aliases do not count in that network.
            key.truncate(NETWORK.len());
            value.starts_with(OPEN)
        }
        _ => allows_label(rights, key),
    });
}

/// Returns whether a node with these rights may give a Pod this label.
fn allows_label(rights: &Rights, label: &str) -> bool {
    label.strip_prefix(NAME_LABEL).is_none_or(|name| {
        let namespace = name.rsplit_once('.').map_or("default", |(_, namespace)| namespace);
        rights.allows_namespace(&namespace.to_ascii_lowercase())
    })
}

/// Returns a warning if other nodes ignore a name or a network of one of this node's Pods.
pub(super) fn warning(node: &Node, pods: &[Arc<Pod>]) -> Option<Diagnosis> {
    let rights = node.rights_of(node.name())?;
    let mut pods = pods.iter().filter(|pod| rights.allows_namespace(&pod.namespace));
    pods.find_map(|pod| {
        if let Some(why) = pod.isolated_networks().find_map(|network| refusal(node, network)) {
            return Some(why);
        }
        let refused = pod.labels.keys().find(|label| !allows_label(rights, label))?;
        let cause = format!(
            "other nodes ignore the name {} of the Pod {}, because this node's namespaces are limited",
            refused.strip_prefix(NAME_LABEL)?,
            pod.full_name()
        );
        Some(Diagnosis::new(cause).advise(format!("use a name that ends with .{}", pod.namespace)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_needs_its_namespace() {
        let rights = Rights { namespaces: Some(["my-shop".into()].into()), ..Rights::ALL };
        let label = |network, value: &str| (format!("{NETWORK}{network}"), value.to_owned());
        let allowed = [label("My_Shop_back", "internal"), label("my-shop_front", "isolated")];
        let others = [
            label("my_shop_eu_back", "isolated"),
            label("my_shop", "internal other"),
            label("weft", "open"),
        ];
        let mut labels = [&allowed[..], &others].concat();
        restrict(&rights, &mut labels);
        assert_eq!(labels, [&allowed[..], &[label("", "open")]].concat());
    }

    #[test]
    fn given_name_needs_its_namespace() {
        let only = |name: &str| Rights { namespaces: Some([name.into()].into()), ..Rights::ALL };
        for (name, in_shop, in_default) in [
            ("web", false, true),
            ("web.shop", true, false),
            ("a.web.SHOP", true, false),
            ("shop.billing", false, false),
            ("shop", false, true),
        ] {
            let label = format!("{NAME_LABEL}{name}");
            assert_eq!(allows_label(&only("shop"), &label), in_shop, "{name}");
            assert_eq!(allows_label(&only("default"), &label), in_default, "{name}");
            assert!(allows_label(&Rights::default(), &label));
        }
        assert!(allows_label(&Rights::NONE, "app"));
    }
}
