//! `weft check`: finds the problems of this host, with or without a running daemon.
//!
//! The settings are those of the running daemon, or else those that it would have after a start.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Serialize;
use weft_api::check::{Check, State};
use weft_api::members::Membership;
use weft_api::path;
use weft_api::problem::{Code, Problem};
use weft_api::settings::Settings;
use weft_api::states::PathKind;
use weft_api::status::{Connection, ConnectionState, Status};
use weft_client::{Client, ClientError};
use weft_config::{Config, HostSettings, Sources, read_secrets};

use super::args::{CheckArgs, CniDirs};
use super::setup_cni::{self, CONFLIST};
use super::sources::{SYSTEMD, sources};
use super::{Failure, Local, block_on, output, render, runtimes};

const FIREWALL: &str = "firewall";

/// The output of `weft check --json`.
#[derive(Serialize)]
struct Report<'a> {
    checks: &'a [Check],
}

/// The answers of the running daemon.
struct Daemon {
    status: Status,
    /// Absent if the daemon is older than this program.
    settings: Option<Settings>,
    membership: Membership,
    connections: Vec<Connection>,
}

/// Runs `weft check`.
pub(super) fn check(client: &Client, args: &CheckArgs, local: &dyn Local) -> Result<(), Failure> {
    if !nix::unistd::geteuid().is_root() {
        let text = "only root can read the secret and the firewall: run `sudo weft check`";
        return Err(Failure::Failed(text.to_owned()));
    }
    let checks = block_on(async { Ok(run(client, args, local).await) })?;
    if args.json {
        output::print_json(&Report { checks: &checks })?;
    } else {
        output::print(&render::checks(&checks))?;
    }
    match checks.iter().filter(|check| check.state == State::Fail).count() {
        0 => Ok(()),
        1 => Err(Failure::Failed("1 check failed".to_owned())),
        count => Err(Failure::Failed(format!("{count} checks failed"))),
    }
}

async fn run(client: &Client, args: &CheckArgs, local: &dyn Local) -> Vec<Check> {
    let daemon = ask(client).await;
    let (config, mut checks) = configuration(args);
    let running = daemon.as_ref().ok();
    let on_kubernetes = running.is_some_and(|daemon| daemon.membership.on_kubernetes);
    if on_kubernetes {
        // There, the daemon also gets settings that this process does not see.
        checks.clear();
    }
    let (host, secret_file) = host(config.as_ref(), running);
    checks.insert(0, running_daemon(&daemon, &host));
    let member = member(config.as_ref(), running);
    checks.push(secret(secret_file.as_deref(), &host, running, member.as_deref()));
    checks.extend(local.check_host(&host).await);
    let has_cni = args.dirs.conf_dir.join(CONFLIST).exists();
    let runtimes =
        if on_kubernetes { Vec::new() } else { runtimes::check(client.socket(), has_cni).await };
    checks.push(if on_kubernetes && !args.dirs.conf_dir.exists() {
        Check::ok("cni", "not visible here: the container cni of this Pod checks it")
    } else if !has_cni
        && runtimes.iter().any(|it| it.state == State::Ok)
        && !runtimes::needs_cni()
        && args.dirs.flags().is_empty()
    {
        Check::ok("cni", "not set up, and no runtime of this host needs it")
    } else {
        cni(&args.dirs)
    });
    checks.extend(runtimes);
    if let Some(peer) = &args.peer {
        let (found, name) = local.check_peer(&host, peer, secret_file.as_deref()).await;
        checks.extend(found);
        checks.extend(running.zip(name).and_then(|(daemon, name)| mtu(daemon, &name)));
    }
    let blocked: Vec<_> =
        running.iter().flat_map(|daemon| &daemon.status.problems).filter_map(blockage).collect();
    if !blocked.is_empty() {
        let is_repeated = |check: &Check| blocked.iter().any(|it| it.message == check.message);
        checks.retain(|check| {
            check.name != FIREWALL || check.state != State::Ok && !is_repeated(check)
        });
        checks.extend(blocked);
    }
    // The daemon knows more about the mesh, and warns of some of the same problems.
    for warning in running.iter().flat_map(|daemon| &daemon.status.warnings) {
        if checks.iter().all(|known| !warning.starts_with(&known.message)) {
            checks.push(Check::of("status", State::Warn, warning));
        }
    }
    checks
}

