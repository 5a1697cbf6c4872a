//! Policies without a Kubernetes API. An operator applies them on one node, and all nodes get them, even after
//! restarts and partitions.

use serde_json::Value;

use crate::harness::{Lab, PATIENCE, eventually};

const MANIFESTS: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: prod, labels: {team: a}}
---
apiVersion: v1
kind: List
items:
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: web, namespace: prod, resourceVersion: '7'}
  spec: {podSelector: {matchLabels: {app: web}}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {name: db, namespace: prod}
  spec: {podSelector: {matchLabels: {app: db}}, policyTypes: [Egress]}
";

/// Returns a policy. The label in its selector identifies the edit.
fn edit(name: &str, edit: &str) -> String {
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}, namespace: prod}}, \
         spec: {{podSelector: {{matchLabels: {{edit: {edit}}}}}}}}}"
    )
}

/// Applies manifests on a host and returns the output.
#[track_caller]
fn apply(lab: &Lab, host: usize, text: &str) -> String {
    lab.weft_ok(host, &["policy", "apply", "-f", "-"], text)
}

/// Returns the names of all objects that a host knows, with the label of the edit.
fn known(lab: &Lab, host: usize) -> Result<Vec<String>, String> {
    let list = lab.json(host, &["policy", "get", "-o", "json"])?;
    let items = list["items"].as_array().ok_or_else(|| format!("no list: {list}"))?;
    let text = |item: &Value| {
        let edit = &item["spec"]["podSelector"]["matchLabels"]["edit"];
        let edit = edit.as_str().map(|edit| format!("={edit}")).unwrap_or_default();
        format!("{}{edit}", item["metadata"]["name"].as_str().unwrap_or("?"))
    };
    Ok(items.iter().map(text).collect())
}

#[track_caller]
fn await_known(lab: &Lab, hosts: &[usize], expected: &[&str]) {
    for host in hosts {
        eventually(&format!("{expected:?} on h{host}"), PATIENCE, || {
            let known = known(lab, *host)?;
            if known == expected { Ok(()) } else { Err(format!("{known:?}")) }
        });
    }
}

#[test]
fn objects_are_applied_and_deleted_on_all_nodes() {
    let lab = Lab::mesh("objects");
    let printed = apply(&lab, 1, MANIFESTS);
    assert!(
        printed.starts_with("Namespace prod created\nNetworkPolicy prod/web created\n"),
        "{printed}"
    );
    assert!(printed.contains("saved on this node"), "{printed}");
    await_known(&lab, &[1, 2, 3], &["prod", "db", "web"]);
    // The output is plain Kubernetes YAML. Applying it again changes nothing.
    let yaml = lab.weft(3, &["policy", "get", "-o", "yaml"]);
    assert_eq!(yaml.code, 0, "{}", yaml.stderr);
    assert!(!yaml.stdout.contains("resourceVersion"), "{}", yaml.stdout);
    let again = apply(&lab, 3, &yaml.stdout);
    assert_eq!(again.matches("unchanged").count(), 3, "{again}");
    assert!(!again.contains("saved"), "{again}");
    let one = lab.json(2, &["policy", "get", "prod/web", "-o", "json"]).expect("it is known");
    assert_eq!(one["spec"]["podSelector"]["matchLabels"]["app"], "web");
    let table = lab.weft(2, &["policy", "get"]);
    assert!(
        table.stdout.contains("NetworkPolicy  prod/web  ingress of app=web"),
        "{}",
        table.stdout
    );
    assert!(table.stdout.contains("(h1)"), "{}", table.stdout);

    let deleted = lab.weft(2, &["policy", "delete", "prod/web"]);
    assert_eq!(deleted.code, 0, "{}", deleted.stderr);
    await_known(&lab, &[1, 2, 3], &["prod", "db"]);
    let twice = lab.weft(2, &["policy", "delete", "prod/db", "prod/web"]);
    assert_eq!(twice.code, 1, "{}", twice.stdout);
    assert!(twice.stderr.contains("not found: NetworkPolicy prod/web"), "{}", twice.stderr);

    // All nodes restart. The first one, which wrote all objects, starts last.
    for host in [1, 2, 3] {
        lab.ok(["kill", &host.to_string()]);
    }
    lab.launch(3, &[]);
    await_known(&lab, &[3], &["prod", "db"]);
    lab.launch(2, &["h3"]);
    lab.launch(1, &["h3"]);
    lab.await_mesh(2 * PATIENCE);
    await_known(&lab, &[1, 2, 3], &["prod", "db"]);
    for host in 1..=3 {
        let status = lab.status(host).expect("the daemon answers");
        assert_eq!(status["warnings"], serde_json::json!([]), "{status}");
    }
}

