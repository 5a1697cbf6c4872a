//! `weft check`: finds the problems of this host, with or without a running daemon.
//!
//! The settings are those of the running daemon, or else those that it would have after a start.

mod start;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Serialize;
use weft_api::check::{Check, State};
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::members::Membership;
use weft_api::path;
use weft_api::problem::{Code, Problem, Severity};
use weft_api::settings::Settings;
use weft_api::states::PathKind;
use weft_api::status::{Connection, ConnectionState, Status};
use weft_client::{Client, ClientError};
use weft_config::{Config, HostSettings, Sources, read_secrets};
use weft_input::for_shell;

use super::args::{CheckArgs, CniDirs};
use super::setup_cni::{self, CONFLIST};
use super::sources::SYSTEMD;
use super::{Failure, Local, block_on, output, render, runtimes};
use start::Candidate;

const FIREWALL: &str = "firewall";
/// The name of the checks that repeat the daemon's other warnings.
const STATUS: &str = "status";
/// The codes of the daemon's warnings that count as checks of the firewall.
const BLOCKED: [Code; 3] = [Code::PodsBlocked, Code::DnsBlocked, Code::OutsideBlocked];
/// The codes that can mean only one finding on a host, whatever the words of its cause.
const UNIQUE: [Code; 1] = [Code::RouteConflict];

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
    let mut checks = block_on(async { Ok(run(client, args, local).await) })?;
    if args.all {
        checks.extend(block_on(async { Ok(crate::check_all::run(client).await) })?);
    }
    if args.json {
        output::print_json(&Report { checks: &checks })?;
    } else {
        output::print(&render::checks(&checks))?;
    }
    match checks.iter().filter(|check| check.state() == State::Fail).count() {
        0 => Ok(()),
        1 => Err(Failure::Failed("1 check failed".to_owned())),
        count => Err(Failure::Failed(format!("{count} checks failed"))),
    }
}

async fn run(client: &Client, args: &CheckArgs, local: &dyn Local) -> Vec<Check> {
    let daemon = ask(client).await;
    let file = Candidate::read(args.config.clone());
    let config = file.settings().ok();
    let running = daemon.as_ref().ok();
    let on_kubernetes = running.is_some_and(|daemon| daemon.membership.on_kubernetes);
    let (host, secret_file) = host(config.as_ref(), running);
    let mut checks = vec![running_daemon(&daemon, &host)];
    let member = member(config.as_ref(), running);
    // Settings that cannot be read may well name a secret, and a node with a token needs none.
    if running.is_some()
        || config.as_ref().is_some_and(|it| it.join.is_none() || it.secret_file.is_some())
    {
        checks.push(secret(secret_file.as_deref(), &host, running, member.as_deref()));
    } else if config.is_some() {
        checks.push(Check::ok(
            "secret",
            "this node is a member by its join token, without the secret",
        ));
    }
    let lacks_secret =
        checks.iter().any(|check| check.name == "secret" && check.state() == State::Fail);
    let answer = if running.is_some() { file.ask(client).await } else { None };
    let of_start = match answer {
        Some(answer) => answer,
        // There, the daemon also gets settings that this process does not see.
        None if on_kubernetes => Vec::new(),
        None => file.check(local, running.map(|_| host.port), lacks_secret).await,
    };
    for check in of_start.into_iter().chain(local.check_host(&host).await) {
        let is_same = |known: &Check| match (&known.outcome, &check.outcome) {
            (Err(known), Err(new)) => has_same_cause(known, new),
            (known, new) => known == new,
        };
        if !checks.iter().any(is_same) {
            checks.push(check);
        }
    }
    let has_cni = args.dirs.conf_dir.join(CONFLIST).exists();
    let runtimes =
        if on_kubernetes { Vec::new() } else { runtimes::check(client.socket(), has_cni).await };
    checks.push(if on_kubernetes && !args.dirs.conf_dir.exists() {
        Check::ok("cni", "not visible here: the container cni of this Pod checks it")
    } else if !has_cni
        && runtimes.iter().any(|it| it.outcome.is_ok())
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
    if let Some(daemon) = running {
        add_problems(&mut checks, problems(&daemon.status));
    }
    checks
}

/// Returns the daemon's problems. Up to 0.2.0, it sends only their texts.
fn problems(status: &Status) -> Vec<Problem> {
    match status.problems[..] {
        [] => {
            status.warnings.iter().filter_map(|it| Check::warn(STATUS, it).outcome.err()).collect()
        }
        _ => status.problems.clone(),
    }
}

/// Adds the daemon's problems to the checks, so that each finding appears once.
fn add_problems(checks: &mut Vec<Check>, problems: Vec<Problem>) {
    let (blocked, others): (Vec<_>, Vec<_>) =
        problems.into_iter().partition(|problem| BLOCKED.iter().any(|code| problem.is(*code)));
    // The daemon's test packets are better evidence than the rules, which this command has only read.
    for problem in &blocked {
        let is_other = |own: &Problem| !has_same_cause(own, problem);
        checks
            .retain(|check| check.name != FIREWALL || check.outcome.as_ref().is_err_and(is_other));
    }
    checks.extend(blocked.into_iter().map(|it| Check { name: FIREWALL, outcome: Err(it) }));
    for problem in others {
        let is_unique = UNIQUE.iter().any(|code| problem.is(*code));
        let is_same = |known: &Problem| match known.code == problem.code {
            true => is_unique || has_same_cause(known, &problem),
            false => problem.code == STATUS && has_same_cause(known, &problem),
        };
        if !checks.iter().any(|check| check.outcome.as_ref().is_err_and(is_same)) {
            checks.push(Check { name: STATUS, outcome: Err(problem) });
        }
    }
}

/// Compares a finding with a problem of the daemon, which may send the fixes as a part of the cause.
fn has_same_cause(known: &Problem, reported: &Problem) -> bool {
    let cause = &reported.diagnosis.cause;
    *cause == known.diagnosis.cause || cause.starts_with(&known.to_string())
}

async fn ask(client: &Client) -> Result<Daemon, ClientError> {
    Ok(Daemon {
        status: client.status().await?,
        settings: client.get(path::SETTINGS).await.ok(),
        membership: client.get(path::MEMBERS).await?,
        connections: client.get(path::CONNECTIONS).await?,
    })
}

/// Returns the settings that matter for the host, and the file with the secret.
fn host(config: Option<&Config>, running: Option<&Daemon>) -> (HostSettings, Option<PathBuf>) {
    let defaults = Sources {
        flags: &|_| None,
        environment: &|_| None,
        variables: Vec::new(),
        draft: None,
        default_file: PathBuf::new(),
        hostname: "localhost".to_owned(),
    };
    let defaults = || Config::settings(&defaults).expect("invariant: the defaults are valid");
    let config = config.cloned().unwrap_or_else(defaults);
    let mut host = HostSettings {
        port: config.port,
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
            Check::fail(NAME, Diagnosis::new(text).run("weft status"))
        }
        Err(error) => {
            // Before the first start, there is nothing wrong with that.
            let has_started = host.data_dir.join("identity").exists();
            let severity = if has_started { Severity::Fail } else { Severity::Warn };
            let mut diagnosis = error.diagnosis();
            if error.is_unreachable() && error.is_transient() {
                let has_systemd = Path::new(SYSTEMD).exists();
                let start = if has_systemd { "systemctl start weft" } else { "weft launch" };
                diagnosis = Diagnosis::new(diagnosis.cause).run(start);
            }
            Check::of(NAME, severity, diagnosis)
        }
    }
}

