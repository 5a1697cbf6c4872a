//! The CNI plugins: each command in each version, each key of the configuration, and each error code.

mod keys;

use std::path::PathBuf;

use serde_json::{Value, json};
use weft_lab::namespace::feed;

use super::shape::{describe, describe_text};
use super::survey::{Survey, input_fact, probe};
use crate::harness::{Outcome, binaries};

const PLUGINS: [&str; 2] = ["weft-net", "weft-ipam"];

/// The fields of results and errors whose values are promised.
const PINNED: [&str; 6] =
    [".cniVersion", ".supportedVersions[]", ".code", ".version", ".interface", ".dst"];

/// A call of a plugin for the interface `eth0` of the container `box`.
#[derive(Clone)]
struct Call {
    host: usize,
    program: PathBuf,
    config: Value,
    variables: Vec<(String, String)>,
}

impl Call {
    fn new(plugin: &str, version: &str) -> Self {
        let mut config = json!({"cniVersion": version, "name": "green", "type": plugin});
        if plugin == "weft-ipam" {
            config["type"] = json!("bridge");
            config["ipam"] = json!({"type": plugin});
        }
        Self { host: 1, program: binaries().join(plugin), config, variables: Vec::new() }
    }

    /// Adds an input, which is a JSON object with further keys or has the form `VARIABLE=value`. The own keys of
    /// `weft-ipam` go into its section.
    fn with(mut self, survey: &Survey<'_>, input: &str) -> Self {
        let input = survey.expand(input);
        if !input.starts_with('{') {
            let (name, value) = input.split_once('=').expect("a variable has a value");
            self.variables.push((name.to_owned(), value.to_owned()));
            return self;
        }
        let keys: serde_json::Map<_, _> = serde_json::from_str(&input).expect("the input is JSON");
        for (key, value) in keys {
            let is_shared = ["cniVersion", "name", "args", "runtimeConfig", "prevResult"]
                .contains(&key.as_str())
                || key.starts_with("cni.dev/");
            if self.program.ends_with("weft-ipam") && !is_shared {
                self.config["ipam"][key] = value;
            } else {
                self.config[key] = value;
            }
        }
        self
    }

    fn run(&self, survey: &Survey<'_>, verb: &str) -> Outcome {
        let command = survey.lab.host_command(self.host, &self.program, &[]);
        let mut command = command.expect("the host exists");
        command.envs([("CNI_COMMAND", verb), ("CNI_CONTAINERID", "box"), ("CNI_IFNAME", "eth0")]);
        command.env("CNI_NETNS", survey.expand("<netns>")).envs(self.variables.clone());
        feed(&mut command, self.config.to_string().as_bytes()).expect("the plugin starts").into()
    }
}

fn facts(outcome: &Outcome) -> Vec<String> {
    let mut facts = describe_text(&outcome.stdout, &PINNED);
    facts.push(format!("exit {}", outcome.code));
    facts.extend(outcome.stdout.is_empty().then(|| "prints nothing".to_owned()));
    facts
}

/// Returns the container's entry in `weft ps`, or null.
fn attachment(survey: &Survey<'_>) -> Value {
    let pods = survey.lab.ps(1).expect("the daemon answers");
    let mut pods = pods.as_array().into_iter().flatten();
    pods.find(|pod| pod["container"] == "box").cloned().unwrap_or_default()
}

pub(super) fn survey(survey: &mut Survey<'_>) {
    for plugin in PLUGINS {
        for version in ["0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
            life_cycle(survey, plugin, version);
        }
        collection(survey, plugin);
        keys::survey(survey, plugin);
        errors(survey, plugin);
    }
    installation(survey);
}

/// Surveys STATUS on a host whose daemon has no addresses.
pub(super) fn unready(survey: &mut Survey<'_>, host: usize) {
    for plugin in PLUGINS {
        let outcome = Call { host, ..Call::new(plugin, "1.1.0") }.run(survey, "STATUS");
        survey.record(&format!("cni {plugin} STATUS (not ready)"), facts(&outcome));
    }
}

/// Runs the commands of a version in the order of a runtime.
fn life_cycle(survey: &mut Survey<'_>, plugin: &str, version: &str) {
    let mut call = Call::new(plugin, version);
    let verbs: &[&str] = match version {
        "0.3.1" => &["VERSION", "ADD", "DEL"],
        "0.4.0" | "1.0.0" => &["VERSION", "ADD", "CHECK", "DEL"],
        _ => &["VERSION", "STATUS", "ADD", "CHECK", "DEL"],
    };
    for verb in verbs {
        let outcome = call.run(survey, verb);
        let mut facts = facts(&outcome);
        match *verb {
            "ADD" => {
                call.config["prevResult"] =
                    serde_json::from_str(&outcome.stdout).unwrap_or_default();
            }
            "DEL" => facts.push(fate(survey)),
            _ => {}
        }
        survey.record(&format!("cni {plugin} {version} {verb}"), facts);
    }
}

