//! Takes Weft's networks out of Docker. Docker waits half a minute for a missing driver: at each call about such a network or its
//! containers, and at each of its own starts.

use std::path::{Path, PathBuf};

use axum::routing::post;
use axum::{Json, Router};
use serde_json::json;
use tokio::net::UnixListener;

use crate::{Docker, DriverError, Outcome, socket_path};

/// The time after which the removal fails. A container that hangs keeps its lock for ever.
const TIME_LIMIT: std::time::Duration = std::time::Duration::from_secs(120);

/// Disconnects all containers from Weft's networks, and removes these. Returns their names, each with the network
/// namespaces of its containers. No daemon may run, because this answers Docker's calls at its socket.
///
/// # Errors
/// The socket cannot be created, or Docker has refused.
pub async fn remove_networks(control: &Path) -> Outcome<Vec<(String, Vec<PathBuf>)>> {
    let docker = Docker::from_env();
    if !docker.is_running() {
        return Ok(Vec::new());
    }
    let mut networks = docker.networks().await?;
    networks.retain(crate::Network::is_of_weft);
    if networks.is_empty() {
        return Ok(Vec::new());
    }
    let socket = socket_path(control);
    // A daemon that was killed has left the file.
    let _ = std::fs::remove_file(&socket);
    let listener = socket
        .parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| UnixListener::bind(&socket));
    let listener = listener.map_err(|error| {
        DriverError::Refused(format!("cannot bind {}: {error}", socket.display()))
    })?;
    // Only a few calls need these fields, and the others ignore them.
    let consent = json!({
        "Implements": ["NetworkDriver", "IpamDriver"], "Scope": "local", "ConnectivityScope": "global",
        "LocalDefaultAddressSpace": crate::DRIVER, "GlobalDefaultAddressSpace": crate::DRIVER,
    });
    let routes =
        Router::new().route("/{call}", post(|_: axum::body::Bytes| async { Json(consent) }));
    let server = tokio::spawn(axum::serve(listener, routes).into_future());
    let removal = async {
        let mut removed = Vec::new();
        for network in &networks {
            removed.push((network.name.clone(), docker.remove_network(network).await?));
        }
        Ok(removed)
    };
    let removed = tokio::time::timeout(TIME_LIMIT, removal)
        .await
        .unwrap_or_else(|_| crate::refuse("Docker does not answer"));
    server.abort();
    let _ = std::fs::remove_file(&socket);
    // This fails if the directory has other files.
    let _ = socket.parent().map(std::fs::remove_dir);
    removed
}
