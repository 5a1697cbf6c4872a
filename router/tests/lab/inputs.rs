//! Input as people write it: it is understood, or refused with its cause.

use std::fmt::Write as _;

use serde_json::json;

use crate::cni::{Sandbox, network};
use crate::harness::{Lab, Outcome, PATIENCE, Promise, binaries, eventually};
use crate::waits::await_text;

const PODS: &str = "
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: client}}
";
const DENY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: web}}}
";

/// Saves a file on host 1, and returns its path.
fn file(lab: &Lab, name: &str, bytes: impl AsRef<[u8]>) -> String {
    let path = lab.host_dir(1).join(name);
    std::fs::create_dir_all(path.parent().expect("a directory"))
        .expect("the lab's directory is writable");
    std::fs::write(&path, bytes).expect("the lab's directory is writable");
    path.display().to_string()
}

#[track_caller]
fn assert_says(outcome: &Outcome, code: i32, words: &str) {
    let Outcome { stdout, stderr, .. } = outcome;
    assert!(
        outcome.code == code && (stdout.contains(words) || stderr.contains(words)),
        "not {code} with {words:?}: {outcome:.2000?}"
    );
}

fn with_ports(ports: &str) -> String {
    DENY.replace("}}}", &format!("}}}}, ingress: [{{ports: [{ports}]}}]}}"))
}

#[test]
fn manifests_are_read_as_kubectl_reads_them_or_refused() {
    let lab = Lab::single("manifests", &[]);
    let pods = file(&lab, "pods.yaml", PODS);
    let matrix = |file: &str| lab.weft(1, &["policy", "matrix", "--port", "80", "-f", &pods, file]);
    let utf16: Vec<_> = format!("\u{feff}{}", DENY.replace('\n', "\r\n"))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_says(&matrix(&file(&lab, "utf16.yaml", utf16)), 0, "2 of 4 pairs");
    assert_says(
        &matrix(file(&lab, "repository/deep/deny.yml", DENY).trim_end_matches("/deep/deny.yml")),
        0,
        "2 of 4 pairs",
    );
    for port in ["80.0", "0x50", "0120", "8_0"] {
        assert_says(
            &matrix(&file(&lab, "port.yaml", with_ports(&format!("{{port: {port}}}")))),
            0,
            "4 of 4 pairs",
        );
    }
    let deployment = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: shop}, spec: {template: {metadata: {labels: {app: web}}}}}";
    let mixed = file(&lab, "mixed.yaml", format!("{deployment}\n---{DENY}"));
    assert_says(
        &lab.weft(1, &["policy", "matrix", "--port", "80", "-f", &mixed]),
        0,
        "1 default/shop[Deployment] I",
    );
    let twice = r#"{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": {"ingress": [], "ingress": [{}]}}"#;
    let apply = |file: &str| lab.weft(1, &["policy", "apply", "-f", file]);
    for (text, cause) in [
        ("# nothing\n", "contains no object"),
        (&DENY.replace("NetworkPolicy", "NetworkPolicies"), "did you mean NetworkPolicy?"),
        (&DENY.replace("k8s.io", "k8s.oi"), "apiVersion: must be networking.k8s.io/v1"),
        (&with_ports("{port: '80'}"), "remove the quotes"),
        (&with_ports("{protocol: tcp}"), "did you mean TCP?"),
        (twice, "the key \"ingress\" is given twice"),
    ] {
        let path = file(&lab, "wrong.yaml", text);
        [matrix(&path), apply(&path)].iter().for_each(|outcome| assert_says(outcome, 1, cause));
    }
    let outdented = file(
        &lab,
        "namespace.yaml",
        "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: shop\nlabels:\n  team: a\n",
    );
    assert_says(&apply(&outdented), 1, "labels: is not a known field");
    assert_eq!(lab.json(1, &["policy", "get", "-o", "json"]).expect("JSON")["items"], json!([]));
    assert_says(&apply(&mixed), 0, "ignored: Deployment");
}

