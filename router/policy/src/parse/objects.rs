//! Metadata, namespaces, Pods and workloads.

use std::net::IpAddr;

use serde_json::Value;
use weft_input::{LabelKey, LabelValue, NamespaceName, PortName, Subdomain};

use super::field::{Fields, Reader, one_of, port_number};
use crate::{Labels, NamedPort, Namespace, Pod, Protocol};

/// The namespace of objects that name none.
const DEFAULT_NAMESPACE: &str = "default";

/// The fields of `metadata` that only the Kubernetes API server uses.
const SERVER_METADATA: [&str; 11] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "finalizers",
    "generateName",
    "generation",
    "managedFields",
    "ownerReferences",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// Reports an unexpected version of the API.
pub(super) fn check_version(reader: &mut Reader, version: Option<&str>, expected: &str) {
    match version {
        Some(version) if version == expected => {}
        Some(_) => reader.invalid("apiVersion", format!("must be {expected}")),
        None => reader.unknown("apiVersion", format!("is missing: write {expected}")),
    }
}

/// An object's `metadata`.
pub(super) struct Metadata {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) labels: Labels,
}

/// Reads `metadata` and uses the object's name in faults from here on. `None` if the name is missing or invalid.
pub(super) fn metadata(
    reader: &mut Reader,
    top: &mut Fields<'_>,
    kind: &str,
    namespaced: bool,
) -> Option<Metadata> {
    let Some(mut fields) = top.object(reader, "metadata") else {
        reader.invalid("metadata", "is missing");
        return None;
    };
    let before = reader.count();
    let name = fields.text(reader, "name");
    let namespace = fields.text(reader, "namespace").filter(|text| !text.is_empty());
    let namespace = namespace.unwrap_or(DEFAULT_NAMESPACE);
    if let Some(name) = name {
        let shown = if namespaced {
            format!("{kind} {namespace}/{name}")
        } else {
            format!("{kind} {name}")
        };
        reader.name(shown.escape_debug().to_string());
    }
    let syntax = if kind == "Namespace" { NamespaceName::check } else { Subdomain::check };
    match name.map(syntax) {
        Some(Ok(())) => {}
        Some(Err(rule)) => reader.invalid("metadata.name", rule),
        None if reader.count() == before => reader.invalid("metadata.name", "is missing"),
        None => {}
    }
    reader.check("metadata.namespace", NamespaceName::check(namespace));
    let named = reader.count() == before;
    let labels = labels(reader, &mut fields, "labels");
    fields.allow(&SERVER_METADATA);
    fields.allow(&["annotations"]);
    fields.finish(reader);
    let name = name.filter(|_| named)?.to_owned();
    Some(Metadata { namespace: namespace.to_owned(), name, labels })
}

/// Reads a map of labels.
pub(super) fn labels(reader: &mut Reader, fields: &mut Fields<'_>, key: &'static str) -> Labels {
    let path = fields.at(key);
    let mut labels = Labels::new();
    for (name, value) in fields.texts(reader, key) {
        let field = format!("{path}[{}]", name.escape_debug());
        reader.check(&field, LabelKey::check(name));
        reader.check(&field, LabelValue::check(value));
        labels.insert(name.to_owned(), value.to_owned());
    }
    labels
}

pub(super) fn namespace(reader: &mut Reader, mut top: Fields<'_>) -> Option<Namespace> {
    let metadata = metadata(reader, &mut top, "Namespace", false)?;
    if let Some(mut spec) = top.object(reader, "spec") {
        spec.allow(&["finalizers"]);
        spec.finish(reader);
    }
    top.allow(&["status"]);
    top.finish(reader);
    Some(Namespace::new(&metadata.name, metadata.labels))
}

/// Reads a Pod. Fields that no verdict depends on are ignored.
pub(super) fn pod(reader: &mut Reader, mut top: Fields<'_>) -> Option<Pod> {
    let Metadata { namespace, name, labels } = metadata(reader, &mut top, "Pod", true)?;
    let mut pod = Pod { namespace, name, labels: labels.into(), ..Pod::default() };
    pod_spec(reader, &mut top, &mut pod);
    if let Some(mut status) = top.object(reader, "status") {
        let phase = status.text(reader, "phase");
        pod.finished = matches!(phase, Some("Succeeded" | "Failed"));
        for (value, path) in status.list(reader, "podIPs") {
            let mut entry = Fields::new(reader, value, &path);
            pod.addresses.extend(address(reader, &mut entry, "ip"));
        }
        if let Some(primary) = address(reader, &mut status, "podIP")
            && !pod.addresses.contains(&primary)
        {
            pod.addresses.insert(0, primary);
        }
    }
    top.finish(reader);
    Some(pod)
}