/// Specs that the Kubernetes API would reject, each with the field and the error.
const REJECTED: [(&str, &str, &str); 6] = [
    (
        "{podSelector: {}, ingress: [{ports: [{port: 90, endPort: 80}]}]}",
        "spec.ingress[0].ports[0].endPort",
        "must not be less than port, 90",
    ),
    (
        "{podSelector: {}, ingress: [{}, {from: [{ipBlock: {cidr: 10.0.0.0/8, except: [10.1.0.0/16, 11.0.0.0/16]}}]}]}",
        "spec.ingress[1].from[0].ipBlock.except[1]",
        "must be inside 10.0.0.0/8 and smaller",
    ),
    (
        "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}, podSelector: {}}]}]}",
        "spec.ingress[0].from[0].ipBlock",
        "must not be combined with podSelector or namespaceSelector",
    ),
    (
        "{podSelector: {}, policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 'fd00::/129'}}]}]}",
        "spec.egress[0].to[0].ipBlock.cidr",
        "must be a network such as",
    ),
    ("{podSelector: {}, polcyTypes: [Egress]}", "spec.polcyTypes", "is not a known field"),
    (
        "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, exept: []}}]}]}",
        "spec.ingress[0].from[0].ipBlock.exept",
        "is not a known field",
    ),
];

#[test]
fn rejected_manifests_change_neither_objects_nor_rules() {
    let lab = Lab::single("refused", &[]);
    lab.pod(1, "a");
    let sound = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: sound}, \
                 spec: {podSelector: {}, ingress: [{ports: [{port: 80}]}]}}";
    apply(&lab, 1, sound);
    lab.await_status(1, "an isolated Pod", |status| status["policy"]["isolated_pods"] == 1);
    // A rule that is created again gets a new handle.
    let state = || {
        let rules = lab.ruleset(1, &["--handle"]);
        assert!(rules.contains("default/sound ingress[0]"), "{rules}");
        (rules, lab.json(1, &["policy", "get", "-o", "json"]).expect("it answers"))
    };
    let before = state();
    for (spec, field, wrong) in REJECTED {
        // The file also contains valid objects: a namespace, and a change to the policy in force.
        let text = format!(
            "{{apiVersion: v1, kind: Namespace, metadata: {{name: other}}}}\n---\n{}\n---\n\
             {{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: x, namespace: prod}}, spec: {spec}}}",
            sound.replace("port: 80", "port: 81")
        );
        let path = lab.dir().join("bad.yaml");
        std::fs::write(&path, text).expect("the lab's directory can be written");
        let refused = lab.weft(1, &["policy", "apply", "-f", path.to_str().expect("UTF-8")]);
        assert_eq!(refused.code, 1, "{spec}: {}", refused.stdout);
        assert_eq!(refused.stdout, "", "{spec}");
        let error = format!("/bad.yaml: NetworkPolicy prod/x: {field}: {wrong}");
        assert!(refused.stderr.contains(&error), "{spec}: {}", refused.stderr);
        assert_eq!(refused.stderr.lines().count(), 1, "{}", refused.stderr);
        assert_eq!(state(), before, "{spec}");
    }
    // Without the invalid policy, the same change is accepted.
    apply(&lab, 1, &sound.replace("port: 80", "port: 81"));
    assert_ne!(state().1, before.1);
    eventually("changed rules", PATIENCE, || {
        let (rules, _) = state();
        if rules == before.0 { Err("they are the same".to_owned()) } else { Ok(()) }
    });
}

#[test]
fn latest_edit_wins_after_a_partition() {
    let lab = Lab::mesh("edits");
    apply(&lab, 1, &format!("{}\n---\n{}", edit("a", "first"), edit("b", "first")));
    await_known(&lab, &[1, 2, 3], &["a=first", "b=first"]);
    lab.ok(["partition", "1,2", "3"]);
    apply(&lab, 3, &edit("a", "early"));
    apply(&lab, 1, &edit("b", "early"));
    // All hosts share one clock here, so a later edit has a later time stamp.
    apply(&lab, 1, &edit("a", "late"));
    let deleted = lab.weft(3, &["policy", "delete", "prod/b"]);
    assert_eq!(deleted.code, 0, "{}", deleted.stderr);
    await_known(&lab, &[2], &["a=late", "b=early"]);
    await_known(&lab, &[3], &["a=early"]);
    lab.ok(["heal"]);
    await_known(&lab, &[1, 2, 3], &["a=late"]);
}
