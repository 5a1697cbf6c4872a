//! The secrets that one node accepts: one, or two during a rotation.

use super::{MeshSecret, SecretError};

/// One secret, or two while a mesh changes from one to the other. Members of either authority are admitted.
#[derive(Clone, Debug)]
pub struct Secrets {
    first: MeshSecret,
    second: Option<MeshSecret>,
}

impl Secrets {
    /// Reads one secret from each line. Empty lines are ignored.
    ///
    /// # Errors
    /// [`SecretsError`]. Its text never contains a secret.
    pub fn parse(text: &str) -> Result<Self, SecretsError> {
        let mut lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
        let Some((number, first)) = lines.next() else {
            return Err(SecretsError::Only(SecretError::Empty));
        };
        let second = lines.next();
        if lines.next().is_some() {
            return Err(SecretsError::TooMany);
        }
        let Some((second_number, second)) = second else {
            return Ok(MeshSecret::parse(first)?.into());
        };
        let parse = |number: usize, line| {
            let line_number = number.saturating_add(1);
            MeshSecret::parse(line).map_err(|why| SecretsError::Line { line_number, why })
        };
        let (first, second) = (parse(number, first)?, parse(second_number, second)?);
        if first.authority().key() == second.authority().key() {
            return Err(SecretsError::Twice);
        }
        Ok(Self { first, second: Some(second) })
    }

    /// Returns all secrets, in the order of the text.
    pub fn iter(&self) -> impl Iterator<Item = &MeshSecret> {
        std::iter::once(&self.first).chain(&self.second)
    }
}

impl From<MeshSecret> for Secrets {
    fn from(first: MeshSecret) -> Self {
        Self { first, second: None }
    }
}

/// The reason why a text was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretsError {
    /// The only secret is invalid.
    #[error(transparent)]
    Only(#[from] SecretError),
    /// One of two secrets is invalid.
    #[error("line {line_number}: {why}")]
    Line {
        /// The line number, from 1.
        line_number: usize,
        /// The reason.
        why: SecretError,
    },
    /// Both secrets are the same.
    #[error("both lines hold the same mesh secret; remove one of them")]
    Twice,
    /// There are more than two secrets.
    #[error(
        "more than two mesh secrets; keep only the old one and the new one, each on its own line"
    )]
    TooMany,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(byte: u8) -> String {
        MeshSecret::from_entropy([byte; 32]).to_text().to_string()
    }

    #[test]
    fn one_or_two_secrets_are_accepted() {
        let (a, b) = (text(1), text(2));
        let texts = |secrets: Secrets| -> Vec<_> {
            secrets.iter().map(|secret| secret.to_text().to_string()).collect()
        };
        let one = Secrets::parse(&format!("\n  {a}\r\n\n")).unwrap();
        assert_eq!(texts(one), std::slice::from_ref(&a));
        let two = Secrets::parse(&format!("{b}\n{a}\n")).unwrap();
        assert_eq!(texts(two), [b, a]);
    }

    #[test]
    fn errors_name_the_line_and_hide_the_secret() {
        let (a, b, c) = (text(1), text(2), text(3));
        let refused = |text: &str| Secrets::parse(text).unwrap_err();
        assert_eq!(refused(" \n\n"), SecretsError::Only(SecretError::Empty));
        assert_eq!(refused("password"), SecretsError::Only(SecretError::NotGenerated));
        let why = SecretError::NotGenerated;
        assert_eq!(
            refused(&format!("{a}\n\npassword\n")),
            SecretsError::Line { line_number: 3, why }
        );
        assert!(!refused(&format!("{a}\npassword")).to_string().contains("password"));
        let cut = &b[..b.len() - 1];
        let why = SecretError::Checksum;
        assert_eq!(refused(&format!("{cut}\n{a}")), SecretsError::Line { line_number: 1, why });
        assert_eq!(refused(&format!("{a}\n{}", a.to_uppercase())), SecretsError::Twice);
        assert_eq!(refused(&format!("{a}\n{b}\n{c}")), SecretsError::TooMany);
    }
}
