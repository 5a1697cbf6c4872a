//! The meaning of "done": the reply to a change waits until the change is in force on this node. Decision 45 has the reasons.

use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::time::timeout;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::progress::Progress;
use weft_api::{hex, path};
use weft_engine::{Caller, Scope};
use weft_host::HostRequest;

use super::{ApiError, ApiResult, CommandSender, not_ready};
use crate::daemon::components::Components;

/// The time after which a change that is not in force is an error. The command line waits longer.
const REQUIRED_TIME: Duration = Duration::from_secs(25);

/// The time for which a reply waits for work whose failure does not fail the request. It is below the 5 s for which
/// another node waits for the answer to a query.
const OPTIONAL_TIME: Duration = Duration::from_secs(2);

/// Holds back the reply to a successful change until the change is in force.
pub(super) async fn hold_reply(
    State(commands): State<CommandSender>,
    request: Request,
    next: Next,
) -> Response {
    let (method, route) = (request.method().clone(), request.uri().path().to_owned());
    let response = next.run(request).await;
    if !response.status().is_success() {
        return response;
    }
    let result = match route.as_str() {
        path::NETWORKS | path::EXITS => await_all(&commands, REQUIRED_TIME).await,
        path::OBJECTS | path::DELETE_OBJECTS | path::CONFIRM => {
            match await_all(&commands, OPTIONAL_TIME).await {
                // Policies need neither the host's address nor its routes.
                Err(_) => await_engine(&commands, Scope::Rules, REQUIRED_TIME).await,
                done => done,
            }
        }
        // The engine has waited for this Pod's rules. The rules of later Pods must not delay the reply.
        path::ATTACHMENTS if method == Method::POST => {
            await_host(&commands, OPTIONAL_TIME).await.or(Ok(()))
        }
        // A broken host must not keep a Pod from ending, or interrupt a change of membership that takes several requests.
        _ => await_all(&commands, OPTIONAL_TIME).await.or(Ok(())),
    };
    match result {
        Ok(()) => response,
        // Clients repeat a request after `NotReady`, and a second removal would fail with a misleading error.
        Err(ApiError(ErrorBody { message, .. })) => {
            let message = format!(
                "the change is saved, but not in force on this node: {message}; weft keeps trying, see `weft status`"
            );
            ApiError(ErrorBody { code: ErrorCode::Internal, message }).into_response()
        }
    }
}

/// Returns the digest of this node's records, and whether they are in force.
pub(super) async fn progress(State(commands): State<CommandSender>) -> ApiResult<Progress> {
    let read = |node: &mut Components, caller: Caller<Progress>| {
        let is_naming = !node.docker_backlog.is_empty();
        let naming =
            is_naming.then(|| "it is asking Docker for the aliases of a container".to_owned());
        node.engine.report_health(node.clock.now());
        let digest = hex::encode(&node.engine.state_hash());
        caller.send(Ok(Progress {
            digest,
            pending: naming.or_else(|| node.engine.why_unsettled(node.clock.now())),
        }));
    };
    let Json(before) = commands.call(read).await?;
    let failure = await_all(&commands, OPTIONAL_TIME).await.err().map(|error| error.0.message);
    let tables =
        |node: &mut Components, caller: Caller<_>| caller.send(Ok(node.enforcer.optional_tables()));
    let Json(tables) = commands.call(tables).await?;
    let is_late = failure.is_none() && timeout(OPTIONAL_TIME, tables.latch()).await.is_err();
    let failure = failure.or(is_late.then(|| "its rules are still changing".to_owned()));
    // Putting records into force can cause new ones, as when a gateway gets its address.
    let Json(Progress { digest, pending }) = commands.call(read).await?;
    let changing = (before.digest != digest).then(|| "its records are still changing".to_owned());
    Ok(Json(Progress { digest, pending: failure.or(pending).or(changing) }))
}

/// Waits until the changes are in force in the engine and on the host.
async fn await_all(commands: &CommandSender, limit: Duration) -> Result<(), ApiError> {
    await_engine(commands, Scope::AddressAndRules, limit).await?;
    await_host(commands, limit).await
}

async fn await_engine(
    commands: &CommandSender,
    scope: Scope,
    limit: Duration,
) -> Result<(), ApiError> {
    let confirm = move |node: &mut Components, caller| {
        let now = node.clock.now();
        node.engine.confirm(caller, scope, now + limit, now);
    };
    commands.call(confirm).await.map(drop)
}

/// Waits for the routes, the kernel paths and the DNS server.
async fn await_host(commands: &CommandSender, limit: Duration) -> Result<(), ApiError> {
    let (reply, confirmed) = tokio::sync::oneshot::channel();
    let confirm = |node: &mut Components, caller: Caller<_>| {
        node.host.request(HostRequest::Confirm(reply));
        caller.send(Ok(node.dns.as_mut().map(|dns| {
            dns.refresh(&node.engine, node.clock.now());
            dns.applied()
        })));
    };
    let Json(dns) = commands.call(confirm).await?;
    let both = async {
        if let Some(applied) = dns {
            applied.await;
        }
        confirmed.await
    };
    match timeout(limit, both).await {
        Ok(Ok(result)) => result.map_err(not_ready),
        _ => Err(not_ready("the host's routes or its DNS server are not updated yet".to_owned())),
    }
}