/// Reads a workload as one of its Pods. `path` leads to the template. `None` if it has none, as a patch of Kustomize.
pub(super) fn workload(
    reader: &mut Reader,
    mut top: Fields<'_>,
    kind: &str,
    path: &[&'static str],
) -> Option<Pod> {
    let Metadata { namespace, name, .. } = metadata(reader, &mut top, kind, true)?;
    let mut template = path.iter().try_fold(top, |mut outer, key| outer.object(reader, key))?;
    let mut pod = Pod { namespace, name: format!("{name}[{kind}]"), ..Pod::default() };
    if let Some(mut fields) = template.object(reader, "metadata") {
        pod.labels = labels(reader, &mut fields, "labels").into();
        fields.allow(&SERVER_METADATA);
        fields.allow(&["annotations", "name", "namespace"]);
        fields.finish(reader);
    }
    pod_spec(reader, &mut template, &mut pod);
    template.finish(reader);
    Some(pod)
}

fn pod_spec(reader: &mut Reader, top: &mut Fields<'_>, pod: &mut Pod) {
    if let Some(mut spec) = top.object(reader, "spec") {
        pod.host_network = spec.boolean(reader, "hostNetwork").unwrap_or(false);
        pod.node = spec.text(reader, "nodeName").map(str::to_owned);
        for (value, path) in spec.list(reader, "containers") {
            let container = Fields::new(reader, value, &path);
            pod.ports.extend(named_ports(reader, container));
        }
        for (value, path) in spec.list(reader, "initContainers") {
            let mut container = Fields::new(reader, value, &path);
            if container.text(reader, "restartPolicy") == Some("Always") {
                pod.ports.extend(named_ports(reader, container));
            }
        }
    }
}

fn address(reader: &mut Reader, fields: &mut Fields<'_>, key: &'static str) -> Option<IpAddr> {
    let text = fields.text(reader, key).filter(|text| !text.is_empty())?;
    reader.check(&fields.at(key), text.parse().or(Err("is no IP address")))
}

fn named_ports(reader: &mut Reader, mut container: Fields<'_>) -> Vec<NamedPort> {
    let mut ports = Vec::new();
    for (value, path) in container.list(reader, "ports") {
        let mut fields = Fields::new(reader, value, &path);
        let protocol = protocol(reader, &mut fields);
        let number = port_number(fields.value("containerPort"));
        let number = reader.check(&fields.at("containerPort"), number);
        let Some(name) = fields.text(reader, "name").filter(|name| !name.is_empty()) else {
            continue;
        };
        reader.check(&fields.at("name"), PortName::check(name));
        if let (Some(protocol), Some(number)) = (protocol, number) {
            ports.push(NamedPort { name: name.to_owned(), protocol, number });
        }
    }
    ports
}

/// Reads the field `protocol`: TCP if it is missing, `None` if it is invalid.
pub(super) fn protocol(reader: &mut Reader, fields: &mut Fields<'_>) -> Option<Protocol> {
    let Some(value) = fields.value("protocol") else { return Some(Protocol::Tcp) };
    let protocol = value.as_str().and_then(Protocol::from_api);
    let rule = || one_of(value, &Protocol::ALL.map(Protocol::as_str));
    reader.check(&fields.at("protocol"), protocol.ok_or_else(rule))
}

/// Adds the default namespace to a valid object, and removes the fields that only a Kubernetes API server uses. Otherwise
/// copies of the same object could differ.
pub fn normalize(value: &mut Value, namespace: Option<&str>) {
    let Some(fields) = value.as_object_mut() else { return };
    fields.remove("status");
    let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) else { return };
    for field in SERVER_METADATA {
        metadata.remove(field);
    }
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
    match namespace {
        Some(namespace) => metadata.insert("namespace".to_owned(), namespace.into()),
        None => metadata.remove("namespace"),
    };
}
