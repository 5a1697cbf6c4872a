//! The Podman process that has started a plugin. Podman does not pass the container's labels, so the plugin queries
//! them.
//!
//! Podman holds the container's lock while the plugin runs, so `inspect` and `ps` would block. `generate spec` reads
//! only the configuration.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use weft_api::container::Description;

/// The global options that say where Podman keeps its containers.
const STORAGE_OPTIONS: [&str; 9] = [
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
            format!(
                "cannot read the labels of the container, which policies need: podman generate spec: {why}"
            )
        };
        let arguments =
            fs::read(self.process.join("cmdline")).map_err(|error| failed(error.to_string()))?;
        let mut podman = Command::new(self.process.join("exe"));
        podman
            .args(storage_options(&arguments))
            .args(["generate", "spec", "--compact", "--name=false", container])
            .stdin(Stdio::null());
        // These are meant for the Podman that systemd has started.
        for name in ["NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID"] {
            podman.env_remove(name);
        }
        let output = podman.output().map_err(|error| failed(error.to_string()))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            // The containers of `podman build` are not in the database, and have no labels.
            let is_build = stderr.contains("could not find a pod or container")
                && words(&arguments).any(|word| is_among(word, &["build", "service"]));
            // Podman has had the command since 4.3.
            let is_old = stderr.contains("unknown flag: --compact")
                || stderr.contains("unrecognized command");
            return (is_build || is_old)
                .then(Description::default)
                .ok_or_else(|| failed(stderr.trim().to_owned()));
        }
        let spec: Spec =
            serde_json::from_slice(&output.stdout).map_err(|error| failed(error.to_string()))?;
        let aliases = spec.networks.and_then(|mut all| all.remove(network)?.aliases);
        Ok(Description {
            labels: spec.labels.unwrap_or_default(),
            aliases: aliases.unwrap_or_default(),
        })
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
