//! The commands of `weft`, their flags, and the values that their help lists.

use super::survey::Survey;
use crate::harness::Lab;

/// A command, or an argument of it, as `--help` describes it.
#[derive(Default)]
pub(super) struct Entry {
    /// The command, for example `weft policy get`.
    pub(super) command: String,
    /// The spellings of a flag, the long one last. Empty for a positional argument, and for the command itself.
    pub(super) flags: Vec<String>,
    /// The name of the value, if the argument takes one.
    pub(super) placeholder: Option<String>,
    /// The possible values and the default.
    pub(super) values: Vec<String>,
}

/// Returns the entries in the help of all commands.
pub(super) fn options(lab: &Lab) -> Vec<Entry> {
    let (mut entries, mut pending) = (Vec::new(), vec!["weft".to_owned()]);
    while let Some(command) = pending.pop() {
        let arguments: Vec<_> = command.split(' ').skip(1).chain(["--help"]).collect();
        let help = lab.weft_ok(1, &arguments, "");
        let after_usage = help.lines().skip_while(|line| !line.starts_with("Usage:"));
        let headings = after_usage.filter(|it| it.ends_with(':') && !it.starts_with(' '));
        let headings = headings.filter(|heading| !heading.starts_with("Example"));
        for item in headings.flat_map(|heading| section(&help, heading)) {
            if item.starts_with(['-', '<', '[']) {
                entries.push(argument(&command, &item));
            } else {
                pending.extend(names(&item).iter().map(|name| format!("{command} {name}")));
            }
        }
        entries.push(Entry { command, ..Entry::default() });
    }
    entries
}

/// Returns the items below a heading, each with its lines joined. An item's further lines are indented more deeply.
fn section(help: &str, heading: &str) -> Vec<String> {
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    let mut items: Vec<String> = Vec::new();
    for line in lines.take_while(|line| line.is_empty() || line.starts_with(' ')) {
        let text = line.trim_start();
        match items.last_mut() {
            Some(item) if text.is_empty() || line.len() - text.len() > 6 => {
                item.extend(["  ", text]);
            }
            _ => items.push(text.to_owned()),
        }
    }
    items
}

/// Returns the name and the aliases in an item that describes a command.
fn names(item: &str) -> Vec<String> {
    let name = item.split(' ').take(1).map(str::to_owned);
    name.chain(note(item, "[alias:")).chain(note(item, "[aliases:")).collect()
}

/// Returns the list in a note such as `[possible values: bash, zsh]`.
fn note(item: &str, opening: &str) -> Vec<String> {
    let list = item.split_once(opening).and_then(|(_, rest)| rest.split_once(']'));
    list.into_iter().flat_map(|(list, _)| list.split(',')).map(|it| it.trim().to_owned()).collect()
}

fn argument(command: &str, item: &str) -> Entry {
    let head = item.split("  ").next().unwrap_or_default();
    let (flags, rest): (Vec<_>, Vec<_>) = head.split(' ').partition(|word| word.starts_with('-'));
    let mut values = note(item, "[possible values:");
    let listed = item.split_once("Possible values:").map_or("", |(_, list)| list);
    let listed = listed.split("  - ").skip(1).filter_map(|it| it.split([':', ' ']).next());
    values.extend(listed.map(str::to_owned));
    // Some defaults are described in words.
    let default = note(item, "[default:");
    if !flags.is_empty() && matches!(&default[..], [value] if !value.contains(' ')) {
        values.extend(default);
    }
    Entry {
        command: command.to_owned(),
        flags: flags.iter().map(|flag| flag.trim_end_matches([',', '.']).to_owned()).collect(),
        placeholder: rest.first().map(|name| name.trim_matches(['<', '>']).to_owned()),
        values,
    }
}

/// Returns the facts that the help offers.
pub(super) fn offered(entries: &[Entry]) -> Vec<String> {
    let mut facts = Vec::new();
    for Entry { command, flags, placeholder, values } in entries {
        facts.push(format!("command {command}"));
        for flag in flags.iter().filter(|flag| !["-h", "--help"].contains(&flag.as_str())) {
            // The value is optional if its name is in brackets.
            if placeholder.as_ref().is_none_or(|name| name.starts_with("[<")) {
                facts.push(format!("flag {command} {flag}"));
            }
            if placeholder.is_some() {
                facts.push(format!("flag {command} {flag}=VALUE"));
            }
        }
        // The values of `weft launch` are settings, which are checked only after all sources are read.
        if command != "weft launch" && flags.last().is_none_or(|flag| flag != "--socket") {
            let flag = flags.last().map(|flag| format!("{flag}=")).unwrap_or_default();
            facts.extend(values.iter().map(|value| format!("value {command} {flag}{value}")));
        }
    }
    facts
}

/// Tries the promised commands, flags and values. `--help` ends `weft` after it has parsed the preceding arguments.
pub(super) fn survey(survey: &mut Survey<'_>) {
    for prefix in ["command weft", "flag weft", "value weft"] {
        survey.try_each(prefix, |survey, line| {
            let arguments: Vec<_> = line.split_whitespace().chain(["--help"]).collect();
            let outcome = survey.lab.weft(1, &arguments);
            outcome.code == 0 || outcome.stderr.contains("invalid value 'VALUE'")
        });
    }
}