#[test]
fn apply_shows_its_effect_beforehand_and_warns_if_it_has_none() {
    let lab = Lab::pair("preview", &[]);
    let web = &lab.attach(2, "web", &["--pod", "web", "--label", "app=web,tier=back"])[0];
    for client in ["a", "b"] {
        lab.attach(1, client, &["--pod", client]);
    }
    let policy = file(&lab, "policy.yaml", with_ports("{port: 80}"));
    eventually("the change for the Pod of the other node", PATIENCE, || {
        let shown = lab.weft_ok(1, &["policy", "apply", "--dry-run", "-f", &policy], "");
        let words = shown.split_whitespace().collect::<Vec<_>>().join(" ");
        let expected = "NetworkPolicy default/deny created (dry run) FROM TO WOULD BE TRAFFIC \
                        default/a and 1 alike default/web denied everything but TCP/80 \
                        the change cuts none of the connections seen";
        if words.starts_with(expected) { Ok(()) } else { Err(shown) }
    });
    assert_eq!(lab.json(1, &["policy", "get", "-o", "json"]).expect("JSON")["items"], json!([]));
    lab.await_ping(1, "a", web);
    assert_eq!(lab.weft(1, &["policy", "apply", "-f", &policy]).stderr, "");
    assert_says(
        &lab.weft(1, &["policy", "apply", "--dry-run", "-f", &policy]),
        0,
        "no connection between the present Pods would change",
    );
    let slip = file(&lab, "slip.yaml", DENY.replace("app: web", "app: wbe"));
    assert_says(
        &lab.weft(1, &["policy", "apply", "-f", &slip]),
        0,
        "NetworkPolicy default/deny selects no Pod",
    );
}

#[test]
fn pod_that_would_escape_its_policies_is_refused() {
    let lab = Lab::single("escape", &[]);
    lab.attach(1, "a", &["--label", "app=web"]);
    let netns = format!("/run/netns/{}", lab.pod_namespace(1, "a"));
    for (arguments, code, cause) in [
        (["--label", "app = web"], 2, "\"app \" is no key of a label"),
        (["--label", "app=web "], 2, "did you mean \"web\"?"),
        (["--label", "app=web,app=db"], 2, "the label app is given twice"),
        (["--namespace", "Default"], 2, "did you mean \"default\"?"),
        (["--namespace", ""], 2, "must be 1 to 63 of"),
        (["--pod", "shop/db"], 2, "the namespace is given separately"),
        (["--port", "SQL=5432"], 2, "did you mean \"sql\"?"),
        (["--port", "sql=5432"], 1, "other named ports: detach it first"),
    ] {
        assert_says(
            &lab.weft(1, &[&["attach", "--netns", &netns], &arguments[..]].concat()),
            code,
            cause,
        );
    }
    let pod = Sandbox::new(&lab, "b");
    let long: Vec<_> =
        (0..200).map(|number| json!({"key": format!("{number:063}"), "value": "a"})).collect();
    for (key, value, code, cause) in [
        ("ipam", json!({"subnet": "10.32.9.0/24"}), 2, "did you mean subnet, outside of ipam?"),
        ("labels", json!({"app": "web"}), 2, "did you mean args.cni.labels?"),
        (
            "args",
            json!({"cni": {"labels": [{"key": "app", "value": "web,db"}]}}),
            7,
            "is no value of a label",
        ),
        ("args", json!({"cni": {"labels": long}}), 7, "more than 8 KiB"),
    ] {
        let mut config = network();
        config[key] = value;
        let error = pod.call(&lab, 1, "ADD", &config).failed(code);
        assert!(error.contains(cause), "{error}");
        pod.call(&lab, 1, "DEL", &config).ok();
    }
    assert_eq!(lab.ps(1).expect("JSON").as_array().map(Vec::len), Some(1));
}