/// Returns the check for a way on which the daemon's test packets were lost.
fn blockage(problem: &Problem) -> Option<Check> {
    let ways = [
        (Code::PodsBlocked, State::Fail),
        (Code::DnsBlocked, State::Warn),
        (Code::OutsideBlocked, State::Warn),
    ];
    let (_, state) = ways.into_iter().find(|(code, _)| problem.is(*code))?;
    Some(Check::of(FIREWALL, state, problem.diagnosis.clone()))
}

async fn ask(client: &Client) -> Result<Daemon, ClientError> {
    Ok(Daemon {
        status: client.status().await?,
        settings: client.get(path::SETTINGS).await.ok(),
        membership: client.get(path::MEMBERS).await?,
        connections: client.get(path::CONNECTIONS).await?,
    })
}

/// Returns the settings of the configuration file and the environment, and a check for each problem with them.
fn configuration(args: &CheckArgs) -> (Option<Config>, Vec<Check>) {
    let flags = |id: &str| args.config.clone().filter(|_| id == "config");
    match Config::settings(&sources(&flags)) {
        Ok(config) => (Some(config), Vec::new()),
        Err(problems) => {
            let problems = problems.to_string();
            let check = |text| Check::of("settings", State::Fail, text);
            (None, problems.lines().map(check).collect())
        }
    }
}

/// Returns the settings that matter for the host, and the file with the secret.
fn host(config: Option<&Config>, running: Option<&Daemon>) -> (HostSettings, Option<PathBuf>) {
    let defaults = Sources {
        flags: &|_| None,
        environment: &|_| None,
        variables: Vec::new(),
        default_file: PathBuf::new(),
        hostname: "localhost".to_owned(),
    };
    let defaults = || Config::settings(&defaults).expect("invariant: the defaults are valid");
    let config = config.cloned().unwrap_or_else(defaults);
    let mut host = HostSettings {
        port: config.port,
        status_addr: Some(config.status_addr),
        bridge: config.bridge.into(),
        ranges: config.ipalloc_range.clone(),
        data_dir: config.data_dir,
        proxy: config.proxy,
        is_running: false,
    };
    let Some(Daemon { status, settings, membership, .. }) = running else {
        return (host, config.secret_file);
    };
    host.port = status.router.port;
    host.status_addr = None;
    host.ranges = status.ipam.ranges.iter().filter_map(|range| range.parse().ok()).collect();
    if let Some(settings) = settings {
        host.bridge.clone_from(&settings.bridge);
        host.data_dir.clone_from(&settings.data_dir);
    }
    host.is_running = true;
    (host, membership.secret_file.as_ref().map(PathBuf::from))
}

fn running_daemon(daemon: &Result<Daemon, ClientError>, host: &HostSettings) -> Check {
    const NAME: &str = "daemon";
    match daemon {
        Ok(Daemon { status, .. }) if status.ready => {
            Check::ok(NAME, format!("weft {} is ready", status.version))
        }
        Ok(Daemon { status, .. }) => {
            let text = match status.ipam.why_not_ready() {
                None => "weft is not ready for Pods".to_owned(),
                Some(state) => format!("weft is not ready for Pods, ipam: {state}"),
            };
            Check::bad(NAME, State::Fail, text, "weft status")
        }
        Err(error) => {
            // Before the first start, there is nothing wrong with that.
            let has_started = host.data_dir.join("identity").exists();
            let state = if has_started { State::Fail } else { State::Warn };
            let check = Check::of(NAME, state, error.diagnosis());
            match error.is_unreachable() && !Path::new(SYSTEMD).exists() {
                true => Check { cure: Some("weft launch".to_owned()), ..check },
                false => check,
            }
        }
    }
}

