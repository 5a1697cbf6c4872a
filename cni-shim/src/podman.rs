//! The Podman process that has started a plugin. Podman does not pass the container's labels, so the plugin queries
//! them.
//!
//! Podman holds the container's lock while the plugin runs, so `inspect` and `ps` would block. `generate spec` reads
//! only the configuration, but fails for a secret in the environment. The container's events then have the labels.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;
use weft_api::container::Description;

/// The global options that say where Podman keeps its containers and their events.
const STORAGE_OPTIONS: [&str; 10] = [
    "--events-backend",
    "--root",
    "--runroot",
    "--storage-driver",
    "--storage-opt",
    "--tmpdir",
    "--db-backend",
    "--imagestore",
    "--module",
    "--network-config-dir",
];

/// The global flags that do the same, and have no separate value.
const STORAGE_FLAGS: [&str; 1] = ["--transient-store"];

/// The events whose attributes are the container's labels.
const LABELLED: [&str; 4] = ["create", "init", "start", "died"];

/// The number of attempts to find such an event. Each pause is this much longer than the one before.
const EVENT_ATTEMPTS: u32 = 6;
const EVENT_PAUSE: Duration = Duration::from_millis(100);

/// The process of Podman.
#[derive(Debug)]
pub(crate) struct Podman {
    /// Its directory in `/proc`.
    process: PathBuf,
}

#[derive(Deserialize)]
struct Spec {
    labels: Option<BTreeMap<String, String>>,
    #[serde(rename = "Networks", alias = "networks")]
    networks: Option<BTreeMap<String, Network>>,
}

#[derive(Deserialize)]
struct Network {
    aliases: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    #[serde(rename = "ID", default)]
    id: String,
    #[serde(default)]
    status: String,
    attributes: Option<BTreeMap<String, String>>,
}

impl Podman {
    /// Returns the process of Podman if it has started this program, by itself or through netavark.
    pub(crate) fn caller() -> Option<Self> {
        // After an upgrade of the package, the name ends with " (deleted)".
        let is_podman = |process: &PathBuf| {
            let program = fs::read_link(process.join("exe")).unwrap_or_default();
            program.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"podman"))
        };
        callers().into_iter().find(is_podman).map(|process| Self { process })
    }

    /// Returns the labels of a container, and its aliases on a network.
    ///
    /// # Errors
    /// A message. Without its labels, a container would escape its policies.
    pub(crate) fn describe(&self, container: &str, network: &str) -> Result<Description, String> {
        let failed = |why: String| {
            format!("cannot read the labels of the container, which policies need: {why}")
        };
        let arguments =
            fs::read(self.process.join("cmdline")).map_err(|error| failed(error.to_string()))?;
        let spec =
            self.run(&arguments, &["generate", "spec", "--compact", "--name=false", container]);
        let error = match spec {
            Ok(spec) => {
                let spec: Spec =
                    serde_json::from_slice(&spec).map_err(|error| failed(error.to_string()))?;
                let aliases = spec.networks.and_then(|mut all| all.remove(network)?.aliases);
                let (labels, aliases) =
                    (spec.labels.unwrap_or_default(), aliases.unwrap_or_default());
                return Ok(Description { labels, aliases, ..Description::default() });
            }
            Err(error) => error,
        };
        // The containers of `podman build` are not in the database, and have no labels.
        if error.contains("could not find a pod or container")
            && words(&arguments).any(|word| is_among(word, &["build", "service"]))
        {
            return Ok(Description::default());
        }
        // Podman has had the command since 4.3.
        if error.contains("unknown flag: --compact") || error.contains("unrecognized command") {
            return Ok(Description { lacks_labels: true, ..Description::default() });
        }
        let labels = self.logged_labels(&arguments, container).ok_or_else(|| {
            failed(format!(
                "podman generate spec: {error}; and `podman events` does not have them: create the container again, \
                 with an events_logger other than none"
            ))
        })?;
        Ok(Description { labels, ..Description::default() })
    }

    /// Returns the labels in the container's events.
    fn logged_labels(&self, arguments: &[u8], container: &str) -> Option<BTreeMap<String, String>> {
        let filter = format!("--filter=container={container}");
        let command = ["events", "--stream=false", "--since=1", "--format=json", &filter];
        // The journal may not have written the event of the creation yet.
        (0..EVENT_ATTEMPTS).find_map(|attempt| {
            std::thread::sleep(EVENT_PAUSE * attempt);
            let lines = self.run(arguments, &command).ok()?;
            let mut events = serde_json::Deserializer::from_slice(&lines)
                .into_iter::<Event>()
                .map_while(Result::ok);
            let event =
                events.find(|it| it.id == container && LABELLED.contains(&it.status.as_str()))?;
            Some(event.attributes.unwrap_or_default())
        })
    }

    /// Runs a command of Podman on the storage that the caller's `arguments` name. Returns its output, or its error.
    fn run(&self, arguments: &[u8], command: &[&str]) -> Result<Vec<u8>, String> {
        let mut podman = Command::new(self.process.join("exe"));
        podman.args(storage_options(arguments)).args(command).stdin(Stdio::null());
        // These are meant for the Podman that systemd has started.
        for name in ["NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID"] {
            podman.env_remove(name);
        }
        let output = podman.output().map_err(|error| error.to_string())?;
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }
}

/// Returns the directories in `/proc` of this program's parent and grandparent. They change when one of them ends.
pub(crate) fn callers() -> Vec<PathBuf> {
    let parent = |process: &PathBuf| {
        let status = fs::read_to_string(process.join("status")).ok()?;
        let pid = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        Some(Path::new("/proc").join(pid.trim()))
    };
    std::iter::successors(Some(PathBuf::from("/proc/self")), parent).skip(1).take(2).collect()
}

fn words(command_line: &[u8]) -> impl Iterator<Item = &[u8]> {
    command_line.split(|byte| *byte == 0).skip(1)
}

fn is_among(word: &[u8], any: &[&str]) -> bool {
    any.iter().any(|it| it.as_bytes() == word)
}

/// Returns the options among [`STORAGE_OPTIONS`] and [`STORAGE_FLAGS`] that precede the command.
fn storage_options(command_line: &[u8]) -> Vec<OsString> {
    const COMMANDS: [&str; 10] = [
        "run",
        "start",
        "restart",
        "init",
        "container",
        "pod",
        "kube",
        "play",
        "network",
        "system",
    ];
    let (mut found, mut words) = (Vec::new(), words(command_line));
    while let Some(word) = words.next().filter(|word| !is_among(word, &COMMANDS)) {
        let name = word.split(|byte| *byte == b'=').next().unwrap_or_default();
        if is_among(name, &STORAGE_OPTIONS) || is_among(name, &STORAGE_FLAGS) {
            found.push(word);
            found.extend(is_among(word, &STORAGE_OPTIONS).then(|| words.next()).flatten());
        }
    }
    found.into_iter().map(|word| OsString::from_vec(word.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_global_options_about_the_storage_are_passed_on() {
        let line = "podman --log-level debug --root run --tmpdir=/t --transient-store run --rm image app --root /";
        assert_eq!(
            storage_options(line.replace(' ', "\0").as_bytes()),
            ["--root", "run", "--tmpdir=/t", "--transient-store"]
        );
    }
}
