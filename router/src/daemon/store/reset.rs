//! The reset of the data directory to that of a new node.
//!
//! First, the new identity and the state to keep are written to one file. From then on the reset is certain: after a
//! crash, the next process that opens the directory completes it. The old identity never exists together with an empty
//! address ring, because the node would then reuse the numbers of its grants.

use std::fs;
use std::io;
use std::path::Path;

use weft_api::attach::Attachment;
use weft_api::hex;
use weft_crypto::{Identity, PeerName};
use weft_engine::{Kind, SavedPeers, SavedTargets};
use weft_gossip::Inheritance;

use super::journal::{CHECKPOINT, JOURNAL, Journal, write_checkpoint};
use super::{
    ADMISSIONS, FLOWS, IDENTITY, PERMITS, SETTINGS, Store, StoreError, envelope, json, read_json,
    write_json,
};
use crate::daemon::random::random;

pub(super) const NAME: &str = "reset";

/// The state that a reset keeps.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
struct KeptState {
    /// The disconnected Pods, so that they can be detached.
    attachments: Vec<Attachment>,
    targets: Option<SavedTargets>,
    peers: SavedPeers,
    /// The encoded [`Inheritance`], in hex.
    #[serde(default)]
    inheritance: Option<String>,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Reset {
    identity: [u8; 32],
    kept: KeptState,
}

impl Store {
    /// Creates a new identity and returns its name. Deletes the node's files except the targets, the addresses of other
    /// members, these attachments and the inheritance.
    ///
    /// # Errors
    /// The directory cannot be written. It is unchanged, or the next [`Store::open`] completes the reset.
    pub(in crate::daemon) fn reset(
        &self,
        attachments: Vec<Attachment>,
        inheritance: Option<&Inheritance>,
    ) -> Result<PeerName, StoreError> {
        let kept = KeptState {
            inheritance: inheritance.map(|inheritance| hex::encode(&inheritance.encode())),
            attachments,
            // Damaged files are dropped. The command line also contains peers.
            targets: self.load_json(Kind::Targets).unwrap_or_default(),
            peers: self.load_json(Kind::Peers).ok().flatten().unwrap_or_default(),
        };
        self.reset_keeping(kept)
    }

    /// Like [`Store::reset`], but forgets the targets and the other members too.
    pub(in crate::daemon) fn reset_to_nothing(
        &self,
        attachments: Vec<Attachment>,
    ) -> Result<PeerName, StoreError> {
        self.reset_keeping(KeptState { attachments, ..KeptState::default() })
    }

    /// Deletes all of Weft's files.
    pub(in crate::daemon) fn delete(self) -> Result<(), StoreError> {
        // After a crash from here on, the former node does not return without its ring.
        self.reset_to_nothing(Vec::new())?;
        self.delete_files(|file| is_state(file) || file == "lock")
    }

    fn delete_files(&self, is_meant: impl Fn(&str) -> bool) -> Result<(), StoreError> {
        let fail = StoreError::io("empty", &self.dir);
        for entry in fs::read_dir(&self.dir).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let is_file = entry.file_type().map_err(fail)?.is_file();
            if is_file && entry.file_name().to_str().is_some_and(&is_meant) {
                fs::remove_file(entry.path()).map_err(fail)?;
            }
        }
        Ok(())
    }

    fn reset_keeping(&self, kept: KeptState) -> Result<PeerName, StoreError> {
        let identity = Identity::from_seed(random());
        let reset = Reset { identity: *identity.seed(), kept };
        write_json(&self.dir, NAME, &reset)?;
        self.finish_reset()?;
        Ok(identity.name())
    }

    /// Completes a reset that a crash interrupted, if there is one.
    pub(super) fn finish_reset(&self) -> Result<(), StoreError> {
        let Some(Reset { identity, kept }) = read_json(&self.dir, NAME)? else { return Ok(()) };
        let fail = StoreError::io("empty", &self.dir);
        self.delete_files(is_state)?;
        envelope::write(&self.dir, IDENTITY, &identity)?;
        self.save_json(Kind::Peers, &kept.peers)?;
        if let Some(targets) = &kept.targets {
            self.save_json(Kind::Targets, targets)?;
        }
        if let Some(bytes) = kept.inheritance.as_deref().and_then(hex::decode) {
            envelope::write(&self.dir, Kind::Inheritance.file_name(), &bytes)?;
        }
        let generation = Journal::recover(&self.dir)?.0.rotate()?;
        let attachments = vec![(Kind::Attachments, json(&kept.attachments))];
        write_checkpoint(&self.dir, generation, &attachments)?;
        fs::remove_file(self.dir.join(NAME)).map_err(fail)?;
        fs::File::open(&self.dir).and_then(|dir| dir.sync_all()).map_err(fail)
    }

