//! The routes of the control socket. Unlike those in [`super::views`], other nodes cannot use them.

use std::collections::BTreeSet;

use axum::extract::rejection::QueryRejection;
use axum::extract::{DefaultBodyLimit, Json, Query, State};
use axum::middleware::from_fn_with_state;
use axum::routing::{delete, get, post};
use tracing::{info, warn};
use weft_api::attach::{AttachReply, AttachRequest, AttachmentQuery, DetachReply, EXPOSED};
use weft_api::dns::NameRequest;
use weft_api::enforcement::{Matrix, MatrixQuery};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::members::Accepted;
use weft_api::networks::{RoutesReply, RoutesRequest};
use weft_api::path;
use weft_api::peers::{ConnectRequest, ForgetRequest, TargetsReply};
use weft_api::reset::{ResetReply, ResetRequest};
use weft_api::secret::SecretsReply;
use weft_config::{PeerAddr, read_secrets};
use weft_engine::Caller;
use weft_gossip::Trust;
use weft_policy::PortSpec;

use super::views::views;
use super::{
    ApiError, ApiResult, CommandSender, JsonBody, call, done, flows, invalid, members, objects,
    read, remote, settings, unreadable,
};
use crate::daemon::components::Components;
use crate::daemon::dns::host_search;

/// The maximum number of Pods for which all pairs are evaluated.
const MAX_MATRIX: usize = 500;

/// Returns all routes.
pub(in crate::daemon) fn router(commands: CommandSender) -> axum::Router {
    views()
        .route(&format!("{}/{{node}}/{{*path}}", path::AT), get(remote::ask).post(remote::ask))
        .route(path::SETTINGS, read(settings::running))
        .route(path::CHECK_SETTINGS, post(settings::check))
        .route(path::RELOAD_SETTINGS, post(settings::reload))
        .route(path::MATRIX, post(matrix))
        .route(path::FLOWS, post(flows::list))
        .route(path::SUGGEST, post(flows::suggest))
        .route(path::RESET, call(reset))
        .route(path::MEMBERS, read(members::membership))
        .route(path::TOKENS, get(members::tokens))
        .route(path::CANCEL_TOKENS, call(members::cancel_tokens))
        .route(path::ORDERS, call(members::orders))
        .route(path::KEPT_ADDRESSES, read(|node| node.engine.pods.kept_addresses()))
        .route(path::PREVIEW_OBJECTS, post(objects::preview).layer(long_requests()))
        .merge(changes().route_layer(from_fn_with_state(commands.clone(), done::hold_reply)))
        .fallback(unknown)
        .with_state(commands)
}

/// Returns the routes that change the running node.
fn changes() -> axum::Router<CommandSender> {
    axum::Router::new()
        .route(path::CONFIRM, post(async || Json(Accepted {})))
        .route(path::CONNECT, call(connect))
        .route(path::FORGET, call(forget))
        .route(
            path::REMOVE,
            call(|node, request, caller| node.engine.remove(caller, &request, node.clock.now())),
        )
        .route(
            path::MERGE,
            call(|node, request, caller| node.engine.merge(caller, &request, node.clock.now())),
        )
        .route(path::RELOAD_SECRETS, post(reload_secrets))
        .route(path::PERMITS, call(members::add_permit))
        .route(path::LOG, call(members::publish).layer(long_requests()))
        .route(path::ATTACHMENTS, post(attach).delete(detach))
        .route(
            path::CHANGE_ATTACHMENT,
            call(|node, request, caller| node.engine.pods.change(caller, &request)),
        )
        .route(path::OBJECTS, post(objects::apply).layer(long_requests()))
        .route(path::DELETE_OBJECTS, call(objects::delete).layer(long_requests()))
        .route(
            path::NAMES,
            call(|node, request: NameRequest, caller| node.engine.set_name(caller, &request)),
        )
        .route(path::NETWORKS, post(change_routes))
        .route(
            path::EXITS,
            call(|node, exit, caller| node.engine.change_exit(caller, &exit, node.clock.now())),
        )
        .route(path::EXPOSE, post(expose).delete(hide))
        .route(path::EXPOSE_ADDRESS, post(take_address))
        .route(path::EXPOSE_OUTSIDE, delete(unexpose))
}

/// Returns the size limit for requests with objects. The default of axum is too small for many policies.
fn long_requests() -> DefaultBodyLimit {
    DefaultBodyLimit::max(objects::MAX_REQUEST)
}