/// Returns another node, from which the secret can be copied. One that has joined with a token lacks it.
fn member(config: Option<&Config>, running: Option<&Daemon>) -> Option<String> {
    let connections = running.iter().flat_map(|daemon| &daemon.connections);
    let is_direct = |row: &&Connection| {
        row.state == ConnectionState::Established && row.path == Some(PathKind::Direct)
    };
    let members = running.iter().flat_map(|daemon| &daemon.membership.members);
    let by_token: BTreeSet<_> =
        members.filter(|it| it.token.is_some()).map(|it| &it.peer).collect();
    let has_secret = |row: &&Connection| row.peer.as_ref().is_some_and(|it| !by_token.contains(it));
    let mut connected = connections.filter(is_direct).filter(has_secret);
    let address = connected.find_map(|row| row.address.parse::<SocketAddr>().ok());
    let peer = || Some(config.filter(|_| by_token.is_empty())?.peers.first()?.host.clone());
    address.map(|address| address.ip().to_string()).or_else(peer)
}

/// Compares the path MTU to a peer, as the daemon measured it, with that of the mesh.
fn mtu(daemon: &Daemon, peer: &str) -> Option<Check> {
    let mut connections = daemon.connections.iter();
    let path = connections.find(|row| row.peer.as_deref() == Some(peer))?.mtu?;
    let mesh = daemon.status.router.mtu;
    let text = if path < mesh {
        format!(
            "packets of Pods above {path} bytes are sent in fragments, because a link on the way has a smaller MTU"
        )
    } else {
        format!("packets of Pods with up to {mesh} bytes arrive unfragmented")
    };
    Some(Check::ok("mtu", text))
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
        if running.is_some() || std::env::var_os("WEFT_SECRET").is_some_and(|text| !text.is_empty())
        {
            return Check::ok(NAME, "the daemon has it from WEFT_SECRET");
        }
        let create = "mkdir -p /etc/weft; test -s /etc/weft/secret || (umask 077; weft secret new > /etc/weft/secret); \
                      echo 'secret-file = \"/etc/weft/secret\"' >> /etc/weft/weft.toml";
        let diagnosis = Diagnosis::new("neither secret-file nor a join token is set");
        return Check::fail(NAME, diagnosis.run(create));
    };
    let (name, quoted) = (file.display(), for_shell(file.display()));
    // scp needs brackets around an IPv6 address.
    let member =
        member.map(|it| if it.contains(':') { format!("'[{it}]'") } else { it.to_owned() });
    let restore = || Fix::manual("restore the file from your copy of the secret");
    let copy = member.map(|member| Fix::run([&format!("scp {member}:{quoted} {quoted}")]));
    let is_in_use = running.is_some_and(|daemon| daemon.status.router.connections.established > 0);
    let copy = copy.or_else(|| is_in_use.then(restore));
    let (secrets, warning) = match read_secrets(file) {
        Ok(read) => read,
        Err(why) => {
            let create = Fix::run([&format!("(umask 077; weft secret new > {quoted})")]);
            let diagnosis = Diagnosis::new(format!("{name}: {why}"));
            // A file with a typo may be the only copy of the secret.
            let has_content = file.metadata().is_ok_and(|it| it.len() > 0);
            let create =
                if has_content { create.only_if("no mesh uses this secret") } else { create };
            return Check::fail(NAME, diagnosis.fix(copy.unwrap_or(create)));
        }
    };
    if let Some(Daemon { membership, .. }) = running {
        let ours: BTreeSet<_> = secrets.iter().map(|it| it.authority().key().to_string()).collect();
        let used: BTreeSet<_> = membership.authorities.iter().cloned().collect();
        // Only a connection shows that the daemon's secret is that of the mesh. Without one, the file may be right.
        if ours.is_disjoint(&used) && is_in_use {
            let cause = format!(
                "{name} has another secret than the daemon, so this node cannot connect after a restart"
            );
            let reload = Fix::run(["weft secret reload"])
                .only_if("the connected nodes get the new secret too");
            return Check::fail(NAME, Diagnosis { cause, fixes: Vec::from_iter(copy) }.fix(reload));
        }
        if ours != used {
            let text = format!("{name} has changed since the daemon read it");
            return Check::warn(NAME, Diagnosis::new(text).run("weft secret reload"));
        }
    }
    match warning {
        Some(warning) => Check::warn(NAME, warning).with_code(Code::Setting),
        None if running.is_some() => Check::ok(NAME, format!("{name}, which the daemon uses")),
        None => Check::ok(NAME, format!("{name} is valid")),
    }
}

