//! `weft policy apply`, `get` and `delete`: policies and namespaces that the nodes share.

use std::collections::BTreeMap;
use std::path::Path;

use itertools::Itertools;
use serde_json::{Value, json};
use weft_api::path;
use weft_api::policy::{
    ApplyRequest, ChangeReply, Changed, DeleteRequest, ObjectName, Outcome, Preview, StoredObject,
};
use weft_client::{CHANGE_TIMEOUT, Client};
use weft_gossip::limits::{MAX_OBJECT, MAX_OBJECT_BYTES, MAX_OBJECTS};
use weft_policy::{CLUSTER_POLICY, Manifest, Object, normalize};

use super::files::{self, Remarks};
use crate::args::{DeletePolicyArgs, FilesArgs, GetPolicyArgs, ObjectFormat};
use crate::members::{Operator, proposed};
use crate::parse::POLICY;
use crate::{Failure, block_on, call, output, render};

/// Writes the objects in the files. If one is invalid, none is written.
pub(crate) fn apply(client: &Client, args: &FilesArgs) -> Result<(), Failure> {
    let objects = read(&args.files)?.into_iter().map(|(_, value)| value).collect();
    let request = ApplyRequest { objects, can_sign: args.secret_file.is_some() };
    if args.dry_run {
        let preview: Preview = call(client.post(path::PREVIEW_OBJECTS, &request, CHANGE_TIMEOUT))?;
        output::eprint_lines(&files::first_of(preview.warnings.clone()));
        let seen = preview.seen.as_ref().map(render::flows::denied).unwrap_or_default();
        let text = outcomes(&preview.objects, " (dry run)") + &render::preview(&preview) + &seen;
        return output::print(&text);
    }
    let reply = block_on(change(client, path::OBJECTS, &request, args.secret_file.as_deref()))?;
    output::eprint_lines(&files::first_of(reply.warnings.clone()));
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
pub(crate) async fn change(
    client: &Client,
    path: &str,
    request: &(impl serde::Serialize + Sync),
    secret_file: Option<&Path>,
) -> Result<ChangeReply, Failure> {
    let operator = match secret_file {
        Some(file) => Some(Operator::new(client, Some(file)).await?),
        None => None,
    };
    let reply: ChangeReply = client.post(path, request, CHANGE_TIMEOUT).await?;
    if let Some(mut operator) = operator.filter(|_| !reply.statements.is_empty()) {
        operator.await_features().await?;
        operator.publish(&proposed(&reply.statements)?).await?;
        operator.await_in_force().await?;
    }
    Ok(reply)
}

/// Prints the result for each object.
fn print_changes(reply: &ChangeReply, written: bool) -> Result<(), Failure> {
    let mut text = outcomes(&reply.objects, "");
    if written {
        text += "saved on this node; the other nodes receive the change by gossip\n";
    }
    output::print(&text)
}

fn outcomes(objects: &[Changed], suffix: &str) -> String {
    let line = |changed: &Changed| {
        let outcome = match changed.outcome {
            Outcome::Created => "created",
            Outcome::Configured => "configured",
            Outcome::Unchanged => "unchanged",
            Outcome::Deleted => "deleted",
            Outcome::Unknown => "done",
        };
        format!("{} {outcome}{suffix}\n", title(&changed.object))
    };
    objects.iter().map(line).collect()
}

/// Prints the objects that this node knows, or only the named ones.
pub(crate) fn get(client: &Client, args: &GetPolicyArgs) -> Result<(), Failure> {
    let mut objects: Vec<StoredObject> = crate::get(client, path::OBJECTS)?;
    objects.sort_by(|a, b| a.id.cmp(&b.id));
    if !args.names.is_empty() {
        let known = |name: &&ObjectName| !objects.iter().any(|object| object.id == **name);
        let missing: Vec<_> = args.names.iter().filter(known).map(title).collect();
        if !missing.is_empty() {
            let is_meant = |it: &&StoredObject| {
                it.id.kind == CLUSTER_POLICY
                    && args.names.iter().any(|name| name.name == it.id.name && *name != it.id)
            };
            let hint = objects
                .iter()
                .find(is_meant)
                .map(|it| format!("; did you mean {CLUSTER_POLICY}/{}?", it.id.name));
            return Err(Failure::Failed(format!(
                "not found: {}: `weft policy get` lists all objects{}",
                missing.join(", "),
                hint.unwrap_or_default()
            )));
        }
        objects.retain(|object| args.names.contains(&object.id));
    }
    match if args.json { ObjectFormat::Json } else { args.output } {
        ObjectFormat::Table => output::print(&render::objects(&objects)),
        ObjectFormat::Yaml => output::print(&yaml(&objects)?),
        ObjectFormat::Json => output::print_json(&document(objects, args.names.len())),
    }
}

/// Returns the object if a single one was named, otherwise a `List` as kubectl does.
fn document(objects: Vec<StoredObject>, named: usize) -> Value {
    let items: Vec<Value> = objects.into_iter().map(|object| object.object).collect();
    match &items[..] {
        [only] if named == 1 => only.clone(),
        _ => json!({ "apiVersion": "v1", "kind": "List", "items": items }),
    }
}

/// Returns one document per object, which `apply` can read.
fn yaml(objects: &[StoredObject]) -> Result<String, Failure> {
    let documents = objects.iter().map(|object| match serde_saphyr::to_string(&object.object) {
        Ok(document) => Ok(format!("{}\n", document.trim_end())),
        Err(error) => Err(Failure::Failed(format!("cannot write YAML: {error}"))),
    });
    Ok(documents.collect::<Result<Vec<_>, _>>()?.join("---\n"))
}

fn title(name: &ObjectName) -> String {
    format!("{} {}", name.kind, name.full_name())
}

/// Reads the policies and namespaces of all files. Fails if any of them would be rejected by the Kubernetes API
/// with strict validation.
fn read(files: &[String]) -> Result<Vec<(ObjectName, Value)>, Failure> {
    let (mut objects, mut seen, mut bytes) = (Vec::new(), BTreeMap::new(), 0);
    let mut remarks = files::read(files, |source, manifest, remarks| {
        let Some((name, value)) = validate(source, manifest, remarks) else { return Ok(()) };
        let (text, shown) = (value.to_string(), title(&name));
        match seen.get(&name) {
            _ if text.len() > MAX_OBJECT => {
                remarks.problems.push(format!(
                    "{source}: {shown}: has {} bytes as JSON, more than {MAX_OBJECT}: split it",
                    text.len()
                ));
            }
            Some((earlier, _)) if *earlier == text => {}
            Some((_, other)) => {
                remarks.problems.push(format!("{source}: {shown}: is defined twice, and differs from that in {other}: remove one of the definitions"));
            }
            None => {
                bytes += text.len();
                seen.insert(name.clone(), (text, source.to_owned()));
                objects.push((name, value));
            }
        }
        match objects.len() > MAX_OBJECTS.into() || bytes > MAX_OBJECT_BYTES {
            true => Err(format!(
                "{source}: the files have more than a node can apply: {MAX_OBJECTS} objects, with {} MiB as JSON",
                MAX_OBJECT_BYTES >> 20
            )),
            false => Ok(()),
        }
    })?;
    if objects.is_empty() && remarks.problems.is_empty() {
        let mut only = remarks.skipped.iter().join(", ");
        if !only.is_empty() {
            only.insert_str(0, ", only what cannot be applied: ");
        }
        remarks.problems.push(format!(
            "the files contain no NetworkPolicy (networking.k8s.io/v1), no ClusterNetworkPolicy and no Namespace{only}"
        ));
    }
    remarks.finish().map(|()| objects)
}

/// Returns a valid policy or Namespace as the daemon would store it.
fn validate(
    source: &str,
    manifest: Manifest,
    remarks: &mut Remarks,
) -> Option<(ObjectName, Value)> {
    let Manifest { mut value, parsed } = manifest;
    let kind = value.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
    if let Some(other) = parsed.ignored.first().filter(|_| kind.ends_with(POLICY)) {
        remarks.problems.push(format!(
            "{source}: {other}: cannot be applied, so its Pods would stay open: rewrite it as a NetworkPolicy (networking.k8s.io/v1) or a ClusterNetworkPolicy (policy.networking.k8s.io/v1beta1), or leave it out"
        ));
        return None;
    }
    if kind == "Pod" || !parsed.ignored.is_empty() || weft_policy::is_workload(&kind) {
        remarks.skipped.insert(kind);
        return None;
    }
    remarks.problems.extend(parsed.faults.iter().map(ToString::to_string));
    let (namespace, name) = match parsed
        .objects
        .into_iter()
        .next()
        .filter(|_| parsed.faults.is_empty())?
    {
        Object::NetworkPolicy(policy) => (Some(policy.namespace), policy.name),
        Object::ClusterNetworkPolicy(policy) => {
            if value.pointer("/metadata/namespace").is_some() {
                remarks.notes.push(format!(
                        "{source}: {kind} {}: metadata.namespace is ignored: only its subject selects Pods",
                        policy.name
                    ));
            }
            (None, policy.name)
        }
        Object::Namespace(namespace) => (None, namespace.name),
        Object::Pod(_) => return None,
    };
    normalize(&mut value, namespace.as_deref());
    Some((ObjectName { kind, namespace, name }, value))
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
        let read: Vec<_> = weft_policy::manifests("out", &text).unwrap().collect();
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
            &format!(
                "{policy}}}}}\n---\n{policy}, ingress: []}}}}\n---\n{{kind: CiliumNetworkPolicy, apiVersion: cilium.io/v2}}"
            ),
        );
        let empty = file("three", "# nothing\n");
        let Err(Failure::Failed(text)) = read(&[one, two, empty, "/nowhere".into()]) else {
            panic!("the files are invalid")
        };
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 5, "{text}");
        for (line, part) in lines.iter().zip([
            "/one: NetworkPolicy default/web: spec.polcyTypes: is not a known field",
            "/two: NetworkPolicy default/web: is defined twice",
            "/two: CiliumNetworkPolicy (cilium.io/v2): cannot be applied",
            "/three: contains no object",
            "cannot read /nowhere",
        ]) {
            assert!(line.contains(part), "{line}");
        }
    }
}
