//! The output of `weft check --json`.

use serde::Serialize;

use crate::diagnosis::Diagnosis;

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

    /// Creates the result of a check that found a problem. Only the command of the safest fix can become its cure.
    pub fn of(name: &'static str, state: State, diagnosis: impl Into<Diagnosis>) -> Self {
        let diagnosis = diagnosis.into();
        match diagnosis.fixes.first().and_then(|fix| fix.command.clone()) {
            Some(command) => Self::bad(name, state, diagnosis.cause, command),
            None => Self { name, state, message: diagnosis.to_string(), cure: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::Fix;

    #[test]
    fn cure_is_the_command_of_the_safest_fix() {
        let (manual, run) = (Fix::manual("do b"), Fix::run(["x", "y z"]));
        for (fixes, message, cure) in [
            (vec![run.clone(), manual.clone()], "`a` fails", Some("x && y z")),
            (vec![manual, run.only_if("c")], "`a` fails: do b, or run `x` and `y z` if c", None),
            (Vec::new(), "`a` fails", None),
        ] {
            let check =
                Check::of("test", State::Warn, Diagnosis { cause: "`a` fails".into(), fixes });
            assert_eq!((check.message.as_str(), check.cure.as_deref()), (message, cure));
        }
    }
}
