//! The requests for shared objects on the control socket. Applied objects are validated as strictly as by the command
//! line, because other programs can send requests too.

use std::collections::BTreeSet;

use axum::extract::{Json, State};
use serde_json::{Map, Value};
use weft_api::policy::{ApplyRequest, ChangeReply, DeleteRequest};
use weft_engine::Caller;
use weft_gossip::ObjectKey;
use weft_policy::{Object, Parsed, SERVER_METADATA, parse_value};

use super::{ApiResult, CommandSender, JsonBody, invalid};
use crate::daemon::components::Components;

/// The maximum length of a request, in bytes. It is enough for all objects that one node can write, with whitespace.
pub(super) const MAX_REQUEST: usize = 16 << 20;

pub(super) async fn apply(
    State(commands): State<CommandSender>,
    request: JsonBody<ApplyRequest>,
) -> ApiResult<ChangeReply> {
    let Json(request) = request.map_err(|e| invalid(e.body_text()))?;
    let mut objects = Vec::new();
    let mut seen = BTreeSet::new();
    for mut value in request.objects {
        let key = validate(&value).map_err(invalid)?;
        if !seen.insert(key.clone()) {
            return Err(invalid(format!("{key} is defined twice: remove one of the definitions")));
        }
        normalize(&mut value, &key);
        objects.push((key, value));
    }
    let can_sign = request.can_sign;
    let apply = move |node: &mut Components, caller| {
        node.engine.policy.apply(
            caller,
            objects,
            can_sign,
            &mut node.engine.mesh.node,
            node.clock.now(),
        );
    };
    commands.call(apply).await
}

pub(super) fn delete(
    node: &mut Components,
    DeleteRequest { mut objects, can_sign }: DeleteRequest,
    caller: Caller<ChangeReply>,
) {
    let mut seen = BTreeSet::new();
    objects.retain(|object| seen.insert(object.clone()));
    node.engine.policy.delete(
        caller,
        &objects,
        can_sign,
        &mut node.engine.mesh.node,
        node.clock.now(),
    );
}

/// Validates an object as strictly as the Kubernetes API, and returns its key.
fn validate(value: &Value) -> Result<ObjectKey, String> {
    let Parsed { objects, faults, ignored } = parse_value("request", value);
    if let Some(fault) = faults.first() {
        return Err(fault.to_string());
    }
    let key = |kind: &str, namespace: &str, name: &str| ObjectKey {
        kind: kind.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    };
    match objects.as_slice() {
        [Object::NetworkPolicy(policy)] => {
            Ok(key("NetworkPolicy", &policy.namespace, &policy.name))
        }
        [Object::Namespace(namespace)] => Ok(key("Namespace", "", &namespace.name)),
        [Object::Pod(pod)] => Err(format!(
            "Pod {} cannot be applied: weft learns about Pods from `weft attach` and the CNI plugin",
            pod.full_name()
        )),
        _ => match ignored.first() {
            Some(kind) => Err(format!(
                "{kind} cannot be applied: only NetworkPolicy and Namespace are supported"
            )),
            None => Err("each element of the list must be one object".to_owned()),
        },
    }
}

/// Adds the default namespace, and removes the fields that only a Kubernetes API server uses. Otherwise copies of the
/// same object could differ.
fn normalize(value: &mut Value, key: &ObjectKey) {
    let Some(fields) = value.as_object_mut() else { return };
    fields.remove("status");
    let metadata = fields.entry("metadata").or_insert_with(|| Value::Object(Map::new()));
    let Some(metadata) = metadata.as_object_mut() else { return };
    for field in SERVER_METADATA {
        metadata.remove(field);
    }
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
    if key.namespace.is_empty() {
        metadata.remove("namespace");
    } else {
        metadata.insert("namespace".to_owned(), Value::String(key.namespace.clone()));
    }
}
