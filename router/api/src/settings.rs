//! The settings of a running daemon that `weft check` compares with the host.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::diagnosis::Diagnosis;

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
    /// The error of the last reload, if the daemon has had to return to its previous settings.
    #[serde(default)]
    pub reload_error: Option<String>,
}

/// A question whether the daemon would start again.
#[derive(Clone, Serialize, Deserialize)]
pub struct CheckRequest {
    /// The file that takes the place of the daemon's own.
    #[serde(default)]
    pub draft: Option<Draft>,
}

/// A configuration file. The caller reads it, because the daemon's sandbox may hide it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Draft {
    /// The name of the file in messages.
    pub name: String,
    /// The content.
    pub text: String,
}

/// The answer to a [`CheckRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CheckReply {
    /// The errors with which the start would fail.
    pub errors: Vec<Diagnosis>,
}

/// The reply of a daemon that is about to restart with new settings.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReloadReply {
    /// The control socket in these settings.
    pub socket: PathBuf,
}
