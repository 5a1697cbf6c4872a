//! Migrates a data directory of format 0, which commit c26744c wrote, to format 1. Nothing else knows that format.
//!
//! | in format 0 | in format 1 |
//! |---|---|
//! | `identity`, `targets`, `peers`, `kubernetes`; the attachments | the same |
//! | journals with other frames ([`journal`]) | a checkpoint and an empty journal |
//! | the owned ranges and the addresses in use ([`state`]) | a new ring ([`ring`]) |
//! | own objects, and in the file `heard` those of other nodes | own objects ([`objects`]) |
//!
//! The new checkpoint appears at once, and is the only write that counts. Before it, the directory has format 0 and the
//! migration starts over. After it, only files that nothing reads remain to be deleted.

mod journal;
mod objects;
mod ring;
mod state;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use bincode::{Decode, Encode};
use tracing::info;
use weft_crypto::{Authority, Identity};
use weft_engine::Kind;
use weft_gossip::ipam::IpamSnapshot;
use weft_gossip::{Record, Saved, SignedRecord};

use super::journal::{CHECKPOINT, JOURNAL, Journal, generations, name, write_checkpoint};
use super::{Store, StoreError, envelope};

/// The file with the objects and Pods of other nodes.
pub(super) const HEARD: &str = "heard";

/// The first byte of an encoded value in both formats.
const ENCODING: u8 = 1;

/// The maximum memory that decoding may claim, in bytes.
const DECODE_LIMIT: usize = 1 << 28;

/// A change of the directory.
#[derive(Debug)]
enum Step {
    CreateJournal(u64),
    WriteCheckpoint(u64, Vec<(Kind, Vec<u8>)>),
    Delete(PathBuf),
}

/// Migrates the directory if it has format 0, or completes a migration that a crash interrupted. `authority` is that of
/// the mesh; a node that is about to be reset needs none.
///
/// # Errors
/// A file is damaged, or cannot be written. Nothing is lost, and the next call continues.
pub(in crate::daemon) fn migrate(
    store: &Store,
    authority: Option<&Authority>,
) -> Result<(), StoreError> {
    plan(store, authority)?.iter().try_for_each(|step| step.execute(store.dir()))
}

/// Returns whether [`migrate`] has work to do.
pub(super) fn is_pending(dir: &Path) -> Result<bool, StoreError> {
    Ok(!journal::generations_of_format_0(dir)?.is_empty())
}

/// Returns the steps that remain. Changes nothing.
fn plan(store: &Store, authority: Option<&Authority>) -> Result<Vec<Step>, StoreError> {
    let dir = store.dir();
    let journals = journal::generations_of_format_0(dir)?;
    let Some(&newest) = journals.last() else { return Ok(Vec::new()) };
    let checkpoints = generations(dir, CHECKPOINT)?;
    let mut steps = Vec::new();
    if checkpoints.last().is_none_or(|checkpoint| *checkpoint <= newest) {
        info!(
            "migrating the data directory from format 0: the nodes create their address ring again"
        );
        let mut saved = journal::read(dir, newest)?;
        let attachments = saved.remove(&Kind::Attachments).unwrap_or_default();
        let attachments = state::attachments(&attachments)
            .ok_or_else(|| store.invalid_json(Kind::Attachments))?;
        let mut all = vec![(Kind::Attachments, attachments)];
        if let Some(gossip) = saved.remove(&Kind::Gossip) {
            let snapshot = convert(&gossip, &read_heard(dir), &store.identity()?, authority);
            let path = dir.join(name(JOURNAL, newest));
            let problem = "its content has an unknown format";
            let damaged = StoreError::Damaged { path, problem, dir: dir.to_path_buf() };
            all.push((Kind::Gossip, snapshot.ok_or(damaged)?));
        }
        steps.extend([Step::CreateJournal(newest + 1), Step::WriteCheckpoint(newest + 1, all)]);
    }
    // The newest journal goes last, because it shows that there is something left to do.
    let checkpoints = checkpoints.range(..=newest).map(|generation| name(CHECKPOINT, *generation));
    let journals = journals.iter().map(|generation| name(JOURNAL, *generation));
    let old = [HEARD.to_owned()].into_iter().chain(checkpoints).chain(journals);
    steps.extend(old.map(|file| Step::Delete(dir.join(file))));
    Ok(steps)
}

impl Step {
    fn execute(&self, dir: &Path) -> Result<(), StoreError> {
        match self {
            Self::CreateJournal(generation) => Journal::create(dir, *generation).map(drop),
            Self::WriteCheckpoint(generation, all) => write_checkpoint(dir, *generation, all),
            Self::Delete(path) => match fs::remove_file(path) {
                Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
                    Err(StoreError::Io { action: "delete", path: path.clone(), source })
                }
                _ => Ok(()),
            },
        }
    }
}

/// Returns the records of other nodes. The file is a cache: without it, their writers deliver them again.
fn read_heard(dir: &Path) -> Vec<Record> {
    let bytes = envelope::read(dir, HEARD).ok().flatten();
    let signed: Vec<SignedRecord> = bytes.and_then(|bytes| decode(&bytes)).unwrap_or_default();
    signed.into_iter().filter_map(|signed| Record::decode(signed).ok()).collect()
}

/// Returns the gossip node's snapshot in format 1, or `None` if the old state is invalid or belongs to another node.
fn convert(
    saved: &Saved,
    heard: &[Record],
    identity: &Identity,
    authority: Option<&Authority>,
) -> Option<Vec<u8>> {
    let old = state::read(saved).filter(|old| old.name == *identity.name().as_bytes())?;
    let ring = ring::create(&old, heard, identity.name(), authority);
    let values = objects::merge(&old.records, heard).into_iter().chain(ring.transfers);
    // No version is used twice, so the new records begin above all old ones.
    let mut ceiling = old.ceiling;
    let sign = |(key, value)| {
        ceiling = ceiling.saturating_add(1);
        Record::sign(identity, key, ceiling, Some(value)).signed().clone()
    };
    let records: Vec<SignedRecord> = values.map(sign).chain(ring.order).collect();
    Some(encode(&(old.name, ceiling, records, IpamSnapshot::V1(ring.state))))
}

fn encode(value: &impl Encode) -> Vec<u8> {
    bincode::encode_to_vec((ENCODING, value), bincode::config::standard())
        .expect("invariant: encoding plain data into memory cannot fail")
}

fn decode<T: Decode<()>>(bytes: &[u8]) -> Option<T> {
    let body = bytes.strip_prefix(&[ENCODING])?;
    let config = bincode::config::standard().with_limit::<DECODE_LIMIT>();
    let (value, used) = bincode::decode_from_slice(body, config).ok()?;
    (used == body.len()).then_some(value)
}
