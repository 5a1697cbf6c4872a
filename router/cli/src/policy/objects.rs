//! `weft policy apply`, `get` and `delete`: policies and namespaces that the nodes share.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use weft_api::path;
use weft_api::policy::{
    ApplyRequest, ChangeReply, DeleteRequest, ObjectName, Outcome, StoredObject,
};
use weft_client::Client;
use weft_policy::{Manifest, Object, manifests};

use super::{contents, shown};
use crate::args::{DeletePolicyArgs, FilesArgs, GetPolicyArgs, ObjectFormat};
use crate::members::{Operator, proposed};
use crate::parse::{NAMESPACE, POLICY};
use crate::{Failure, block_on, output, render};

/// The time limit for writing, even with a busy disk and the largest allowed number of objects.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes the objects in the files. If one is invalid, none is written.
pub(crate) fn apply(client: &Client, args: &FilesArgs) -> Result<(), Failure> {
    let objects = read(&args.files)?.into_iter().map(|(_, value)| value).collect();
    let request = ApplyRequest { objects, can_sign: args.secret_file.is_some() };
    let reply = block_on(change(client, path::OBJECTS, &request, args.secret_file.as_deref()))?;
    let written = reply.objects.iter().any(|object| object.outcome != Outcome::Unchanged);
    print_changes(&reply, written)
}

/// Deletes the named objects and those in the files.
pub(crate) fn delete(client: &Client, args: &DeletePolicyArgs) -> Result<(), Failure> {
    let mut objects: Vec<ObjectName> = args.names.clone();
    if !args.files.is_empty() {
        objects.extend(read(&args.files)?.into_iter().map(|(name, _)| name));
    }
    let request = DeleteRequest { objects, can_sign: args.secret_file.is_some() };
    let secret_file = args.secret_file.as_deref();
    print_changes(&block_on(change(client, path::DELETE_OBJECTS, &request, secret_file))?, true)
}

/// Sends a change to the daemon. If that may not write policies, signs the change with the secret.
async fn change(
    client: &Client,
    path: &str,
    request: &(impl serde::Serialize + Sync),
    secret_file: Option<&Path>,
) -> Result<ChangeReply, Failure> {
    let operator = match secret_file {
        Some(file) => Some(Operator::new(client, Some(file)).await?),
        None => None,
    };
    let reply: ChangeReply = client.post(path, request, WRITE_TIMEOUT).await?;
    if let Some(mut operator) = operator.filter(|_| !reply.statements.is_empty()) {
        operator.await_features().await?;
        operator.publish(&proposed(&reply.statements)?).await?;
    }
    Ok(reply)
}

/// Prints the result for each object.
fn print_changes(reply: &ChangeReply, written: bool) -> Result<(), Failure> {
    let mut text = String::new();
    for changed in &reply.objects {
        let outcome = match changed.outcome {
            Outcome::Created => "created",
            Outcome::Configured => "configured",
            Outcome::Unchanged => "unchanged",
            Outcome::Deleted => "deleted",
            Outcome::Unknown => "done",
        };
        text.push_str(&format!("{} {outcome}\n", title(&changed.object)));
    }
    if written {
        text.push_str("saved on this node; the other nodes receive the change by gossip\n");
    }
    Ok(output::print(&text)?)
}

/// Prints the objects that this node knows, or only the named ones.
pub(crate) fn get(client: &Client, args: &GetPolicyArgs) -> Result<(), Failure> {
    let mut objects: Vec<StoredObject> = crate::get(client, path::OBJECTS)?;
    objects.sort_by(|a, b| a.id.cmp(&b.id));
    if !args.names.is_empty() {
        let known = |name: &&ObjectName| !objects.iter().any(|object| object.id == **name);
        let missing: Vec<_> = args.names.iter().filter(known).map(title).collect();
        if !missing.is_empty() {
            return Err(Failure::Failed(format!(
                "not found: {}: `weft policy get` lists all objects",
                missing.join(", ")
            )));
        }
        objects.retain(|object| args.names.contains(&object.id));
    }
    match args.output {
        ObjectFormat::Table => output::print(&render::objects(&objects))?,
        ObjectFormat::Yaml => output::print(&yaml(&objects)?)?,
        ObjectFormat::Json => output::print_json(&document(objects, args.names.len()))?,
    }
    Ok(())
}

/// Returns the object if a single one was named, otherwise a `List` as kubectl does.
fn document(objects: Vec<StoredObject>, named: usize) -> Value {
    let mut items: Vec<Value> = objects.into_iter().map(|object| object.object).collect();
    match items.pop() {
        Some(only) if named == 1 && items.is_empty() => only,
        last => {
            items.extend(last);
            json!({ "apiVersion": "v1", "kind": "List", "items": items })
        }
    }
}

/// Returns one document per object, which `apply` can read.
fn yaml(objects: &[StoredObject]) -> Result<String, Failure> {
    let mut text = String::new();
    for object in objects {
        let document = serde_saphyr::to_string(&object.object)
            .map_err(|error| Failure::Failed(format!("cannot write YAML: {error}")))?;
        let separator = if text.is_empty() { "" } else { "---\n" };
        text.push_str(separator);
        text.push_str(document.trim_end());
        text.push('\n');
    }
    Ok(text)
}

fn title(name: &ObjectName) -> String {
    match &name.namespace {
        Some(namespace) => format!("{} {namespace}/{}", name.kind, name.name),
        None => format!("{} {}", name.kind, name.name),
    }
}

