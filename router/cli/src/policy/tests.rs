//! Tests with files as input, and a table or an error as output.

use super::*;

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: a}, status: {podIP: 10.0.0.1}}\n";
const ENDED: &str =
    "---\n{apiVersion: v1, kind: Pod, metadata: {name: z}, status: {phase: Failed}}\n";
const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p}
spec: {podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]}
";

/// Reads manifests as files named 0, 1 and so on. Removes their directory from the output.
fn read_texts(texts: &[&str]) -> (Result<Cluster, String>, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let mut files = Vec::new();
    for (index, text) in texts.iter().enumerate() {
        let path = directory.path().join(index.to_string());
        std::fs::write(&path, text).unwrap();
        files.push(path.to_str().unwrap().to_owned());
    }
    let prefix = format!("{}/", directory.path().to_str().unwrap());
    let (cluster, Remarks { problems, notes, skipped }) = read(&files).unwrap();
    if !problems.is_empty() {
        return (Err(problems.join("\n").replace(&prefix, "")), Vec::new());
    }
    (Ok(cluster), skipped.iter().chain(&notes).map(|line| line.replace(&prefix, "")).collect())
}

#[test]
fn objects_of_all_files_are_combined_in_order() {
    let other = POD.replace("name: a", "name: z, namespace: x");
    let (cluster, warnings) = read_texts(&[POD, &other, POLICY]);
    let cluster = cluster.unwrap();
    let names: Vec<_> = cluster.all_pods().map(Pod::full_name).collect();
    assert_eq!(names, ["default/a", "x/z"]);
    assert_eq!(cluster.policies.len(), 1);
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn every_problem_is_reported_with_file_object_and_field() {
    let twice = format!("{POD}---\n{POD}---\n{}", POD.replace(".1", ".2"));
    let bad = POLICY.replace("10.0.0.0/8", "10.0.0.0/33");
    let (error, _) = read_texts(&[&twice, &bad, "a: ["]);
    assert_eq!(
        error.unwrap_err().lines().collect::<Vec<_>>(),
        [
            "0: Pod default/a is given twice, and differs from that in 0: leave one of them out",
            "1: NetworkPolicy default/p: spec.ingress[0].from[0].ipBlock.cidr: must be a network \
             such as 10.0.0.0/8 or 2001:db8::/32",
            "2: unclosed bracket '[' at line 1, column 4",
        ]
    );
    let (error, _) = read_texts(&[POLICY]);
    assert_eq!(
        error.unwrap_err(),
        "the files contain no Pod: add the manifests of some Pods or workloads"
    );
    let failure = read(&["/nowhere/x.yaml".to_owned()]).unwrap().1.problems.concat();
    assert!(failure.starts_with("cannot read /nowhere/x.yaml: "), "{failure}");
}

#[test]
fn ignored_objects_and_unknown_fields_cause_warnings() {
    let service = "{apiVersion: v1, kind: Service, metadata: {name: s}}";
    let homeless = POD.replace("name: a", "name: b").replace("podIP", "other");
    let typo = POLICY.replace("ingress:", "ingres:");
    let all = format!("{POD}---\n{homeless}{ENDED}---\n{service}");
    let (cluster, warnings) = read_texts(&[&all, POLICY]);
    assert_eq!(cluster.unwrap().pods.len(), 2);
    assert_eq!(
        warnings,
        [
            "Service (v1)",
            "Pod default/z has finished: ignored",
            "1 of 2 Pods have no status.podIP: ipBlock rules do not match them",
        ]
    );
    let (_, warnings) = read_texts(&[POD, &typo]);
    assert_eq!(
        warnings,
        ["1: NetworkPolicy default/p: spec.ingres: is not a known field; did you mean ingress?"]
    );
}

#[test]
fn workloads_stand_for_their_pods() {
    let template = "{metadata: {labels: {app: w}}, spec: {containers: [{ports: [{name: http, containerPort: 80}]}]}}";
    let workload = |kind: &str, name: &str| {
        let spec = format!("{{template: {template}}}");
        let spec =
            if kind == "CronJob" { format!("{{jobTemplate: {{spec: {spec}}}}}") } else { spec };
        format!("{{apiVersion: apps/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}")
    };
    let kinds = ["Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"];
    let mut texts = kinds.map(|kind| workload(kind, "w")).to_vec();
    texts.extend([
        workload("ReplicaSet", "owned, ownerReferences: [{}]"),
        workload("Deployment", "running"),
        POD.replace("name: a", "name: running-1, labels: {app: w}"),
        "{apiVersion: apps/v1, kind: Deployment, metadata: {name: w}, spec: {replicas: 2, template: {spec: {}}}}".to_owned(),
    ]);
    let pods = read_texts(&texts.iter().map(String::as_str).collect::<Vec<_>>()).0.unwrap().pods;
    let names: Vec<_> = pods.iter().map(|pod| pod.name.clone()).collect();
    assert_eq!(
        names,
        [&["running-1".to_owned()][..], &kinds.map(|kind| format!("w[{kind}]"))].concat()
    );
    assert!(pods[1..].iter().all(|pod| pod.labels["app"] == "w" && pod.ports[0].number == 80));
}

#[test]
fn directory_is_read_recursively_and_only_harmless_files_are_skipped() {
    let root = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    for (name, text) in [
        ("apps/a/pod.yml", POD),
        ("policy.YAML", POLICY),
        ("README.md", "# a"),
        ("chart/values.yaml", "replicas: 2"),
        ("chart/service.yaml", "kind: Service\n{{- if .x }}"),
        ("playbook.yaml", "- hosts: all"),
        (".git/old.yaml", &POLICY.replace("name: p", "name: old")),
    ] {
        put(name, text);
    }
    std::os::unix::fs::symlink("..", root.path().join("apps/loop")).unwrap();
    let all = || read(&[root.path().to_str().unwrap().to_owned()]).unwrap();
    let (cluster, remarks) = all();
    assert_eq!(
        (cluster.pods.len(), cluster.policies.len(), &remarks.problems[..]),
        (1, 1, &[][..])
    );
    assert_eq!(
        remarks.notes.iter().filter(|note| note.contains(": skipped")).count(),
        4,
        "{remarks:?}"
    );
    put("chart/policy.yaml", &format!("{POLICY}{{{{- end }}}}"));
    assert!(
        all().1.problems.concat().ends_with("pass the output of `helm template`"),
        "{:?}",
        all().1
    );
}

#[test]
fn broken_policy_in_a_directory_is_a_problem_in_every_style() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join("pod.yaml"), POD).unwrap();
    for (text, is_problem) in [
        ("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {", true),
        ("kind: NetworkPolicy # for web\nspec: {", true),
        (r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"#, true),
        ("kind: NetworkPolicyList\nitems: [", true),
        ("{apiVersion: networking.k8s.io/v1, knid: NetworkPolicy, spec: {podSelector: {}}}", true),
        ("# kind: NetworkPolicy\nreplicas: 2", false),
        ("networkPolicy: {podSelector: {}}", false),
        ("varReference:\n- path: metadata/name\n  kind: Namespace", false),
        ("patches:\n- {path: p.yaml, target: {kind: NetworkPolicy}}", false),
        ("metadata:\n  name: a\n  kind: Namespace", true),
    ] {
        std::fs::write(root.path().join("other.yaml"), text).unwrap();
        let (_, remarks) = read(&[root.path().to_str().unwrap().to_owned()]).unwrap();
        assert_eq!(!remarks.problems.is_empty(), is_problem, "{text}: {remarks:?}");
    }
}

#[test]
fn unknown_port_name_causes_a_warning() {
    let port = "spec: {containers: [{ports: [{name: http, containerPort: 80}]}]}";
    let (cluster, _) = read_texts(&[&POD.replace("status:", &format!("{port}, status:"))]);
    let cluster = cluster.unwrap();
    let warning = |port: &str| unknown_port(&cluster, &port.parse().unwrap());
    assert_eq!(warning("http/tcp"), None);
    assert_eq!(warning("80/udp"), None);
    assert_eq!(
        warning("http/udp").unwrap(),
        "no Pod has a port UDP/http: use a number, or the name of a containerPort"
    );
}

#[test]
fn json_output_has_the_documented_format() {
    let document = weft_api::enforcement::Matrix {
        port: "TCP/80".into(),
        pods: vec!["default/a".into()],
        matrix: vec![".".into()],
        decisions: Vec::new(),
    };
    assert_eq!(
        serde_json::to_string(&document).unwrap(),
        r#"{"port":"TCP/80","pods":["default/a"],"matrix":["."]}"#
    );
}
