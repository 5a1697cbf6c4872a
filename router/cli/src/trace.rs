//! `weft trace`: the steps of a packet between two Pods. The nodes at both ends are asked, whichever node runs this.

use std::net::IpAddr;

use weft_api::attach::{Attachment, AttachmentQuery};
use weft_api::enforcement::{
    DirectionVerdict, DroppedPacket, DropsQuery, ExplainQuery, Explanation,
};
use weft_api::error::ErrorCode;
use weft_api::path;
use weft_api::ping::{PingReply, PingRequest};
use weft_api::problem::{Code, Problem};
use weft_api::status::Status;
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};

use super::args::TraceArgs;
use super::enforcement::port_text;
use super::render::{Note, Step, Trace, Verdict};
use super::{Failure, block_on, output, render};

/// The maximum number of dropped packets that are shown for each node.
const MAX_DROPS: usize = 3;

/// An end of the connection.
struct End {
    /// The Pod, or the address if it has no name.
    title: String,
    address: Option<IpAddr>,
    /// The node's name for people.
    node: String,
    client: Client,
}

/// Runs `weft trace`.
pub(super) fn trace(client: &Client, args: &TraceArgs) -> Result<(), Failure> {
    let query =
        ExplainQuery { from: args.from.clone(), to: args.to.clone(), port: port_text(&args.port) };
    let trace = block_on(follow(client, &query))?;
    if args.json {
        output::print_json(&trace)?;
    } else {
        output::print(&render::trace(&trace))?;
    }
    match trace.steps.iter().find(|step| step.verdict != Verdict::Ok) {
        None => Ok(()),
        Some(step) => {
            let result = match step.verdict {
                Verdict::Unknown => "cannot find out whether the packet arrives",
                Verdict::Ok | Verdict::Stopped => "the packet does not arrive",
            };
            Err(Failure::Failed(format!("{result}: {}: {}", step.step, step.reason)))
        }
    }
}

async fn follow(client: &Client, query: &ExplainQuery) -> Result<Trace, Failure> {
    let source = End::new(client, &ping(client, &query.from).await?, &query.from);
    let found = ping(&source.client, &query.to).await;
    let mut steps = vec![source.interface().await];
    steps.push(source.policy(query, "egress policy", |answer| answer.egress).await);
    let mut ends = vec![source];
    let mut stops = vec![Code::PodsBlocked, Code::HostDamaged, Code::DataPlaneStopped];
    let mut to = query.to.clone();
    match found {
        Ok(reply) => {
            let target = End::new(client, &reply, &query.to);
            to.clone_from(&target.title);
            steps.push(route(&reply, &ends[0].node));
            steps.push(target.policy(query, "ingress policy", |answer| answer.ingress).await);
            steps.push(target.interface().await);
            if target.node != ends[0].node {
                ends.push(target);
            }
        }
        Err(ClientError::Api(error))
            if error.code == ErrorCode::NotFound && query.to.parse::<IpAddr>().is_ok() =>
        {
            let reason = "not in the mesh: the node's own routes and firewall decide".to_owned();
            steps.push(ends[0].step("route", Verdict::Ok, reason));
            stops.push(Code::OutsideBlocked);
        }
        Err(error) => return Err(error.into()),
    }
    let (mut warnings, mut dropped) = (Vec::new(), Vec::new());
    let titles = ExplainQuery { from: ends[0].title.clone(), to, ..query.clone() };
    for end in &ends {
        let (step, texts) = end.firewall(&stops).await;
        steps.push(step);
        warnings.extend(texts.into_iter().map(|text| Note { node: end.node.clone(), text }));
        dropped.extend(end.drops(&titles).await);
    }
    let passes = steps.iter().all(|step| step.verdict == Verdict::Ok);
    Ok(Trace { passes, steps, warnings, dropped })
}

async fn ping(client: &Client, target: &str) -> Result<PingReply, ClientError> {
    let request = PingRequest { target: target.to_owned() };
    client.post(path::PING, &request, DEFAULT_TIMEOUT).await
}

/// Describes the path from a node to that of the destination.
fn route(reply: &PingReply, from: &str) -> Step {
    let step =
        |verdict, reason| Step { step: "route".to_owned(), node: from.to_owned(), verdict, reason };
    if reply.local {
        return step(Verdict::Ok, "stays on this node".to_owned());
    }
    let to = render::named(&reply.node.nickname, &reply.node.peer);
    let via = reply.via.as_ref().map(|relay| render::named(&relay.nickname, &relay.peer));
    let path = via.map_or_else(|| "directly".to_owned(), |relay| format!("through {relay}"));
    match reply.tunnel_us {
        Some(rtt) => {
            let rtt = render::table::millis(rtt);
            step(Verdict::Ok, format!("{path} to {to}, round trip {rtt}"))
        }
        None => {
            let why = reply.connection.as_ref().and_then(|row| row.detail.clone());
            let why = why.unwrap_or_else(|| "no reply".to_owned());
            step(Verdict::Stopped, format!("no path to {to}: {why}"))
        }
    }
}

