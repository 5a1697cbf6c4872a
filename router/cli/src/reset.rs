//! `weft reset`: gives the node a new identity.

use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_api::path::{self, DEFAULT_SOCKET};
use weft_api::reset::{LEFT_MESH, RESET_TIMEOUT, ResetReply, ResetRequest};
use weft_api::status::Status;
use weft_client::{Client, DEFAULT_TIMEOUT};
use weft_config::Config;

use super::args::ResetArgs;
use super::sources::sources;
use super::{Failure, Local, await_status, block_on, output, render};

/// The time to wait for the daemon's restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The end of the advice to remove the former node.
const IF_LOCKED: &str = ", in a locked mesh with --secret-file FILE";

/// Asks the daemon to reset itself. If none is running, resets the data directory.
pub(super) fn reset(client: &Client, args: &ResetArgs, local: &dyn Local) -> Result<(), Failure> {
    let request = ResetRequest { force: args.force };
    let timeout = RESET_TIMEOUT + DEFAULT_TIMEOUT;
    let answer = block_on(async { Ok(client.post(path::RESET, &request, timeout).await) })?;
    match answer {
        Ok(reply) => {
            output::print(&describe(&reply))?;
            if reply.needs_token {
                return Ok(());
            }
            await_restart(client, &reply.peer)
        }
        Err(error) if error.is_unreachable() && error.is_transient() => {
            offline(client, args, local)
        }
        Err(error) => Err(error.into()),
    }
}

fn describe(reply: &ResetReply) -> String {
    let (former, nickname) = (&reply.former.peer, &reply.former.nickname);
    let was = render::name(former, nickname);
    let mut text =
        format!("this node was {was} and is now {}\n", render::name(&reply.peer, nickname));
    for pod in &reply.cut_off {
        text.push_str(&format!("{} was disconnected\n", render::clean(pod)));
    }
    if reply.left_behind > 0 {
        text.push_str(&format!(
            "{was} still owns {} addresses: run `weft member remove {}` on another node to release them{IF_LOCKED}\n",
            reply.left_behind,
            render::name(former, "")
        ));
    }
    text.push_str(&lines(&reply.notes));
    if reply.needs_token {
        text.push_str(&format!("the daemon ends, because {LEFT_MESH}\n"));
    }
    text
}

fn lines(notes: &[String]) -> String {
    notes.iter().map(|note| format!("{}\n", render::clean(note))).collect()
}

/// Waits until the daemon answers with its new name.
fn await_restart(client: &Client, name: &str) -> Result<(), Failure> {
    let has_name = |status: &Status| status.router.name == name;
    if await_status(client, RESTART_TIMEOUT, has_name).is_ok_and(|status| has_name(&status)) {
        return Ok(());
    }
    let text =
        "the reset is complete, but the daemon did not restart: check its log and start it again";
    Err(Failure::Failed(text.to_owned()))
}

fn offline(client: &Client, args: &ResetArgs, local: &dyn Local) -> Result<(), Failure> {
    let dir = data_dir(client.socket(), args)?;
    let (former, name, notes) = local.reset(&dir, args.force).map_err(Failure::Failed)?;
    let (dir, now) = (dir.display(), render::name(&name.to_string(), ""));
    output::print(&match former.map(|former| former.short()) {
        Some(former) => format!(
            "no daemon is running; the node in {dir} was {former} and is now {now}\n\
             run `weft member remove {former}` on another node to release the addresses that it owned{IF_LOCKED}\n"
        ),
        None => format!("no daemon is running; the node in {dir} is now {now}\n"),
    })?;
    output::print(&lines(&notes))
}

/// Returns the data directory of a daemon that is not running. Several nodes can share a machine,
/// so the directory must be unambiguous.
fn data_dir(socket: &Path, args: &ResetArgs) -> Result<PathBuf, Failure> {
    let flags = |id: &str| match id {
        "data_dir" => args.data_dir.clone(),
        "config" => args.config.clone(),
        _ => None,
    };
    let (dir, given) = Config::data_dir(&sources(&flags))?;
    if given || socket == Path::new(DEFAULT_SOCKET) {
        return Ok(dir);
    }
    Err(Failure::Usage(format!(
        "no daemon answers at {}: start it, or set --data-dir to the directory to reset",
        socket.display()
    )))
}
