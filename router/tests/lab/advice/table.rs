//! The rows of the table. Each file in `table/` is a list of them. Scripts are Bash, with the functions of `host.sh`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

const DIR: &str = "router/tests/lab/advice";

/// A problem or an error, and the way out of it.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    /// The code of the problem.
    pub(super) code: Option<String>,
    /// The script that prints the error. Without one, the problem is in `weft status --json`.
    pub(super) command: Option<String>,
    /// A part of the message.
    #[serde(default)]
    pub(super) text: String,
    /// The host that shows the message. All scripts begin there.
    #[serde(default = "number::<2>")]
    pub(super) host: usize,
    #[serde(default)]
    pub(super) stage: Stage,
    /// The number of hosts, unless the stage is shared.
    #[serde(default = "number::<3>")]
    pub(super) hosts: usize,
    /// The only kind of mesh in which the message exists.
    pub(super) only: Option<Mode>,
    /// Whether only `scripts/test --long` plays the row. It may then wait for minutes.
    #[serde(default)]
    pub(super) slow: bool,
    /// The script that causes the problem.
    #[serde(default)]
    pub(super) provoke: String,
    pub(super) follow: Vec<Step>,
    /// The script that must come to succeed afterwards, without printing the text. By default, this is `command`, or
    /// else a check that the node is ready and connected.
    pub(super) then: Option<String>,
    /// The script that puts a shared stage back in order.
    #[serde(default)]
    pub(super) tidy: String,
}

fn number<const N: usize>() -> usize {
    N
}

/// A part of the advice. It needs `says` or `run`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    pub(super) only: Option<Mode>,
    /// The host of this step, if it is not that of the row.
    pub(super) host: Option<usize>,
    /// Whether the advice is from now on the output of the last command that was run.
    #[serde(default)]
    pub(super) next: bool,
    /// Words that the advice must contain.
    pub(super) says: Option<String>,
    /// The number of the advised command to run, from 1.
    pub(super) run: Option<usize>,
    /// The values of the command's placeholders. `FILE` is the operators' secret.
    #[serde(default)]
    pub(super) fill: BTreeMap<String, String>,
    /// The arguments that the advice leaves to the operator, or describes in words.
    #[serde(default)]
    pub(super) add: String,
    /// A part of the command's output.
    pub(super) shows: Option<String>,
    /// The script that does what the words say. `$ADVICE` has them, and `$OUTPUT` the output of the last command.
    #[serde(rename = "do", default)]
    pub(super) script: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Mode {
    Open,
    Locked,
}

/// The state in which a row finds the hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    /// Hosts 1 and 2 are a new mesh.
    #[default]
    Pair,
    /// The same, but the rows of a file use one mesh, which each must leave in order.
    Shared,
    /// No daemon runs. The row calls `lock` when it has a mesh.
    Bare,
    /// Hosts 1 and 2 are the nodes of a shared Kubernetes cluster, which cannot be locked.
    Cluster,
}

/// Advice that no row follows.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Unplayed {
    pub(super) because: String,
    pub(super) code: Option<String>,
    /// A part of each message.
    #[serde(default)]
    pub(super) texts: Vec<String>,
    /// The function of the test that covers it instead.
    pub(super) test: Option<String>,
}

impl Row {
    pub(super) fn name(&self) -> String {
        format!("{} {}", self.code.as_deref().unwrap_or("error"), self.text).trim().to_owned()
    }
}

pub(super) fn rows(file: &str) -> Vec<Row> {
    parse(&format!("{DIR}/table/{file}.yaml"))
}

pub(super) fn unplayed() -> Vec<Unplayed> {
    parse(&format!("{DIR}/unplayed.yaml"))
}

/// Returns the definitions that precede each script.
pub(super) fn prelude() -> std::path::PathBuf {
    crate::harness::repository().join(DIR).join("host.sh")
}

fn parse<T: DeserializeOwned>(path: &str) -> T {
    let text = weft_lab::project::read(path);
    serde_saphyr::from_str(&text).unwrap_or_else(|error| panic!("{path}: {error}"))
}
