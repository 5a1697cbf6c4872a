//! The requests that change nothing. Other nodes may send them too, so no response may contain a secret.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Json, Query, State};
use axum::routing::{MethodRouter, get, post};
use tokio::sync::oneshot;
use weft_api::attach::{Attachment, AttachmentQuery};
use weft_api::dns::NamedAddress;
use weft_api::enforcement::{DropsQuery, PolicyStatus};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::hop::{HopQuery, HopReply};
use weft_api::path;
use weft_api::ping::{PingReply, PingRequest};
use weft_api::status::Status;
use weft_api::traffic::Traffic;
use weft_engine::{Caller, statement_log};

use super::{ApiResult, CommandSender, JsonBody, call, done, invalid, read, unreadable};
use crate::daemon::components::Components;
use crate::daemon::dns::Dns;
use crate::daemon::metrics::collect;
use crate::daemon::traffic::{self, drop_counts, read_interfaces};

/// Creates a route that returns data about paths. Idle ones are probed, so that the next look shows their present state.
fn inspect<T: serde::Serialize + Send + 'static>(
    read: fn(&Components) -> T,
) -> MethodRouter<CommandSender> {
    get(async move |State(commands): State<CommandSender>| {
        let command = move |node: &mut Components, reply: oneshot::Sender<T>| {
            node.engine.mesh.check_paths(node.clock.now());
            // Sending fails if the client has disconnected.
            drop(reply.send(read(node)));
        };
        commands.request(command).await
    })
}

fn status(node: &Components) -> Status {
    let mut status = node.engine.status(node.clock.now());
    if let Some(uplink) = &mut status.router.uplink {
        uplink.own_bytes_today = node.history.own_bytes_today(node.dataplane.upkeep());
    }
    status
}

/// Returns the routes that change nothing.
pub(super) fn views() -> axum::Router<CommandSender> {
    axum::Router::new()
        .route(path::STATUS, inspect(status))
        .route(
            path::NODES,
            inspect(|node| node.engine.node_list(&|id| node.links.rtt(id), node.clock.now())),
        )
        .route(
            path::CONNECTIONS,
            inspect(|node| {
                node.engine.mesh.connections(&|id| node.links.rtt(id), node.clock.now())
            }),
        )
        .route(path::METRICS, get(metrics))
        .route(path::PROGRESS, get(done::progress))
        .route(path::PEERS, read(|node| node.engine.mesh.peer_list()))
        .route(path::TARGETS, read(|node| node.engine.mesh.target_list(node.clock.now())))
        .route(path::IPAM, read(|node| node.engine.ipam_owners()))
        .route(path::TRAFFIC, get(traffic))
        .route(path::HISTORY, read(|node| node.history.samples().copied().collect::<Vec<_>>()))
        .route(path::POLICY_STATUS, get(policies))
        .route(path::EXPLAIN, call(|node, query, caller| caller.send(node.engine.explain(&query))))
        .route(path::HOP, call(hop))
        .route(path::TRACE, post(super::trace::trace))
        .route(
            path::DROPS,
            call(|node, query: DropsQuery, caller| {
                caller.send(Ok(node.enforcer.drops(query.after)));
            }),
        )
        .route(path::DROP_COUNTS, read(|node| drop_counts(&node.dataplane)))
        .route(path::ATTACHMENTS, get(attachments))
        .route(path::OBJECTS, read(|node| node.engine.object_list(node.clock.now())))
        .route(path::LOG, read(|node| statement_log(node.engine.gossip())))
        .route(path::NETWORKS, inspect(|node| node.engine.networks.list(&node.engine.mesh)))
        .route(
            path::EXITS,
            inspect(|node| node.engine.networks.exit_list(&node.engine.mesh, &node.engine.policy)),
        )
        .route(path::NAMES, get(names))
        .route(path::PING, post(ping))
}

fn hop(node: &mut Components, query: HopQuery, caller: Caller<HopReply>) {
    let Components { engine, routing, .. } = node;
    caller.send(engine.hop(&query, |lookup| routing.look_up(lookup, engine.bridge())));
}

async fn metrics(State(commands): State<CommandSender>) -> ApiResult<String> {
    let denials = traffic::denials().await;
    commands
        .read(move |node| {
            collect(node, &denials).encode().unwrap_or_else(|error| error.to_string())
        })
        .await
}

async fn traffic(State(commands): State<CommandSender>) -> ApiResult<Traffic> {
    let denials = traffic::denials().await;
    let interfaces = read_interfaces();
    let read = move |node: &Components| {
        let Components { engine, links, dataplane, clock, .. } = node;
        traffic::traffic(engine, links, dataplane, &interfaces, &denials, clock.now())
    };
    commands.read(read).await
}

async fn policies(State(commands): State<CommandSender>) -> ApiResult<Vec<PolicyStatus>> {
    commands.request(|node, reply| node.enforcer.count(node.engine.policy.list(), reply)).await
}

async fn ping(
    State(commands): State<CommandSender>,
    request: JsonBody<PingRequest>,
) -> ApiResult<PingReply> {
    let Json(PingRequest { target }) = request.map_err(unreadable)?;
    let name = target.clone();
    commands.connect(move |node| node.engine.ping_target(&name).map(|(peer, _)| peer)).await?;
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

async fn names(State(commands): State<CommandSender>) -> ApiResult<Vec<NamedAddress>> {
    let list = |node: &mut Components, caller: Caller<_>| {
        let names = node.dns.as_ref().map(Dns::list).ok_or_else(|| ErrorBody {
            code: ErrorCode::Conflict,
            message: "this node has no DNS server: start weft with --dns on".to_owned(),
        });
        caller.send(names);
    };
    commands.call(list).await
}
