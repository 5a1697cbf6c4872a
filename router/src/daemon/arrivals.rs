//! Saves the gateway of each flow for the next daemon, in a file next to the control socket. The file disappears with a
//! reboot, as the flows do.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::debug;
use weft_dataplane::Arrivals;
use weft_engine::Networks;

use super::random::random;

pub(super) struct SavedArrivals {
    pub(super) table: Arc<Arrivals>,
    path: PathBuf,
    /// The content of the file, if it exists.
    saved: Option<Vec<u8>>,
}

impl SavedArrivals {
    pub(super) fn load(socket: &Path) -> Self {
        let path = socket.with_extension("flows");
        let saved = std::fs::read(&path).ok();
        let table = saved
            .as_deref()
            .and_then(Arrivals::decode)
            .unwrap_or_else(|| Arrivals::with_room(random()));
        Self { table: Arc::new(table), path, saved }
    }

    /// Updates the file. It exists only while a flow can use more than one gateway.
    pub(super) fn save(&mut self, networks: &Networks) {
        let has_choice = networks.forwarding().gateways.iter().any(|it| it.all.len() > 1)
            || !networks.state().returns.is_empty();
        let content = has_choice.then(|| self.table.encode());
        if content != self.saved {
            if let Err(error) = self.write(content.as_deref()) {
                debug!(%error, "cannot save the gateways of flows");
            }
            self.saved = content;
        }
    }

    fn write(&self, content: Option<&[u8]>) -> io::Result<()> {
        let Some(content) = content else { return std::fs::remove_file(&self.path) };
        let mut file =
            tempfile::NamedTempFile::new_in(self.path.parent().unwrap_or(Path::new(".")))?;
        file.write_all(content)?;
        Ok(file.persist(&self.path).map(drop)?)
    }
}
