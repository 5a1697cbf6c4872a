//! The control socket: HTTP with JSON, accessible only to root.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Json, Query, State};
use axum::routing::{MethodRouter, get, post};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::{info, warn};
use weft_api::attach::{
    AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply, EXPOSED,
};
use weft_api::dns::{NameRequest, NamedAddress};
use weft_api::enforcement::{DropsQuery, Matrix, MatrixQuery, PolicyStatus};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::path;
use weft_api::peers::{ConnectRequest, ForgetRequest, TargetsReply};
use weft_api::ping::{PingReply, PingRequest};
use weft_api::reset::ResetRequest;
use weft_api::secret::SecretsReply;
use weft_api::settings::Settings;
use weft_api::traffic::Traffic;
use weft_gossip::Trust;
use weft_policy::PortSpec;

use super::{ApiError, ApiResult, CommandSender, members, objects, remote};
use crate::config::{PeerAddr, read_secrets};
use crate::daemon::components::Components;
use crate::daemon::dns::Dns;
use crate::daemon::engine::Caller;
use crate::daemon::engine::statement_log;
use crate::daemon::host::KernelPaths;
use crate::daemon::metrics::collect;
use crate::daemon::traffic::{self, drop_counts, read_interfaces};

/// The control socket could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another process uses the socket.
    #[error("{0} is in use by another weft daemon: stop it, or set another path with --socket")]
    InUse(PathBuf),
    /// The path belongs to another type of file.
    #[error("{0} exists and is not a socket: remove it, or set another path with --socket")]
    NotASocket(PathBuf),
    /// An operation on a file failed.
    #[error("cannot {action} {path}: {source}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The path of the socket.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