/// Reads the objects of all files. Fails if any of them would be rejected by the Kubernetes API
/// with strict validation.
fn read(files: &[String]) -> Result<Vec<(ObjectName, Value)>, Failure> {
    let mut objects = Vec::new();
    let mut problems = Vec::new();
    let mut seen = BTreeSet::new();
    for file in files {
        let source = shown(file);
        let read = contents(file)
            .and_then(|text| manifests(source, &text).map_err(|error| error.to_string()));
        let found = match read {
            Ok(found) => found,
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        };
        if found.is_empty() {
            problems.push(format!("{source}: contains no object"));
        }
        for manifest in found {
            match validate(source, manifest) {
                Ok((name, _)) if !seen.insert(name.clone()) => {
                    problems.push(format!(
                        "{source}: {}: is defined twice: remove one of the definitions",
                        title(&name)
                    ));
                }
                Ok(object) => objects.push(object),
                Err(found) => problems.extend(found),
            }
        }
    }
    if problems.is_empty() { Ok(objects) } else { Err(Failure::Failed(problems.join("\n"))) }
}

/// Returns the object, or all problems with it.
fn validate(source: &str, manifest: Manifest) -> Result<(ObjectName, Value), Vec<String>> {
    let parsed = manifest.parsed;
    if !parsed.faults.is_empty() {
        return Err(parsed.faults.iter().map(ToString::to_string).collect());
    }
    let name = match parsed.objects.into_iter().next() {
        Some(Object::NetworkPolicy(policy)) => {
            ObjectName { kind: POLICY.into(), namespace: Some(policy.namespace), name: policy.name }
        }
        Some(Object::Namespace(namespace)) => {
            ObjectName { kind: NAMESPACE.into(), namespace: None, name: namespace.name }
        }
        Some(Object::Pod(pod)) => {
            return Err(vec![format!(
                "{source}: Pod {}: cannot be applied: remove it from the file, \
                 weft learns about Pods from `weft attach` and the CNI plugin",
                pod.full_name()
            )]);
        }
        None => {
            let kind = parsed.ignored.first().map_or("object", String::as_str);
            return Err(vec![format!(
                "{source}: {}: cannot be applied: remove it from the file, only \
                 NetworkPolicy (networking.k8s.io/v1) and Namespace are supported",
                kind.escape_debug()
            )]);
        }
    };
    Ok((name, manifest.value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::object_name;

    fn stored(object: Value) -> StoredObject {
        let id = object_name("default/web").unwrap();
        let (writer, nickname) = (String::new(), String::new());
        StoredObject { id, written_ms: 0, writer, nickname, object }
    }

    #[test]
    fn object_names_with_a_slash_are_policies() {
        let policy = object_name("prod/web").unwrap();
        assert_eq!(title(&policy), "NetworkPolicy prod/web");
        assert_eq!(title(&object_name("prod").unwrap()), "Namespace prod");
        for bad in ["", "/", "a/", "/b", "a/b/c"] {
            assert!(object_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn yaml_output_can_be_applied_again() {
        let tricky = [
            "y", "no", "true", "80", "1e3", "~", "null", "a: b", "- x", "#", "", "a\nb\n", "ü",
            "0x1f",
        ];
        let annotations: serde_json::Map<String, Value> = tricky
            .iter()
            .enumerate()
            .map(|(n, text)| (format!("k{n}"), Value::String((*text).to_owned())))
            .collect();
        let object = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": { "name": "web", "namespace": "default", "annotations": annotations,
                          "labels": { "y": "no", "n": "1" } },
            "spec": { "podSelector": {}, "policyTypes": ["Ingress"], "ingress": [
                { "from": [{ "ipBlock": { "cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"] } }],
                  "ports": [{ "port": 80, "endPort": 90 }, { "port": "http", "protocol": "UDP" }] },
                {} ] },
        });
        let text = yaml(&[stored(object.clone()), stored(object.clone())]).unwrap();
        let read = manifests("out", &text).unwrap();
        assert_eq!(read.len(), 2, "{text}");
        for manifest in read {
            assert_eq!(manifest.value, object, "{text}");
            assert_eq!(manifest.parsed.faults, []);
        }
    }

    #[test]
    fn json_output_is_a_list_unless_one_object_is_named() {
        let object = stored(json!({ "kind": "NetworkPolicy" }));
        assert_eq!(document(vec![object.clone()], 1), object.object);
        let list = document(vec![object.clone()], 0);
        assert_eq!(list, json!({ "apiVersion": "v1", "kind": "List", "items": [object.object] }));
        assert_eq!(document(vec![], 0)["items"], json!([]));
    }

    #[test]
    fn all_problems_in_all_files_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}, spec: {podSelector: {}";
        let one = file(
            "one",
            &format!(
                "{policy}, polcyTypes: [Ingress]}}}}\n---\n{{kind: Pod, apiVersion: v1, metadata: {{name: p}}}}"
            ),
        );
        let two = file(
            "two",
            &format!("{policy}}}}}\n---\n{policy}}}}}\n---\n{{kind: ConfigMap, apiVersion: v1}}"),
        );
        let empty = file("three", "# nothing\n");
        let Err(Failure::Failed(text)) = read(&[one, two, empty, "/nowhere".into()]) else {
            panic!("the files are invalid")
        };
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 6, "{text}");
        for (line, part) in lines.iter().zip([
            "/one: NetworkPolicy default/web: spec.polcyTypes: is not a known field",
            "/one: Pod default/p: cannot be applied",
            "/two: NetworkPolicy default/web: is defined twice",
            "/two: ConfigMap (v1): cannot be applied",
            "/three: contains no object",
            "cannot read /nowhere",
        ]) {
            assert!(line.contains(part), "{line}");
        }
    }
}
