//! Takes Weft's networks out of Docker. Docker waits half a minute for a missing driver: at each call about such a network or its
//! containers, and at each of its own starts.

use std::path::{Path, PathBuf};

use crate::standby::Standby;
use crate::{Docker, Outcome, refuse, socket_path};

/// The time after which the removal fails. A container that hangs keeps its lock for ever.
const TIME_LIMIT: std::time::Duration = std::time::Duration::from_secs(120);

/// Disconnects all containers from Weft's networks, and removes these. Returns their names, each with the names and
/// network namespaces of its containers. No daemon may run, because this answers Docker's calls at its socket.
///
/// # Errors
/// The socket cannot be created, or Docker has refused.
pub async fn remove_networks(control: &Path) -> Outcome<Vec<(String, Vec<(String, PathBuf)>)>> {
    let docker = Docker::from_env();
    if !docker.is_running() {
        return Ok(Vec::new());
    }
    let mut networks = docker.networks().await?;
    networks.retain(crate::Network::is_of_weft);
    if networks.is_empty() {
        return Ok(Vec::new());
    }
    let _standby = Standby::start(control).or_else(|error| {
        refuse(format!("cannot bind {}: {error}", socket_path(control).display()))
    })?;
    let removal = async {
        let mut removed = Vec::new();
        for network in &networks {
            removed.push((network.name.clone(), docker.remove_network(network).await?));
        }
        Ok(removed)
    };
    let removed = tokio::time::timeout(TIME_LIMIT, removal).await;
    removed.unwrap_or_else(|_| refuse("Docker does not answer"))
}
