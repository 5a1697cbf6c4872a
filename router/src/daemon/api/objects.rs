//! The requests for shared objects on the control socket. Applied objects are validated as strictly as by the command
//! line, because other programs can send requests too.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{Json, State};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use weft_api::policy::{ChangeReply, ConnectionChange, DeleteRequest, Preview};
use weft_engine::Caller;
use weft_gossip::limits::{MAX_OBJECT, MAX_OBJECT_BYTES, MAX_OBJECTS};
use weft_gossip::{Feature, ObjectKey};
use weft_policy::{Cluster, Object, Parsed, differences, normalize, parse_value};

use super::{ApiError, ApiResult, CommandSender, invalid, unreadable};
use crate::daemon::components::Components;

/// The maximum length of a request, in bytes. It is enough for all objects that one node can write, with whitespace.
pub(super) const MAX_REQUEST: usize = 16 << 20;

/// The maximum number of pairs of Pods in a preview.
const MAX_PREVIEW: usize = 1000;

/// A [`weft_api::policy::ApplyRequest`] whose objects are still text, so that the limits apply before they take memory.
#[derive(Deserialize)]
struct RawRequest<'a> {
    #[serde(borrow)]
    objects: Vec<&'a RawValue>,
    #[serde(default)]
    can_sign: bool,
}

/// The number of objects in a request. A list of them takes no memory.
#[derive(Deserialize)]
struct Count {
    objects: Vec<IgnoredAny>,
}

/// A valid request.
struct Request {
    /// The objects as they are stored.
    bodies: Vec<(ObjectKey, Vec<u8>)>,
    objects: Vec<Object>,
    can_sign: bool,
}

impl Request {
    fn parse(body: Result<Bytes, BytesRejection>) -> Result<Self, ApiError> {
        let body = body.map_err(|error| unreadable(error.into()))?;
        let malformed = |error| invalid(format!("invalid request: {error}"));
        let too_many = || {
            invalid(format!(
                "a node can apply {MAX_OBJECTS} objects, with {} MiB as JSON; nothing was written",
                MAX_OBJECT_BYTES >> 20
            ))
        };
        let Count { objects } = serde_json::from_slice(&body).map_err(malformed)?;
        if objects.len() > MAX_OBJECTS.into() {
            return Err(too_many());
        }
        let RawRequest { objects, can_sign } = serde_json::from_slice(&body).map_err(malformed)?;
        let mut request = Self { bodies: Vec::new(), objects: Vec::new(), can_sign };
        let (mut seen, mut bytes) = (BTreeSet::new(), 0);
        for raw in objects {
            let mut value = weft_input::strict_json(raw.get().as_bytes())
                .map_err(|error| invalid(format!("invalid object: {error}")))?;
            let (key, object) = validate(&value).map_err(invalid)?;
            if !seen.insert(key.clone()) {
                return Err(invalid(format!(
                    "{key} is defined twice: remove one of the definitions"
                )));
            }
            normalize(&mut value, Some(&*key.namespace).filter(|it| !it.is_empty()));
            let body = value.to_string().into_bytes();
            bytes += body.len();
            // The gossip node names a single object that is too long.
            if bytes > MAX_OBJECT_BYTES && body.len() <= MAX_OBJECT {
                return Err(too_many());
            }
            request.bodies.push((key, body));
            request.objects.push(object);
        }
        Ok(request)
    }
}

pub(super) async fn apply(
    State(commands): State<CommandSender>,
    body: Result<Bytes, BytesRejection>,
) -> ApiResult<ChangeReply> {
    let Request { bodies, objects, can_sign } = Request::parse(body)?;
    let apply = move |node: &mut Components, caller| {
        node.engine.apply_objects(caller, bodies, can_sign, node.clock.now());
    };
    let Json(reply) = commands.call::<ChangeReply>(apply).await?;
    let Json(state) = commands.read(|node| node.engine.policy.state()).await?;
    let warnings = tokio::task::spawn_blocking(move || unused(&state.cluster, &objects))
        .await
        .unwrap_or_default();
    Ok(Json(ChangeReply { warnings, ..reply }))
}