/// Evaluates the policies for all pairs of Pods. This can take a second, so the event loop does not do it.
async fn matrix(
    State(commands): State<CommandSender>,
    request: JsonBody<MatrixQuery>,
) -> ApiResult<Matrix> {
    let Json(MatrixQuery { port }) = request.map_err(unreadable)?;
    let port: PortSpec =
        port.parse().map_err(|e| invalid(format!("invalid port {port:?}: {e}")))?;
    let Json(state) = commands.read(|node| node.engine.policy.state()).await?;
    let pods = state.cluster.all_pods().count();
    if pods > MAX_MATRIX {
        return Err(invalid(format!(
            "the mesh has {pods} Pods, more than the {MAX_MATRIX} of which all pairs can be shown: use `weft policy explain`"
        )));
    }
    let evaluate =
        move || weft_policy::Matrix::new(&state.cluster, &port).report(&state.cluster, &port);
    tokio::task::spawn_blocking(evaluate)
        .await
        .map(Json)
        .map_err(|error| invalid(error.to_string()))
}

async fn attach(
    State(commands): State<CommandSender>,
    request: JsonBody<AttachRequest>,
) -> ApiResult<AttachReply> {
    let Json(request) = request.map_err(unreadable)?;
    for (what, value) in [("container", &request.container), ("ifname", &request.ifname)] {
        if value.is_empty() || value.len() > 4096 {
            return Err(invalid(format!("{what} must have 1 to 4096 bytes")));
        }
    }
    if request.ifname.contains('/') {
        return Err(invalid(format!("ifname {:?} must not contain a slash", request.ifname)));
    }
    if let Some(mac) = &request.mac {
        mac.parse::<weft_layout::Mac>().map_err(|e| invalid(e.to_string()))?;
    }
    reject_host(&request.container)?;
    let attach =
        |node: &mut Components, caller| node.engine.attach(caller, request, node.clock.now());
    let Json(mut reply) = commands.call::<AttachReply>(attach).await?;
    if let Some(dns) = &mut reply.dns {
        let others: Vec<_> =
            host_search().into_iter().filter(|domain| !dns.search.contains(domain)).collect();
        dns.search.extend(others);
    }
    Ok(Json(reply))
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

fn reset(node: &mut Components, request: ResetRequest, caller: Caller<ResetReply>) {
    node.engine.reset(caller, request.force, node.clock.now());
}

async fn change_routes(
    State(commands): State<CommandSender>,
    request: JsonBody<RoutesRequest>,
) -> ApiResult<RoutesReply> {
    let Json(request) = request.map_err(unreadable)?;
    // The operator may have added an address or a route just now.
    commands.read(|node| node.network_watch.clone()).await?.refresh().await;
    let change = move |node: &mut Components, caller| {
        let Components { engine, routing, clock, .. } = node;
        let host = engine.mesh.network().clone();
        let has_route = |to| routing.has_particular_route(to, &host);
        engine.networks.change_routes(caller, &request, &mut engine.mesh, has_route, clock.now());
    };
    commands.call(change).await
}

async fn expose(State(commands): State<CommandSender>) -> ApiResult<AttachReply> {
    commands.call(|node, caller| node.engine.expose(caller, node.clock.now())).await
}

async fn take_address(State(commands): State<CommandSender>) -> ApiResult<AttachReply> {
    commands.call(|node, caller| node.engine.take_address(caller, node.clock.now())).await
}

async fn unexpose(State(commands): State<CommandSender>) -> ApiResult<AttachReply> {
    commands.call(|node: &mut Components, caller| node.engine.pods.unexpose(caller)).await
}

async fn hide(State(commands): State<CommandSender>) -> ApiResult<DetachReply> {
    commands.call(|node, caller| node.engine.hide(caller, node.clock.now())).await
}

fn connect(node: &mut Components, request: ConnectRequest, caller: Caller<TargetsReply>) {
    match targets(&request.peers, node.default_port) {
        Ok(targets) => node.engine.connect(caller, targets, request.replace, node.clock.now()),
        Err(ApiError(error)) => caller.send(Err(error)),
    }
}

fn forget(node: &mut Components, request: ForgetRequest, caller: Caller<TargetsReply>) {
    match targets(&request.peers, node.default_port) {
        Ok(targets) => node.engine.forget(caller, &targets, node.clock.now()),
        Err(ApiError(error)) => caller.send(Err(error)),
    }
}

/// Parses the addresses of peers, and returns them as targets.
fn targets(peers: &[String], default_port: u16) -> Result<BTreeSet<String>, ApiError> {
    let target = |text: &String| match text.parse::<PeerAddr>() {
        Ok(peer) => Ok(peer.target(default_port)),
        Err(e) => Err(invalid(format!("invalid peer \"{text}\": {e}"))),
    };
    peers.iter().map(target).collect()
}

async fn reload_secrets(State(commands): State<CommandSender>) -> ApiResult<SecretsReply> {
    let Json((file, knows_secret)) =
        commands.read(|node| (node.secret_file.clone(), node.knows_secret)).await?;
    let why = if knows_secret {
        "the secret came from WEFT_SECRET, which cannot be read again: restart weft with --secret-file"
    } else {
        "this node is a member without the secret, so it cannot follow a change of it: restore the previous \
         secret on the other hosts, or reset this node and join with a new token"
    };
    let file = file.ok_or_else(|| invalid(why.to_owned()))?;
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
        caller.send(Ok(SecretsReply { accepted }));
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
