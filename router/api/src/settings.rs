//! The settings of a running daemon that `weft check` compares with the host.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings of a running daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The bridge that connects the Pods.
    pub bridge: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Whether the daemon tries plain routes in a trusted network.
    #[serde(default)]
    pub plain_routes: bool,
}
