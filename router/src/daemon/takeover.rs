//! Opens the data directory, which another daemon may still use.

use std::io::ErrorKind;

use tokio::signal::unix::{SignalKind, signal};
use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_client::Client;
use weft_config::Config;

use super::error::{LaunchError, status_port};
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
    // If another daemon has run until now, the saved state belongs to this cluster. The check would only delay Pods.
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

/// Checks the configuration while the previous daemon still runs, so that an error does not leave the node without a
/// daemon.
async fn check(config: &Config) -> Result<(), LaunchError> {
    check_versions(&config.data_dir)?;
    let address = config.status_addr;
    // The running daemon may be the process that uses the port.
    if let Err(error) = std::net::TcpListener::bind(address)
        && error.kind() != ErrorKind::AddrInUse
    {
        return Err(status_port(address, &error).into());
    }
    // If the running daemon does not answer, the ranges cannot be compared, and the takeover continues.
    let Ok(running) = Client::new(config.socket.clone()).status().await else { return Ok(()) };
    let (used, given) = (running.ipam.ranges.join(","), pod::listed(&config.ipalloc_range));
    let is_chosen = config.is_range_given || pod::of(config).is_none();
    if is_chosen && running.ipam.why_not_ready().is_none() && used != given {
        let cause = format!("this node uses the range {used}, but --ipalloc-range is {given}");
        let change = "change it on all nodes as docs/howto/change-the-address-range.md describes";
        return Err(Diagnosis::new(cause).advise("keep the range").advise(change).into());
    }
    Ok(())
}
