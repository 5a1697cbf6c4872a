use serde_json::{Value, json};

use super::{Condition, OwnNode, info, own};
use crate::{Object, ObjectId};

fn object(value: Value) -> Object {
    let id = ObjectId { namespace: String::new(), name: "n".to_owned() };
    Object { id, uid: "u".to_owned(), value }
}

#[test]
fn external_addresses_are_used_only_without_internal_ones() {
    let entry = |kind: &str, address: &str| json!({ "type": kind, "address": address });
    let addresses = |listed: Value| {
        let node = info(&object(json!({ "status": { "addresses": listed } })));
        node.addresses.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let both = json!([
        entry("ExternalIP", "198.51.100.1"),
        entry("InternalIP", "192.0.2.1"),
        entry("InternalIP", "2001:db8::1")
    ]);
    assert_eq!(addresses(both), ["192.0.2.1", "2001:db8::1"]);
    assert_eq!(
        addresses(json!([entry("ExternalIP", "198.51.100.1"), entry("Hostname", "n")])),
        ["198.51.100.1"]
    );
    assert_eq!(
        addresses(json!([entry("InternalIP", "not one"), entry("Hostname", "192.0.2.7")])),
        Vec::<String>::new()
    );
}

#[test]
fn malformed_nodes_are_accepted() {
    for value in [
        json!(null),
        json!(7),
        json!({ "status": 7 }),
        json!({ "status": { "addresses": { "a": 1 }, "conditions": [7, "x"] } }),
        json!({ "metadata": { "annotations": [1] } }),
    ] {
        let node = info(&object(value.clone()));
        assert!(node.addresses.is_empty() && node.peer.is_none(), "{value}");
        assert_eq!(own(&value), OwnNode::default());
    }
}

#[test]
fn published_annotation_and_condition_are_read_back() {
    let node = json!({
        "metadata": { "annotations": { "weft.network/peer": "p", "other": "o" } },
        "status": { "conditions": [{ "type": "Ready", "status": "True" }, { "type": "NetworkUnavailable", "status": "False", "reason": "WeftIsUp", "message": "m" }] },
    });
    let condition = Condition {
        status: "False".to_owned(),
        reason: "WeftIsUp".to_owned(),
        message: "m".to_owned(),
    };
    assert_eq!(
        own(&node),
        OwnNode { peer: Some("p".to_owned()), condition: Some(condition), ..OwnNode::default() }
    );
}

#[test]
fn restart_of_the_runtime_says_nothing_about_its_network() {
    let found = |status, message| {
        super::has_network(&json!({"status": {"conditions": [{"type": "Ready", "status": status, "message": message}]}})).ok()
    };
    assert_eq!(found("True", ""), Some(true));
    assert_eq!(
        found(
            "False",
            "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady"
        ),
        Some(false)
    );
    assert_eq!(found("False", "container runtime is down"), None);
}
