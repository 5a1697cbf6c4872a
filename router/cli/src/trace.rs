//! `weft trace`: the steps of a packet between Pods or announced networks. The nodes at both ends are asked,
//! whichever node runs this.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::attach::{Attachment, AttachmentQuery};
use weft_api::enforcement::{
    DirectionVerdict, DroppedPacket, DropsQuery, ExplainQuery, Explanation,
};
use weft_api::error::ErrorCode;
use weft_api::networks::{ExitNode, ExitRow, GatewayState, NetworkRow, overlap};
use weft_api::path;
use weft_api::ping::{PingReply, PingRequest, PingedPod};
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
    /// The announced network with that address, if it is outside the mesh.
    network: Option<IpNet>,
    /// The node's full name.
    peer: String,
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
    let source = End::new(client, &find_source(client, &query.from).await?, &query.from);
    let found = ping(&source.client, &query.to).await;
    let mut steps = vec![source.interface(true).await];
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
            steps.push(target.interface(false).await);
            if target.node != ends[0].node {
                ends.push(target);
            }
        }
        Err(ClientError::Api(error))
            if error.code == ErrorCode::NotFound && query.to.parse::<IpAddr>().is_ok() =>
        {
            steps.push(ends[0].way_out().await);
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

/// Finds the node of a source. A node in an announced network does not use its gateway, but the packets of other hosts there do.
async fn find_source(client: &Client, text: &str) -> Result<PingReply, ClientError> {
    let (error, address) = match (ping(client, text).await, text.parse::<IpAddr>()) {
        (Err(error), Ok(address)) => (error, address),
        (found, _) => return found,
    };
    let rows: Vec<NetworkRow> = client.get(path::NETWORKS).await.unwrap_or_default();
    let rows = rows.into_iter().filter(|row| row.prefix.contains(&address));
    let row = rows.rev().max_by_key(|row| row.prefix.prefix_len()).ok_or(error)?;
    let pod = PingedPod { name: String::new(), address, network: Some(row.prefix) };
    Ok(PingReply { pod: Some(pod), ..ping(client, &row.gateway.peer).await? })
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
            network: reply.pod.as_ref().and_then(|pod| pod.network),
            peer: reply.node.peer.clone(),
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
    async fn interface(&self, is_source: bool) -> Step {
        if let Some(network) = self.network {
            let outcome = self.gateway(network, is_source).await;
            let (verdict, reason) =
                outcome.unwrap_or_else(|error| (Verdict::Unknown, error.to_string()));
            return self.step(&format!("gateway to {network}"), verdict, reason);
        }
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

    /// Checks that the node reaches the network that it announces, and lets a source there into the mesh.
    async fn gateway(
        &self,
        network: IpNet,
        is_source: bool,
    ) -> Result<(Verdict, String), ClientError> {
        let rows: Vec<NetworkRow> = self.client.get(path::NETWORKS).await?;
        let Some(row) =
            rows.into_iter().find(|row| row.prefix == network && row.gateway.peer == self.peer)
        else {
            return Ok((Verdict::Stopped, "the node no longer announces the network".to_owned()));
        };
        if !matches!(row.state, GatewayState::Active | GatewayState::Standby) {
            return Ok((
                Verdict::Stopped,
                row.detail.unwrap_or_else(|| render::state_word(row.state).to_owned()),
            ));
        }
        let exposed_to = self.client.status().await?.policy.exposed_to;
        let address =
            self.address.filter(|_| row.network == row.prefix).map_or(row.network, IpNet::from);
        Ok(match row.pod {
            Some(pod) => (Verdict::Ok, format!("at the Pod {pod}, whose policies apply too")),
            None if !is_source => (
                Verdict::Ok,
                format!(
                    "reaches {}, {}",
                    row.network,
                    if row.masquerade { "masquerades" } else { "keeps addresses" }
                ),
            ),
            None if exposed_to.iter().any(|it| overlap(*it, address)) => {
                (Verdict::Ok, format!("exposed to {}", row.network))
            }
            None => (
                Verdict::Stopped,
                format!("the host is not exposed to {address}: run `weft expose` there"),
            ),
        })
    }

    /// Describes the way of a Pod's packet to an address that no node announces.
    async fn way_out(&self) -> Step {
        // An older daemon has no exits.
        let exits: Vec<ExitRow> = self.client.get(path::EXITS).await.unwrap_or_default();
        let exit = exits
            .into_iter()
            .find(|it| self.address.is_some_and(|pod| it.local_addresses.contains(&pod)));
        let Some(ExitRow { name, nodes, .. }) = exit else {
            return self.step(
                "route",
                Verdict::Ok,
                "not in the mesh: the node's own routes and firewall decide".to_owned(),
            );
        };
        match nodes.iter().find(|it| it.state == GatewayState::Active) {
            Some(ExitNode { node, .. }) => {
                let node = render::named(&node.nickname, &node.peer);
                self.step(
                    "route",
                    Verdict::Ok,
                    format!(
                        "by the exit {name} at {node}, unless the address is in the node's own LAN"
                    ),
                )
            }
            None => self.step(
                "route",
                Verdict::Stopped,
                format!("no node of the exit {name} is reachable"),
            ),
        }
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