/// Returns another node, from which the secret can be copied.
fn member(config: Option<&Config>, running: Option<&Daemon>) -> Option<String> {
    let connections = running.iter().flat_map(|daemon| &daemon.connections);
    let is_direct = |row: &&Connection| {
        row.state == ConnectionState::Established && row.path == Some(PathKind::Direct)
    };
    let mut connected = connections.filter(is_direct);
    let address = connected.find_map(|row| row.address.parse::<SocketAddr>().ok());
    let peer = || Some(config?.peers.first()?.host.clone());
    address.map(|address| address.ip().to_string()).or_else(peer)
}

/// Compares the path MTU to a peer, as the daemon measured it, with that of the mesh.
fn mtu(daemon: &Daemon, peer: &str) -> Option<Check> {
    const NAME: &str = "mtu";
    let mut connections = daemon.connections.iter();
    let path = connections.find(|row| row.peer.as_deref() == Some(peer))?.mtu?;
    let mesh = daemon.status.router.mtu;
    Some(Check::ok(
        NAME,
        if path < mesh {
            format!(
                "packets of Pods above {path} bytes are sent in fragments, because a link on the way has a smaller MTU"
            )
        } else {
            format!("packets of Pods with up to {mesh} bytes arrive unfragmented")
        },
    ))
}

/// Checks the secret file. `member` is a host from which it can be copied.
fn secret(
    file: Option<&Path>,
    host: &HostSettings,
    running: Option<&Daemon>,
    member: Option<&str>,
) -> Check {
    const NAME: &str = "secret";
    let has_certificate = host.data_dir.join("membership").exists();
    if running.is_some_and(|daemon| !daemon.membership.knows_secret)
        || file.is_none() && running.is_none() && has_certificate
    {
        return Check::ok(NAME, "this node is a member without the secret, by its certificate");
    }
    let Some(file) = file else {
        return match running {
            Some(_) => Check::ok(NAME, "the daemon has it from WEFT_SECRET"),
            None => Check::bad(
                NAME,
                State::Fail,
                "neither secret-file nor a join token is set",
                "mkdir -p /etc/weft; (umask 077; weft secret new > /etc/weft/secret); echo 'secret-file = \
                 \"/etc/weft/secret\"' >> /etc/weft/weft.toml",
            ),
        };
    };
    let name = file.display();
    let copy = |member| format!("scp {member}:{name} {name}");
    let (secrets, warning) = match read_secrets(file) {
        Ok(read) => read,
        Err(why) => {
            let create = || format!("(umask 077; weft secret new > {name})");
            return Check::bad(
                NAME,
                State::Fail,
                format!("{name}: {why}"),
                member.map_or_else(create, copy),
            );
        }
    };
    if let Some(Daemon { membership, status, .. }) = running {
        let ours = secrets.iter().map(|secret| secret.authority().key().to_string());
        let (ours, used): (BTreeSet<_>, BTreeSet<_>) =
            (ours.collect(), membership.authorities.iter().cloned().collect());
        // A daemon without connections may have missed a change of the secret, and then the file is right.
        let router = &status.router;
        let is_cut_off = router.connections.established == 0 && router.peers > 1;
        if ours.is_disjoint(&used) && !is_cut_off {
            let text = format!(
                "{name} has another secret than the daemon, so this node cannot connect after a restart"
            );
            let cure = member.map(copy);
            return Check { name: NAME, state: State::Fail, message: text, cure };
        }
        if ours != used {
            let text = format!("{name} has changed since the daemon read it");
            return Check::bad(NAME, State::Warn, text, "weft secret reload");
        }
    }
    match warning {
        Some(warning) => Check::of(NAME, State::Warn, warning),
        None if running.is_some() => Check::ok(NAME, format!("{name}, which the daemon uses")),
        None => Check::ok(NAME, format!("{name} is valid")),
    }
}

/// Checks the CNI plugins. Without a configuration, no runtime needs them yet.
fn cni(dirs: &CniDirs) -> Check {
    const NAME: &str = "cni";
    match setup_cni::check(dirs) {
        Ok(Some(warning)) => Check::of(NAME, State::Warn, warning),
        Ok(None) => Check::ok(NAME, "runtimes with CNI use Weft for new Pods"),
        Err(error) => {
            let is_set_up = dirs.conf_dir.join(CONFLIST).exists();
            let state = if is_set_up { State::Fail } else { State::Warn };
            Check::of(NAME, state, error)
        }
    }
}
