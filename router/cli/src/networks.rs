//! `weft route` and `weft exit`.

use std::time::{Duration, Instant};

use weft_api::error::ErrorCode;
use weft_api::networks::{
    Exit, ExitRequest, ExitRow, GatewayState, LanRoute, NetworkRow, RoutesReply, RoutesRequest,
};
use weft_api::path;
use weft_client::{CHANGE_TIMEOUT, Client, ClientError};

use super::args::{AddRouteArgs, ExitCommand, NamedExitArgs, RouteCommand};
use super::policy::objects::change;
use super::{Failure, POLL_INTERVAL, block_on, call, get, output, parse, render};

/// The time for which a command waits until a node that has just started knows all members, or has an address.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a subcommand of `weft route`.
pub(super) fn route(client: &Client, command: &RouteCommand) -> Result<(), Failure> {
    match command {
        RouteCommand::Add(args) => add_routes(client, args),
        RouteCommand::Remove(args) => {
            let request = RoutesRequest { add: Vec::new(), remove: args.networks.clone() };
            change_routes(client, &request).map(drop)
        }
        RouteCommand::List(args) => {
            let rows: Vec<NetworkRow> = get(client, path::NETWORKS)?;
            output::show(args.json, &rows[..], render::networks)
        }
    }
}

fn add_routes(client: &Client, args: &AddRouteArgs) -> Result<(), Failure> {
    if args.alias.is_some() && args.networks.len() > 1 {
        return Err(Failure::Usage(
            "--as stands for one network: run the command once for each".to_owned(),
        ));
    }
    let route = |network: &_| LanRoute {
        network: *network,
        alias: args.alias,
        keep_addresses: args.keep_addresses,
        priority: args.priority,
    };
    let add = args.networks.iter().map(route).collect();
    let request = RoutesRequest { add, remove: Vec::new() };
    request.add.iter().try_for_each(|route| route.check(&[])).map_err(Failure::Usage)?;
    let reply: RoutesReply = retry_until_ready(|| change_routes(client, &request))?;
    reply.warnings.iter().for_each(|warning| output::eprint_lines(&format!("warning: {warning}")));
    let own = call(client.status())?.router.name;
    let started = Instant::now();
    loop {
        let mut rows: Vec<NetworkRow> = get(client, path::NETWORKS)?;
        rows.retain(|row| request.add.iter().any(|route| route.prefix() == row.prefix));
        // The host may still be getting its address.
        let is_down =
            rows.iter().any(|row| row.gateway.peer == own && row.state == GatewayState::Down);
        if !is_down || started.elapsed() > STARTUP_TIMEOUT {
            return output::print(&render::networks(&rows));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs a subcommand of `weft exit`.
pub(super) fn exit(client: &Client, command: &ExitCommand) -> Result<(), Failure> {
    match command {
        ExitCommand::Add(args) => {
            let exit = Exit {
                namespace: args.namespace.clone().map(String::from),
                labels: parse::distinct(args.labels.iter().cloned())?,
                via: args.via.iter().map(|name| name.trim().to_owned()).collect(),
                also_to: args.also_to.clone(),
                local_dns: args.local_dns,
                ..Exit::default()
            };
            change_exit(client, &args.exit, Some(exit))?;
            let mut rows: Vec<ExitRow> = get(client, path::EXITS)?;
            rows.retain(|row| row.name == *args.exit.name);
            if rows.iter().all(|row| row.pods == 0) {
                output::eprint_lines(
                    "warning: no Pod takes this exit at present: `weft dns list` shows the Pods",
                );
            }
            output::print(&render::exits(&rows))
        }
        ExitCommand::Remove(args) => change_exit(client, args, None),
        ExitCommand::List(args) => {
            let rows: Vec<ExitRow> = get(client, path::EXITS)?;
            output::show(args.json, &rows[..], render::exits)
        }
    }
}

fn change_exit(client: &Client, args: &NamedExitArgs, exit: Option<Exit>) -> Result<(), Failure> {
    let request =
        ExitRequest { name: args.name.to_string(), exit, can_sign: args.secret_file.is_some() };
    retry_until_ready(|| {
        block_on(change(client, path::EXITS, &request, args.secret_file.as_deref()))
    })
    .map(drop)
}

/// Repeats a call while the daemon is not ready for it.
fn retry_until_ready<T>(call: impl Fn() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match call() {
            Err(Failure::Client(ClientError::Api(error)))
                if error.code == ErrorCode::NotReady && started.elapsed() < STARTUP_TIMEOUT =>
            {
                std::thread::sleep(POLL_INTERVAL);
            }
            outcome => return outcome,
        }
    }
}

fn change_routes(client: &Client, request: &RoutesRequest) -> Result<RoutesReply, Failure> {
    call(client.post(path::NETWORKS, request, CHANGE_TIMEOUT))
}