fn fate(survey: &Survey<'_>) -> String {
    let verb = if attachment(survey).is_null() { "releases" } else { "keeps" };
    format!("{verb} the addresses")
}

/// Runs GC with and without the container in the list, and then DEL for a container that is gone.
fn collection(survey: &mut Survey<'_>, plugin: &str) {
    let call = Call::new(plugin, "1.1.0");
    call.run(survey, "ADD");
    for (verb, situation, input) in [
        ("ADD", "repeated", "{}"),
        ("GC", "no list", "{}"),
        (
            "GC",
            "listed",
            r#"{"cni.dev/valid-attachments": [{"containerID": "box", "ifname": "eth0"}]}"#,
        ),
        ("GC", "not listed", r#"{"cni.dev/valid-attachments": []}"#),
        ("CHECK", "gone", r#"{"prevResult": {"cniVersion": "1.1.0"}}"#),
        ("DEL", "gone", "CNI_NETNS="),
    ] {
        let mut facts = facts(&call.clone().with(survey, input).run(survey, verb));
        facts.extend([fate(survey), input_fact(input)]);
        survey.record(&format!("cni {plugin} {verb} ({situation})"), facts);
    }
}

fn errors(survey: &mut Survey<'_>, plugin: &str) {
    let absent = r#"{"socket": "<dir>/none", "retrySeconds": 0}"#;
    let mut cases = vec![
        ("ADD", "unknown version", r#"{"cniVersion": "99.0.0"}"#),
        ("ADD", "no container", "CNI_CONTAINERID="),
        ("ADD", "unknown argument", "CNI_ARGS=COLOUR=red"),
        ("ADD", "invalid name", r#"{"name": "a b"}"#),
        ("ADD", "invalid retrySeconds", r#"{"retrySeconds": "soon"}"#),
        ("ADD", "foreign address", r#"{"runtimeConfig": {"ips": ["192.0.2.5/24"]}}"#),
        ("ADD", "address in use", "CNI_ARGS=IP=<db>"),
        ("ADD", "no daemon", absent),
        ("DEL", "no daemon", absent),
        ("STATUS", "no daemon", absent),
    ];
    if plugin == "weft-net" {
        cases.extend([
            ("ADD", "another ipam", r#"{"ipam": {"type": "host-local"}}"#),
            (
                "ADD",
                "impossible route",
                r#"{"routes": [{"dst": "192.0.2.0/24", "gw": "198.51.100.1"}]}"#,
            ),
        ]);
    }
    let call = Call::new(plugin, "1.1.0");
    for (verb, situation, input) in cases {
        let mut facts = facts(&call.clone().with(survey, input).run(survey, verb));
        facts.push(input_fact(input));
        survey.record(&format!("cni {plugin} {verb} ({situation})"), facts);
    }
    let outcome = Call { config: json!([]), ..call }.run(survey, "ADD");
    survey.record(&format!("cni {plugin} ADD (no object)"), facts(&outcome));
}

/// Surveys the files that `weft setup-cni` installs, and the plugin `loopback` among them.
fn installation(survey: &mut Survey<'_>) {
    let dir = survey.lab.dir().join("cni");
    std::fs::create_dir(&dir).expect("the lab's directory is writable");
    let setup = "weft setup-cni --bin-dir <dir>/cni --conf-dir <dir>/cni";
    survey.change(probe(setup));
    survey.change(probe(&format!("{setup} --check")));
    let files = std::fs::read_dir(&dir).expect("the directory exists").flatten();
    let files = files.map(|file| format!("installs {}", file.file_name().display()));
    survey.record("cni setup", files.collect());
    let list = std::fs::read(dir.join("10-weft.conflist")).unwrap_or_default();
    let list = serde_json::from_slice(&list).unwrap_or_default();
    let pinned = [".name", ".type", ".ipMasq", ".hairpinMode", ".ips"];
    survey.record("cni 10-weft.conflist", describe(&list, &pinned));
    let call = Call { program: dir.join("loopback"), ..Call::new("loopback", "1.0.0") };
    let outcome = call.with(survey, "CNI_IFNAME=lo").run(survey, "ADD");
    survey.record("cni loopback ADD", facts(&outcome));
    survey.change(probe(&format!("{setup} --remove")));
}
