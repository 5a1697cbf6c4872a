//! The control socket, and that of Docker's drivers: HTTP with JSON, accessible only to root.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use weft_api::diagnosis::Diagnosis;
use weft_server_limits::{CONTROL, http};

/// The bound socket. Its file is deleted when this is dropped.
#[derive(Debug)]
pub(super) struct ControlSocket {
    path: PathBuf,
    listener: Option<UnixListener>,
    server: Option<Server>,
}

/// The task that serves requests. When `open` is dropped, it completes the current requests and ends.
#[derive(Debug)]
struct Server {
    open: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// The maximum time to complete the current requests when the socket is closed. Only a client that does not read its
/// response needs longer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl ControlSocket {
    /// Checks that the path is free, or has the socket of a daemon that was killed.
    pub(super) fn check_vacant(path: &Path) -> Result<(), Diagnosis> {
        let (state, fix) = match std::fs::symlink_metadata(path) {
            Ok(found) if !found.file_type().is_socket() => {
                ("exists and is not a socket", "remove it")
            }
            Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
                ("is in use by another weft daemon", "stop it")
            }
            _ => return Ok(()),
        };
        let cause = Diagnosis::new(format!("{} {state}", path.display()));
        Err(cause.advise(fix).advise("set another path with --socket"))
    }

    /// Binds the socket with mode 0600. Replaces the socket of a daemon that was killed, but not that of a running one.
    pub(super) fn bind(path: &Path) -> Result<Self, Diagnosis> {
        let fail = |action, error| format!("cannot {action} {}: {error}", path.display());
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|e| fail("create the directory of", e))?;
        }
        Self::check_vacant(path)?;
        if path.exists() {
            std::fs::remove_file(path).map_err(|e| fail("replace", e))?;
        }
        let listener = UnixListener::bind(path).map_err(|e| fail("bind", e))?;
        // The file exists before its mode is set, but nothing accepts connections before `serve`.
        let socket = Self { path: path.to_path_buf(), listener: Some(listener), server: None };
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
            .map_err(|e| fail("protect", e))?;
        Ok(socket)
    }

    /// Serves Docker's drivers on a second socket next to this one.
    pub(super) fn serve_docker(
        &self,
        backlog: weft_docker::Backlog,
        host: std::sync::Arc<dyn weft_docker::Host>,
    ) -> Result<Self, Diagnosis> {
        let path = weft_docker::socket_path(&self.path);
        // The owner of the control socket owns this one too. `weft answer-docker` may have answered there so far.
        let _ = std::fs::remove_file(&path);
        let mut socket = Self::bind(&path)?;
        socket.serve(weft_docker::start(self.path.clone(), backlog, host));
        Ok(socket)
    }

    /// Serves requests until the socket is closed or the runtime ends.
    pub(super) fn serve(&mut self, app: axum::Router) {
        if let Some(listener) = self.listener.take() {
            let (open, closed) = oneshot::channel();
            let task = tokio::spawn(async move {
                http::serve(&CONTROL, || listener.accept(), app, closed).await;
            });
            self.server = Some(Server { open, task });
        }
    }

    /// Deletes the socket and accepts no more requests. The returned future waits until the current requests are
    /// complete.
    pub(super) fn close(mut self) -> impl Future<Output = ()> {
        let task = self.server.take().map(|Server { open, task }| {
            drop(open);
            task
        });
        async move {
            if let Some(task) = task {
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, task).await;
            }
        }
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // It does not matter if the file is already gone.
        let _ = std::fs::remove_file(&self.path);
    }
}
