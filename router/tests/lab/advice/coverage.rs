//! Finds codes, and messages with a command, that are neither in the table nor in `unplayed.yaml`.

use std::collections::BTreeMap;

use weft_api::problem::Code;
use weft_lab::project::{files, read};

use super::play::quoted;
use super::table::{self, Row};
use super::{FILES, OPTIONAL_FILES};

/// The directories with the code of the programs.
const PRODUCT: [&str; 4] = ["cni-shim/src/", "crypto/src/", "gossip/src/", "router/"];

/// Parts of the paths of files with tests or with help. The latter's commands are examples.
const NO_MESSAGES: [&str; 6] =
    ["tests", "/benches/", "/examples/", "cli/src/args", "cli/src/help.rs", "cli/src/reference.rs"];

fn all_rows() -> Vec<Row> {
    FILES.iter().copied().chain(OPTIONAL_FILES).flat_map(table::rows).collect()
}

#[test]
fn each_code_has_a_row() {
    let mut listed: Vec<_> = all_rows().into_iter().filter_map(|row| row.code).collect();
    for code in table::unplayed().into_iter().filter_map(|entry| entry.code) {
        assert!(!listed.contains(&code), "{code} has a row, so delete it from unplayed.yaml");
        listed.push(code);
    }
    let codes = Code::ALL.iter().map(|code| code.as_str().to_owned());
    let missing: Vec<_> = codes.filter(|code| !listed.contains(code)).collect();
    assert!(missing.is_empty(), "add rows to router/tests/lab/advice/table for {missing:?}");
}

#[test]
fn each_row_belongs_to_a_test() {
    assert_eq!(files("router/tests/lab/advice/table/*").len(), FILES.len() + OPTIONAL_FILES.len());
    assert!(OPTIONAL_FILES.into_iter().flat_map(table::rows).all(|row| !row.slow));
}

#[test]
fn unplayed_advice_names_tests_and_messages_that_exist() {
    let (sources, messages) = (String::from_iter(files("*.rs").iter().map(read)), messages());
    for entry in table::unplayed() {
        if let Some(test) = entry.test {
            assert!(sources.contains(&format!("fn {test}(")), "{}: no test {test}", entry.because);
        }
        for part in entry.texts {
            assert!(identify(&messages, &part).is_some(), "not exactly one message has {part:?}");
        }
    }
}

#[test]
fn each_message_with_a_command_has_a_row() {
    let messages = messages();
    let words = |row: Row| row.follow.into_iter().filter_map(|step| step.says).chain([row.text]);
    let unplayed = table::unplayed().into_iter().flat_map(|entry| entry.texts);
    let parts = all_rows().into_iter().flat_map(words).chain(unplayed);
    let known: Vec<_> = parts.filter_map(|part| identify(&messages, &part)).collect();
    let missing = messages.iter().filter(|(message, _)| !known.contains(message));
    let missing: Vec<_> = missing.map(|(message, file)| format!("{file}: {message}")).collect();
    assert!(
        missing.is_empty(),
        "each of these needs a row whose `text` or `says` is part of no other message:\n{}",
        missing.join("\n")
    );
}

/// Returns the message that equals a text, or else the only one that contains it. So common words cover no new message.
fn identify<'a>(messages: &'a BTreeMap<String, String>, part: &str) -> Option<&'a String> {
    let found: Vec<_> = messages.keys().filter(|message| message.contains(part)).collect();
    found.iter().copied().find(|message| found.len() == 1 || *message == part)
}

/// Returns the string literals of the programs that have a command in backticks, each with its file.
fn messages() -> BTreeMap<String, String> {
    let is_product = |file: &String| {
        PRODUCT.iter().any(|dir| file.starts_with(dir))
            && !NO_MESSAGES.iter().any(|part| file.contains(part))
    };
    let mut messages = BTreeMap::new();
    for file in files("*.rs").into_iter().filter(is_product) {
        let advising =
            literals(&read(&file)).into_iter().filter(|text| quoted(text).any(is_command));
        messages.extend(advising.map(|text| (text, file.clone())));
    }
    messages
}

/// Returns whether a quoted text is a program with arguments, or is filled in later.
fn is_command(text: &str) -> bool {
    let is_program = |word: &str| {
        !word.starts_with('-') && word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-')
    };
    text.starts_with('{') || text.split_once(' ').is_some_and(|(first, _)| is_program(first))
}

/// Returns the string literals of a source file that precede its tests, without backslashes.
fn literals(source: &str) -> Vec<String> {
    let code = source.split("\nmod tests {").next().unwrap_or_default().replace("'\"'", "");
    let (mut letters, mut all) = (code.chars().peekable(), Vec::new());
    let mut open: Option<String> = None;
    while let Some(letter) = letters.next() {
        match (letter, &mut open) {
            ('/', None) if letters.peek() == Some(&'/') => {
                while letters.next_if(|next| *next != '\n').is_some() {}
            }
            ('"', None) => open = Some(String::new()),
            (_, None) => {}
            ('"', Some(_)) => all.extend(open.take()),
            ('\\', Some(text)) => match letters.next() {
                Some('\n') => while letters.next_if(char::is_ascii_whitespace).is_some() {},
                Some('n') => text.push(' '),
                escaped => text.extend(escaped),
            },
            (_, Some(text)) => text.push(letter),
        }
    }
    all
}
