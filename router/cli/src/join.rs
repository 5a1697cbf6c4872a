//! `weft join`: makes this host a member with a token, and starts the daemon.
//!
//! All steps that can fail without changing the host come before the token is redeemed. If a later step fails,
//! repeating the command continues at that step.

mod settings;

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use clap::Args;
use weft_api::members::Membership;
use weft_api::path;
use weft_api::problem::Code;
use weft_api::status::Status;
use weft_client::Client;
use weft_config::{Config, join_token};
use weft_crypto::JoinToken;
use zeroize::Zeroizing;

use super::args::JoinArgs;
use super::sources::{DEFAULT_FILE, MAX_TOKEN, SYSTEMD, read_token, sources};
use super::{Failure, Local, await_status, block_on, get, output, render};
use settings::NewSettings;

/// The time to wait until the daemon is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(45);

/// Joins the mesh, as a service if possible.
pub(super) fn join(
    socket: Option<&PathBuf>,
    args: JoinArgs,
    local: &dyn Local,
) -> Result<(), Failure> {
    let JoinArgs { token_file, token, mut launch } = args;
    let text = match (token_file, token) {
        (Some(file), first) => {
            launch.splice(..0, first);
            read_token(named_file(&file))?
        }
        (None, Some(token)) if token != "-" => Zeroizing::new(token.to_string_lossy().into_owned()),
        (None, _) => read_token(None)?,
    };
    if text.len() > MAX_TOKEN {
        return Err(Failure::Usage("the join token is too long: copy the line again".to_owned()));
    }
    let token = join_token(&text).map_err(|error| Failure::Usage(error.to_string()))?;
    launch.splice(..0, socket.into_iter().flat_map(|path| ["--socket".into(), path.into()]));
    match why_no_service(&launch)? {
        Some(why) => {
            output::eprint_lines(&format!("{why}, so the daemon runs in the foreground"));
            let error = run_in_foreground(&text, &launch);
            Err(Failure::Failed(format!("cannot run `weft launch`: {error}")))
        }
        None => start_service(&text, &token, local),
    }
}

/// Returns the path, unless it stands for standard input.
fn named_file(path: &Path) -> Option<&Path> {
    (path != Path::new("-")).then_some(path)
}

/// Returns the reason why the service cannot be used, if there is one. The service would not see the flags and
/// environment variables of this command.
fn why_no_service(launch: &[OsString]) -> Result<Option<String>, Failure> {
    if !Path::new(SYSTEMD).exists() {
        return Ok(Some("this host does not run systemd".to_owned()));
    }
    let settings = Config::augment_args(clap::Command::new("settings"));
    let ids = settings.get_arguments().map(|setting| setting.get_id().as_str());
    let mut variables = ids.chain(["config"]).map(|id| format!("WEFT_{}", id.to_uppercase()));
    let variable = variables.find(|name| std::env::var_os(name).is_some_and(|it| !it.is_empty()));
    let given = launch.first().map(|first| first.to_string_lossy().into_owned()).or(variable);
    if let Some(given) = given {
        return Ok(Some(format!("{given} is given, but the service reads only {DEFAULT_FILE}")));
    }
    match systemctl(&["show", "--property=LoadState", "--value"]).map_err(Failure::Failed)?.trim() {
        "loaded" => Ok(None),
        "not-found" => Ok(Some("the systemd unit weft.service is not installed".to_owned())),
        state => Err(Failure::Failed(format!(
            "the systemd unit weft.service cannot be started ({state}): see `systemctl status weft`"
        ))),
    }
}

/// Replaces this process by the daemon. The token goes through a pipe, so that the daemon's arguments lack it.
fn run_in_foreground(token: &str, launch: &[OsString]) -> io::Error {
    let command = || {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(token.as_bytes())?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["launch", "--join", "-"]).args(launch).stdin(reader);
        Ok(command)
    };
    command().map_or_else(|error| error, |mut command| command.exec())
}