#[test]
fn text_stays_text() {
    let lab = Lab::up("text", 1);
    let secret = lab.weft_ok(1, &["secret", "new"], "");
    let config = file(&lab, "pasted.toml", format!("secret-file = \"{}\"\n", secret.trim()));
    let pasted = lab
        .exec(1, &[&binaries().join("weft").display().to_string(), "launch", "--config", &config]);
    assert_says(&pasted, 2, "this is a secret, not a path");
    Promise::Encryption.check(|| assert!(!pasted.stderr.contains(secret.trim()), "{pasted:?}"));
    assert_says(&lab.run(1, &["--bridge", "a\"b"]), 2, "must be the name of an interface");
    lab.launch(
        1,
        &["--secret-file", &file(&lab, "my secret", format!("\u{feff}{}\r\n", secret.trim()))],
    );
    assert_says(&lab.weft(1, &["status", "--wait", "1m"]), 0, "/my secret'`");
    for address in ["https://h1", "", "h1;echo hi", "h1:99999"] {
        assert_says(&lab.weft(1, &["token", "new", "--address", address]), 2, "--address");
    }
    for name in ["edge 1", "a\nb", &"a".repeat(300)] {
        assert_says(
            &lab.weft(1, &["token", "new", "--name", name]),
            2,
            "must be 1 to 63 ASCII letters",
        );
    }
    lab.shell(1, r#"ip link set lo alias "$(printf 'a\033[2Jb')""#);
    let report = lab.weft_ok(1, &["bugreport"], "");
    assert!(report.contains(r"a\u{1b}[2Jb") && !report.contains('\u{1b}'));
}

#[test]
fn data_directory_may_have_other_files_and_a_lost_cache() {
    let lab = Lab::single("datadir", &[]);
    lab.ok(["kill", "1"]);
    let notes = file(&lab, "data/notes", "mine");
    file(&lab, "data/peers", "");
    lab.launch(1, &[]);
    assert_says(&lab.weft(1, &["status", "--wait"]), 0, "data/peers");
    lab.ok(["kill", "1"]);
    lab.weft_ok(1, &["reset", "--force", "--data-dir", notes.trim_end_matches("/notes")], "");
    Promise::Durability.check(|| {
        assert_eq!(std::fs::read_to_string(notes).expect("the file stays"), "mine");
    });
    file(&lab, "data/identity", "weft-file 2 identity\n");
    assert_says(&lab.run(1, &[]), 1, "written by a newer Weft");
}

/// Prints the time that a refusal takes, which `--nocapture` shows.
fn timed<T>(cause: &str, refuse: impl FnOnce() -> T) -> T {
    let started = std::time::Instant::now();
    let result = refuse();
    println!("{:.2} s: {cause}", started.elapsed().as_secs_f64());
    result
}

#[test]
fn input_beyond_a_limit_is_refused_with_little_memory() {
    let lab = Lab::single("limits", &[]);
    let repeated = |count: usize, text: &str| {
        (0..count).fold(String::new(), |mut all, number| {
            let _ = write!(all, "{}", text.replace('#', &number.to_string()));
            all
        })
    };
    let policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p#}}";
    let item = r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n#"}},"#;
    let list = format!(r#"{{"kind": "List", "items": [{}null]}}"#, repeated(70_000, item));
    let bomb = (0..30).fold("a0: &a0 [x, x]\n".to_owned(), |text, n| {
        format!("{text}a{0}: &a{0} [*a{n}, *a{n}]\n", n + 1)
    });
    let (apply, matrix) = ("policy apply -f", "policy matrix --port 80 -f");
    for (command, path, cause) in [
        (
            apply,
            file(&lab, "a", repeated(70_000, &format!("---\n{policy}\n"))),
            "a node can apply 4,096",
        ),
        (apply, file(&lab, "b", list), "a node can apply 4,096"),
        (apply, file(&lab, "c", repeated(4097, &format!("---\n{policy}\n"))), "4096 objects"),
        (apply, file(&lab, "d", with_ports(&repeated(4000, "{port: 1#},"))), "more than 32768"),
        (
            matrix,
            file(
                &lab,
                "e",
                repeated(5001, "---\n{apiVersion: v1, kind: Pod, metadata: {name: p#}}\n"),
            ),
            "at most 5000",
        ),
        (
            matrix,
            file(&lab, "f", format!(r#"{{"a": [{}0]}}"#, r#"{"a":0},"#.repeat(1_000_000))),
            "more than 150000 values",
        ),
        (matrix, file(&lab, "g", bomb), "/g: "),
        (matrix, file(&lab, "h", "[".repeat(1_000_000)), "/h: "),
        (matrix, "/dev/zero".to_owned(), "more than 32 MiB"),
        ("launch --config", "/dev/zero".to_owned(), "longer than 1 MiB"),
        ("launch --secret-file", "/dev/zero".to_owned(), "longer than 4096 bytes"),
        ("join --token-file", "/dev/zero".to_owned(), "longer than 4096 bytes"),
    ] {
        let (weft, socket) = (binaries().join("weft"), lab.host_dir(1).join("weft.sock"));
        let script = format!(
            "ulimit -d 262144; WEFT_SOCKET={} exec {} {command} {path}",
            socket.display(),
            weft.display()
        );
        assert_says(
            &timed(cause, || lab.exec(1, &["sh", "-c", &script])),
            if command.starts_with("policy") { 1 } else { 2 },
            cause,
        );
    }
    let socket = lab.host_dir(1).join("weft.sock").display().to_string();
    for (route, body, cause) in [
        ("objects", format!(r#"{{"objects": [{}null]}}"#, repeated(70_000, item)), "4096 objects"),
        ("objects", format!(r#"{{"objects": [{}0]}}"#, "0,".repeat(8_380_000)), "4096 objects"),
        (
            "objects",
            format!(r#"{{"objects": [[{}0]]}}"#, r#"{"a":0},"#.repeat(2_000_000)),
            "150000 values",
        ),
        ("objects", " ".repeat(17 << 20), "16 MiB"),
        ("attachments", " ".repeat(3 << 20), "2 MiB"),
    ] {
        let (body, url) =
            (format!("@{}", file(&lab, "body", body)), format!("http://localhost/v1/{route}"));
        let curl = [
            "curl",
            "-s",
            "--unix-socket",
            &socket,
            "-H",
            "Content-Type: application/json",
            "--data-binary",
            &body,
            &url,
        ];
        let answer = timed(cause, || lab.exec(1, &curl).stdout);
        assert!(answer.contains(cause), "{answer}");
    }
    let status = std::fs::read_to_string(format!(
        "/proc/{}/status",
        lab.daemon(1).running().expect("the daemon runs")
    ));
    let status = status.expect("the daemon runs");
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    let peak: u64 = peak.and_then(|kib| kib.parse().ok()).expect("a number");
    println!("the daemon's memory: {peak} KiB at most");
    assert!(peak < 160 << 10, "{peak} KiB");
}

#[test]
fn full_bridge_is_named_with_its_limit() {
    let lab = Lab::up("fullbridge", 1);
    lab.launch(1, &[]);
    lab.shell(
        1,
        "sysctl -qw net.ipv6.conf.default.disable_ipv6=1; one='numtxqueues 1 numrxqueues 1'
         for i in $(seq 510); do echo link add f${i}a master weft $one type veth peer name f${i}b $one; echo link set f${i}b master weft; done | ip -batch -",
    );
    let first = lab.pod(1, "first");
    let [last, over] = ["last", "over"].map(|name| Sandbox::new(&lab, name));
    last.add(&lab, &network());
    let before = lab.ps(1);
    assert!(
        over.call(&lab, 1, "ADD", &network()).failed(5).contains("a node has room for 1,022 Pods")
    );
    assert_eq!(lab.ps(1), before);
    lab.ok(["kill", "1"]);
    lab.launch(1, &[]);
    await_text("the bridge is full", || lab.log_end(1, 20));
    last.call(&lab, 1, "DEL", &network()).ok();
    await_text("master weft", || lab.shell(1, "ip link show weft-check"));
    lab.pod(1, "again");
    lab.await_ping(1, "again", &first);
    let status = lab.status(1).expect("the daemon answers");
    assert!(status["ready"] == true && status["problems"] == serde_json::json!([]), "{status}");
}
