//! The conditions of a start. The start itself, a daemon that stands by, a reload, `weft check` and `weft join` all
//! run [`check`], which changes nothing. So a new reason to refuse a start belongs here.
//!
//! | module | content |
//! |---|---|
//! | `host` | capabilities, routes and interfaces |
//! | `files` | the control socket, the data directory and the state in it |
//! | `ports`, `port_users` | binds the ports; finds the process that is in the way |

mod files;
mod host;
mod port_users;
mod ports;

use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Severity;
use weft_config::Config;
use weft_crypto::Secrets;

use super::pod;
use super::store::Store;
pub(super) use files::is_same_file;
pub(super) use host::{Role, capabilities, range};
pub(super) use ports::{bind_status, bind_streams, bind_udp};

/// The process whose ports, devices and files are no conflicts, because it releases them for the start.
#[derive(Debug, Clone, Copy)]
pub(super) enum Holder<'a> {
    /// No daemon runs.
    Nobody,
    /// The caller has opened the data directory, and nothing else.
    Caller,
    /// A daemon runs with these settings.
    Daemon(&'a Config),
    /// A daemon runs on this UDP port with unknown settings, so anything else that is in use may be its own.
    Unknown(u16),
}

impl Holder<'_> {
    /// Returns whether a running daemon may hold something, given a test of its settings.
    fn holds(self, is_used: impl FnOnce(&Config) -> bool) -> bool {
        match self {
            Self::Nobody | Self::Caller => false,
            Self::Daemon(running) => is_used(running),
            Self::Unknown(_) => true,
        }
    }
}

/// Checks the conditions of a start for `weft check`. A daemon on `running_port` is too old to do that itself.
pub async fn check_start(
    config: &Config,
    secrets: Option<&Secrets>,
    running_port: Option<u16>,
) -> Vec<Check> {
    check(config, secrets, running_port.map_or(Holder::Nobody, Holder::Unknown)).await
}

/// Checks all conditions. The daemon starts unless one of the results is a failure.
async fn check(config: &Config, secrets: Option<&Secrets>, holder: Holder<'_>) -> Vec<Check> {
    if let Err(error) = capabilities() {
        return vec![Check::fail("kernel", error)];
    }
    let role = if Store::has_identity(&config.data_dir) {
        Role::Member
    } else if secrets.is_some() && config.peers.is_empty() {
        Role::Founder
    } else {
        Role::Joiner
    };
    let mut checks = vec![range(&config.ipalloc_range, &config.bridge, role).await];
    // Both wait for a daemon that has just been killed.
    let (ports, devices) =
        tokio::join!(ports::check(config, holder), host::devices(config, holder));
    checks.extend(ports);
    let errors = [
        ("socket", files::socket(config, holder).err()),
        ("state", files::data_dir(config, secrets, holder).err()),
        ("kubernetes", config.kubernetes.then(|| pod::inquiry(config).err()).flatten()),
        ("interfaces", devices.err()),
    ];
    checks.extend(errors.into_iter().filter_map(|(name, error)| Some(Check::fail(name, error?))));
    checks
}

/// Returns the errors with which a start would fail.
pub(super) async fn errors(
    config: &Config,
    secrets: Option<&Secrets>,
    holder: Holder<'_>,
) -> Vec<Diagnosis> {
    let checks = check(config, secrets, holder).await;
    let problems = checks.into_iter().filter_map(|check| check.outcome.err());
    problems
        .filter(|problem| problem.severity == Severity::Fail)
        .map(|problem| problem.diagnosis)
        .collect()
}

/// Fails with the first of these errors.
pub(super) async fn require(
    config: &Config,
    secrets: Option<&Secrets>,
    holder: Holder<'_>,
) -> Result<(), Diagnosis> {
    errors(config, secrets, holder).await.into_iter().next().map_or(Ok(()), Err)
}
