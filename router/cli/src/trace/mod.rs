//! `weft trace`: the steps of a packet. This module computes what each node on its path intends, and `packet` adds
//! what has happened to a real packet.

mod end;
mod packet;

use std::net::IpAddr;

use weft_api::enforcement::ExplainQuery;
use weft_api::error::ErrorCode;
use weft_api::hop::{Hop, HopQuery, HopReply, HostRoute};
use weft_api::networks::{Health, NetworkRow};
use weft_api::nodes::NamedNode;
use weft_api::path;
use weft_api::ping::{PingReply, PingRequest, PingedPod};
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};

use super::args::TraceArgs;
use super::enforcement::port_text;
use super::render::{Note, Step, Trace, Verdict};
use super::{Failure, block_on, output, render};
use end::End;

/// The maximum number of nodes on a packet's path: the source's, a gateway or an exit, and one that publishes the port.
const MAX_NODES: usize = 3;

/// Runs `weft trace`.
pub(super) fn trace(client: &Client, args: &TraceArgs) -> Result<(), Failure> {
    let query =
        ExplainQuery { from: args.from.clone(), to: args.to.clone(), port: port_text(&args.port) };
    let trace = block_on(collect_steps(client, &query))?;
    output::show(args.json, &trace, render::trace)?;
    let first = |verdict| trace.steps.iter().find(|step| step.verdict == verdict);
    let Some(step) = first(Verdict::Stopped).or(first(Verdict::Unknown)) else {
        return Ok(());
    };
    let result = match step.verdict {
        Verdict::Unknown => "cannot find out whether the packet arrives",
        Verdict::Ok | Verdict::Stopped => "the packet does not arrive",
    };
    Err(Failure::Failed(format!("{result}: {}: {}", step.step, step.reason)))
}

pub(crate) async fn collect_steps(client: &Client, query: &ExplainQuery) -> Result<Trace, Failure> {
    let (found, is_outside) = find_source(client, query).await?;
    let source = End::new(client, &found, &query.from);
    let journey = packet::follow(&source, query).await;
    let (steps, query) = packet::resolve_service(&journey, &source, query);
    let query = &query;
    let target = ping(&source.client, &query.to).await;
    let outside = query.to.parse::<IpAddr>().ok().filter(|_| match &target {
        Ok(reply) => reply.pod.as_ref().is_none_or(|pod| pod.network.is_some()),
        Err(error) => is_unknown(error),
    });
    let mut walk = Walk {
        client,
        query,
        steps,
        nodes: vec![source.clone()],
        takes_mesh: false,
        has_reply: journey.observations.iter().any(|seen| seen.is_reply),
        to: query.to.clone(),
    };
    match source.address.filter(|_| is_outside) {
        // Published ports need no exposure.
        Some(_) if outside.is_some() => {}
        Some(address) => walk.steps.push(source.admission(address).await),
        None => walk.steps.push(source.interface().await),
    }
    walk.steps.push(source.policy(query, "egress policy", |answer| answer.egress).await);
    match outside {
        Some(to) => walk.leave_mesh(source.clone(), to).await?,
        None => {
            let target = target?;
            walk.steps.push(route(&target, &source.node));
            walk.takes_mesh = !target.local && target.pod.is_some();
            let target = walk.enter(&target);
            walk.deliver(&target, query).await;
        }
    }
    let Walk { mut steps, nodes, to, takes_mesh, .. } = walk;
    packet::add_steps(&mut steps, journey, &source, takes_mesh);
    let (mut warnings, mut dropped) = (Vec::new(), Vec::new());
    let titles = ExplainQuery { from: source.title, to, ..query.clone() };
    for end in &nodes {
        let texts = end.warnings().await;
        warnings.extend(texts.into_iter().map(|text| Note { node: end.node.clone(), text }));
        dropped.extend(end.drops(&titles).await);
    }
    let passes = steps.iter().all(|step| step.verdict == Verdict::Ok);
    Ok(Trace { passes, steps, warnings, dropped })
}

