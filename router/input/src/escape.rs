//! Escapes text, so that neither a terminal nor a shell interprets it.

/// Returns whether a terminal obeys a character instead of showing it. That includes the characters that change
/// the direction of text.
pub(crate) fn is_command(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the control characters in a text, so that it is one line.
pub fn for_terminal(text: &str) -> String {
    // In YAML, these two end a comment.
    escape(text, |c| is_command(c) || matches!(c, '\u{2028}' | '\u{2029}'))
}

/// Escapes the control characters in a text, except line feeds and tabs.
pub fn lines_for_terminal(text: &str) -> String {
    escape(text, |c| is_command(c) && !"\n\t".contains(c))
}

fn escape(text: &str, is_escaped: fn(char) -> bool) -> String {
    let mut clean = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            clean.extend(c.escape_default());
        } else {
            clean.push(c);
        }
    }
    clean
}

/// Returns a text as one word of a command that people paste. It has quotes only if it needs them.
pub fn for_shell(text: impl std::fmt::Display) -> String {
    let text = text.to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/@+=%".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn shell_reads_a_word_as_the_text(texts in prop::collection::vec("[a ;'\"$`\\\\*~#(&\n-]{0,8}", 1..20)) {
            let words: Vec<_> = texts.iter().map(for_shell).collect();
            let output = Command::new("sh").args(["-c", &format!("printf '%s|' {}", words.join(" "))]).output().unwrap();
            prop_assert_eq!(String::from_utf8(output.stdout).unwrap(), texts.join("|") + "|");
        }

        #[test]
        fn terminal_gets_no_commands(text in "[a\u{1b}\u{9b}\u{202e}\r\n\t]{0,9}") {
            prop_assert!(for_terminal(&text).chars().all(|c| c.is_ascii_graphic()));
            let lines = lines_for_terminal(&text);
            prop_assert_eq!(lines.matches('\n').count(), text.matches('\n').count());
            prop_assert!(lines.chars().all(|c| c.is_ascii_graphic() || "\n\t".contains(c)));
        }
    }
}
