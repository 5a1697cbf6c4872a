//! The changes of the configuration file with which the service starts as a member by its certificate.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;
use toml::de::DeTable;
use weft_config::Proxy;

use crate::Failure;

/// The keys that would make the daemon use something else than its certificate.
const DISABLED: [&str; 2] = ["secret-file", "join"];

/// A changed configuration file that waits next to the present one. It is deleted if it is dropped.
pub(super) struct NewSettings {
    file: NamedTempFile,
    path: PathBuf,
    /// Whether the peers of the token were added, because the file had none.
    pub(super) has_new_peers: bool,
}

impl NewSettings {
    /// Writes the changed file, with the owner and the mode of the present one. `proxy` is added unless the file has the
    /// key. If it has a password, only the owner may read the file.
    pub(super) fn prepare(
        path: &Path,
        peers: &[String],
        proxy: Option<&Proxy>,
    ) -> Result<Self, Failure> {
        let prepare = || {
            // A symbolic link stays one.
            let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
            let present = fs::metadata(&path).ok();
            let text = if present.is_some() { fs::read_to_string(&path)? } else { String::new() };
            let (mut text, has_new_peers) = changed(&text, peers).map_err(io::Error::other)?;
            let proxy = proxy.filter(|_| lacks(&text, "proxy"));
            if let Some(proxy) = proxy {
                text = with_proxy(&text, proxy);
            }
            let dir = path.parent().unwrap_or(&path);
            fs::create_dir_all(dir)?;
            let mut file = NamedTempFile::new_in(dir)?;
            file.write_all(text.as_bytes())?;
            let mode = present.as_ref().map_or(0o644, MetadataExt::mode);
            let mode =
                if proxy.and_then(Proxy::credentials).is_some() { mode & !0o077 } else { mode };
            file.as_file().set_permissions(PermissionsExt::from_mode(mode))?;
            if let Some(present) = present {
                fchown(&file, Some(present.uid()), Some(present.gid()))?;
            }
            file.as_file().sync_all()?;
            Ok(Self { file, path, has_new_peers })
        };
        prepare().map_err(|error: io::Error| {
            Failure::Failed(format!("cannot change {}: {error}", path.display()))
        })
    }

    /// Replaces the present file.
    pub(super) fn commit(self) -> io::Result<()> {
        self.file.persist(&self.path)?;
        fs::File::open(self.path.parent().unwrap_or(&self.path))?.sync_all()
    }
}

fn lacks(text: &str, key: &str) -> bool {
    text.parse().is_ok_and(|it: toml::Table| !it.contains_key(key))
}

/// Returns the text with a proxy and its exceptions. The service has neither in its environment.
fn with_proxy(text: &str, proxy: &Proxy) -> String {
    let url = toml::Value::from(proxy.reveal().as_str());
    let mut text = format!("{}\nproxy = {url}\n", text.trim_end());
    let exceptions: Vec<_> = proxy.exceptions().collect();
    if !exceptions.is_empty() && lacks(&text, "proxy-exceptions") {
        text.push_str(&format!("proxy-exceptions = {}\n", toml::Value::from(exceptions)));
    }
    text
}

/// Returns the text with the [`DISABLED`] keys as comments and with peers, and whether these were added.
fn changed(text: &str, peers: &[String]) -> Result<(String, bool), String> {
    let table = DeTable::parse(text).map_err(|error| error.message().to_owned())?.into_inner();
    let spans = table.iter().filter(|(key, _)| DISABLED.contains(&key.get_ref().as_ref()));
    let spans: Vec<_> = spans.map(|(key, value)| key.span().start..value.span().end).collect();
    let (mut result, mut start) = (String::new(), 0);
    for line in text.split_inclusive('\n') {
        let end = start + line.len();
        if spans.iter().any(|span| span.start < end && start < span.end) {
            result.push('#');
        }
        result.push_str(line);
        start = end;
    }
    let lacks_peers = table.keys().all(|key| key.get_ref() != "peers");
    if lacks_peers {
        if !result.is_empty() && !result.ends_with('\n') {
            result.push('\n');
        }
        result.push_str(&format!("peers = {}\n", toml::Value::from(peers.to_vec())));
    }
    Ok((result, lacks_peers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_is_saved_with_its_exceptions() {
        let mut proxy: Proxy = "proxy:3128".parse().unwrap();
        let saved = "mtu = 1300\nproxy = \"http://proxy:3128\"\n";
        assert_eq!(with_proxy("mtu = 1300", &proxy), saved);
        proxy.exceptions = ".corp, 10.0.0.0/8,".to_owned();
        let exceptions = "proxy-exceptions = [\".corp\", \"10.0.0.0/8\"]\n";
        assert_eq!(with_proxy("mtu = 1300", &proxy), format!("{saved}{exceptions}"));
    }

    #[test]
    fn other_settings_and_comments_are_kept() {
        let peers = ["[fd00::1]:6783".to_owned()];
        let text = "# Mine.\n  'secret-file' = \"\"\"\n/s\"\"\"  # old\nmtu = 1300";
        let expected = "# Mine.\n#  'secret-file' = \"\"\"\n#/s\"\"\"  # old\nmtu = 1300\npeers = [\"[fd00::1]:6783\"]\n";
        assert_eq!(changed(text, &peers), Ok((expected.to_owned(), true)));
        assert_eq!(changed(expected, &["h9:1".to_owned()]), Ok((expected.to_owned(), false)));
    }
}
