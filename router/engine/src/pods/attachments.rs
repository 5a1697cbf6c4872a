//! The attachments of this node, which are the interfaces of its Pods, and their form on disk.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::attach::Attachment;
use weft_api::container::Runtime;
use weft_gossip::Saved;
use weft_gossip::ipam::RequestId;
use weft_layout::host_ifname;

use crate::saved::to_json;

/// The container and the name of the interface.
pub(crate) type AttachmentKey = (String, String);

/// The attachments.
///
/// Invariant: `changed` contains the keys of all entries in `attached` and `prepared` that differ from what was written
/// to disk.
#[derive(Debug)]
pub(super) struct Attachments {
    attached: BTreeMap<AttachmentKey, Attachment>,
    /// New attachments whose addresses are allocated, but not yet on disk. Each one is written together with its
    /// addresses, which costs only one sync. It moves to `attached` when the addresses are on disk.
    prepared: BTreeMap<AttachmentKey, Prepared>,
    changed: BTreeSet<AttachmentKey>,
    /// The keys of the entries that have changed in any way since the last [`Self::take_touched`].
    touched: BTreeSet<AttachmentKey>,
}

#[derive(Debug)]
pub(super) struct Prepared {
    id: RequestId,
    pub(super) attachment: Attachment,
    /// The token of the write that contains the attachment.
    pub(super) token: u64,
}

/// A change of the attachments in the journal.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum AttachmentChange {
    Put(Box<Attachment>),
    #[serde(rename = "gone")]
    Removed {
        container: String,
        ifname: String,
    },
}

/// Reads the saved attachments.
///
/// # Errors
/// The JSON is invalid.
pub fn read_attachments(saved: &Saved) -> Result<Vec<Attachment>, serde_json::Error> {
    let mut attached: BTreeMap<AttachmentKey, Attachment> = BTreeMap::new();
    if !saved.snapshot.is_empty() {
        let all: Vec<Attachment> = serde_json::from_slice(&saved.snapshot)?;
        attached.extend(all.into_iter().map(|a| (key_of(&a), a)));
    }
    for changes in &saved.appended {
        for change in serde_json::from_slice::<Vec<AttachmentChange>>(changes)? {
            match change {
                AttachmentChange::Put(a) => attached.insert(key_of(&a), *a),
                AttachmentChange::Removed { container, ifname } => {
                    attached.remove(&(container, ifname))
                }
            };
        }
    }
    Ok(attached.into_values().collect())
}

impl Attachments {
    pub(super) fn new(attached: Vec<Attachment>) -> Self {
        let touched = attached.iter().map(key_of).collect();
        let attached = attached.into_iter().map(|a| (key_of(&a), a)).collect();
        Self { attached, prepared: BTreeMap::new(), changed: BTreeSet::new(), touched }
    }

    fn mark(&mut self, key: AttachmentKey) {
        self.touched.insert(key.clone());
        self.changed.insert(key);
    }

    /// Returns the keys whose entries have changed since the last call.
    pub(super) fn take_touched(&mut self) -> BTreeSet<AttachmentKey> {
        std::mem::take(&mut self.touched)
    }

    pub(super) fn are_only_prepared_touched(&self) -> bool {
        !self.touched.is_empty()
            && self.touched.iter().all(|key| matches!(self.get_any(key), Some((_, false))))
    }

