//! `weft reset` without a running daemon, which only changes the data directory.

use std::path::{Path, PathBuf};

use weft_api::attach::{Attachment, EXPOSED};
use weft_crypto::PeerName;
use weft_engine::{Kind, list_connected_pods, read_attachments, released_reason};

use super::store::{Store, StoreError, format0};

/// The data directory was not reset. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ResetError {
    /// The directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The directory does not exist or has no identity.
    #[error("{0} contains no state of a node: set --data-dir to the right directory")]
    NoState(PathBuf),
    /// Pods are still attached.
    #[error(
        "Pods are attached ({0}): start the daemon and delete them first, or use --force, which \
         leaves them without addresses"
    )]
    Pods(String),
    /// The list of attached Pods is damaged.
    #[error("{0}; Pods may still be attached: use --force to continue anyway")]
    Unreadable(StoreError),
}

/// The result of a reset.
#[derive(Debug, Clone, Copy)]
pub struct OfflineReset {
    /// The name of the former node, if it could be read.
    pub former: Option<PeerName>,
    /// The name of the new node.
    pub name: PeerName,
}

/// Replaces the node of a data directory by a new one. The targets are kept. The Pods of the former node are kept as
/// disconnected, so that they can be detached. Its address ranges must be released with `weft rmpeer` on another node.
///
/// # Errors
/// See [`ResetError`].
pub fn reset_data_dir(dir: &Path, force: bool) -> Result<OfflineReset, ResetError> {
    if !dir.is_dir() {
        return Err(ResetError::NoState(dir.to_path_buf()));
    }
    let store = Store::open(dir)?;
    let former = match store.existing_name() {
        Ok(None) => return Err(ResetError::NoState(dir.to_path_buf())),
        Ok(name) => name,
        // A damaged identity is a reason for a reset.
        Err(StoreError::Damaged { .. }) => None,
        Err(e) => return Err(e.into()),
    };
    let attachments = match saved_attachments(&store) {
        Ok(attachments) => attachments,
        Err(StoreError::Damaged { .. }) if force => Vec::new(),
        Err(e @ StoreError::Damaged { .. }) => return Err(ResetError::Unreadable(e)),
        Err(e) => return Err(e.into()),
    };
    let pods = list_connected_pods(attachments.iter());
    if !force && !pods.is_empty() {
        return Err(ResetError::Pods(pods.join(", ")));
    }
    Ok(OfflineReset { former, name: store.reset(disconnected(attachments))? })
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
