//! Reads the journals of format 0. They have no marker of their own, and are otherwise like today's.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

use weft_engine::Kind;
use weft_gossip::Saved;

use crate::daemon::store::journal::{CHECKPOINT, JOURNAL, generations, name};
use crate::daemon::store::{StoreError, envelope, frame};

const HEADER: &[u8] = b"weft-journal 1\n";
/// The first bytes of each frame.
const MARKER: &[u8] = b"frm\xf7";

/// Returns the generations of the journals that have format 0.
pub(super) fn generations_of_format_0(dir: &Path) -> Result<BTreeSet<u64>, StoreError> {
    let mut all = generations(dir, JOURNAL)?;
    all.retain(|generation| {
        let mut header = [0; HEADER.len()];
        let file = File::open(dir.join(name(JOURNAL, *generation)));
        file.and_then(|mut file| file.read_exact(&mut header)).is_ok() && header == HEADER
    });
    Ok(all)
}

/// Returns the state in the newest valid checkpoint and the journals from there to `newest`.
pub(super) fn read(dir: &Path, newest: u64) -> Result<BTreeMap<Kind, Saved>, StoreError> {
    let checkpoint = |generation| {
        let body = envelope::read(dir, &name(CHECKPOINT, generation)).ok()??;
        Some((generation, frame::entries(&body).ok()?))
    };
    let checkpoint = generations(dir, CHECKPOINT)?.into_iter().rev().find_map(checkpoint);
    let (first, mut entries) = checkpoint.unwrap_or((1, Vec::new()));
    for generation in first..=newest {
        let file = name(JOURNAL, generation);
        let bytes = fs::read(dir.join(&file)).map_err(StoreError::io("read", &dir.join(&file)))?;
        let damaged = || StoreError::damaged(dir, &file, "an entry has a wrong checksum");
        let frames = bytes.strip_prefix(HEADER).ok_or_else(damaged)?;
        let (bodies, end) = frame::parse_frames(MARKER, generation, frames);
        match end {
            frame::JournalEnd::Complete => {}
            // A crash interrupted the last write, and nothing depended on it.
            frame::JournalEnd::Incomplete(_) if generation == newest => {}
            frame::JournalEnd::Incomplete(_) | frame::JournalEnd::Damaged(_) => {
                return Err(damaged());
            }
        }
        for body in bodies {
            entries.extend(frame::entries(body).map_err(|_| damaged())?);
        }
    }
    let mut saved: BTreeMap<Kind, Saved> = BTreeMap::new();
    for (kind, content) in entries {
        saved.entry(kind).or_default().write(content);
    }
    Ok(saved)
}
