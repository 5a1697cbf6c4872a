//! The cause of a problem, and its fixes. Warnings, checks and errors share this type, and become text only when they are shown.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A cause with its fixes. It is displayed as `cause: first fix, or second fix`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The cause. It may end with advice that has no [`Fix`] of its own.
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
}

impl Diagnosis {
    /// Creates a diagnosis without fixes.
    pub fn new(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), fixes: Vec::new() }
    }

    /// Adds a fix, which is less safe than the earlier ones.
    #[must_use]
    pub fn fix(mut self, fix: Fix) -> Self {
        self.fixes.push(fix);
        self
    }
}

impl Fix {
    /// Creates a fix that the operator carries out by hand.
    pub fn manual(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None }
    }

    /// Creates a fix that needs all of these commands, in their order.
    pub fn run<const N: usize>(commands: [&str; N]) -> Self {
        Self {
            text: format!("run `{}`", commands.join("` and `")),
            command: Some(commands.join(" && ")),
        }
    }

    /// Creates a fix that has a description and a command: ``load the module with `modprobe tun` ``.
    pub fn with(text: &str, command: &str) -> Self {
        Self { text: format!("{text} with `{command}`"), command: Some(command.to_owned()) }
    }

    /// Adds the condition under which the fix is right.
    #[must_use]
    pub fn only_if(self, condition: &str) -> Self {
        Self { text: format!("{} if {condition}", self.text), ..self }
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