fn start_service(text: &str, token: &JoinToken, local: &dyn Local) -> Result<(), Failure> {
    if !nix::unistd::geteuid().is_root() {
        let text = "only root can set up the service: run the command with sudo";
        return Err(Failure::Failed(text.to_owned()));
    }
    let flags = |id: &str| (id == "join").then(|| text.to_owned());
    let (mut config, _) = Config::resolve(&sources(&flags))?;
    let client = Client::new(config.socket.clone());
    if let Some(used) = token_of_member(&client, token) {
        if used != token.key.public().to_string() {
            output::eprint_lines(
                "warning: this host has joined with another token, and keeps its rights",
            );
        }
        systemctl(&["enable"]).map_err(Failure::Failed)?;
        return await_ready(&client, true);
    }
    // The service does not inherit this environment.
    let has_urls = token.peers.iter().any(|peer| peer.contains("://"));
    let proxy = config.proxy.get().filter(|it| it.is_from_environment && has_urls);
    let settings = NewSettings::prepare(Path::new(DEFAULT_FILE), &token.peers, proxy)?;
    if settings.has_new_peers {
        config.peers = token.peers.iter().filter_map(|peer| peer.parse().ok()).collect();
    }
    output::eprint_lines(&format!("joining at {}", token.peers.join(", ")));
    block_on(async { local.enrol(&config, token).await.map_err(Failure::Failed) })?;
    let unfinished = |why: String| {
        Failure::Failed(format!(
            "this host is a member now, but {why}: see `journalctl -u weft`, remove the cause, and run the command again"
        ))
    };
    settings
        .commit()
        .map_err(|why| unfinished(format!("{DEFAULT_FILE} cannot be written: {why}")))?;
    systemctl(&["enable"]).and_then(|_| systemctl(&["restart"])).map_err(unfinished)?;
    await_ready(&client, false)
}

/// Returns the ID of the token with which the running daemon has joined, if it is a member of this token's mesh.
fn token_of_member(client: &Client, token: &JoinToken) -> Option<String> {
    let mesh: Membership = get(client, path::MEMBERS).ok()?;
    let own = mesh.members.into_iter().find(|it| it.peer == mesh.name && !it.gone)?;
    own.token.filter(|_| mesh.authorities.contains(&token.authority.to_string()))
}

/// Runs a command of systemd for Weft's unit. Returns its output.
fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    let why = match command.args(arguments).arg("weft.service").stdin(Stdio::null()).output() {
        Ok(done) if done.status.success() => {
            return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
        }
        Ok(done) => String::from_utf8_lossy(&done.stderr).lines().take(1).collect(),
        Err(error) => error.to_string(),
    };
    Err(format!("`systemctl {} weft` failed ({why})", arguments.join(" ")))
}

/// Waits until the node is connected and can give addresses to Pods.
fn await_ready(client: &Client, was_member: bool) -> Result<(), Failure> {
    let is_ready =
        |status: &Status| status.ready && (was_member || status.router.connections.established > 0);
    // The token does not contain the mesh's range, so this is the usual reason to wait in vain.
    let is_reported = Cell::new(false);
    let is_done = |status: &Status| {
        let problem = status.problems.iter().find(|it| it.code == Code::OtherRanges.as_str());
        if let Some(problem) = problem.filter(|_| !status.ready && !is_reported.replace(true)) {
            output::eprint_lines(&format!(
                "{}. Set ipalloc-range in {DEFAULT_FILE} to the range that `weft status` shows where the token was created, and run `systemctl restart weft`; this host needs no new token",
                problem.diagnosis
            ));
        }
        is_ready(status)
    };
    let why = match await_status(client, READY_TIMEOUT, is_done) {
        Ok(status) if is_ready(&status) => {
            let name = render::name(&status.router.name, &status.router.nickname);
            let what = if was_member { "is already a member" } else { "has joined the mesh" };
            return output::print(&format!("{name} {what}, and is ready\n"));
        }
        Ok(status) => status.warnings.into_iter().next().unwrap_or(status.ipam.state),
        Err(error) => error.to_string(),
    };
    Err(Failure::Failed(format!(
        "this host is a member now, but its service is not ready after {} s ({why}): see `weft status`",
        READY_TIMEOUT.as_secs()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hyphen_in_place_of_the_token_file_is_standard_input() {
        assert_eq!(named_file(Path::new("-")), None);
        assert_eq!(named_file(Path::new("./-")), Some(Path::new("./-")));
    }
}
