//! The output of `weft check --json`.

use serde::Serialize;

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The subject, one word.
    pub name: &'static str,
    /// The state of the subject.
    pub state: State,
    /// The result, as a sentence for people.
    pub message: String,
    /// The command that helps. It is absent if all is well, or if the message says what to do.
    pub cure: Option<String>,
}

/// The state of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// All is well.
    Ok,
    /// Weft works, but something else does not, or soon will not.
    Warn,
    /// Weft, or the network of Pods, does not work.
    Fail,
}

impl Check {
    /// Creates the result of a check that found no problem.
    pub fn ok(name: &'static str, message: impl Into<String>) -> Self {
        Self { name, state: State::Ok, message: message.into(), cure: None }
    }

    /// Creates the result of a check that found a problem, with the command that helps.
    pub fn bad(
        name: &'static str,
        state: State,
        message: impl Into<String>,
        cure: impl Into<String>,
    ) -> Self {
        Self { name, state, message: message.into(), cure: Some(cure.into()) }
    }

    /// Creates a check from an error or a warning: `what is wrong: run COMMAND`, with the command in backticks. Several
    /// commands are joined if all of them are needed. If the command is only the second choice, the text stays whole.
    pub fn from_text(name: &'static str, state: State, text: &str) -> Self {
        let mut parts = text.split('`');
        let before = parts.next().unwrap_or_default();
        let split = before.rsplit_once(": ").filter(|(_, fix)| !fix.contains(", or, if "));
        let (Some((message, _)), Some(first)) = (split, parts.next()) else {
            return Self { name, state, message: text.to_owned(), cure: None };
        };
        let mut cure = first.to_owned();
        while let (Some(" and "), Some(next)) = (parts.next(), parts.next()) {
            cure = format!("{cure} && {next}");
        }
        Self::bad(name, state, message, cure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cure_consists_of_the_necessary_commands() {
        for (text, message, cure) in [
            ("no module: run `modprobe tun`, or do it: by hand", "no module", Some("modprobe tun")),
            ("a: b: run `x` and `y z`", "a: b", Some("x && y z")),
            ("a: start it with `x` or `y`", "a", Some("x")),
            ("`x` is wrong: change it", "`x` is wrong: change it", None),
            ("a: do b, or, if c, run `x`", "a: do b, or, if c, run `x`", None),
            ("a: update the kernel", "a: update the kernel", None),
        ] {
            let check = Check::from_text("test", State::Warn, text);
            assert_eq!((check.message.as_str(), check.cure.as_deref()), (message, cure));
        }
    }
}