impl End {
    fn new(client: &Client, reply: &PingReply, text: &str) -> Self {
        let named = reply.pod.as_ref().filter(|pod| !pod.name.is_empty());
        Self {
            title: named.map_or_else(|| text.to_owned(), |pod| pod.name.clone()),
            address: reply.pod.as_ref().map(|pod| pod.address),
            node: render::named(&reply.node.nickname, &reply.node.peer),
            client: client.at(&reply.node.peer),
        }
    }

    fn step(&self, step: &str, verdict: Verdict, reason: String) -> Step {
        Step { step: step.to_owned(), node: self.node.clone(), verdict, reason }
    }

    /// Checks whether the packet passes the host, which it does not with a problem in `stops`. Also returns the node's other
    /// warnings.
    async fn firewall(&self, stops: &[Code]) -> (Step, Vec<String>) {
        let what = "firewall of the host";
        let status: Status = match self.client.get(path::STATUS).await {
            Ok(status) => status,
            Err(error) => {
                return (self.step(what, Verdict::Unknown, error.to_string()), Vec::new());
            }
        };
        // A ready node has no damage that concerns all Pods.
        let stops = |it: &&Problem| {
            stops.iter().any(|code| it.is(*code)) && !(status.ready && it.is(Code::HostDamaged))
        };
        let drops: Vec<_> = match &status.problems[..] {
            // An older daemon has no codes.
            [] => status.policy.dropped_by_host,
            problems => problems.iter().filter(stops).map(|it| it.message.clone()).collect(),
        };
        let warnings = status.warnings.into_iter().filter(|text| !drops.contains(text)).collect();
        let step = match drops.first() {
            None => self.step(what, Verdict::Ok, "lets packets between Pods pass".to_owned()),
            Some(why) => self.step(what, Verdict::Stopped, why.clone()),
        };
        (step, warnings)
    }

    /// Checks the Pod's interface, and the rules at its port.
    async fn interface(&self) -> Step {
        let what = format!("interface of {}", self.title);
        let (verdict, reason) = match self.attachment().await {
            Err(error) => (Verdict::Unknown, error.to_string()),
            Ok(None) if self.address.is_none() => (Verdict::Ok, "the node itself".to_owned()),
            Ok(None) => (Verdict::Stopped, "no Pod on the node has this address".to_owned()),
            Ok(Some(Attachment { fenced: Some(why), .. })) => (Verdict::Stopped, why),
            Ok(Some(Attachment { unprotected: Some(why), .. })) => (Verdict::Stopped, why),
            Ok(Some(row)) => {
                let ips: Vec<_> = row.ips.iter().map(|ip| ip.addr().to_string()).collect();
                (Verdict::Ok, format!("connected, {}", ips.join(", ")))
            }
        };
        self.step(&what, verdict, reason)
    }

    /// Returns the Pod's attachment, with the rules that it lacks.
    async fn attachment(&self) -> Result<Option<Attachment>, ClientError> {
        let rows = self.client.attachments(&AttachmentQuery::default()).await?;
        let has = |row: &Attachment| row.ips.iter().any(|ip| Some(ip.addr()) == self.address);
        let Some(row) = rows.into_iter().find(has) else { return Ok(None) };
        let query = AttachmentQuery {
            container: Some(row.container),
            ifname: Some(row.ifname),
            network: None,
        };
        Ok(self.client.attachments(&query).await?.into_iter().next())
    }

    /// Returns the verdict of the node's policies in one direction.
    async fn policy(
        &self,
        query: &ExplainQuery,
        step: &str,
        direction: fn(Explanation) -> DirectionVerdict,
    ) -> Step {
        let answer = self.client.post(path::EXPLAIN, query, DEFAULT_TIMEOUT).await;
        let (verdict, reason) = match answer.map(direction) {
            Ok(answer) if answer.verdict == "allowed" => (Verdict::Ok, answer.reason),
            Ok(answer) => (Verdict::Stopped, answer.reason),
            Err(error) => (Verdict::Unknown, error.to_string()),
        };
        self.step(step, verdict, reason)
    }

    /// Returns the packets between the two ends that the node dropped most recently.
    async fn drops(&self, query: &ExplainQuery) -> Vec<DroppedPacket> {
        let all: Result<Vec<DroppedPacket>, _> =
            self.client.post(path::DROPS, &DropsQuery::default(), DEFAULT_TIMEOUT).await;
        let is = |end: &str, address: &str, pod: &Option<String>| {
            address == end || pod.as_deref() == Some(end)
        };
        let is_between = |packet: &DroppedPacket| {
            is(&query.from, &packet.source, &packet.source_pod)
                && is(&query.to, &packet.destination, &packet.destination_pod)
        };
        let mut found: Vec<_> = all.unwrap_or_default().into_iter().filter(is_between).collect();
        found.split_off(found.len().saturating_sub(MAX_DROPS))
    }
}
