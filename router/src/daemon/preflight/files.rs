//! The control socket, the data directory, and the saved state that a start needs.

use std::path::Path;
use std::sync::Arc;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, eaccess};
use tracing::subscriber::NoSubscriber;
use weft_api::diagnosis::Diagnosis;
use weft_config::Config;
use weft_crypto::{Identity, Secrets};
use weft_engine::{Kind, read_attachments};
use weft_gossip::ipam::IpamRestoreError;
use weft_gossip::{Node, RestoreError, Time};

use super::Holder;
use crate::daemon::control_socket::ControlSocket;
use crate::daemon::permits::Permits;
use crate::daemon::pod;
use crate::daemon::random::random;
use crate::daemon::settings::{gossip_config, keep_used_level};
use crate::daemon::store::{self, Recovered, Store};

/// Checks that the control socket can be bound.
pub(super) fn socket(config: &Config, holder: Holder<'_>) -> Result<(), Diagnosis> {
    let path = &config.socket;
    if !holder.holds(|running| is_same_file(&running.socket, path)) {
        ControlSocket::check_vacant(path)?;
    }
    path.parent().map_or(Ok(()), |dir| writable(dir, "socket"))
}

/// Checks that the data directory can be opened or created, and that its state fits the settings.
pub(super) fn data_dir(
    config: &Config,
    secrets: Option<&Secrets>,
    holder: Holder<'_>,
) -> Result<(), Diagnosis> {
    let dir = &config.data_dir;
    // An existing node also starts on a read-only disk, because its Pods need it.
    if !Store::has_identity(dir) {
        writable(dir, "data-dir")?;
    }
    if !dir.exists() {
        return restore(config, secrets, Recovered::default());
    }
    // `Store::open` has made the same checks for the caller.
    if !matches!(holder, Holder::Caller) {
        store::check_owner(dir)?;
        if !holder.holds(|running| is_same_file(&running.data_dir, dir)) {
            store::check_unlocked(dir)?;
        }
        store::check_versions(dir)?;
    }
    store::inspect(dir)?.map_or(Ok(()), |recovered| restore(config, secrets, recovered))
}

/// Restores the node in memory.
fn restore(
    config: &Config,
    secrets: Option<&Secrets>,
    mut recovered: Recovered,
) -> Result<(), Diagnosis> {
    let dir = &config.data_dir;
    let identity = store::read_identity(dir)?.unwrap_or_else(|| Identity::from_seed(random()));
    let identity = Arc::new(identity);
    let trust = store::saved_trust(dir, secrets, &identity)?.unwrap_or_default();
    let inheritance = store::read_inheritance(dir)?.unwrap_or_default();
    if secrets.is_some() && trust.authorities.iter().any(|key| inheritance.has_replaced(*key)) {
        let cause = "this host was reset in a locked mesh, but has a secret from before the lock: a mesh with that \
                     secret would lack all limits of members, and admit revoked nodes";
        let fix = "if all nodes were reset, start with a new secret as docs/howto/change-the-address-range.md describes";
        return Err(Diagnosis::new(cause).advise("join with a token").advise(fix));
    }
    Permits::load(dir.clone(), identity.clone())?;
    let attachments = recovered.saved.remove(&Kind::Attachments).unwrap_or_default();
    read_attachments(&attachments).map_err(|_| store::invalid_json(dir, Kind::Attachments))?;
    // Such a node will take the ranges of its saved state, or ask the cluster.
    if pod::of(config).is_some() && !config.is_range_given {
        return Ok(());
    }
    let (mut config, saved) = (config.clone(), recovered.saved.get(&Kind::Gossip));
    keep_used_level(&mut config, saved);
    // Nothing that this node would log really happens.
    let _silent = tracing::subscriber::set_default(NoSubscriber::default());
    let node = Node::new(gossip_config(&config, 0, trust), identity, random(), saved, Time::START);
    node.map(drop).map_err(|error| match error {
        RestoreError::Ipam(IpamRestoreError::RangeChanged { .. }) => error
            .diagnosis()
            .advise("change it on all nodes as docs/howto/change-the-address-range.md describes"),
        _ => error.diagnosis(),
    })
}

/// Checks that files can be created in a directory, which need not exist yet.
fn writable(dir: &Path, setting: &str) -> Result<(), Diagnosis> {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let access =
        if existing.is_dir() { eaccess(existing, AccessFlags::W_OK) } else { Err(Errno::ENOTDIR) };
    access.map_err(|error| {
        Diagnosis::new(format!("cannot create files in {}: {}", dir.display(), error.desc()))
            .advise(format!("set another --{setting}"))
    })
}

/// Returns whether two paths lead to one file or directory.
pub(in crate::daemon) fn is_same_file(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}