/// Checks the CNI plugins. Without a configuration, no runtime needs them yet.
fn cni(dirs: &CniDirs) -> Check {
    const NAME: &str = "cni";
    match setup_cni::check(dirs) {
        Ok(Some(warning)) => Check::warn(NAME, warning),
        Ok(None) => Check::ok(NAME, "runtimes with CNI use Weft for new Pods"),
        Err(error) if dirs.conf_dir.join(CONFLIST).exists() => Check::fail(NAME, error),
        Err(error) => Check::warn(NAME, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(mut checks: Vec<Check>, problems: Vec<Problem>) -> String {
        add_problems(&mut checks, problems);
        render::checks(&checks)
    }

    #[test]
    fn finding_of_both_the_command_and_the_daemon_appears_once() {
        let readable = Diagnosis::new("readable").run("chmod");
        let checks = vec![
            Check::warn("secret", readable.clone()).with_code(Code::Setting),
            Check::warn("ranges", "overlap").with_code(Code::RouteConflict),
        ];
        let without_code = Check::warn(STATUS, readable.to_string()).outcome.unwrap_err();
        let problems = vec![
            Code::Setting.with(readable.to_string()),
            Code::Setting.with(readable),
            without_code,
            Code::RouteConflict.with("other words"),
            Code::Setting.with("readable too"),
            Code::Isolated.with("overlap"),
        ];
        let expected = "\
warn secret readable. Run: chmod
warn ranges overlap
warn status readable too
FAIL status overlap
";
        assert_eq!(merged(checks, problems), expected);
    }

    #[test]
    fn secret_is_copied_from_a_member_of_either_family() {
        for (member, source) in [("192.0.2.1", "192.0.2.1"), ("fd00::1", "'[fd00::1]'")] {
            let check =
                secret(Some(Path::new("/missing")), &host(None, None).0, None, Some(member));
            let cure = weft_api::check::Row::from(check).cure;
            assert_eq!(cure, Some(format!("scp {source}:/missing /missing")));
        }
    }

    #[test]
    fn lost_test_packets_replace_the_reading_of_the_firewall() {
        let checks = vec![
            Check::ok(FIREWALL, "passes"),
            Check::warn(FIREWALL, "drops"),
            Check::warn(FIREWALL, "closed"),
        ];
        let text = merged(checks, vec![Code::PodsBlocked.with("drops")]);
        assert_eq!(text, "warn firewall closed\nFAIL firewall drops\n");
    }
}
