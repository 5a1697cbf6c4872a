//! The names that the Pods of a node with limited namespaces may be given.
//!
//! Given names are the same in the whole mesh. `web.shop` belongs to the namespace `shop`, and a name without a dot to
//! `default`.

use std::sync::Arc;

use weft_api::diagnosis::Diagnosis;
use weft_api::dns::NAME_LABEL;
use weft_crypto::Rights;
use weft_policy::Pod;

/// Returns whether a node with these rights may give a Pod this label.
pub(super) fn allows_label(rights: &Rights, label: &str) -> bool {
    label.strip_prefix(NAME_LABEL).is_none_or(|name| {
        let namespace = name.rsplit_once('.').map_or("default", |(_, namespace)| namespace);
        rights.allows_namespace(&namespace.to_ascii_lowercase())
    })
}

/// Returns a warning if other nodes ignore a name of one of this node's Pods.
pub(super) fn warning(rights: &Rights, pods: &[Arc<Pod>]) -> Option<Diagnosis> {
    let mut pods = pods.iter().filter(|pod| rights.allows_namespace(&pod.namespace));
    pods.find_map(|pod| {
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
