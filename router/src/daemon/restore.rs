//! Reads the state with which the engine starts from the data directory.

use tracing::warn;
use weft_engine::{Kind, Restored, read_attachments};

use super::error::LaunchError;
use super::store::{Recovered, Store, read_inheritance};

/// Takes the state out of `recovered`, and reads the other files. Adds a note to `recovered` for each damaged file.
pub(super) fn restore(
    store: &Store,
    recovered: &mut Recovered,
    api_mode: bool,
) -> Result<Restored, LaunchError> {
    let notes = &mut recovered.notes;
    let targets =
        store.load_cache(Kind::Targets, "the peers of `weft connect` are forgotten", notes)?;
    let peers =
        store.load_cache(Kind::Peers, "this node learns the addresses of others again", notes)?;
    let consequence = "containers that start again may get other addresses";
    let kept = store.load_cache(Kind::Addresses, consequence, notes)?;
    let consequence = "the networks of `weft route add` are forgotten";
    let networks = store.load_cache(Kind::Networks, consequence, notes)?;
    let claims =
        store.load_cache(Kind::Claims, "this node tests the addresses of members again", notes)?;
    let consequence = "this node waits for the Kubernetes API";
    let mut load =
        |kind| if api_mode { store.load_cache(kind, consequence, notes) } else { Ok(None) };
    let (whole, changes) = (load(Kind::Kubernetes)?, load(Kind::KubernetesChanges)?);
    let kubernetes = whole.map(|whole: weft_engine::SavedKubernetes| whole.with_changes(changes));
    for note in &recovered.notes {
        warn!("{note}");
    }
    let attachments = recovered.saved.remove(&Kind::Attachments).unwrap_or_default();
    Ok(Restored {
        gossip: recovered.saved.remove(&Kind::Gossip),
        attachments: read_attachments(&attachments)
            .map_err(|_| store.invalid_json(Kind::Attachments))?,
        journal_bytes: recovered.bytes,
        kept: kept.unwrap_or_default(),
        targets,
        networks: networks.unwrap_or_default(),
        peers: peers.unwrap_or_default(),
        claims: claims.unwrap_or_default(),
        peer_records: recovered.saved.remove(&Kind::PeerRecords).unwrap_or_default(),
        kubernetes,
        inheritance: read_inheritance(store.dir())?.filter(|_| !api_mode),
        moved: None,
        host: None,
    })
}
