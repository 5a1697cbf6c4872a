//! The calls about membership.

use axum::extract::State;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::members::{
    Accepted, CancelTokensRequest, Membership, OrdersReply, OrdersRequest, PermitRequest,
    StatementsRequest, Token,
};
use weft_crypto::Permit;
use weft_engine::{Caller, plan_orders};
use weft_gossip::{Feature, MessageError};

use super::{ApiResult, CommandSender, invalid};
use crate::daemon::clock::Clock;
use crate::daemon::components::Components;

/// Returns what an operator's command needs to sign statements.
pub(super) fn membership(node: &Components) -> Membership {
    Membership {
        // In a locked mesh, the secret of this node has no effect any more.
        knows_secret: node.knows_secret && !node.engine.gossip().trust().is_locked(),
        secret_file: node.secret_file.as_ref().map(|file| file.display().to_string()),
        ..node.engine.membership()
    }
}

/// Adds a permit, with which this node may admit another one.
pub(super) fn add_permit(node: &mut Components, request: PermitRequest, caller: Caller<Accepted>) {
    let permit = weft_api::hex::decode(&request.permit).and_then(|bytes| Permit::decode(&bytes));
    let level = match permit.as_ref().map(Permit::terms) {
        Some(terms) if !terms.rights.networks.is_empty() => Feature::NETWORKS.level,
        Some(terms) if terms.needs_proof => Feature::EXTENSIONS.level,
        _ => Feature::BASE.level,
    };
    if !node.engine.require_level(level, node.clock.now()) {
        let message = MessageError::Level(level).to_string();
        return caller.send(Err(ErrorBody { code: ErrorCode::Conflict, message }));
    }
    // The permit names this node.
    node.engine.set_provisional(false);
    let permits = node.permits.clone();
    // Writing to disk may block.
    tokio::task::spawn_blocking(move || {
        let added = decode(&request.permit).and_then(|permit| {
            permits.add(&permit, Clock::unix_seconds()).map_err(|why| invalid(why).0)
        });
        // Sending fails if the client has disconnected.
        caller.send(added.map(|()| Accepted {}));
    });
}

/// Returns the tokens that were created on this node, and the reusable ones that are valid or have members.
pub(super) async fn tokens(State(commands): State<CommandSender>) -> ApiResult<Vec<Token>> {
    let list = |node: &mut Components, caller: Caller<_>| {
        let permits = node.permits.clone();
        let (mut reusable, now) =
            (weft_engine::reusable_tokens(node.engine.gossip()), Clock::unix_seconds());
        reusable.retain(|token| {
            token
                .reusable
                .as_ref()
                .is_some_and(|it| it.nodes > 0 || !it.cancelled && token.expires >= now)
        });
        tokio::task::spawn_blocking(move || {
            caller.send(Ok([permits.list(now), reusable].concat()))
        });
    };
    commands.call(list).await
}

/// Cancels unused tokens.
pub(super) fn cancel_tokens(
    node: &mut Components,
    request: CancelTokensRequest,
    caller: Caller<Vec<Token>>,
) {
    let permits = node.permits.clone();
    tokio::task::spawn_blocking(move || caller.send(permits.cancel(&request.ids)));
}

/// Returns orders about the address ring, for an operator who signs them.
pub(super) fn orders(node: &mut Components, request: OrdersRequest, caller: Caller<OrdersReply>) {
    caller.send(plan_orders(node.engine.gossip(), &request, node.clock.now()));
}

/// Publishes statements of the mesh's authority.
pub(super) fn publish(node: &mut Components, request: StatementsRequest, caller: Caller<Accepted>) {
    let statements =
        request.statements.iter().map(|text| decode(text)).collect::<Result<Vec<_>, _>>();
    match statements {
        Ok(statements) => node.engine.publish_statements(caller, &statements, node.clock.now()),
        // Sending fails if the client has disconnected.
        Err(refusal) => caller.send(Err(refusal)),
    }
}

/// Decodes hex digits.
fn decode(text: &str) -> Result<Vec<u8>, ErrorBody> {
    weft_api::hex::decode(text).ok_or_else(|| invalid("not hex digits".to_owned()).0)
}
