//! Writing to the terminal. A closed pipe, as in `weft status | head`, is no error.
//!
//! Secrets and join tokens are hidden in everything except the output of [`print_bytes`].

use std::io::{self, IsTerminal, Write};

use serde::Serialize;
use weft_api::redact::redact;

use super::Failure;
use super::render::clean;

/// Writes text to stdout.
pub(super) fn print(text: &str) -> Result<(), Failure> {
    print_bytes(redact(text).as_bytes())
}

/// Writes text to stdout. Returns false if nobody reads it any more.
pub(super) fn print_or_end(text: &str) -> Result<bool, Failure> {
    write(redact(text).as_bytes())
}

/// Writes bytes to stdout as they are, even a secret.
pub(super) fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    write(bytes).map(drop)
}

fn write(bytes: &[u8]) -> Result<bool, Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        result => Ok(result.is_ok()),
    }
}

/// Writes a value as indented JSON to stdout.
pub(super) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(&(serde_json::to_string_pretty(value).map_err(io::Error::from)? + "\n"))
}

/// Writes a value to stdout: as JSON, or as the text that `render` returns.
pub(super) fn show<T: Serialize + ?Sized>(
    json: bool,
    value: &T,
    render: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    if json { print_json(&value) } else { print(&render(value)) }
}

/// Returns whether stdout is a terminal with colours, and the user has not disabled them
/// (<https://no-color.org>).
pub(super) fn has_colour() -> bool {
    let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    io::stdout().is_terminal() && !unwanted && !dumb
}

/// Writes each line to stderr, as an error or a warning. Control characters are escaped, because the text may come from
/// another node. Failures are ignored, because there is no other place to report them.
pub(super) fn eprint_lines(lines: &str) {
    let mut stderr = io::stderr().lock();
    for line in redact(lines).lines() {
        let _ = writeln!(stderr, "weft: {}", clean(line));
    }
}

/// The destination of the log: stderr. Each write must be a whole event, so that no secret is split.
///
/// An event that cannot be written is lost. The subscriber would report the error to stderr, and panic.
pub(super) struct Log;

impl Write for Log {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(redact(&String::from_utf8_lossy(event)).as_bytes());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}