/// The bound socket. Its file is deleted when this is dropped.
#[derive(Debug)]
pub(in crate::daemon) struct ControlSocket {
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

/// The maximum number of Pods for which all pairs are evaluated.
const MAX_MATRIX: usize = 500;

/// The maximum time to complete the current requests when the socket is closed. Only a client that does not read its
/// response needs longer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

impl ControlSocket {
    /// Binds the socket with mode 0600. Replaces the socket of a daemon that was killed, but not that of a running one.
    pub(in crate::daemon) fn bind(path: &Path) -> Result<Self, SocketError> {
        let fail = |action, source| SocketError::Io { action, path: path.to_path_buf(), source };
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir).map_err(|e| fail("create the directory of", e))?;
        }
        if let Ok(found) = std::fs::symlink_metadata(path) {
            use std::os::unix::fs::FileTypeExt;
            if !found.file_type().is_socket() {
                return Err(SocketError::NotASocket(path.to_path_buf()));
            }
            if std::os::unix::net::UnixStream::connect(path).is_ok() {
                return Err(SocketError::InUse(path.to_path_buf()));
            }
            std::fs::remove_file(path).map_err(|e| fail("replace", e))?;
        }
        let listener = UnixListener::bind(path).map_err(|e| fail("bind", e))?;
        // The file exists before its mode is set, but nothing accepts connections before `serve`.
        let socket = Self { path: path.to_path_buf(), listener: Some(listener), server: None };
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
            .map_err(|e| fail("protect", e))?;
        Ok(socket)
    }

    /// Serves requests until the socket is closed or the runtime ends.
    pub(in crate::daemon) fn serve(&mut self, commands: CommandSender) {
        if let Some(listener) = self.listener.take() {
            let app = router().with_state(commands);
            let (open, closed) = oneshot::channel();
            let closed = async { drop(closed.await) };
            let task = tokio::spawn(async move {
                let server = axum::serve(listener, app).with_graceful_shutdown(closed);
                if let Err(e) = server.await {
                    tracing::error!(error = %e, "the control socket failed");
                }
            });
            self.server = Some(Server { open, task });
        }
    }

    /// Deletes the socket and accepts no more requests. The returned future waits until the current requests are
    /// complete.
    pub(in crate::daemon) fn close(mut self) -> impl Future<Output = ()> {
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

/// Returns the routes that change nothing. Other nodes may use them too.
pub(super) fn views() -> axum::Router<CommandSender> {
    axum::Router::new()
        .route(path::STATUS, read(|node| node.engine.status(node.clock.now())))
        .route(
            path::NODES,
            read(|node| node.engine.mesh.node_list(&|id| node.links.rtt(id), node.clock.now())),
        )
        .route(
            path::CONNECTIONS,
            read(|node| node.engine.mesh.connections(&|id| node.links.rtt(id), node.clock.now())),
        )
        .route(path::METRICS, read(|node| collect(node).encode().unwrap_or_else(|e| e.to_string())))
        .route(path::PEERS, read(|node| node.engine.mesh.peer_list()))
        .route(path::TARGETS, read(|node| node.engine.mesh.target_list(node.clock.now())))
        .route(path::IPAM, read(|node| node.engine.ipam_owners()))
        .route(path::TRAFFIC, get(traffic))
        .route(path::HISTORY, read(|node| node.history.samples().copied().collect::<Vec<_>>()))
        .route(path::POLICY_STATUS, get(policies))
        .route(
            path::EXPLAIN,
            call(|node, query, caller| drop(caller.send(node.engine.policy.explain(&query)))),
        )
        .route(
            path::DROPS,
            call(|node, query: DropsQuery, caller| {
                drop(caller.send(Ok(node.enforcer.drops(query.after))));
            }),
        )
        .route(path::DROP_COUNTS, read(|node| drop_counts(&node.dataplane)))
        .route(path::ATTACHMENTS, get(attachments))
        .route(path::OBJECTS, read(|node| node.engine.object_list(node.clock.now())))
        .route(path::LOG, read(|node| statement_log(&node.engine.mesh.node)))
        .route(path::NAMES, get(names))
        .route(path::PING, post(ping))
}

fn router() -> axum::Router<CommandSender> {
    views()
        .route(&format!("{}/{{node}}/{{*path}}", path::AT), get(remote::ask).post(remote::ask))
        .route(path::SETTINGS, read(settings))
        .route(path::MATRIX, post(matrix))
        .route(path::CONNECT, post(connect))
        .route(path::FORGET, post(forget))
        .route(
            path::REMOVE,
            call(|node, request, caller| node.engine.remove(caller, &request, node.clock.now())),
        )
        .route(
            path::MERGE,
            call(|node, request, caller| node.engine.merge(caller, &request, node.clock.now())),
        )
        .route(
            path::RESET,
            call(|node, request: ResetRequest, caller| {
                node.engine.reset(caller, request.force, node.clock.now());
            }),
        )
        .route(path::RELOAD_SECRETS, post(reload_secrets))
        .route(path::MEMBERS, read(members::membership))
        .route(path::PERMITS, call(members::add_permit))
        .route(path::ORDERS, call(members::orders))
        .route(path::LOG, call(members::publish).layer(long_requests()))
        .route(path::ATTACHMENTS, post(attach).delete(detach))
        .route(path::OBJECTS, post(objects::apply).layer(long_requests()))
        .route(path::DELETE_OBJECTS, call(objects::delete).layer(long_requests()))
        .route(
            path::NAMES,
            call(|node, request: NameRequest, caller| node.engine.set_name(caller, &request)),
        )
        .route(path::EXPOSE, post(expose).delete(hide))
        .fallback(unknown)
}

/// Returns the size limit for requests with objects. The default of axum is too small for many policies.
fn long_requests() -> DefaultBodyLimit {
    DefaultBodyLimit::max(objects::MAX_REQUEST)
}

/// Creates a route that returns data of the node.
fn read<T: Serialize + Send + 'static>(read: fn(&Components) -> T) -> MethodRouter<CommandSender> {
    get(async move |State(commands): State<CommandSender>| commands.read(read).await)
}

/// Creates a route that passes the content of a request to a call.
fn call<R, T>(call: fn(&mut Components, R, Caller<T>)) -> MethodRouter<CommandSender>
where
    R: DeserializeOwned + Send + 'static,
    T: Serialize + Send + 'static,
{
    post(async move |State(commands): State<CommandSender>, request: JsonBody<R>| -> ApiResult<T> {
        let Json(request) = request.map_err(|e| invalid(e.body_text()))?;
        commands.call(move |node, caller| call(node, request, caller)).await
    })
}

pub(super) type JsonBody<T> = Result<Json<T>, JsonRejection>;

fn settings(node: &Components) -> Settings {
    Settings {
        bridge: node.bridge.name().to_owned(),
        data_dir: node.store.dir().to_path_buf(),
        plain_routes: node.kernel_paths.as_ref().is_some_and(KernelPaths::tries_plain_routes),
    }
}

