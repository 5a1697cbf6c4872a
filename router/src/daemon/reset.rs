//! `weft reset` without a running daemon, which only changes the data directory.

use std::path::Path;

use weft_api::attach::{Attachment, EXPOSED};
use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::PeerName;
use weft_engine::{Kind, list_connected_pods, read_attachments, released_reason};

use super::store::{Store, StoreError, format0};

/// Replaces the node of a data directory by a new one. The targets are kept. The Pods of the former node are kept as
/// disconnected, so that they can be detached. Its address ranges must be released with `weft member remove` on another node.
/// Returns the name of the former node, if it could be read, the name of the new one, and notes for the operator.
///
/// # Errors
/// The directory has no node or cannot be used, or Pods may be attached and `force` is not set. Nothing was changed.
pub fn reset_data_dir(
    dir: &Path,
    force: bool,
) -> Result<(Option<PeerName>, PeerName, Vec<String>), Diagnosis> {
    let no_state = Diagnosis::new(format!("{} contains no state of a node", dir.display()))
        .advise("set --data-dir to the right directory");
    if !dir.is_dir() {
        return Err(no_state);
    }
    let store = Store::open(dir)?;
    let former = match store.existing_name() {
        Ok(None) => return Err(no_state),
        Ok(name) => name,
        // A damaged identity is a reason for a reset.
        Err(StoreError::Damaged { .. }) => None,
        Err(e) => return Err(e.into()),
    };
    let attachments = match saved_attachments(&store) {
        Ok(attachments) => attachments,
        Err(StoreError::Damaged { .. }) if force => Vec::new(),
        Err(e @ StoreError::Damaged { .. }) => {
            let cause = Diagnosis::new(format!("{e}; Pods may still be attached"));
            return Err(cause.advise("use --force to continue anyway"));
        }
        Err(e) => return Err(e.into()),
    };
    let pods = list_connected_pods(attachments.iter());
    if !force && !pods.is_empty() {
        return Err(Diagnosis::new(format!("Pods are attached ({})", few(pods)))
            .advise("start the daemon and delete them first")
            .advise("use --force, which leaves them without addresses"));
    }
    let (inheritance, notes) = super::inheritance::collect(&store);
    Ok((former, store.reset(disconnected(attachments), inheritance.as_ref())?, notes))
}

/// Replaces the node by a new one that knows no peers. Of its Pods, only those with one of these interfaces are kept, to be
/// disconnected. No runtime will detach the others.
pub(super) fn start_afresh(store: &Store, interfaces: &[String]) -> Result<(), StoreError> {
    let mut attachments = saved_attachments(store).unwrap_or_default();
    attachments
        .retain(|it| interfaces.contains(&weft_layout::host_ifname(&it.container, &it.ifname)));
    store.reset_to_nothing(disconnected(attachments)).map(drop)
}

fn disconnected(mut attachments: Vec<Attachment>) -> Vec<Attachment> {
    attachments.retain(|attachment| attachment.container != EXPOSED);
    for attachment in &mut attachments {
        let why = released_reason(attachment);
        attachment.fenced.get_or_insert(why);
    }
    attachments
}

fn saved_attachments(store: &Store) -> Result<Vec<Attachment>, StoreError> {
    format0::migrate(store, None)?;
    let (_, mut recovered) = store.recover()?;
    let saved = recovered.saved.remove(&Kind::Attachments).unwrap_or_default();
    read_attachments(&saved).map_err(|_| store.invalid_json(Kind::Attachments))
}
