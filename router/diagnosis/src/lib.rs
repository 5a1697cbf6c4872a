//! The cause of a problem, and its fixes. Warnings, checks and errors share this type, and become text only when they are shown.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A cause with its fixes. It is displayed as `cause: first fix, or second fix`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The cause, without advice.
    pub cause: String,
    /// The alternative fixes, the safest first.
    pub fixes: Vec<Fix>,
}

/// One way to solve a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fix {
    /// The advice, in the imperative.
    pub text: String,
    /// The line for a shell that carries it out, if there is one.
    pub command: Option<String>,
    /// The purpose of the command, if the text states one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub purpose: Option<String>,
    /// The condition under which the fix is right, if the text states one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
}

impl Diagnosis {
    /// Creates a diagnosis without fixes.
    pub fn new(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), fixes: Vec::new() }
    }

    /// Puts the effect, or the action that has failed, in front of the cause.
    #[must_use]
    pub fn context(self, effect: impl fmt::Display) -> Self {
        Self { cause: format!("{effect}: {}", self.cause), ..self }
    }

    /// Adds a fix, which is less safe than the earlier ones.
    #[must_use]
    pub fn fix(mut self, fix: Fix) -> Self {
        self.fixes.push(fix);
        self
    }

    /// Adds a [`Fix::manual`].
    #[must_use]
    pub fn advise(self, text: impl Into<String>) -> Self {
        self.fix(Fix::manual(text))
    }

    /// Adds a [`Fix::run`] with one command.
    #[must_use]
    pub fn run(self, command: impl AsRef<str>) -> Self {
        self.fix(Fix::run([command.as_ref()]))
    }
}

impl Fix {
    /// Creates a fix that the operator carries out by hand.
    pub fn manual(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None, purpose: None, condition: None }
    }

    /// Creates a fix that needs all of these commands, in their order.
    pub fn run<const N: usize>(commands: [&str; N]) -> Self {
        let text = format!("run `{}`", commands.join("` and `"));
        Self { command: Some(commands.join(" && ")), ..Self::manual(text) }
    }

    /// Creates a fix that has a description and a command: ``load the module with `modprobe tun` ``.
    pub fn with(text: &str, command: &str) -> Self {
        let fix = Self::manual(format!("{text} with `{command}`"));
        Self { command: Some(command.to_owned()), purpose: Some(text.to_owned()), ..fix }
    }

    /// Adds the condition under which the fix is right.
    #[must_use]
    pub fn only_if(self, condition: &str) -> Self {
        let text = format!("{} if {condition}", self.text);
        Self { text, condition: Some(condition.to_owned()), ..self }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        let mut separators = std::iter::once(": ").chain(std::iter::repeat(", or "));
        self.fixes
            .iter()
            .try_for_each(|fix| write!(f, "{}{}", separators.next().unwrap_or_default(), fix.text))
    }
}

impl std::error::Error for Diagnosis {}

impl<T: AsRef<str>> From<T> for Diagnosis {
    fn from(cause: T) -> Self {
        Self::new(cause.as_ref())
    }
}

/// The number of items that [`few`] names.
const FEW: usize = 5;

/// Returns a list for a message, which names only the first items: `a, b, c, d, e and 2 more`.
pub fn few(items: impl IntoIterator<Item: fmt::Display>) -> String {
    let mut items = items.into_iter();
    let named: Vec<_> = items.by_ref().take(FEW).map(|item| item.to_string()).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_counts_the_items_that_it_leaves_out() {
        assert_eq!(
            [0, 1, 5, 7].map(|n| few(0..n)),
            ["", "0", "0, 1, 2, 3, 4", "0, 1, 2, 3, 4 and 2 more"]
        );
    }
}
