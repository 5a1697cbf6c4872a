//! The steps of a trace that come from a real packet.

use std::time::Duration;

use weft_api::enforcement::ExplainQuery;
use weft_api::error::ErrorCode;
use weft_api::nodes::NamedNode;
use weft_api::path;
use weft_api::trace::{Journey, Observation, TraceRequest};
use weft_client::{ClientError, DEFAULT_TIMEOUT};
use weft_layout::rules::POLICIES;

use super::end::End;
use crate::render::{self, Step, Verdict};

/// The names of the steps of the packet, and of its reply.
const PACKET: &str = "firewall of the host";
const REPLY: &str = "reply";

/// The maximum time for a trace. The daemon gives up earlier.
const DEADLINE: Duration = Duration::from_secs(60);

/// Lets the source's node send a packet, and returns its way.
pub(super) async fn follow(source: &End, query: &ExplainQuery) -> Journey {
    let request =
        TraceRequest { id: getrandom::u32().unwrap_or(std::process::id()), query: query.clone() };
    let poll = async {
        loop {
            if let Some(journey) =
                source.client.post(path::TRACE, &request, DEFAULT_TIMEOUT).await?
            {
                return Ok(journey);
            }
        }
    };
    let result = tokio::time::timeout(DEADLINE, poll).await;
    let cause = match result.unwrap_or(Err(ClientError::Timeout(DEADLINE))) {
        Ok(journey) => return journey,
        Err(ClientError::Api(error)) if error.code == ErrorCode::Invalid => {
            "the node's release of weft does not support it".to_owned()
        }
        Err(error) => error.to_string(),
    };
    let failure = Observation {
        node: NamedNode { peer: source.peer.clone(), nickname: source.node.clone() },
        is_reply: false,
        verdict: Verdict::Unknown,
        reason: format!("cannot follow a packet here: {cause}"),
        rule: None,
    };
    Journey { observations: vec![failure], ..Journey::default() }
}

/// Returns the connection to the endpoint that the packet has taken, and a step for it, if the destination is a Service.
pub(super) fn resolve_service(
    journey: &Journey,
    source: &End,
    query: &ExplainQuery,
) -> (Vec<Step>, ExplainQuery) {
    let Some(endpoint) = journey.endpoint else { return (Vec::new(), query.clone()) };
    let step = source.step("Service", Verdict::Ok, format!("{} leads to {endpoint}", query.to));
    let protocol = query.port.split_once('/').map_or("tcp", |(_, protocol)| protocol);
    let (to, port) = (endpoint.ip().to_string(), format!("{}/{protocol}", endpoint.port()));
    (vec![Step { observed: true, ..step }], ExplainQuery { to, port, ..query.clone() })
}

/// Adds the observations to the computed steps. `takes_mesh` is whether these lead from the source's node into the mesh.
pub(super) fn add_steps(steps: &mut Vec<Step>, journey: Journey, source: &End, takes_mesh: bool) {
    let Journey { mut observations, leaves_by, omitted, mut is_lost_between, .. } = journey;
    if let Some(interface) = leaves_by.filter(|_| takes_mesh) {
        observations.truncate(1);
        is_lost_between = false;
        for first in &mut observations {
            first.verdict = Verdict::Stopped;
            first.reason = format!("leaves by {interface} instead of the mesh: see `ip rule`");
        }
    }
    let is_denial =
        |step: &&mut Step| step.step.ends_with(" policy") && step.verdict == Verdict::Stopped;
    if observations.iter().any(|seen| seen.is_reply) {
        for step in steps.iter_mut().filter(is_denial) {
            step.verdict = Verdict::Unknown;
            step.reason.push_str(", but no rule has dropped the packet");
        }
    }
    let (name, subject) =
        if observations.is_empty() { (PACKET, "packet") } else { (REPLY, "reply") };
    for Observation { node, is_reply, verdict, reason, rule } in observations {
        let node = render::named(&node.nickname, &node.peer);
        let is_by_policy = rule.as_ref().is_some_and(|rule| rule.table == POLICIES.name);
        match steps.iter_mut().filter(is_denial).find(|step| is_by_policy && step.node == node) {
            Some(step) => (step.observed, step.rule) = (true, rule),
            None => {
                let step = if is_reply { REPLY } else { PACKET }.to_owned();
                steps.push(Step { step, node, verdict, reason, observed: true, rule });
            }
        }
    }
    if let Some(last) = steps.last_mut().filter(|last| is_lost_between && last.step == PACKET) {
        "way to the node".clone_into(&mut last.step);
    }
    let omitted = omitted.map(|why| format!("no {subject} was sent: {why}"));
    steps.extend(omitted.map(|reason| source.step(name, Verdict::Ok, reason)));
}
