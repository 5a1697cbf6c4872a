//! Answers Docker while the daemon is down. Docker waits half a minute for a missing driver at each call, and at its own start it
//! makes these calls before it runs any container or serves its API.

use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path as Route};
use axum::http::header::CONNECTION;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::json;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::{LATER, MAX_CALL, fixed_reply, socket_path};

/// The interval at which the daemon is looked for.
const INTERVAL: Duration = Duration::from_secs(2);

/// The number of intervals for which a daemon may be missing. Docker waits for one that only restarts.
const GRACE: u32 = 2;

/// A server at the drivers' socket that agrees to all removals, and refuses everything new. The next daemon catches up.
#[derive(Debug)]
pub(crate) struct Standby {
    control: PathBuf,
    server: JoinHandle<io::Result<()>>,
}

impl Standby {
    /// Replaces the socket next to the control socket of a daemon that does not run.
    pub(crate) fn start(control: &Path) -> io::Result<Self> {
        let socket = socket_path(control);
        // A daemon that was killed has left the file.
        let _ = std::fs::remove_file(&socket);
        if let Some(directory) = socket.parent() {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let listener = UnixListener::bind(&socket)?;
        std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))?;
        let answer = |Route(call): Route<String>, _: Bytes| async move {
            let refusal =
                format!("the weft daemon does not run, so {LATER}: see `systemctl status weft`");
            let reply = match call.rsplit('.').next() {
                Some("ReleaseAddress" | "DeleteEndpoint" | "RevokeExternalConnectivity") => {
                    json!({})
                }
                _ => fixed_reply(&call).unwrap_or(json!({"Err": refusal, "Error": refusal})),
            };
            // Docker's next call must reach the daemon as soon as that is back.
            ([(CONNECTION, "close")], Json(reply))
        };
        let routes =
            Router::new().route("/{call}", post(answer)).layer(DefaultBodyLimit::max(MAX_CALL));
        let server = tokio::spawn(axum::serve(listener, routes).into_future());
        Ok(Self { control: control.to_owned(), server })
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.server.abort();
        if !accepts(&self.control) {
            let _ = std::fs::remove_file(socket_path(&self.control));
            // This fails if the directory has other files.
            let _ = self.control.parent().map(std::fs::remove_dir);
        }
    }
}

fn accepts(socket: &Path) -> bool {
    UnixStream::connect(socket).is_ok()
}

/// Answers Docker whenever the daemon with this control socket is down, until the future is dropped.
///
/// # Errors
/// The socket cannot be created.
pub async fn stand_by(control: &Path) -> io::Result<()> {
    let (mut standby, mut missed) = (None, GRACE);
    loop {
        missed = if accepts(&socket_path(control)) { 0 } else { missed.saturating_add(1) };
        // A daemon binds its control socket long before it takes over that of the drivers.
        if missed > GRACE && !accepts(control) {
            drop(standby.take());
            standby = Some(Standby::start(control)?);
        }
        sleep(INTERVAL).await;
    }
}
