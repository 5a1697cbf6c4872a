//! Leads a trace. Like traceroute, it sends the packet again for each further node: a node passes it on only after the
//! next one has confirmed that it will hold it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use axum::Json;
use futures_util::future::join_all;
use tokio::time::timeout;
use weft_api::enforcement::ExplainQuery;
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::nodes::NamedNode;
use weft_api::trace::{
    Journey, Leg, LegEnd, Machine, Observation, Order, Verdict, WatchReply, WatchRequest,
};
use weft_engine::FirstPacket;

use super::{WATCH, station, words};
use crate::daemon::api::{ApiError, CommandSender, remote};
use crate::daemon::links::Query;
use crate::daemon::traces::Task;

/// The maximum time for one packet. It is less than the time for which an idle node keeps its rules.
const DEADLINE: Duration = Duration::from_secs(15);
/// The maximum number of packets in one direction, and of nodes on their way.
const MAX_ROUNDS: usize = 16;
const MAX_NODES: usize = 6;
/// The number of packets that must be lost between two nodes before the trace gives up.
const ATTEMPTS: usize = 3;

/// The way of a packet: the full name of each node, with its part.
type Way = Vec<(String, Leg)>;

/// The reason why a packet could not be followed to its end.
enum Halt {
    /// It was not sent.
    Omitted(String),
    /// It was not seen on this node.
    At(String, Verdict, String),
}

fn unknown(node: &str, cause: &str) -> Halt {
    Halt::At(node.to_owned(), Verdict::Unknown, format!("cannot follow a packet here: {cause}"))
}

struct Leader {
    commands: CommandSender,
    token: u32,
    /// The source of the key for each node.
    keys: RandomState,
    own: String,
    packet: FirstPacket,
    /// The nodes that hold the packets of this trace.
    watching: BTreeSet<String>,
    /// The packets that nodes pass on, by node and destination: their way through that node, and the next node.
    released: BTreeMap<(String, SocketAddr), (Leg, String)>,
}

/// Follows a packet that enters the mesh at this node, and then its reply.
pub(super) async fn lead(
    commands: CommandSender,
    query: ExplainQuery,
) -> Result<Journey, ApiError> {
    let Json((own, packet)) = commands
        .read(move |node| (node.name.to_string(), node.engine.first_packet(&query)))
        .await?;
    let mut journey = Journey::default();
    let packet = match packet {
        Ok(packet) => packet,
        Err(why) => return Ok(Journey { omitted: Some(why), ..journey }),
    };
    let (token, watching, released) =
        (weft_host::trace::new_token(), BTreeSet::new(), BTreeMap::new());
    let mut leader =
        Leader { commands, token, keys: RandomState::new(), own, packet, watching, released };
    let request = leader.observe(&Way::new(), &mut journey).await;
    if let Some((_, leg)) = request.first() {
        journey.endpoint = leg.is_for_service.then_some(leg.last.destination);
        journey.leaves_by = words::outside_interface(leg).cloned();
    }
    if has_passed(&journey) {
        leader.observe(&request, &mut journey).await;
    }
    if has_passed(&journey) {
        let end = leader.repeat(&request, &mut journey.is_lost_between).await;
        journey.observations.extend(end);
    }
    join_all(leader.watching.iter().map(|node| leader.order(node, Order::End))).await;
    let named = leader.commands.read(move |parts| {
        for Observation { node, .. } in &mut journey.observations {
            let nickname =
                node.peer.parse().ok().and_then(|peer| parts.engine.gossip().nickname(peer));
            node.nickname = nickname.unwrap_or_default().to_owned();
        }
        journey
    });
    Ok(named.await?.0)
}

fn has_passed(journey: &Journey) -> bool {
    journey.omitted.is_none()
        && journey.observations.last().is_some_and(|last| last.verdict == Verdict::Ok)
}

impl Leader {
    /// Sends the packet once more, because rules and marks treat an established flow differently. Returns its end,
    /// unless that is the same as before.
    async fn repeat(&mut self, request: &Way, is_lost_between: &mut bool) -> Option<Observation> {
        let mut again = Journey::default();
        let way = self.observe(&Way::new(), &mut again).await;
        *is_lost_between = again.is_lost_between;
        let mut last = again.observations.pop()?;
        if last.verdict == Verdict::Ok {
            let [before, now] =
                [request, &way].map(|way| way.last().map(|(node, leg)| (node, &leg.end)));
            (before != now).then_some(())?;
            last.verdict = Verdict::Unknown;
            last.reason.push_str(", unlike the first");
        }
        last.reason.insert_str(0, "the next packet, after the reply: ");
        Some(last)
    }

    /// Follows the reply to `request`, or the first packet if that is empty, and adds the observations.
    async fn observe(&mut self, request: &Way, journey: &mut Journey) -> Way {
        let mut way = Way::new();
        let outcome = timeout(DEADLINE, self.follow(request, &mut way)).await;
        let outcome =
            outcome.unwrap_or_else(|_| Err(unknown(&self.own, "the nodes answer too slowly")));
        let observation = |node: &String, (verdict, reason), rule| Observation {
            node: NamedNode { peer: node.clone(), nickname: String::new() },
            is_reply: !request.is_empty(),
            verdict,
            reason,
            rule,
        };
        for (place, (node, leg)) in way.iter().enumerate() {
            let start = request.first().filter(|_| outcome.is_ok() && place + 1 == way.len());
            let words = match start {
                Some((origin, first)) => words::last_leg(leg, first, origin == node),
                None => words::leg(leg),
            };
            let rule =
                if let LegEnd::Dropped { rule } = &leg.end { Some(rule.clone()) } else { None };
            journey.observations.push(observation(node, words, rule));
        }
        match outcome {
            Ok(()) => {}
            Err(Halt::Omitted(why)) => journey.omitted = Some(why),
            Err(Halt::At(node, verdict, why)) => {
                journey.is_lost_between = verdict == Verdict::Stopped;
                journey.observations.push(observation(&node, (verdict, why), None));
            }
        }
        way
    }