/// The steps of a packet so far.
struct Walk<'a> {
    client: &'a Client,
    query: &'a ExplainQuery,
    steps: Vec<Step>,
    /// The nodes that the packet has passed.
    nodes: Vec<End>,
    /// Whether the first node should send the packet through the mesh.
    takes_mesh: bool,
    /// Whether a real reply was sent.
    has_reply: bool,
    /// The destination, as lists of dropped packets name it.
    to: String,
}

impl Walk<'_> {
    /// Records that the packet reaches a node, and returns that node.
    fn enter(&mut self, reply: &PingReply) -> End {
        let end = End::new(self.client, reply, &self.query.to);
        if self.nodes.iter().all(|known| known.peer != end.peer) {
            self.nodes.push(end.clone());
        }
        end
    }

    /// Adds the steps at the Pod or the host that receives the packet.
    async fn deliver(&mut self, target: &End, query: &ExplainQuery) {
        self.to.clone_from(&target.title);
        self.steps.push(target.policy(query, "ingress policy", |answer| answer.ingress).await);
        self.steps.push(target.interface().await);
    }

    /// Follows a packet to an address outside the mesh's ranges, from node to node.
    async fn leave_mesh(&mut self, mut at: End, to: IpAddr) -> Result<(), ClientError> {
        let mut packet =
            HopQuery { from: at.address, to, port: self.query.port.clone(), from_peer: false };
        let mut what = "route".to_owned();
        for _ in 0..MAX_NODES {
            let HopReply { source, next, health } = match at.hop(&packet).await {
                Ok(reply) => reply,
                Err(error) => {
                    self.steps.push(at.step(&what, Verdict::Unknown, error.to_string()));
                    break;
                }
            };
            packet.from = source;
            let receiver = match next {
                Hop::Gateway { node, network } => {
                    at = self.cross(&at, &node, String::new()).await?;
                    (what, packet.from_peer) = (format!("gateway to {network}"), true);
                    continue;
                }
                Hop::Exit { node, name } => {
                    let host = render::named(&node.nickname, &node.peer);
                    let by = format!("by the exit {name} at {host}: ");
                    at = self.cross(&at, &node, by).await?;
                    (what, packet.from_peer) = (format!("exit {name}"), true);
                    continue;
                }
                Hop::Interface(mut route) => {
                    route.lacks_return &= !self.has_reply;
                    let (verdict, reason) = with_health(describe(&route, source, to), health);
                    self.steps.push(at.step(&what, verdict, reason));
                    let Some(host) = self.host_at(&at, &packet).await else { break };
                    (at, what, packet.from_peer) = (host, "route".to_owned(), false);
                    continue;
                }
                Hop::Dropped { reason } => {
                    self.steps.push(at.step(&what, Verdict::Stopped, reason));
                    break;
                }
                Hop::Unknown => {
                    let why = "the node has a newer release".to_owned();
                    self.steps.push(at.step(&what, Verdict::Unknown, why));
                    break;
                }
                Hop::Host => None,
                Hop::Pod { address } => Some(address),
            };
            let place = receiver
                .map_or_else(|| "the host itself".to_owned(), |pod| format!("the Pod {pod}"));
            self.steps.push(at.step(&what, Verdict::Ok, format!("leads to {place}")));
            let from = source.map_or_else(|| self.query.from.clone(), |it| it.to_string());
            let title = receiver.unwrap_or(to).to_string();
            let target = End { title, address: receiver, ..at };
            self.deliver(&target, &ExplainQuery { from, ..self.query.clone() }).await;
            break;
        }
        Ok(())
    }

    /// Adds the step through the mesh to another node, and returns that node.
    async fn cross(
        &mut self,
        from: &End,
        to: &NamedNode,
        prefix: String,
    ) -> Result<End, ClientError> {
        let reply = ping(&from.client, &to.peer).await?;
        let step = route(&reply, &from.node);
        self.takes_mesh |= self.nodes.len() == 1 && !reply.local;
        self.steps.push(Step { reason: prefix + &step.reason, ..step });
        Ok(self.enter(&reply))
    }

    /// Returns the node to whose host a packet goes through the underlay. A node behind a NAT only shares its router's address.
    async fn host_at(&mut self, from: &End, packet: &HopQuery) -> Option<End> {
        let reply =
            ping(&from.client, &packet.to.to_string()).await.ok().filter(|it| it.pod.is_none())?;
        let packet = HopQuery { from_peer: false, ..packet.clone() };
        let answer = End::new(self.client, &reply, "").hop(&packet).await;
        let is_other_host = answer.is_ok_and(|it| !matches!(it.next, Hop::Host | Hop::Pod { .. }));
        (!is_other_host).then(|| self.enter(&reply))
    }
}

