//! The queries to one node on a packet's path.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::attach::{Attachment, AttachmentQuery};
use weft_api::enforcement::{
    DirectionVerdict, DroppedPacket, DropsQuery, ExplainQuery, Explanation,
};
use weft_api::hop::{Hop, HopQuery, HopReply};
use weft_api::networks::{GatewayState, LanRoute, NetworkRow};
use weft_api::path;
use weft_api::ping::PingReply;
use weft_api::states::PolicyVerdict;
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};

use crate::render::{self, Step, Verdict};

/// The maximum number of dropped packets that are shown for each node.
const MAX_DROPS: usize = 3;

/// A node, and the end of the connection that it has, if any.
#[derive(Clone)]
pub(super) struct End {
    /// The Pod, or the address if it has no name.
    pub(super) title: String,
    pub(super) address: Option<IpAddr>,
    /// The announced network with that address, if it is outside the mesh.
    pub(super) network: Option<IpNet>,
    /// The node's full name.
    pub(super) peer: String,
    /// The node's name for people.
    pub(super) node: String,
    pub(super) client: Client,
}

impl End {
    pub(super) fn new(client: &Client, reply: &PingReply, text: &str) -> Self {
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

    pub(super) fn step(&self, step: &str, verdict: Verdict, reason: String) -> Step {
        Step::computed(step, &self.node, verdict, reason)
    }

    /// Returns the node's warnings, if it answers.
    pub(super) async fn warnings(&self) -> Vec<String> {
        self.client.status().await.map(|status| status.warnings).unwrap_or_default()
    }

    /// Checks the Pod's interface, and the rules at its port.
    pub(super) async fn interface(&self) -> Step {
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

    /// Checks that the node lets a source outside the mesh in.
    pub(super) async fn admission(&self, address: IpAddr) -> Step {
        let what = self
            .network
            .map_or_else(|| format!("entry of {address}"), |it| format!("gateway to {it}"));
        let outcome = self.admit(address).await;
        let (verdict, reason) =
            outcome.unwrap_or_else(|error| (Verdict::Unknown, error.to_string()));
        self.step(&what, verdict, reason)
    }

    async fn admit(&self, address: IpAddr) -> Result<(Verdict, String), ClientError> {
        let mut real = address;
        if let Some(prefix) = self.network {
            let rows: Vec<NetworkRow> = self.client.get(path::NETWORKS).await?;
            let is_own = |row: &NetworkRow| row.prefix == prefix && row.gateway.peer == self.peer;
            let Some(row) = rows.into_iter().find(is_own) else {
                let why = "the node no longer announces the network";
                return Ok((Verdict::Stopped, why.to_owned()));
            };
            if !matches!(row.state, GatewayState::Active | GatewayState::Standby) {
                let why = row.detail.unwrap_or_else(|| render::state_word(row.state).to_owned());
                return Ok((Verdict::Stopped, why));
            }
            if let Some(pod) = row.pod {
                return Ok((Verdict::Ok, format!("at the Pod {pod}, whose policies apply too")));
            }
            let route = LanRoute { alias: Some(prefix), ..LanRoute::to(row.network) };
            real = route.real_address(address).unwrap_or(address);
        }
        if !self.client.status().await?.policy.exposed_to.iter().any(|it| it.contains(&real)) {
            let why = format!("the host is not exposed to {real}: run `weft expose` there");
            return Ok((Verdict::Stopped, why));
        }
        let back = HopQuery { from: None, to: real, port: "1".to_owned(), from_peer: false };
        Ok(match self.hop(&back).await?.next {
            Hop::Interface(route) if !route.is_guess => {
                (Verdict::Ok, format!("exposed to {real} on {}", route.interface))
            }
            Hop::Dropped { reason } => {
                (Verdict::Stopped, format!("replies cannot return: {reason}"))
            }
            _ => (
                Verdict::Unknown,
                format!("exposed to {real}, but the host has no route of its own for the replies"),
            ),
        })
    }

    /// Asks the node to which place it passes a packet.
    pub(super) async fn hop(&self, query: &HopQuery) -> Result<HopReply, ClientError> {
        self.client.post(path::HOP, query, DEFAULT_TIMEOUT).await
    }

    /// Returns the Pod's attachment, with the rules that it lacks.
    async fn attachment(&self) -> Result<Option<Attachment>, ClientError> {
        let rows = self.client.attachments(&AttachmentQuery::default()).await?;
        let has = |row: &Attachment| row.ips.iter().any(|ip| Some(ip.addr()) == self.address);
        let Some(row) = rows.into_iter().find(has) else { return Ok(None) };
        let query = AttachmentQuery::of(&row.container, &row.ifname);
        Ok(self.client.attachments(&query).await?.into_iter().next())
    }

    /// Returns the verdict of the node's policies in one direction.
    pub(super) async fn policy(
        &self,
        query: &ExplainQuery,
        step: &str,
        direction: fn(Explanation) -> DirectionVerdict,
    ) -> Step {
        let answer = self.client.post(path::EXPLAIN, query, DEFAULT_TIMEOUT).await;
        let (verdict, reason) = match answer.map(direction) {
            Ok(answer) if answer.verdict == PolicyVerdict::Allowed => (Verdict::Ok, answer.reason),
            Ok(answer) => (Verdict::Stopped, answer.reason),
            Err(error) => (Verdict::Unknown, error.to_string()),
        };
        self.step(step, verdict, reason)
    }

    /// Returns the packets between the two ends that the node dropped most recently.
    pub(super) async fn drops(&self, query: &ExplainQuery) -> Vec<DroppedPacket> {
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
