//! `weft reload`: lets the daemon check and apply its configuration file, and waits for the outcome.

use std::time::{Duration, Instant};

use weft_api::path;
use weft_api::settings::{ReloadReply, Settings};
use weft_client::{CHANGE_TIMEOUT, Client};

use super::{Failure, POLL_INTERVAL, call, get, output, unit};

/// The time within which the daemon must be back. The watchdog of the systemd unit allows as much.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `weft reload`.
pub(super) fn reload(client: &Client) -> Result<(), Failure> {
    let before = unit::socket_link().map_or_else(|| client.clone(), Client::new);
    let reply: ReloadReply =
        call(before.post(path::RELOAD_SETTINGS, &serde_json::json!({}), CHANGE_TIMEOUT))?;
    let (after, started) = (Client::new(reply.socket), Instant::now());
    let settings: Settings = loop {
        match get(&before, path::SETTINGS).or_else(|_| get(&after, path::SETTINGS)) {
            Err(_) if started.elapsed() < TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            answer => break answer?,
        }
    };
    match settings.reload_error {
        Some(error) => {
            Err(Failure::Failed(format!("{error}; the previous settings stay in force")))
        }
        None => output::print("the daemon has restarted with the settings of the file\n"),
    }
}
