//! The kinds of names. Those of Kubernetes have the syntax of `k8s.io/apimachinery`.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

/// The longest DNS label (RFC 1123), name part of a label's key, label value, and nickname.
const MAX_LABEL: usize = 63;
/// The longest DNS subdomain, as Kubernetes counts it.
const MAX_SUBDOMAIN: usize = 253;
/// The longest name of a port (RFC 6335, section 5.1), and of an interface.
const MAX_SHORT: usize = 15;

macro_rules! names {
    ($($(#[$doc:meta])* $name:ident, $is_valid:expr, $rule:expr;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(String);

        impl $name {
            /// Checks a text without copying it.
            ///
            /// # Errors
            /// The rule.
            pub fn check(text: &str) -> Result<(), &'static str> {
                let is_valid: fn(&str) -> bool = $is_valid;
                if is_valid(text) { Ok(()) } else { Err($rule) }
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                parse(text, Self::check).map(Self)
            }
        }

        impl Deref for $name {
            type Target = str;

            fn deref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl PartialEq<&str> for $name {
            fn eq(&self, other: &&str) -> bool {
                self.0 == *other
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }
    )*};
}

names! {
    /// The name of a namespace.
    NamespaceName, |text| text.len() <= MAX_LABEL && is_dns_label(text),
    "must be 1 to 63 of a-z, 0-9 and -, a letter or digit first and last";

    /// The name of an object of Kubernetes: a Node, a Pod or a policy.
    Subdomain, is_subdomain,
    "must be 1 to 253 of a-z, 0-9, - and ., a letter or digit first and last in each part";

    /// The name of an attached Pod. Containers have names that Kubernetes would refuse, and no policy depends on a name.
    PodName, |text| (1..=MAX_SUBDOMAIN).contains(&text.len()) && !text.contains(|c| c == '/' || is_invisible(c)),
    "must have 1 to 253 bytes, and neither a space nor a slash; the namespace is given separately";

    /// The key of a label.
    LabelKey, |text| match text.split_once('/') {
        Some((prefix, name)) => is_subdomain(prefix) && is_label_word(name),
        None => is_label_word(text),
    },
    "is no key of a label: 1 to 63 of a-z, A-Z, 0-9, -, _ and ., a letter or digit first and last, optionally after a DNS \
     name and a slash";

    /// The value of a label, which may be empty.
    LabelValue, |text| text.is_empty() || is_label_word(text),
    "is no value of a label: at most 63 of a-z, A-Z, 0-9, -, _ and ., a letter or digit first and last";

    /// The name of a port.
    PortName,
    |text| text.len() <= MAX_SHORT && is_dns_label(text) && text.contains(char::is_lowercase) && !text.contains("--"),
    "is no name of a port: 1 to 15 of a-z, 0-9 and single -, a letter among them, a letter or digit first and last";

    /// The name of a node for people. It appears in tables and in `name(nickname)`.
    Nickname,
    |text| (1..=MAX_LABEL).contains(&text.len()) && text.chars().all(|c| c.is_ascii_graphic() && !"()".contains(c)),
    "must be 1 to 63 ASCII letters, digits and punctuation without parentheses";

    /// The name of an interface of the host. It needs no escape for nft, iptables or a shell, and is no pattern there.
    Interface,
    |text| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@+".contains(c);
        is_device(text) && text.chars().all(is_plain) && !text.starts_with('-') && !text.ends_with('+')
    },
    "must be the name of an interface: 1 to 15 of a-z, A-Z, 0-9, -, _ and .";

    /// The name of an interface in a Pod, by the kernel's rules. The kernel would replace `%d` by a number.
    PodInterface, is_device,
    "must be the name of an interface: 1 to 15 bytes, without a space, /, : or %";
}

impl NamespaceName {
    /// Returns the namespace for a name that follows the rules of other software, such as a project of Compose.
    pub fn derived_from(text: &str) -> Option<Self> {
        let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
        text.chars().map(plain).take(MAX_LABEL).collect::<String>().trim_matches('-').parse().ok()
    }
}

impl PodName {
    /// Returns the Pod's name for a name that follows the rules of other software, such as a group of Nomad.
    pub fn derived_from(text: &str) -> Option<Self> {
        let name = text.replace(|c| c == '/' || is_invisible(c), "-");
        name.get(..name.floor_char_boundary(MAX_SUBDOMAIN))?.parse().ok()
    }
}

/// Parses `key=value`.
///
/// # Errors
/// The part that is invalid, and its rule.
pub fn label(text: &str) -> Result<(LabelKey, LabelValue), String> {
    let (key, value) = text.split_once('=').ok_or("write key=value")?;
    Ok((
        key.parse().map_err(|why| format!("{key:?} {why}"))?,
        value.parse().map_err(|why| format!("{value:?} {why}"))?,
    ))
}

/// Checks a text. The error suggests a similar one that is valid.
fn parse(text: &str, check: fn(&str) -> Result<(), &'static str>) -> Result<String, String> {
    let Err(rule) = check(text) else { return Ok(text.to_owned()) };
    let trimmed = text.trim().trim_matches(['"', '\'']);
    let similar = [trimmed.to_owned(), trimmed.to_lowercase().replace(['_', ' '], "-")];
    Err(match similar.iter().find(|other| check(other).is_ok()) {
        Some(other) => format!("{rule}; did you mean {other:?}?"),
        None => rule.to_owned(),
    })
}

fn is_invisible(c: char) -> bool {
    c.is_whitespace() || crate::escape::is_command(c)
}

fn is_device(text: &str) -> bool {
    (1..=MAX_SHORT).contains(&text.len())
        && !matches!(text, "." | "..")
        && !text.contains(|c| "/:%".contains(c) || is_invisible(c))
}

fn is_dns_label(text: &str) -> bool {
    is_framed(text, |c| c.is_ascii_lowercase() || c.is_ascii_digit(), "-")
}

fn is_subdomain(text: &str) -> bool {
    text.len() <= MAX_SUBDOMAIN && text.split('.').all(is_dns_label)
}

fn is_label_word(text: &str) -> bool {
    text.len() <= MAX_LABEL && is_framed(text, |c| c.is_ascii_alphanumeric(), "-_.")
}

/// Returns whether the text begins and ends with a plain character, and consists of plain characters and those
/// in `inner`.
fn is_framed(text: &str, is_plain: fn(char) -> bool, inner: &str) -> bool {
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|c| is_plain(c) || inner.contains(c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{for_shell, for_terminal};

    type Check = fn(&str) -> Result<(), &'static str>;

    const ALL: [Check; 9] = [
        NamespaceName::check,
        Subdomain::check,
        PodName::check,
        LabelKey::check,
        LabelValue::check,
        PortName::check,
        Nickname::check,
        Interface::check,
        PodInterface::check,
    ];

    /// Asserts that a rule accepts the good texts and refuses the bad ones.
    fn check(rule: Check, good: &[&str], bad: &[&str]) {
        for text in good {
            assert_eq!(rule(text), Ok(()), "{text:?}");
        }
        for text in bad {
            assert!(rule(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn names_follow_the_syntax_of_kubernetes() {
        let (long, longer) = ("a".repeat(63), "a".repeat(64));
        check(
            NamespaceName::check,
            &["a", "a-1", "1", &long],
            &["", "-a", "a-", "A", "a.b", "ä", &longer],
        );
        let subdomain = ["a".repeat(126), "a".repeat(126)].join(".");
        check(
            Subdomain::check,
            &["a", "a.b", "a-1.b", &subdomain],
            &["", ".", "a.", ".a", "a..b", "A", "a_b", &(subdomain.clone() + "a")],
        );
        check(
            LabelKey::check,
            &["app", "A_b.c-d", "example.com/app", "1", &long],
            &["", "-a", "a/", "/a", "a/b/c", "Example.com/a", "a b", &longer],
        );
        check(LabelValue::check, &["", "a", "A.b_c-1", &long], &["-", "a-", "a b", "a/b", &longer]);
        check(
            PortName::check,
            &["http", "h", "serve-80-tcp", "a1234567890123"],
            &["", "80", "-http", "http-", "ht--tp", "Http", "abcdefghijklmnop", "a_b"],
        );
    }

    #[test]
    fn names_of_hosts_and_containers_have_their_own_rules() {
        check(PodName::check, &["My_Shop-db-1", "büro"], &["", "shop/db", "a b", "a\u{202e}b"]);
        check(
            Nickname::check,
            &["h1", "Edge_7.example"],
            &["", "edge 1", "a(b)", "a\nb", &"a".repeat(64)],
        );
        check(
            Interface::check,
            &["weft", "br-0.7"],
            &["", "..", "a\"b", "a\\", "br*", "br+", "-x", "a;b", "abcdefghijklmnop"],
        );
        check(PodInterface::check, &["eth0", "nät"], &["", ".", "eth%d", "a:1", "a b"]);
    }

    #[test]
    fn errors_suggest_a_valid_name() {
        assert!(
            "My_Shop".parse::<NamespaceName>().unwrap_err().ends_with("did you mean \"my-shop\"?")
        );
        assert!(label("App = Web").unwrap_err().ends_with("did you mean \"App\"?"));
        assert!(label("app=web ").unwrap_err().starts_with("\"web \" is no value of a label"));
    }

    proptest! {
        #[test]
        fn valid_names_are_harmless_and_suggestions_are_valid(text in "[a-cA-C0-2 _./\"';*\\\\\n\u{1b}\u{202e}ä-]{0,6}|.{0,70}") {
            for check in ALL {
                match parse(&text, check) {
                    Ok(name) => prop_assert!(name == text && for_terminal(&name) == name && !name.contains(' ')),
                    Err(why) => {
                        let suggested = why.split_once("did you mean ").map(|(_, rest)| rest.trim_end_matches('?'));
                        let suggested = suggested.and_then(|quoted| serde_json::from_str::<String>(quoted).ok());
                        prop_assert!(suggested.is_none_or(|other| check(&other).is_ok()));
                    }
                }
            }
            prop_assert!(Interface::check(&text).is_err() || for_shell(&text) == text);
        }

        #[test]
        fn derived_names_exist_and_keep_valid_ones(text in "[a-z][a-z0-9]{0,9}", rest in ".{0,300}") {
            prop_assert_eq!(NamespaceName::derived_from(&text), text.parse().ok());
            prop_assert_eq!(PodName::derived_from(&text), text.parse().ok());
            let odd = text + &rest;
            prop_assert!(NamespaceName::derived_from(&odd).is_some() && PodName::derived_from(&odd).is_some());
        }
    }
}