/// Compares the present policies with those after a request. This can take seconds, so the event loop does not do it.
pub(super) async fn preview(
    State(commands): State<CommandSender>,
    body: Result<Bytes, BytesRejection>,
) -> ApiResult<Preview> {
    let Request { bodies, objects, .. } = Request::parse(body)?;
    let has_tiers = objects.iter().any(|it| matches!(it, Object::ClusterNetworkPolicy(_)));
    let read = move |node: &Components| {
        let ends_rollback = has_tiers
            && node.kubernetes.is_none()
            && !node.engine.gossip().uses(Feature::TIERS.level);
        let objects = Vec::from_iter(objects.into_iter().map(|object| match object {
            Object::NetworkPolicy(policy) => {
                Object::NetworkPolicy(node.engine.policy.as_enforced(policy))
            }
            other => other,
        }));
        (node.engine.preview_objects(&bodies, node.clock.now()), objects, ends_rollback)
    };
    let Json((found, objects, ends_rollback)) = commands.read(read).await?;
    let (outcomes, before) = found.map_err(ApiError)?;
    let survey = super::flows::survey(&commands, None).await?;
    let compare = move || {
        let mut after = before.clone();
        for object in objects.iter().cloned() {
            match object {
                Object::Namespace(it) => {
                    drop(Arc::make_mut(&mut after.namespaces).insert(it.name.clone(), it))
                }
                Object::NetworkPolicy(it) => drop(
                    Arc::make_mut(&mut after.policies)
                        .insert((it.namespace.clone(), it.name.clone()), it.into()),
                ),
                Object::ClusterNetworkPolicy(it) => drop(after.tiers.insert(it)),
                Object::Pod(_) => {}
            }
        }
        let mut warnings = unused(&after, &objects);
        warnings.extend(ends_rollback.then(|| {
            let release = Feature::TIERS.release;
            format!("after the first ClusterNetworkPolicy, no node can go back to a release before {release}")
        }));
        let found = differences(&before, &after, MAX_PREVIEW + 1);
        let connections = found.iter().take(MAX_PREVIEW).map(ConnectionChange::from).collect();
        Preview {
            objects: outcomes,
            warnings,
            connections,
            is_truncated: found.len() > MAX_PREVIEW,
            seen: Some(survey.denied_by(&before, &after)),
        }
    };
    tokio::task::spawn_blocking(compare).await.map(Json).map_err(|error| invalid(error.to_string()))
}

/// Returns a warning for each policy that selects no Pod.
fn unused(cluster: &Cluster, objects: &[Object]) -> Vec<String> {
    let warning = |object: &Object| match object {
        Object::NetworkPolicy(policy) => cluster.why_unused(policy),
        Object::ClusterNetworkPolicy(policy) => cluster.why_tier_unused(policy),
        Object::Namespace(_) | Object::Pod(_) => None,
    };
    objects.iter().filter_map(warning).collect()
}

pub(super) fn delete(
    node: &mut Components,
    DeleteRequest { mut objects, can_sign }: DeleteRequest,
    caller: Caller<ChangeReply>,
) {
    let mut seen = BTreeSet::new();
    objects.retain(|object| seen.insert(object.clone()));
    node.engine.delete_objects(caller, &objects, can_sign, node.clock.now());
}

/// Validates an object as strictly as the Kubernetes API, and returns it with its key.
fn validate(value: &Value) -> Result<(ObjectKey, Object), String> {
    let Parsed { mut objects, faults, .. } = parse_value("request", value);
    if let Some(fault) = faults.first() {
        return Err(fault.to_string());
    }
    let kind = value.get("kind").and_then(Value::as_str).unwrap_or_default();
    let (namespace, name) = match objects.as_slice() {
        _ if kind.ends_with("List") => {
            return Err("each element of the list must be one object".to_owned());
        }
        [Object::NetworkPolicy(policy)] => (policy.namespace.clone(), policy.name.clone()),
        [Object::ClusterNetworkPolicy(policy)] => (String::new(), policy.name.clone()),
        [Object::Namespace(namespace)] => (String::new(), namespace.name.clone()),
        [Object::Pod(pod)] => {
            return Err(format!(
                "Pod {} cannot be applied: weft learns about Pods from `weft attach` and the CNI plugin",
                pod.full_name()
            ));
        }
        _ => {
            return Err(format!(
                "{kind} cannot be applied: only NetworkPolicy (networking.k8s.io/v1), ClusterNetworkPolicy and Namespace are supported"
            ));
        }
    };
    Ok((ObjectKey { kind: kind.to_owned(), namespace, name }, objects.remove(0)))
}
