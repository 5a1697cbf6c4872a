//! The requests about flows. Other nodes get only this node's own report, and only for their namespaces.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Json, State};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::flows::{FlowList, FlowsQuery, SuggestQuery, Suggestion};
use weft_crypto::{PeerName, Rights};
use weft_flows::{Namespaces, Report, Survey};
use weft_gossip::Member;

use super::{ApiError, ApiResult, CommandSender, JsonBody, invalid, not_ready, remote, unreadable};
use crate::daemon::components::Components;
use crate::daemon::links::Query;

/// The path at which nodes ask each other for a [`Report`].
pub(super) const REPORT: &str = "/v1/flows/report";

/// The number of nodes that are asked at a time, and the time for all of them.
const AT_ONCE: usize = 32;
const DEADLINE: Duration = Duration::from_secs(30);

fn namespaces_of(node: &Components, peer: PeerName) -> Namespaces {
    node.engine
        .gossip()
        .rights_of(peer)
        .map_or(Rights::NONE.namespaces, |rights| rights.namespaces.clone())
}

/// Does some work on another thread, and gives the memory back that it has freed.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> ApiResult<T> {
    let work = || {
        let result = work();
        weft_netio::heap::trim();
        result
    };
    tokio::task::spawn_blocking(work).await.map(Json).map_err(|error| not_ready(error.to_string()))
}

pub(super) async fn report(
    State(commands): State<CommandSender>,
    Extension(asker): Extension<PeerName>,
    query: JsonBody<FlowsQuery>,
) -> ApiResult<Report> {
    let Json(FlowsQuery { since_s }) = query.map_err(unreadable)?;
    let read = move |node: &Components| {
        (node.flows.recorder(), namespaces_of(node, asker), node.engine.places())
    };
    match commands.read(read).await?.0 {
        (Ok(recorder), namespaces, places) => {
            blocking(move || recorder.report(since_s, &namespaces, &places)).await
        }
        (Err(why), ..) => Ok(Json(Report::without_record(&why))),
    }
}

pub(super) async fn list(
    State(commands): State<CommandSender>,
    query: JsonBody<FlowsQuery>,
) -> ApiResult<FlowList> {
    let survey = survey(&commands, query.map_err(unreadable)?.since_s).await?;
    blocking(move || survey.list()).await
}

pub(super) async fn suggest(
    State(commands): State<CommandSender>,
    query: JsonBody<SuggestQuery>,
) -> ApiResult<Suggestion> {
    let Json(SuggestQuery { namespace, since_s }) = query.map_err(unreadable)?;
    weft_input::NamespaceName::check(&namespace)
        .map_err(|why| invalid(format!("the namespace {namespace:?} {why}")))?;
    let survey = survey(&commands, since_s).await?;
    let Json(found) = blocking(move || survey.suggest(&namespace)).await?;
    found
        .map(Json)
        .map_err(|why| ApiError(ErrorBody { code: ErrorCode::NotFound, message: why.to_string() }))
}

/// Asks all members for their flows of the last seconds.
pub(super) async fn survey(
    commands: &CommandSender,
    since_s: Option<u32>,
) -> Result<Survey, ApiError> {
    let read = |node: &Components| {
        let gossip = node.engine.gossip();
        let members = gossip.members().into_iter().map(|member| {
            (namespaces_of(node, member.name), gossip.ipam().is_gone(member.name), member)
        });
        let cluster = node.engine.policy.state().cluster.clone();
        (
            Survey::new(cluster, node.ranges.clone(), namespaces_of(node, node.name)),
            Vec::from_iter(members),
        )
    };
    let Json((mut survey, members)) = commands.read(read).await?;
    let deadline = Instant::now() + DEADLINE;
    let questions = stream::iter(members).map(|(namespaces, is_gone, member)| async move {
        if is_gone && !member.reachable {
            return (namespaces, member, Err("it has left the mesh, with its record"));
        }
        let report = timeout_at(deadline, ask(commands, &member, since_s)).await;
        (namespaces, member, report.unwrap_or(Err("timed out")))
    });
    let mut answers = questions.buffer_unordered(AT_ONCE);
    while let Some((namespaces, Member { name, nickname, .. }, report)) = answers.next().await {
        let name = name.to_string();
        let shown = if nickname.is_empty() { &name } else { &nickname };
        match report {
            Ok(report) => survey.add(&name, shown, &namespaces, report),
            Err(why) => survey.add_silent(shown, why),
        }
    }
    Ok(survey)
}

async fn ask(
    commands: &CommandSender,
    member: &Member,
    since_s: Option<u32>,
) -> Result<Report, &'static str> {
    if !member.reachable {
        return Err("unreachable");
    }
    let query = Query {
        path: REPORT.to_owned(),
        body: serde_json::to_vec(&FlowsQuery { since_s }).unwrap_or_default(),
    };
    let answer = remote::send(commands, member.name.to_string(), query)
        .await
        .map_err(|_| "no connection, or timed out")?;
    match answer.status {
        200 => serde_json::from_slice(&answer.body).map_err(|_| "malformed reply"),
        400 => Err("its release records no flows"),
        _ => Err("stopping, or too many flows"),
    }
}
