//! The output of `weft ping`.

use std::fmt::Write;

use serde::Serialize;
use weft_api::ping::PingReply;
use weft_api::states::{Carrier, PathKind};
use weft_api::status::{Connection, ConnectionState};

use super::table::millis;
use super::{clean, ill_health, name, named};

/// The results of one round.
#[derive(Serialize)]
pub(crate) struct Round {
    #[serde(flatten)]
    pub(crate) reply: PingReply,
    /// The round-trip time between this host and the Pod in microseconds; absent without an answer,
    /// or if the Pod was not asked.
    pub(crate) pod_us: Option<u64>,
}

/// Returns whether a row of `weft status connections` is a connection, and not an attempt.
pub(crate) fn is_connected(row: &Connection) -> bool {
    matches!(row.state, ConnectionState::Established | ConnectionState::Pending)
}

/// Returns the lines about the path and the node's health, and those with the round-trip times.
pub(crate) fn ping(round: &Round) -> (String, String) {
    let reply = &round.reply;
    let node = name(&reply.node.peer, &reply.node.nickname);
    let mut times = String::new();
    if let Some(row) = reply.connection.as_ref().filter(|row| is_connected(row)) {
        // The average of a connection to a dead node says nothing.
        if reply.tunnel_us.is_some() || row.state == ConnectionState::Established {
            line(&mut times, "control", reply.control_us, "");
        }
        line(&mut times, "tunnel", reply.tunnel_us, "");
    }
    if let Some(pod) = &reply.pod {
        let (what, address) = match (pod.name.as_str(), pod.network) {
            (_, Some(network)) => ("host", format!("{} (in {network})", pod.address)),
            ("", None) => ("pod", pod.address.to_string()),
            (name, None) => ("pod", format!("{} ({})", pod.address, clean(name))),
        };
        if reply.exposed {
            line(&mut times, what, round.pod_us, &format!("  {address}"));
        } else {
            let _ = writeln!(
                times,
                "{what:<8} not asked, because this host has no address in the mesh: run `weft expose`, or ping \
                 {address} in a Pod"
            );
        }
    }
    let names = [named(&reply.node.nickname, &reply.node.peer)];
    let health = reply.health.as_ref().and_then(|health| ill_health(&names, health));
    let health = health.map(|line| format!("! {line}\n")).unwrap_or_default();
    (format!("{node}: {}\n{health}", path(round)), times)
}

fn line(text: &mut String, what: &str, rtt_us: Option<u64>, rest: &str) {
    let time = rtt_us.map_or_else(|| "no reply".to_owned(), millis);
    let _ = writeln!(text, "{what:<8} {time}{rest}");
}

/// Describes the path to the node, and why it is not the direct one.
fn path(round: &Round) -> String {
    let reply = &round.reply;
    if reply.local {
        return "this node".to_owned();
    }
    let Some(row) = &reply.connection else { return "not connected".to_owned() };
    if !is_connected(row) {
        return "not connected".to_owned();
    }
    let path = match (&reply.via, row.transport) {
        (Some(relay), _) => format!("relayed by {}", name(&relay.peer, &relay.nickname)),
        (None, Some(Carrier::Quic)) => format!("inside QUIC, directly to {}", clean(&row.address)),
        (None, Some(Carrier::Tcp)) => format!("TCP, directly to {}", clean(&row.address)),
        (None, _) => format!("UDP, directly to {}", clean(&row.address)),
    };
    // Without an answer, the reason is in the error.
    let is_direct = (row.path, row.transport) == (Some(PathKind::Direct), Some(Carrier::Udp));
    match &row.detail {
        Some(why) if !is_direct && reply.tunnel_us.is_some() => format!("{path} ({})", clean(why)),
        _ => path,
    }
}