async fn traffic(State(commands): State<CommandSender>) -> ApiResult<Traffic> {
    let interfaces = read_interfaces();
    let read = move |node: &Components| {
        let Components { engine, links, dataplane, clock, .. } = node;
        traffic::traffic(engine, links, dataplane, &interfaces, clock.now())
    };
    commands.read(read).await
}

/// Evaluates the policies for all pairs of Pods. This can take a second, so the event loop does not do it.
async fn matrix(
    State(commands): State<CommandSender>,
    request: JsonBody<MatrixQuery>,
) -> ApiResult<Matrix> {
    let Json(MatrixQuery { port }) = request.map_err(|e| invalid(e.body_text()))?;
    let port: PortSpec =
        port.parse().map_err(|e| invalid(format!("invalid port {port:?}: {e}")))?;
    let Json(state) = commands.read(|node| node.engine.policy.state()).await?;
    let pods: Vec<String> = state.cluster.all_pods().map(weft_policy::Pod::full_name).collect();
    if pods.len() > MAX_MATRIX {
        return Err(invalid(format!(
            "the mesh has {} Pods, more than the {MAX_MATRIX} of which all pairs can be shown: use `weft policy explain`",
            pods.len()
        )));
    }
    let (name, evaluate) =
        (port.to_string(), move || weft_policy::Matrix::new(&state.cluster, &port).rows());
    let matrix = tokio::task::spawn_blocking(evaluate).await.unwrap_or_default();
    Ok(Json(Matrix { port: name, pods, matrix }))
}

async fn policies(State(commands): State<CommandSender>) -> ApiResult<Vec<PolicyStatus>> {
    commands.request(|node, reply| node.enforcer.count(node.engine.policy.list(), reply)).await
}

async fn ping(
    State(commands): State<CommandSender>,
    request: JsonBody<PingRequest>,
) -> ApiResult<PingReply> {
    let Json(PingRequest { target }) = request.map_err(|e| invalid(e.body_text()))?;
    let name = target.clone();
    remote::connect(&commands, move |node| node.engine.mesh.pinged_node(&name)).await?;
    let ping = move |node: &mut Components, caller: Caller<PingReply>| {
        let (links, now) = (&node.links, node.clock.now());
        node.engine.ping(caller, &target, &|id| links.rtt(id), now);
    };
    commands.call(ping).await
}

async fn attachments(
    State(commands): State<CommandSender>,
    query: Result<Query<AttachmentQuery>, QueryRejection>,
) -> ApiResult<Vec<Attachment>> {
    let Query(query) = query.map_err(|e| invalid(e.body_text()))?;
    let select = move |node: &mut Components, reply: oneshot::Sender<_>| {
        let rows = node.engine.select(&query);
        match query.container {
            Some(_) => node.enforcer.check(rows, reply),
            None => drop(reply.send(rows)),
        }
    };
    commands.request(select).await
}

async fn attach(
    State(commands): State<CommandSender>,
    request: JsonBody<AttachRequest>,
) -> ApiResult<AttachReply> {
    let Json(request) = request.map_err(|e| invalid(e.body_text()))?;
    for (what, value) in [("container", &request.container), ("ifname", &request.ifname)] {
        if value.is_empty() || value.len() > 4096 {
            return Err(invalid(format!("{what} must have 1 to 4096 bytes")));
        }
    }
    if request.ifname.contains('/') {
        return Err(invalid(format!("ifname {:?} must not contain a slash", request.ifname)));
    }
    if let Some(mac) = &request.mac {
        mac.parse::<weft_cni_shim::wire::Mac>().map_err(|e| invalid(e.to_string()))?;
    }
    reject_host(&request.container)?;
    commands.call(|node, caller| node.engine.attach(caller, request, node.clock.now())).await
}

async fn detach(
    State(commands): State<CommandSender>,
    query: Result<Query<AttachmentQuery>, QueryRejection>,
) -> ApiResult<DetachReply> {
    let Query(query) = query.map_err(|e| invalid(e.body_text()))?;
    let Some(container) = &query.container else {
        return Err(invalid("the request must name the container to detach".to_owned()));
    };
    reject_host(container)?;
    commands.call(move |node, caller| node.engine.detach(caller, &query, node.clock.now())).await
}

