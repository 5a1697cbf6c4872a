//! `weft bugreport`: one text with all information that helps to find a fault without access to the host. It includes the
//! status of all nodes that can be reached.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use weft_api::enforcement::PolicyStatus;
use weft_api::nodes::{NodeState, NodeStatus};
use weft_api::path;
use weft_api::redact::redact;
use weft_client::Client;

use super::{Failure, get, output, query, render};

/// The commands whose output the report contains. None of them shows a secret.
const COMMANDS: [&[&str]; 12] = [
    &["weft", "check"],
    &["uname", "-a"],
    &["cat", "/etc/os-release"],
    &["ip", "-d", "address"],
    &["ip", "route", "show", "table", "all"],
    &["ip", "-6", "route", "show", "table", "all"],
    &["ip", "rule"],
    &["bridge", "-d", "link"],
    &["ss", "-lunp"],
    &["df", "-h", "/var/lib/weft"],
    &["nft", "list", "ruleset"],
    &["journalctl", "--unit", "weft", "--lines", "5000", "--no-pager"],
];

/// The longest output of a command in the report, in bytes. The end is kept.
const MAX_OUTPUT: usize = 4 << 20;

/// Prints the report.
pub(super) fn bugreport(client: &Client, hide_names: bool) -> Result<(), Failure> {
    let mut text = format!("weft {}\n", env!("CARGO_PKG_VERSION"));
    let mut add = |title: &str, content: &str| {
        text.push_str(&format!("\n==== {title}\n{}\n", content.trim_end()));
    };
    let report = query::collect(client);
    match &report {
        Ok(report) => {
            add("weft status", &render::overview(&report.status, &report.nodes));
            add(
                "weft status all --json",
                &serde_json::to_string_pretty(report).unwrap_or_default(),
            );
        }
        // The rest of the report may show why.
        Err(error) => add("weft status", &error.to_string()),
    }
    for node in report.iter().flat_map(|report| &report.nodes) {
        if let (NodeState::Reachable, Some(peer)) = (node.state, &node.peer) {
            let status = status_of(&client.at(peer)).unwrap_or_else(|error| error.to_string());
            add(&format!("weft status --node {peer}"), &status);
        }
    }
    add("metrics", &get::<String>(client, path::METRICS).unwrap_or_else(|error| error.to_string()));
    for command in COMMANDS {
        add(&command.join(" "), &run(command));
    }
    if hide_names {
        let report = report.ok();
        let names = report
            .iter()
            .flat_map(|report| report.attachments.iter())
            .flat_map(|row| [row.pod.clone(), row.namespace.clone(), Some(row.container.clone())]);
        let policies: Vec<PolicyStatus> = get(client, path::POLICY_STATUS).unwrap_or_default();
        let policies = policies.into_iter().flat_map(|policy| [policy.namespace, policy.name]);
        // A number in place of a name could make a secret unrecognisable.
        text = hide(&redact(&text), &names.flatten().chain(policies).collect());
    }
    output::print(&weft_input::lines_for_terminal(&text))
}

/// Returns the status of another node.
fn status_of(client: &Client) -> Result<String, Failure> {
    let status = get(client, path::STATUS)?;
    Ok(render::overview(&status, &get::<Vec<NodeStatus>>(client, path::NODES)?))
}

/// Returns the output of a command, or the reason why there is none.
fn run(command: &[&str]) -> String {
    let [program, arguments @ ..] = command else { return String::new() };
    match Command::new(program).args(arguments).stdin(Stdio::null()).output() {
        Ok(done) => {
            let bytes = [done.stdout, done.stderr].concat();
            let from = bytes.len().saturating_sub(MAX_OUTPUT);
            String::from_utf8_lossy(bytes.get(from..).unwrap_or_default()).into_owned()
        }
        Err(error) => format!("cannot run {program}: {error}"),
    }
}

/// Replaces each name by a number, the same one everywhere.
fn hide(text: &str, names: &BTreeSet<String>) -> String {
    // Longer names come first, because they can contain shorter ones.
    let mut names: Vec<&String> = names.iter().filter(|name| name.len() > 1).collect();
    names.sort_by_key(|name| (std::cmp::Reverse(name.len()), *name));
    let numbered = names.into_iter().enumerate();
    numbered.fold(text.to_owned(), |text, (number, name)| {
        text.replace(name.as_str(), &format!("<name {number}>"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_gets_a_number() {
        let names = ["web", "web-2", "a"].map(str::to_owned).into();
        assert_eq!(hide("web-2 web default/web a", &names), "<name 0> <name 1> default/<name 1> a");
    }
}