    /// Returns the name of the node that the directory belongs to. Returns `None` if it has no identity yet.
    pub(in crate::daemon) fn existing_name(&self) -> Result<Option<PeerName>, StoreError> {
        let path = self.dir.join(IDENTITY);
        match fs::symlink_metadata(&path) {
            Ok(_) => self.identity().map(|identity| Some(identity.name())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(StoreError::Io { action: "read", path, source }),
        }
    }
}

/// Reads the inheritance from the last reset, if the node still needs it.
pub(in crate::daemon) fn read_inheritance(dir: &Path) -> Result<Option<Inheritance>, StoreError> {
    let name = Kind::Inheritance.file_name();
    let bytes = envelope::read(dir, name)?.filter(|bytes| !bytes.is_empty());
    let decoded = bytes.as_deref().map(Inheritance::decode).transpose();
    decoded.map_err(|_| StoreError::damaged(dir, name, "invalid content"))
}

/// Returns whether a file belongs to the state of a node, or is a temporary copy of such a file. The directory may also have
/// files of the operator.
fn is_state(file: &str) -> bool {
    let copied = file.strip_prefix('.').and_then(|rest| Some(rest.rsplit_once('.')?.0));
    let name = copied.unwrap_or(file);
    let is_numbered =
        |prefix| name.strip_prefix(prefix).is_some_and(|rest: &str| rest.parse::<u64>().is_ok());
    Kind::ALL.map(Kind::file_name).contains(&name)
        || [ADMISSIONS, FLOWS, IDENTITY, PERMITS, SETTINGS, super::format0::HEARD].contains(&name)
        || [JOURNAL, CHECKPOINT].into_iter().any(is_numbered)
        || copied == Some(NAME)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use weft_gossip::DiskWrite;

    use super::*;
    use crate::daemon::store::frame;

    /// Appends state of the former node to the journal.
    fn write_old(dir: &Path) {
        let mut body = Vec::new();
        frame::put_entry(&mut body, Kind::Gossip, &DiskWrite::Snapshot(b"old".to_vec())).unwrap();
        Journal::recover(dir).unwrap().0.append(&body).unwrap();
    }

    fn kept() -> KeptState {
        let attachment = Attachment {
            container: "c1".to_owned(),
            fenced: Some("given up".to_owned()),
            ..Attachment::default()
        };
        let targets = BTreeSet::from(["h1:6783".to_owned()]);
        KeptState {
            attachments: vec![attachment],
            inheritance: Some(hex::encode(&Inheritance::default().encode())),
            targets: Some(SavedTargets {
                is_new: false,
                launch: targets.clone(),
                targets,
                vacated: BTreeSet::new(),
            }),
            peers: SavedPeers::from([("ab".to_owned(), BTreeSet::new())]),
        }
    }

    fn check(store: &Store, former: PeerName, now: PeerName) {
        assert_ne!(store.identity().unwrap().name(), former);
        assert_eq!(store.identity().unwrap().name(), now);
        let (_, recovered) = store.recover().unwrap();
        assert!(!recovered.saved.contains_key(&Kind::Gossip));
        assert_eq!(recovered.saved[&Kind::Attachments].snapshot, json(&kept().attachments));
        let targets: Option<SavedTargets> = store.load_json(Kind::Targets).unwrap();
        assert_eq!(targets, kept().targets);
        let peers: Option<SavedPeers> = store.load_json(Kind::Peers).unwrap();
        assert_eq!(peers, Some(kept().peers));
        assert_eq!(read_inheritance(store.dir()).unwrap(), Some(Inheritance::default()));
        assert!(!store.dir().join(NAME).exists());
    }

    #[test]
    fn reset_keeps_only_the_given_state() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(store.existing_name().unwrap(), None);
        let former = store.identity().unwrap().name();
        assert_eq!(store.existing_name().unwrap(), Some(former));
        write_old(dir.path());
        envelope::write(dir.path(), Kind::Targets.file_name(), &json(&kept().targets)).unwrap();
        envelope::write(dir.path(), Kind::Peers.file_name(), &json(&kept().peers)).unwrap();
        let now = store.reset(kept().attachments, Some(&Inheritance::default())).unwrap();
        check(&store, former, now);
    }

    #[test]
    fn interrupted_reset_is_completed_when_the_directory_is_opened() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let former = store.identity().unwrap().name();
        write_old(dir.path());
        let identity = Identity::from_seed([7; 32]);
        let reset = Reset { identity: *identity.seed(), kept: kept() };
        envelope::write(dir.path(), NAME, &json(&reset)).unwrap();
        // The crash came after the deletion of the identity.
        fs::remove_file(dir.path().join("identity")).unwrap();
        drop(store);
        let store = Store::open(dir.path()).unwrap();
        check(&store, former, identity.name());
    }
}
