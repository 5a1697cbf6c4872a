//! The places on this host from which the daemon gets its settings and its join token.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::Path;

use weft_config::Sources;
use weft_input::{ReadError, read_text};
use zeroize::Zeroizing;

use super::{Failure, output};

/// The configuration file that is read if it exists.
pub(super) const DEFAULT_FILE: &str = "/etc/weft/weft.toml";

/// The directory that exists if systemd manages the host.
pub(super) const SYSTEMD: &str = "/run/systemd/system";

/// The maximum length of a token in bytes. It fits into a pipe's buffer, and the limit prevents reading a large file
/// by mistake.
pub(super) const MAX_TOKEN: usize = 4096;

/// Returns the sources of the configuration on this host.
pub(super) fn sources(flags: &dyn Fn(&str) -> Option<String>) -> Sources<'_> {
    Sources {
        flags,
        environment: &|name| std::env::var_os(name),
        variables: std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect(),
        draft: None,
        default_file: DEFAULT_FILE.into(),
        hostname: nix::unistd::gethostname()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default(),
    }
}

/// Reads a token from a file or from standard input. The token is the last word, so the input may be the whole
/// command that `weft token new` printed.
pub(super) fn read_token(file: Option<&Path>) -> Result<Zeroizing<String>, Failure> {
    let stdin = io::stdin();
    let read = match file {
        Some(file) => read_text(File::open(file), MAX_TOKEN),
        None if stdin.is_terminal() => {
            output::eprint_lines("paste the join token, and press Enter");
            let mut line = Zeroizing::new(String::new());
            let read = stdin.lock().take(MAX_TOKEN as u64).read_line(&mut line);
            read.map(|_| line).map_err(ReadError::Io)
        }
        None => read_text(Ok(stdin), MAX_TOKEN),
    };
    let place = file.map_or_else(|| "standard input".to_owned(), |it| it.display().to_string());
    let text = read
        .map_err(|why| Failure::Usage(format!("cannot read the join token from {place}: {why}")))?;
    let token = text.split_whitespace().next_back().map(|word| Zeroizing::new(word.to_owned()));
    token.ok_or_else(|| {
        Failure::Usage(format!(
            "{place} is empty: create a token with `weft token new --secret-file FILE` on a member"
        ))
    })
}
