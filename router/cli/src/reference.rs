//! Keeps the reference pages equal to the help of the commands and to the declared settings.

use std::fmt::Write;

use clap::{Arg, ArgAction, Args, Command};
use itertools::Itertools;
use weft_config::Config;

use super::help;

/// The line of `cli.md` below which the test writes the page.
const MARKER: &str = "<!-- Generated from `--help`: WEFT_WRITE_DOCS=1 cargo test --workspace --lib reference_page -->";

/// The beginning of `weft.toml`.
const INTRODUCTION: &str = "\
# Settings of the daemon. Lines that begin with # and a key show the defaults.
#
# Each key is also a flag of `weft launch` and an environment variable: ipalloc-range, --ipalloc-range and
# WEFT_IPALLOC_RANGE. Flags take precedence over variables, and variables over this file. Unknown keys are
# errors. To check and apply a change, run: systemctl reload weft
";

#[test]
fn reference_page_shows_the_help_of_every_command() {
    compare("cli.md", |page| {
        let (introduction, _) = page.split_once(MARKER).expect("the page has its marker");
        let mut expected = format!("{introduction}{MARKER}\n");
        let weft = help::command();
        let find = |name| weft.find_subcommand(name).unwrap();
        expected.push_str("\n| task | commands |\n|---|---|\n");
        for (heading, names) in help::TASKS {
            let links = names.iter().map(|name| format!("[`{name}`](#weft-{name})")).join(", ");
            writeln!(expected, "| {heading} | {links} |").unwrap();
        }
        for name in help::TASKS.iter().flat_map(|(_, names)| *names) {
            describe(find(name), "weft", &mut expected);
        }
        expected
    });
}

#[test]
fn reference_page_lists_every_setting() {
    compare("weft.toml", |_| {
        let mut page = INTRODUCTION.to_owned();
        let settings = Config::augment_args(Command::new("weft"));
        let heading =
            |setting: &Arg| setting.get_help_heading().expect("settings have headings").to_owned();
        let headings: Vec<_> = settings.get_arguments().map(heading).unique().collect();
        let place = |setting: &&Arg| headings.iter().position(|it| *it == heading(setting));
        let mut current = String::new();
        for setting in settings.get_arguments().sorted_by_key(place) {
            if current != heading(setting) {
                current = heading(setting);
                write!(page, "\n# ---- {current} ----\n").unwrap();
            }
            let help = setting.get_long_help().or(setting.get_help()).expect("settings have help");
            page.push_str("\n#");
            let mut width = 1;
            for word in help.to_string().replace("\n\n", ". ").split_whitespace() {
                if width + word.len() > 110 {
                    page.push_str("\n#");
                    width = 1;
                }
                write!(page, " {word}").unwrap();
                width += word.len() + 1;
            }
            let key = setting.get_long().expect("settings are flags");
            writeln!(page, "\n#{key} = {}", example(setting)).unwrap();
        }
        page
    });
}

/// Returns the default of a setting, or a placeholder if it has none.
fn example(setting: &Arg) -> String {
    let placeholder = setting.get_value_names().and_then(|names| names.first());
    match (setting.get_default_values(), setting.get_action()) {
        ([text], _) => match text.to_str().unwrap() {
            number if number.parse::<u32>().is_ok() => number.to_owned(),
            text => format!("\"{text}\""),
        },
        (_, ArgAction::SetTrue) => "false".to_owned(),
        (_, ArgAction::Append) => "[]".to_owned(),
        _ => format!("\"{}\"", placeholder.expect("the setting has a value")),
    }
}

/// Compares a reference page with its expected content, or writes it.
fn compare(name: &str, expected: impl Fn(&str) -> String) {
    let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(&path).unwrap();
    let expected = expected(&page);
    if std::env::var_os("WEFT_WRITE_DOCS").is_some() {
        std::fs::write(path, &expected).unwrap();
    } else {
        assert!(page == expected, "{path} is out of date: see CONTRIBUTING.md");
    }
}

/// Appends the help of a command and of those below it. What all of them have in common is left out.
fn describe(command: &Command, parent: &str, page: &mut String) {
    let name = format!("{parent} {}", command.get_name());
    let alone = command.clone().bin_name(&name).disable_help_flag(true).term_width(100);
    let help = alone.disable_help_subcommand(true).render_long_help().to_string();
    let help: Vec<_> = help.trim().lines().map(str::trim_end).collect();
    write!(page, "\n## {name}\n\n```text\n{}\n```\n", help.join("\n")).unwrap();
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        describe(inner, &name, page);
    }
}