    /// Returns the attached or else the prepared interface, and whether it is attached.
    pub(super) fn get_any(&self, key: &AttachmentKey) -> Option<(&Attachment, bool)> {
        let prepared = || self.prepared.get(key).map(|it| (&it.attachment, false));
        self.attached.get(key).map(|it| (it, true)).or_else(prepared)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Attachment> {
        self.attached.values()
    }

    /// Returns the attached interfaces that have not been disconnected.
    pub(super) fn unfenced(&self) -> impl Iterator<Item = &Attachment> {
        self.iter().filter(|attachment| attachment.fenced.is_none())
    }

    /// Returns the attached and the prepared interfaces of a container.
    pub(super) fn of_container(&self, container: &str) -> impl Iterator<Item = &Attachment> {
        let first = (container.to_owned(), String::new());
        let attached = self.attached.range(first.clone()..).map(|(_, it)| it);
        let prepared = self.prepared.range(first..).map(|(_, it)| &it.attachment);
        let is_of = move |it: &&Attachment| it.container == container;
        attached.take_while(is_of).chain(prepared.take_while(is_of))
    }

    /// Returns the attached and the prepared interfaces.
    pub(super) fn with_prepared(&self) -> impl Iterator<Item = &Attachment> {
        // If a key is in both maps, the attached interface counts.
        let prepared = self.prepared.iter().filter(|(key, _)| !self.attached.contains_key(*key));
        self.attached.values().chain(prepared.map(|(_, prepared)| &prepared.attachment))
    }

    /// Returns all attachments as a snapshot for [`read_attachments`].
    pub(super) fn snapshot(&self) -> Vec<u8> {
        to_json(&self.with_prepared().collect::<Vec<_>>())
    }

    pub(super) fn get(&self, key: &AttachmentKey) -> Option<&Attachment> {
        self.attached.get(key)
    }

    /// Returns an attachment for modification, and marks it as changed.
    pub(super) fn get_mut(&mut self, key: &AttachmentKey) -> Option<&mut Attachment> {
        self.attached.get(key)?;
        self.mark(key.clone());
        self.attached.get_mut(key)
    }

    pub(super) fn insert(&mut self, attachment: Attachment) {
        let key = key_of(&attachment);
        self.mark(key.clone());
        self.attached.insert(key, attachment);
    }

    pub(super) fn remove(&mut self, key: &AttachmentKey) -> Option<Attachment> {
        let removed = self.attached.remove(key)?;
        self.mark(key.clone());
        Some(removed)
    }

    /// Returns whether there is an attached or prepared interface with this key.
    pub(super) fn contains(&self, key: &AttachmentKey) -> bool {
        self.attached.contains_key(key) || self.prepared.contains_key(key)
    }

    /// Adds the attachment of a request whose addresses are not yet on disk.
    pub(super) fn prepare(&mut self, id: RequestId, attachment: Attachment) {
        let key = key_of(&attachment);
        self.mark(key.clone());
        self.prepared.insert(key, Prepared { id, attachment, token: 0 });
    }

    /// Removes the prepared attachment of a request. Unless it is added again, this must be written to disk.
    pub(super) fn take_prepared(&mut self, key: &AttachmentKey, id: RequestId) -> Option<Prepared> {
        self.prepared.get(key).filter(|prepared| prepared.id == id)?;
        self.mark(key.clone());
        self.prepared.remove(key)
    }

    /// Adds an attachment that is on disk already, because it was prepared.
    pub(super) fn insert_written(&mut self, attachment: Attachment) {
        let key = key_of(&attachment);
        self.changed.remove(&key);
        self.touched.insert(key.clone());
        self.attached.insert(key, attachment);
    }

    /// Returns whether there are changes to write.
    pub(super) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns the changes since the last call for the journal. `token` belongs to their write.
    pub(super) fn take_changes(&mut self, token: u64) -> Vec<u8> {
        let mut changes = Vec::new();
        for key in std::mem::take(&mut self.changed) {
            let prepared = self.prepared.get_mut(&key).map(|prepared| {
                prepared.token = token;
                &prepared.attachment
            });
            changes.push(match prepared.or_else(|| self.attached.get(&key)) {
                Some(attachment) => AttachmentChange::Put(Box::new(attachment.clone())),
                None => AttachmentChange::Removed { container: key.0, ifname: key.1 },
            });
        }
        to_json(&changes)
    }
}

pub(super) fn key_of(attachment: &Attachment) -> AttachmentKey {
    (attachment.container.clone(), attachment.ifname.clone())
}

/// Returns the key of an attachment's addresses in the allocator. The name of an interface contains no slash, so the
/// last slash separates the two parts.
pub(crate) fn allocation_key((container, ifname): &AttachmentKey) -> String {
    format!("{container}/{ifname}")
}

/// Returns a description of an attachment for people: `Pod shop/web (eth0 of 5f0c2b...)`, or `eth0 of 5f0c2b...` if the
/// Pod's name is unknown.
pub(super) fn describe_pod(attachment: &Attachment) -> String {
    let (container, ifname) = (&attachment.container, &attachment.ifname);
    match &attachment.pod {
        Some(pod) => match Runtime::of(attachment.network.as_deref()) {
            Some(_) => format!("container {pod}"),
            None => format!("Pod {}/{pod} ({ifname} of {container})", attachment.namespace()),
        },
        None => format!("{ifname} of {container}"),
    }
}

pub(super) fn port_name(attachment: &Attachment) -> String {
    host_ifname(&attachment.container, &attachment.ifname)
}
