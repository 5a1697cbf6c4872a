//! The settings that `weft check` compares with the host.

use std::path::PathBuf;

use ipnet::IpNet;

/// The settings of the node whose host is checked.
#[derive(Debug, Clone)]
pub struct HostSettings {
    /// The UDP port.
    pub port: u16,
    /// The name of the bridge.
    pub bridge: String,
    /// The address ranges of the mesh.
    pub ranges: Vec<IpNet>,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The proxy for connections over TCP.
    pub proxy: crate::ProxySetting,
    /// Whether the daemon runs.
    pub is_running: bool,
}