/// Describes the route on which a packet leaves a host.
fn describe(route: &HostRoute, source: Option<IpAddr>, to: IpAddr) -> (Verdict, String) {
    let via = route.via.map(|router| format!(" via {router}")).unwrap_or_default();
    let source = source.map(|source| format!(" from {source}")).unwrap_or_default();
    let leaves = format!("leaves by {}{via}{source}", route.interface);
    let objection = if route.lacks_return {
        ", but the host would not pass replies to the Pod: see `ip rule`, and the sysctls forwarding and rp_filter of \
         that interface"
            .to_owned()
    } else if route.is_silent {
        format!(", but {} has not answered on that link", route.via.unwrap_or(to))
    } else if route.is_guess {
        format!(", the default route: no node announces the private address {to}")
    } else {
        return (Verdict::Ok, format!("{leaves}, and is not in the mesh from there on"));
    };
    (Verdict::Unknown, leaves + &objection)
}

/// Adds the evidence of a gateway or an exit to the description of its route.
fn with_health((verdict, reason): (Verdict, String), health: Option<Health>) -> (Verdict, String) {
    match health {
        Some(Health { failing, evidence: Some(evidence) }) => {
            (if failing { Verdict::Unknown } else { verdict }, format!("{reason}; {evidence}"))
        }
        _ => (verdict, reason),
    }
}

/// Finds the node at which a packet enters the mesh, and whether its source is outside.
async fn find_source(
    client: &Client,
    query: &ExplainQuery,
) -> Result<(PingReply, bool), ClientError> {
    let address = match (ping(client, &query.from).await, query.from.parse::<IpAddr>()) {
        (Err(error), Ok(address)) if is_unknown(&error) => address,
        (found, _) => {
            let found = found?;
            let is_outside = found.pod.as_ref().is_some_and(|pod| pod.network.is_some());
            return Ok((found, is_outside));
        }
    };
    // A node in an announced network does not use its gateway, but the packets of other hosts there do.
    let rows: Vec<NetworkRow> = client.get(path::NETWORKS).await.unwrap_or_default();
    let rows = rows.into_iter().filter(|row| row.prefix.contains(&address));
    let row = rows.rev().max_by_key(|row| row.prefix.prefix_len());
    let node = match (&row, ping(client, &query.to).await) {
        (_, Ok(host)) if host.pod.is_none() => host,
        (Some(row), _) => ping(client, &row.gateway.peer).await?,
        (None, _) => ping(client, &client.status().await?.router.name).await?,
    };
    let pod = PingedPod { name: String::new(), address, network: row.map(|row| row.prefix) };
    Ok((PingReply { pod: Some(pod), ..node }, true))
}

fn is_unknown(error: &ClientError) -> bool {
    matches!(error, ClientError::Api(error) if error.code == ErrorCode::NotFound)
}

async fn ping(client: &Client, target: &str) -> Result<PingReply, ClientError> {
    let request = PingRequest { target: target.to_owned() };
    client.post(path::PING, &request, DEFAULT_TIMEOUT).await
}

/// Describes the path from a node to that of the destination.
fn route(reply: &PingReply, from: &str) -> Step {
    let step = |verdict, reason| Step::computed("route", from, verdict, reason);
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
