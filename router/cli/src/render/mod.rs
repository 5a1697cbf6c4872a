//! Tables for people.
//!
//! Rows are sorted, so that outputs can be compared. Control characters in text from other nodes
//! are escaped: a nickname must not be able to control the reader's terminal.

mod checks;
mod enforcement;
pub(super) mod flows;
mod matrix;
mod members;
mod networks;
mod objects;
mod overview;
mod ping;
mod problems;
mod ps;
mod removals;
pub(super) mod table;
mod tables;
mod trace;
mod upgrade;
pub(super) mod weave;

use std::net::SocketAddr;

use weft_api::nodes::NodeStatus;

pub(super) use checks::checks;
pub(super) use enforcement::{drop_counts, dropped, explanation};
pub(super) use matrix::matrix;
pub(super) use members::{kept_objects, members, names, tokens};
pub(super) use networks::{exits, networks, state_word};
pub(super) use objects::{objects, preview};
pub(super) use overview::{nodes, overview, row as node_row};
pub(super) use ping::{Round, is_connected, ping};
pub(super) use problems::{grouped, ill_health, is_unhealthy, problems, unreadiness};
pub(super) use ps::{addresses, ps};
pub(super) use removals::removals;
pub(super) use tables::{connections, ipam, peers, policies, targets};
pub(super) use trace::{Note, Step, Trace, Verdict, trace};
pub(super) use weft_input::for_terminal as clean;

/// The number of digits of a full name that are shown, and that commands accept in its place.
pub(super) const SHORT_NAME: usize = 10;

/// Returns a node's name for people: `a1b2c3d4e5(h1)`, or `a1b2c3d4e5` if the nickname is unknown.
pub(super) fn name(peer: &str, nickname: &str) -> String {
    let short: String = peer.chars().take(SHORT_NAME).collect();
    if nickname.is_empty() {
        clean(&short)
    } else {
        format!("{}({})", clean(&short), clean(nickname))
    }
}

/// Returns a node's name for commands and tables: its nickname, if it has one.
pub(super) fn named(nickname: &str, peer: &str) -> String {
    if nickname.is_empty() { name(peer, "") } else { clean(nickname) }
}

/// Returns a node's name for tables, or the address that is dialled in vain.
pub(super) fn node_label(node: &NodeStatus) -> String {
    match (&node.peer, &node.address) {
        (Some(peer), _) => named(&node.nickname, peer),
        (None, address) => address.as_deref().map(clean).unwrap_or_default(),
    }
}

fn short(peer: &str) -> String {
    name(peer, "")
}

/// Adds colours for a terminal: lines that need attention are red, headings are bold.
pub(super) fn coloured(text: &str) -> String {
    let colour = |line: &str| {
        let is_heading = line.contains(' ') && !line.contains(|c: char| c.is_lowercase());
        let code = match line.as_bytes() {
            [b'!', ..] => "31",
            _ if is_heading => "1",
            _ => return format!("{line}\n"),
        };
        format!("\x1b[{code}m{line}\x1b[0m\n")
    };
    text.lines().map(colour).collect()
}

/// Returns a sort key: addresses in numerical order, then host names.
fn address_key(address: &str) -> (bool, Option<SocketAddr>, &str) {
    let parsed: Option<SocketAddr> = address.parse().ok();
    (parsed.is_none(), parsed, address)
}

/// Returns the width of the longest text, but at least `least`.
fn width<'a>(texts: impl IntoIterator<Item = &'a String>, least: usize) -> usize {
    texts.into_iter().map(|text| text.chars().count()).max().unwrap_or(0).max(least)
}

/// Example data for the tests of all tables.
#[cfg(test)]
mod example {
    pub(super) const H1: &str = "a1b2c3d4e5000000000000000000000000000000000000000000000000000001";
    pub(super) const H2: &str = "b1b2c3d4e5000000000000000000000000000000000000000000000000000002";
    pub(super) const H3: &str = "c1b2c3d4e5000000000000000000000000000000000000000000000000000003";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_warnings_and_headings_get_colours() {
        let expected = "\x1b[1mNODE STATE\x1b[0m\nh1 own\n\x1b[31m! down\x1b[0m\n";
        assert_eq!(coloured("NODE STATE\nh1 own\n! down\n"), expected);
    }

    #[test]
    fn name_consists_of_short_form_and_nickname() {
        assert_eq!(name(example::H1, "h1"), "a1b2c3d4e5(h1)");
        assert_eq!(name(example::H1, ""), "a1b2c3d4e5");
        assert_eq!(name("ab", "h1"), "ab(h1)");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(name(example::H1, "h1\n\u{1b}[2J"), "a1b2c3d4e5(h1\\n\\u{1b}[2J)");
        assert_eq!(clean("Zürich"), "Zürich");
    }

    #[test]
    fn addresses_are_sorted_numerically() {
        let mut texts = ["h1", "[fd99::1]:1", "10.0.0.10:1", "10.0.0.9:70", "10.0.0.9:8"];
        texts.sort_by(|a, b| address_key(a).cmp(&address_key(b)));
        assert_eq!(texts, ["10.0.0.9:8", "10.0.0.9:70", "10.0.0.10:1", "[fd99::1]:1", "h1"]);
    }
}