/// Refuses requests for the host's own attachment.
fn reject_host(container: &str) -> Result<(), ApiError> {
    if container == EXPOSED {
        let message = format!("{EXPOSED} is the host itself: use `weft expose` and `weft hide`");
        return Err(invalid(message));
    }
    Ok(())
}

async fn names(State(commands): State<CommandSender>) -> ApiResult<Vec<NamedAddress>> {
    let list = |node: &mut Components, caller: Caller<_>| {
        let names = node.dns.as_ref().map(Dns::list).ok_or_else(|| ErrorBody {
            code: ErrorCode::Conflict,
            message: "this node has no DNS server: start weft with --dns on".to_owned(),
        });
        drop(caller.send(names));
    };
    commands.call(list).await
}

async fn expose(State(commands): State<CommandSender>) -> ApiResult<AttachReply> {
    let expose = |node: &mut Components, caller| {
        node.engine.pods.expose(caller, &mut node.engine.mesh.node, node.clock.now());
    };
    commands.call(expose).await
}

async fn hide(State(commands): State<CommandSender>) -> ApiResult<DetachReply> {
    let hide = |node: &mut Components, caller| {
        node.engine.pods.hide(caller, &mut node.engine.mesh.node, node.clock.now());
    };
    commands.call(hide).await
}

async fn connect(
    State(commands): State<CommandSender>,
    request: JsonBody<ConnectRequest>,
) -> ApiResult<TargetsReply> {
    let Json(ConnectRequest { peers, replace }) = request.map_err(|e| invalid(e.body_text()))?;
    let peers = parse_peers(&peers)?;
    let connect = move |node: &mut Components, caller| {
        node.engine.connect(caller, targets(&peers, node), replace, node.clock.now());
    };
    commands.call(connect).await
}

async fn forget(
    State(commands): State<CommandSender>,
    request: JsonBody<ForgetRequest>,
) -> ApiResult<TargetsReply> {
    let Json(request) = request.map_err(|e| invalid(e.body_text()))?;
    let peers = parse_peers(&request.peers)?;
    let forget = move |node: &mut Components, caller| {
        node.engine.forget(caller, &targets(&peers, node), node.clock.now());
    };
    commands.call(forget).await
}

fn parse_peers(texts: &[String]) -> Result<Vec<PeerAddr>, ApiError> {
    let parse =
        |text: &String| text.parse().map_err(|e| invalid(format!("invalid peer \"{text}\": {e}")));
    texts.iter().map(parse).collect()
}

fn targets(peers: &[PeerAddr], node: &Components) -> BTreeSet<String> {
    peers.iter().map(|peer| peer.target(node.default_port)).collect()
}

async fn reload_secrets(State(commands): State<CommandSender>) -> ApiResult<SecretsReply> {
    let Json(file) = commands.read(|node| node.secret_file.clone()).await?;
    let file = file.ok_or_else(|| {
        invalid(
            "the secret came from WEFT_SECRET, which cannot be read again: restart weft with \
             --secret-file"
                .to_owned(),
        )
    })?;
    let name = file.display().to_string();
    // Reading the file may block, for example on a network file system.
    let read = tokio::task::spawn_blocking(move || read_secrets(&file)).await;
    let read = read.unwrap_or_else(|error| Err(error.to_string()));
    let (secrets, warning) =
        read.map_err(|why| invalid(format!("{name}: {why}; the previous secrets stay in force")))?;
    if let Some(warning) = warning {
        warn!("{warning}");
    }
    let set = move |node: &mut Components, caller: Caller<_>| {
        let accepted = secrets.iter().count();
        info!(accepted, "secrets reloaded");
        let trust = Trust::from_secrets(&secrets, node.name);
        node.engine.set_trust(trust, node.clock.now());
        drop(caller.send(Ok(SecretsReply { accepted })));
    };
    commands.call(set).await
}

async fn unknown(uri: axum::http::Uri) -> ApiError {
    let message = format!(
        "the daemon has no API path {}: check that weft and the daemon have the same version",
        uri.path()
    );
    ApiError(ErrorBody { code: ErrorCode::NotFound, message })
}

pub(super) fn invalid(message: String) -> ApiError {
    ApiError(ErrorBody { code: ErrorCode::Invalid, message })
}