    async fn follow(&mut self, request: &Way, way: &mut Way) -> Result<(), Halt> {
        let start = request.last().map_or(&self.own, |(node, _)| node).clone();
        self.begin(&start).await?;
        let mut losses = 0;
        for _ in 0..MAX_ROUNDS {
            way.clear();
            self.send(&start, !request.is_empty()).await?;
            match self.read_to_end(start.clone(), way).await? {
                (node, WatchReply::Seen { leg, next, machine }) => {
                    way.push((node.clone(), (*leg).clone()));
                    let next = match way_back(request, &node, &leg) {
                        None => self.confirm(next, machine).await?,
                        known => known,
                    };
                    let Some(next) = next else { return Ok(()) };
                    self.order(&node, Order::Release).await?;
                    self.released.insert((node, leg.last.destination), (*leg, next));
                }
                (node, WatchReply::Unseen { drops }) => {
                    losses += 1;
                    if losses == ATTEMPTS || way.is_empty() {
                        let (verdict, why) = words::absence(way.last().map(|(_, leg)| leg), &drops);
                        return Err(Halt::At(node, verdict, why));
                    }
                }
                (node, _) => return Err(unknown(&node, "the node's answer is unexpected")),
            }
        }
        Err(unknown(&start, "each packet takes another way"))
    }

    async fn send(&self, node: &str, is_reply: bool) -> Result<(), Halt> {
        let sent = match is_reply {
            true => self.order(node, Order::Reply).await?,
            false => self.locally(Task::Send(self.packet.clone())).await?,
        };
        if let WatchReply::Declined { reason } = sent { Err(Halt::Omitted(reason)) } else { Ok(()) }
    }

    /// Returns the first node that has not passed the packet on, with its report.
    async fn read_to_end(
        &self,
        mut node: String,
        way: &mut Way,
    ) -> Result<(String, WatchReply), Halt> {
        for _ in 0..MAX_NODES {
            let key = match self.order(&node, Order::Read).await? {
                WatchReply::Seen { leg, .. } if leg.end == LegEnd::Released => {
                    (node.clone(), leg.last.destination)
                }
                report => return Ok((node, report)),
            };
            let Some((leg, next)) = self.released.get(&key).cloned() else { break };
            way.push((std::mem::replace(&mut node, next), leg));
        }
        Err(unknown(&node, "it changes its way, or travels in a loop"))
    }

    /// Makes the next node hold the packet. Returns `None` if the packet is for no node.
    async fn confirm(
        &mut self,
        next: Option<String>,
        machine: Option<Machine>,
    ) -> Result<Option<String>, Halt> {
        let Some(next) = next else { return Ok(None) };
        self.begin(&next).await?;
        let Some(machine) = machine else { return Ok(Some(next)) };
        Ok((self.order(&next, Order::Identify(machine)).await? == WatchReply::Done).then_some(next))
    }

    async fn begin(&mut self, node: &str) -> Result<(), Halt> {
        if !self.watching.contains(node) {
            self.order(node, Order::Begin { protocol: self.packet.tuple.protocol }).await?;
            self.watching.insert(node.to_owned());
        }
        Ok(())
    }

    async fn locally(&self, task: Task) -> Result<WatchReply, Halt> {
        let reply =
            station::ask(&self.commands, self.token, self.keys.hash_one(&self.own), task).await;
        reply.map_err(|error| unknown(&self.own, &error.0.message))
    }

    async fn order(&self, node: &str, order: Order) -> Result<WatchReply, Halt> {
        if node == self.own {
            return self.locally(Task::Order(order)).await;
        }
        let body = serde_json::to_vec(&WatchRequest {
            token: self.token,
            key: self.keys.hash_one(node),
            order,
        })
        .unwrap_or_default();
        let answer =
            remote::send(&self.commands, node.to_owned(), Query { path: WATCH.to_owned(), body });
        let body = answer.await.map_err(|error| unknown(node, &error.0.message))?.body;
        serde_json::from_slice(&body).map_err(|_| {
            match serde_json::from_slice::<ErrorBody>(&body) {
                Ok(error) if error.code != ErrorCode::Invalid => unknown(node, &error.message),
                _ => unknown(node, "the node's release of weft does not support it"),
            }
        })
    }
}

/// Returns the node from which the request came through a NAT, if the reply returns to that NAT.
fn way_back(request: &Way, node: &str, reply: &Leg) -> Option<String> {
    let interface = words::outside_interface(reply)?;
    let mut hops = request.iter().zip(request.iter().skip(1));
    let ((before, _), _) = hops.find(|((_, sent), (to, arrived))| {
        to == node
            && words::outside_interface(sent).is_some()
            && arrived.entry.as_ref() == Some(interface)
            && arrived.first.source.ip() != sent.last.source.ip()
    })?;
    Some(before.clone())
}
