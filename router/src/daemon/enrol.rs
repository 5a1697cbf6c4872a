//! Redeems a join token for a daemon that is started later, so that the daemon never needs the token.

use std::collections::BTreeSet;

use weft_api::diagnosis::Diagnosis;
use weft_config::Config;
use weft_crypto::{Identity, JoinToken};
use weft_engine::{Kind, SavedMembership, SavedPeers, SavedTargets};
use weft_gossip::Trust;

use super::error::LaunchError;
use super::random::random;
use super::store::{Store, StoreError, format0, read_identity};
use super::{links, preflight};

/// Makes the data directory that of a member. `config` is the configuration with which the daemon will start. Does nothing
/// if the token has already admitted this host.
///
/// # Errors
/// The host is a member already, the daemon could not start on it, or the token was not redeemed: nothing was changed.
/// If a write to the data directory fails, the token is spent.
pub async fn enrol(config: &Config, token: &JoinToken) -> Result<(), LaunchError> {
    let dir = &config.data_dir;
    let store = match dir.exists().then(|| Store::open(dir)).transpose() {
        Err(StoreError::Locked { .. }) => {
            let cause =
                Diagnosis::new("weft is running, so this host is already a member of a mesh");
            // A running daemon that has the secret is a member again right after its reset.
            let fix = "see `weft status`; to join with the token instead, first run \
                       `systemctl stop weft` and then `weft reset`";
            return Err(cause.advise(fix).into());
        }
        store => store?,
    };
    let identity = read_identity(dir)?;
    if let Some(store) = store.as_ref().filter(|_| identity.is_some()) {
        format0::migrate(store, None)?;
        let saved = store.load_json::<SavedMembership>(Kind::Membership)?;
        let trust = saved.as_ref().and_then(SavedMembership::trust);
        if trust.is_some_and(|trust| was_admitted_by(&trust, token)) {
            return Ok(());
        }
        if saved.is_some() || store.recover()?.1.saved.contains_key(&Kind::Gossip) {
            let dir = dir.display();
            let cause = format!("this host is already a member of a mesh, with its state in {dir}");
            let fix = "run `systemctl enable --now weft`; to join with the token instead, run \
                       `weft reset` first";
            return Err(Diagnosis::new(cause).advise(fix).into());
        }
    }
    // The token is not spent on a host whose daemon would not start.
    preflight::require(config, None, preflight::Holder::Caller).await?;

    let identity = identity.unwrap_or_else(|| Identity::from_seed(random()));
    let certificate = links::redeem(&identity, token, &config.proxy).await?;
    let store = store.map_or_else(|| Store::open(dir), Ok)?;
    store.save_identity(&identity)?;
    // A reset has kept the peers, which may belong to another mesh.
    store.save_json(Kind::Peers, &SavedPeers::new())?;
    let launch: BTreeSet<_> = config.peers.iter().map(|peer| peer.target(config.port)).collect();
    let targets = launch.iter().chain(&token.peers).cloned().collect();
    store.save_json(
        Kind::Targets,
        &SavedTargets { is_new: true, launch, targets, vacated: BTreeSet::new() },
    )?;
    let trust = Trust::new([token.authority].into(), vec![certificate]);
    Ok(store.save_json(Kind::Membership, &SavedMembership::from(&trust))?)
}

/// Returns whether one of the node's certificates comes from this token.
pub(super) fn was_admitted_by(trust: &Trust, token: &JoinToken) -> bool {
    trust.certificates.iter().any(|it| it.permit().terms().key == token.key.public())
}
