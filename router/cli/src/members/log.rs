//! `weft member log`.

use weft_api::members::LogEntry;
use weft_api::path;
use weft_api::utc::utc;
use weft_client::Client;

use crate::{Failure, get, output, render};

/// Prints the statements of the authority, and the joins by token.
pub(crate) fn log(client: &Client, json: bool) -> Result<(), Failure> {
    let entries: Vec<LogEntry> = get(client, path::LOG)?;
    let line =
        |entry: &LogEntry| format!("{} {}: {}\n", utc(entry.time), entry.by, describe(entry));
    let text: String = entries.iter().map(line).collect();
    output::show(json, &entries, |_| if text.is_empty() { "no statements\n".into() } else { text })
}

fn describe(entry: &LogEntry) -> String {
    let subject = render::name(&entry.subject, &entry.nickname);
    let detail = render::clean(&entry.detail);
    match entry.action.as_str() {
        "revoke" => format!("{subject} is no longer a member"),
        "remove" => format!("{subject} lost its addresses"),
        "confirm" => "new nodes join this address ring only".to_owned(),
        "merge" => "two address rings were merged".to_owned(),
        "admit" if detail.is_empty() => format!("{subject} is a member"),
        "admit" => format!("{subject} is a member: {detail}"),
        "join" => format!("{subject} joined with a token"),
        "succeed" => format!("the secret {subject} replaces {}", entry.authority),
        "close-sponsor" => format!("{subject} can admit no further nodes"),
        "close-token" => format!("the token {subject} can admit no further nodes"),
        "require-proof" => "new members need the key of their token".to_owned(),
        "apply" => format!("signed {detail}, written on {subject}"),
        "delete" => format!("signed the deletion of {detail}, written on {subject}"),
        "unknown" => "a statement that needs a newer Weft".to_owned(),
        other => format!("{other} {subject}"),
    }
}
