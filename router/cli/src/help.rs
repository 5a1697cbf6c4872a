//! The layout of `weft --help`: commands under headings by task. The parser has only one heading for all commands.

use std::fmt::Write;

use clap::{Command, CommandFactory};

use crate::args::Cli;

/// The headings, each with its commands. Every command that is not hidden has one.
pub(super) const TASKS: [(&str, &[&str]); 7] = [
    ("Everyday commands", &["status", "ps", "check", "ping", "trace"]),
    (
        "Set up this host",
        &["launch", "join", "reload", "setup-cni", "completions", "reset", "uninstall"],
    ),
    ("Connect Pods and containers", &["attach", "detach", "compose", "label", "dns", "policy"]),
    ("Connect other networks", &["expose", "hide", "route", "exit", "bgp"]),
    ("Connect nodes", &["connect", "forget", "merge", "cluster"]),
    ("Decide who is a member", &["member", "token", "secret"]),
    ("Watch the mesh", &["flows", "top", "ui", "wait", "bugreport"]),
];

const AFTER_HELP: &str = "\
Exit codes: 0 done, 1 failed, 2 usage, 3 daemon not reachable.
Run `weft COMMAND --help` for the details of a command.";

/// Returns the parser of the command line.
pub(super) fn command() -> Command {
    let mut command = Cli::command();
    let mut list = String::new();
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    for (heading, names) in TASKS {
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for inner in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = inner.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {literal}{:<11}{literal:#}  {about}", inner.get_name());
        }
        list.push('\n');
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    // The man page lists the commands in this order.
    let names = || TASKS.iter().flat_map(|(_, names)| *names);
    command = command.mut_subcommands(|inner| {
        let place = names().position(|name| *name == inner.get_name());
        inner.display_order(place.unwrap_or(usize::MAX))
    });
    command.help_template(template).after_help(AFTER_HELP)
}

/// Returns the commands that a shell should offer. The generator of completions would add the hidden ones.
pub(super) fn for_completion() -> Command {
    let all = command();
    let visible = all.get_subcommands().filter(|inner| !inner.is_hide_set()).cloned();
    Command::new("weft")
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_subcommand(true)
        .args(all.get_arguments().cloned())
        .subcommands(visible)
}
