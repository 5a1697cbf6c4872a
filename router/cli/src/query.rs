//! The commands that query the daemon and print its answer.

use std::time::Duration;

use serde::Serialize;
use weft_api::nodes::NodeStatus;
use weft_api::path;
use weft_api::peers::{ConnectRequest, ForgetRequest, TargetsReply};
use weft_api::status::Status;
use weft_client::Client;
use weft_config::PeerAddr;

use super::args::{ConnectArgs, ForgetArgs, PsArgs, StatusArgs, Table};
use super::render::weave::Report;
use super::{Failure, await_status, get, output, post, render};

/// Runs `weft status`, also for one of its tables.
pub(super) fn status(client: &Client, args: &StatusArgs) -> Result<(), Failure> {
    let (json, weave) = (args.json, args.weave);
    // The tables of nodes begin with this one, whose name is in the status.
    let status = match args.wait {
        Some(timeout) => await_ready(client, timeout)?,
        None => get(client, path::STATUS)?,
    };
    let own = &status.router.name;
    match args.table {
        None if json || weave => show(json, &status, render::weave::status),
        None => {
            let nodes: Vec<NodeStatus> = get(client, path::NODES)?;
            output::print(&painted(render::overview(&status, &nodes)))
        }
        Some(Table::All) => report(client, json),
        Some(Table::Nodes) => {
            show(json, &get::<Vec<_>>(client, path::NODES)?, |rows| render::nodes(rows))
        }
        Some(Table::Connections) => {
            show(json, &get(client, path::CONNECTIONS)?, |rows: &Vec<_>| {
                if weave { render::weave::connections(rows) } else { render::connections(rows) }
            })
        }
        Some(Table::Topology) => show(json, &get(client, path::PEERS)?, |rows: &Vec<_>| {
            if weave { render::weave::peers(own, rows) } else { render::peers(own, rows) }
        }),
        Some(Table::Targets) => show(json, &get(client, path::TARGETS)?, |rows: &Vec<_>| {
            if weave { render::weave::targets(rows) } else { render::targets(rows) }
        }),
        Some(Table::Ipam) => show(json, &get(client, path::IPAM)?, |rows: &Vec<_>| {
            let removals = &status.ipam.removals;
            match weave {
                true => render::weave::ipam(own, rows, removals),
                false => render::ipam(own, rows, removals),
            }
        }),
        Some(Table::Policy) => {
            show(json, &get::<Vec<_>>(client, path::POLICY_STATUS)?, |rows| render::policies(rows))
        }
    }
}

/// Waits until the daemon answers and can serve Pods.
fn await_ready(client: &Client, timeout: Duration) -> Result<Status, Failure> {
    let status = await_status(client, timeout, |status| status.ready)?;
    if status.ready {
        return Ok(status);
    }
    let (seconds, why) = (timeout.as_secs(), status.warnings.first().unwrap_or(&status.ipam.state));
    Err(Failure::Failed(format!(
        "this node is still not ready after {seconds} s: {why}; see `weft status`"
    )))
}

/// Runs `weft status all`.
pub(super) fn report(client: &Client, json: bool) -> Result<(), Failure> {
    show(json, &collect(client)?, render::weave::report)
}

/// Returns all data of the daemon.
pub(super) fn collect(client: &Client) -> Result<Report, Failure> {
    Ok(Report {
        version: env!("CARGO_PKG_VERSION"),
        status: get(client, path::STATUS)?,
        nodes: get(client, path::NODES)?,
        connections: get(client, path::CONNECTIONS)?,
        peers: get(client, path::PEERS)?,
        targets: get(client, path::TARGETS)?,
        ipam: get(client, path::IPAM)?,
        attachments: get(client, path::ATTACHMENTS)?,
    })
}

/// Runs `weft ps`.
pub(super) fn ps(client: &Client, args: &PsArgs) -> Result<(), Failure> {
    show(args.json, &get::<Vec<_>>(client, path::ATTACHMENTS)?, |rows| {
        if args.weave { render::weave::ps(rows) } else { render::ps(rows) }
    })
}

/// Runs `weft connect`.
pub(super) fn connect(client: &Client, args: &ConnectArgs) -> Result<(), Failure> {
    let request = ConnectRequest { peers: texts(&args.peers), replace: args.replace };
    post::<TargetsReply>(client, path::CONNECT, &request).map(drop)
}

/// Runs `weft forget`.
pub(super) fn forget(client: &Client, args: &ForgetArgs) -> Result<(), Failure> {
    let request = ForgetRequest { peers: texts(&args.peers) };
    post::<TargetsReply>(client, path::FORGET, &request).map(drop)
}

fn texts(peers: &[PeerAddr]) -> Vec<String> {
    peers.iter().map(ToString::to_string).collect()
}

fn show<T: Serialize>(json: bool, value: &T, table: impl Fn(&T) -> String) -> Result<(), Failure> {
    output::show(json, value, |value| painted(table(value)))
}

/// Adds colours if stdout is a terminal.
fn painted(text: String) -> String {
    if output::has_colour() { render::coloured(&text) } else { text }
}
