//! The results of `weft check`.

use serde::Serialize;

use crate::diagnosis::{Diagnosis, Fix};
use crate::problem::{Code, Problem, Severity};

/// The result of a check. It is serialized as a [`Row`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(into = "Row")]
pub struct Check {
    /// The subject, one word.
    pub name: &'static str,
    /// A sentence about the success, or the problem.
    pub outcome: Result<String, Problem>,
}

/// A check as `weft check` prints it.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The subject, one word.
    pub name: &'static str,
    /// The state of the subject.
    pub state: State,
    /// The result, as a sentence for people. It includes all advice that `cure` does not express.
    pub message: String,
    /// The command of the safest fix, if that fix has a command and no condition.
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
        Self { name, outcome: Ok(message.into()) }
    }

    /// Creates the result of a check that found a problem. The problem's code is the check's name.
    pub fn of(name: &'static str, severity: Severity, diagnosis: impl Into<Diagnosis>) -> Self {
        let problem = Problem { code: name.to_owned(), severity, diagnosis: diagnosis.into() };
        Self { name, outcome: Err(problem) }
    }

    /// Calls [`Self::of`] with [`Severity::Warn`].
    pub fn warn(name: &'static str, diagnosis: impl Into<Diagnosis>) -> Self {
        Self::of(name, Severity::Warn, diagnosis)
    }

    /// Calls [`Self::of`] with [`Severity::Fail`].
    pub fn fail(name: &'static str, diagnosis: impl Into<Diagnosis>) -> Self {
        Self::of(name, Severity::Fail, diagnosis)
    }

    /// Gives the problem the code with which the daemon reports it.
    #[must_use]
    pub fn with_code(self, code: Code) -> Self {
        let code = code.as_str().to_owned();
        Self { outcome: self.outcome.map_err(|problem| Problem { code, ..problem }), ..self }
    }

    /// Returns the state of the subject.
    pub fn state(&self) -> State {
        match self.outcome {
            Ok(_) => State::Ok,
            Err(Problem { severity: Severity::Warn, .. }) => State::Warn,
            Err(Problem { severity: Severity::Fail, .. }) => State::Fail,
        }
    }
}

impl From<Check> for Row {
    fn from(check: Check) -> Self {
        let (name, state) = (check.name, check.state());
        let diagnosis = match check.outcome {
            Ok(message) => return Self { name, state, message, cure: None },
            Err(problem) => problem.diagnosis,
        };
        let safest = diagnosis.fixes.first().filter(|fix| fix.condition.is_none());
        let cure = safest.and_then(|fix| fix.command.clone());
        let message = match diagnosis.fixes[..] {
            [Fix { purpose: None, .. }] if cure.is_some() => diagnosis.cause,
            _ => diagnosis.to_string(),
        };
        Self { name, state, message, cure }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_fix_or_condition_is_lost() {
        let (manual, run) = (Fix::manual("do b"), Fix::run(["x", "y z"]));
        for (fixes, message, cure) in [
            (vec![run.clone()], "a", Some("x && y z")),
            (vec![run.clone(), manual.clone()], "a: run `x` and `y z`, or do b", Some("x && y z")),
            (vec![manual, run.clone()], "a: do b, or run `x` and `y z`", None),
            (vec![run.only_if("c")], "a: run `x` and `y z` if c", None),
            (vec![Fix::with("load it", "x")], "a: load it with `x`", Some("x")),
            (Vec::new(), "a", None),
        ] {
            assert_eq!(
                json!(Check::warn("test", Diagnosis { cause: "a".into(), fixes })),
                json!({"name": "test", "state": "warn", "message": message, "cure": cure})
            );
        }
    }
}
