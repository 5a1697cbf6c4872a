//! Opens the data directory, which another daemon may still use.

use tokio::signal::unix::{SignalKind, signal};
use tracing::info;
use weft_config::Config;
use weft_crypto::Secrets;

use super::error::LaunchError;
use super::pod::{self, Health};
use super::predecessor::{retry_briefly, retry_until_free};
use super::preflight::{self, Holder};
use super::store::{Store, StoreError};

/// Opens the data directory. Waits for a daemon that was just killed, or with `--stand-by` for a running one.
pub(super) async fn open_store(
    config: &Config,
    secrets: Option<&Secrets>,
) -> Result<Store, LaunchError> {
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
        // An error must not leave the node without a daemon.
        preflight::require(config, secrets, Holder::Unknown(config.port)).await?;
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
