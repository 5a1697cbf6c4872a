//! Opens the data directory, which another daemon may still use.

use std::io::ErrorKind;

use tokio::signal::unix::{SignalKind, signal};
use tracing::info;
use weft_client::Client;
use weft_config::Config;

use super::error::LaunchError;
use super::pod::{self, Health};
use super::predecessor::{retry_briefly, retry_until_free};
use super::store::{Store, StoreError, check_versions};

/// Opens the data directory. Waits for a daemon that was just killed, or with `--stand-by` for a running one.
pub(super) async fn open_store(config: &Config) -> Result<Store, LaunchError> {
    let in_use = |error: &StoreError| matches!(error, StoreError::Locked { .. });
    let open = async || Store::open(&config.data_dir);
    if !config.stand_by {
        return Ok(retry_briefly(in_use, open).await?);
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(LaunchError::Signal)?;
    let dir = config.data_dir.display();
    let mut has_waited = false;
    let on_wait = || {
        info!("standing by until the daemon that uses {dir} has ended");
        has_waited = true;
    };
    let stand_by = async {
        check(config).await?;
        pod::stand_by(config).await
    };
    let store = tokio::select! {
        biased;
        store = retry_until_free(in_use, on_wait, open) => store?,
        Err(error) = stand_by => return Err(error),
        _ = terminate.recv() => return Err(LaunchError::StoodBy),
    };
    // The state of a daemon that has run until now is this cluster's, and Pods must not wait.
    if !has_waited {
        tokio::select! {
            result = pod::drop_foreign_state(config, &store) => result?,
            _ = terminate.recv() => return Err(LaunchError::StoodBy),
        }
    }
    if pod::of(config).is_some() {
        pod::report(&Health::Unready("the daemon starts".to_owned()));
    }
    Ok(store)
}

/// Finds errors while the other daemon still runs, so that they stop no node.
async fn check(config: &Config) -> Result<(), LaunchError> {
    check_versions(&config.data_dir)?;
    let address = config.status_addr;
    match std::net::TcpListener::bind(address) {
        // The other daemon may be the one that uses it.
        Err(source) if source.kind() != ErrorKind::AddrInUse => {
            return Err(LaunchError::Status { address, source });
        }
        _ => {}
    }
    // A daemon that does not answer is no reason to keep it.
    let Ok(running) = Client::new(config.socket.clone()).status().await else { return Ok(()) };
    let (used, given) = (running.ipam.ranges.join(","), pod::listed(&config.ipalloc_range));
    let is_chosen = config.is_range_given || pod::of(config).is_none();
    if is_chosen && running.ipam.why_not_ready().is_none() && used != given {
        return Err(LaunchError::RangeChanged { used, given });
    }
    Ok(())
}
