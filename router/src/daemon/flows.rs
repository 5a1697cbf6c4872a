//! Starts and stops the record of flows, and keeps its file. The node works without either.

use std::path::Path;
use std::sync::Arc;

use tracing::warn;
use weft_config::Config;
use weft_flows::Saved;
use weft_host::flows::{Recorder, Recording};

use super::store::{FLOWS, read_json, write_json};

/// The record of flows, or the reason why there is none.
pub(super) struct Flows(Result<(Arc<Recorder>, Recording), String>);

impl Flows {
    pub(super) fn start(config: &Config) -> Self {
        let dir = config.data_dir.clone();
        if !config.record_flows {
            // Usually there is no such file.
            let _ = std::fs::remove_file(dir.join(FLOWS));
            return Self(Err("record-flows is off".to_owned()));
        }
        // The text of the error would advise a reset.
        let saved = read_json(&dir, FLOWS)
            .inspect_err(|_| warn!("cannot read the record of flows, so a new one begins"));
        let started = Recorder::start(
            saved.ok().flatten(),
            &config.ipalloc_range,
            config.served_domain().is_some(),
            move |saved| save(&dir, &saved),
        );
        Self(started.map_err(|error| format!("cannot follow connection tracking: {error}")))
    }

    pub(super) fn recorder(&self) -> Result<Arc<Recorder>, String> {
        self.0.as_ref().map(|(recorder, _)| recorder.clone()).map_err(String::clone)
    }

    /// Ends the recording, and saves the record.
    pub(super) fn stop(self, dir: &Path) {
        if let Ok((recorder, recording)) = self.0 {
            drop(recording);
            save(dir, &recorder.saved());
        }
    }
}

fn save(dir: &Path, saved: &Saved) {
    write_json(dir, FLOWS, saved)
        .unwrap_or_else(|error| warn!(%error, "cannot save the record of flows"));
}
