//! `weft ping`: the round-trip times to a node or Pod, and the path that packets take.

use std::time::Duration;

use weft_api::path;
use weft_api::ping::{PingReply, PingRequest};
use weft_client::Client;
use weft_netio::echo::echo;

use super::args::PingArgs;
use super::render::{Round, is_connected};
use super::{Failure, output, post, render};

/// The time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time to wait for a Pod.
const POD_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `weft ping`.
pub(super) fn ping(client: &Client, args: &PingArgs) -> Result<(), Failure> {
    let mut rounds = Vec::new();
    let mut path = String::new();
    for number in 0..args.count {
        if number > 0 {
            std::thread::sleep(INTERVAL);
        }
        let round = measure(client, &args.target)?;
        if !args.json {
            let (now, times) = render::ping(&round);
            if now != path {
                output::print(&now)?;
                path = now;
            }
            output::print(&times)?;
        }
        rounds.push(round);
    }
    if args.json {
        output::print_json(&rounds)?;
    }
    let why = match rounds.last() {
        Some(Round { reply, .. }) if !reply.local && reply.tunnel_us.is_none() => silence(reply),
        Some(Round { reply: PingReply { exposed: true, pod: Some(pod), .. }, pod_us: None }) => {
            let address = pod.address;
            match pod.network {
                Some(_) => format!(
                    "{address} does not answer, although its gateway does: see `weft route list`, and ping the address there"
                ),
                None => format!(
                    "{address} does not answer this host: check that the Pod exists, and that no NetworkPolicy denies it, \
                     with `weft policy explain`"
                ),
            }
        }
        _ => return Ok(()),
    };
    Err(Failure::Failed(why))
}

fn measure(client: &Client, target: &str) -> Result<Round, Failure> {
    let request = PingRequest { target: target.to_owned() };
    let reply: PingReply = post(client, path::PING, &request)?;
    let answer = match &reply.pod {
        Some(pod) if reply.exposed => echo(pod.address, POD_TIMEOUT).map_err(|error| {
            Failure::Failed(format!("cannot ping {} from this host: {error}", pod.address))
        })?,
        _ => None,
    };
    let pod_us = answer.and_then(|rtt| u64::try_from(rtt.as_micros()).ok());
    Ok(Round { reply, pod_us })
}

/// Says why a node does not answer.
fn silence(reply: &PingReply) -> String {
    let node = render::name(&reply.node.peer, &reply.node.nickname);
    let Some(row) = &reply.connection else {
        return format!(
            "{node} is not connected, and this node does not dial it: run `weft connect HOST` with its address"
        );
    };
    match &row.detail {
        Some(why) => format!("{node} does not answer: {}", render::clean(why)),
        None if is_connected(row) => {
            format!("{node} did not answer within a second: run the command again")
        }
        None => format!(
            "{node} is not connected: dialling {}, no answer yet",
            render::clean(&row.address)
        ),
    }
}
