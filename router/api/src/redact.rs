//! Hides secrets and join tokens in text for people.
//!
//! Operators paste them in the wrong place, and messages quote what was typed. The code that writes a message need
//! not handle this: the command line, the log and the CNI plugins pass all their output through [`redact`].

/// The prefixes of join tokens and secrets, the longer one first, and the texts that replace them.
const KINDS: [(&str, &str); 2] =
    [("weft1-join-", "<a join token, not shown>"), ("weft1-", "<a secret, not shown>")];

/// The text that replaces the digits of a secret or token whose prefix is missing.
const UNKNOWN: &str = "<a secret or token, not shown>";

/// The minimum number of hex digits after a prefix. Hosts and Pods may be called `weft1-...` too.
const MIN_DIGITS: usize = 16;

/// Returns the text without the secrets and join tokens in it, including those that have a typo, are cut short, or
/// lack their prefix. The replacements need no escaping in JSON.
/// The passwords in URLs are hidden too.
pub fn redact(text: &str) -> String {
    let text = without_passwords(text);
    let mut result = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphanumeric()) {
        let (before, from) = rest.split_at(start);
        let end = from.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(from.len());
        let (word, after) = from.split_at(end);
        rest = after;
        result.push_str(before);
        let digits = word.bytes().filter(u8::is_ascii_hexdigit).count();
        let is_key = digits >= MIN_DIGITS && 4 * digits >= 3 * word.len();
        let kind = KINDS.into_iter().find(|(prefix, _)| is_key && ends_with(&result, prefix));
        if let Some((prefix, replacement)) = kind {
            result.truncate(result.len() - prefix.len());
            result.push_str(replacement);
        } else if is_key && word.split(|c: char| !c.is_ascii_hexdigit()).any(is_longer_than_names) {
            result.push_str(UNKNOWN);
        } else {
            result.push_str(word);
        }
    }
    result.push_str(rest);
    result
}

/// Hides what precedes the `@` in a URL. In a line about a proxy, the URL may lack its scheme.
fn without_passwords(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let may_lack_scheme = line.contains('@') && line.to_ascii_lowercase().contains("proxy");
        for word in line.split_inclusive(|c: char| c.is_whitespace() || c == '"') {
            let start = match word.find("://") {
                Some(scheme) => Some(scheme + 3),
                None => may_lack_scheme.then(|| {
                    word.find('=').filter(|at| word.find(':') > Some(*at)).map_or(0, |at| at + 1)
                }),
            };
            let user = start.zip(word.rfind('@')).and_then(|(start, end)| word.get(start..end));
            // Messages show the form of a URL with these words.
            match user.filter(|user| {
                user.contains(':') && user.trim_start_matches('[') != "USER:PASSWORD"
            }) {
                Some(user) => {
                    result.push_str(&word.replacen(user, "<user and password, not shown>", 1))
                }
                None => result.push_str(word),
            }
        }
    }
    result
}

fn ends_with(text: &str, suffix: &str) -> bool {
    let end = text.len().checked_sub(suffix.len()).and_then(|start| text.get(start..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(suffix))
}

/// Returns whether hex digits are neither the name of a node or container (64), nor a longer hash (96, 128).
fn is_longer_than_names(digits: &str) -> bool {
    !matches!(digits.len(), 0..=64 | 96 | 128)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_of_proxies_are_hidden() {
        for text in [
            "to http://me:p@ss=@proxy:1/",
            "proxy = \"me:p@ss=@host:1\"",
            "HTTPS_PROXY=me:p@ss=@host",
        ] {
            assert_eq!(redact(text), text.replace("me:p@ss=", "<user and password, not shown>"));
        }
        for text in [
            "http://[USER:PASSWORD@]HOST",
            "ssh://me@host:22",
            "image weft:1@sha256",
            "at 10.0.0.1:6783,https://10.0.0.1:443",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn secrets_and_tokens_are_hidden_even_if_damaged() {
        let digits = "0123456789abcdef01".repeat(4);
        for (text, expected) in [
            (format!("\"/etc/weft1-{digits}\": é"), "\"/etc/<a secret, not shown>\": é"),
            (format!("WEFT1-{}", digits.to_uppercase()), "<a secret, not shown>"),
            (format!("weft1-{}", &digits[..20]), "<a secret, not shown>"),
            (format!("weft1-{}", digits.replace('5', "s")), "<a secret, not shown>"),
            (format!("weft1-join-{digits}@h1:6783"), "<a join token, not shown>@h1:6783"),
            (format!("eft1-{digits}"), "eft1-<a secret or token, not shown>"),
        ] {
            assert_eq!(redact(&text), expected);
        }
    }

    #[test]
    fn names_are_kept() {
        let node = "0123456789abcdef".repeat(4);
        for text in ["weft1-7d9f8c6b5d-x2x4z", "secrets begin with \"weft1-\"", "ü", "", &node] {
            assert_eq!(redact(text), text);
        }
    }
}
