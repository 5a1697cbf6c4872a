//! The format of a journal: a header, followed by frames.
//!
//! ```text
//! weft-journal 2\n                    magic and version
//! marker                              8 random bytes
//! checksum                            8 bytes: the start of the SHA-256 of the marker
//! frame: the marker                   8 bytes
//!        number, from 1               8 bytes, little endian
//!        length of the body           4 bytes, little endian
//!        checksum                     16 bytes: the first half of the SHA-256 of generation, number, length and body
//!        body
//! body:  entries, each with a kind (1 byte), an operation (1 byte), a length (4 bytes) and the content
//! ```
//!
//! From version 3 on, the first line ends with the release that wrote the journal.
//!
//! Each frame is synced before the next one is written. So an invalid frame at the end of the file was never confirmed:
//! a crash or a full disk interrupted it. An invalid frame with valid ones after it was confirmed, and has been damaged
//! since. The generation in the checksum is the number in the file's name, so a frame is valid only in its own file.
//!
//! Bodies contain records of other nodes. These nodes do not know the marker, so none of their records can pose as a
//! frame.

use sha2::{Digest, Sha256};
use weft_engine::Kind;
use weft_gossip::DiskWrite;

use super::versions;

/// The bytes with which each frame of a journal begins.
pub(super) type Marker = [u8; 8];

/// The first bytes of a journal.
const MAGIC: &[u8] = b"weft-journal 2\n";
/// The version in them.
const VERSION: usize = 2;
/// The length of a journal's header, in bytes.
const HEADER: usize = MAGIC.len() + 8 + 8;
/// The length of a frame without its body, in bytes.
const PREFIX: usize = 8 + 8 + 4 + 16;
const REPLACE: u8 = 1;
const APPEND: u8 = 2;

/// One change of the saved state.
pub(super) type Entry = (Kind, DiskWrite);

/// Returns the header of a journal.
pub(super) fn header(marker: Marker) -> Vec<u8> {
    let sum: [u8; 32] = Sha256::digest(marker).into();
    MAGIC.iter().chain(&marker).chain(&sum).take(HEADER).copied().collect()
}

/// Encodes a frame. Returns `None` if the body is too long.
pub(super) fn frame(marker: Marker, generation: u64, number: u64, body: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(body.len()).ok()?;
    let mut bytes = Vec::with_capacity(PREFIX + body.len());
    bytes.extend_from_slice(&marker);
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&checksum(generation, number, length, body));
    bytes.extend_from_slice(body);
    Some(bytes)
}

fn checksum(generation: u64, number: u64, length: u32, body: &[u8]) -> [u8; 16] {
    let mut hash = Sha256::new();
    hash.update(generation.to_le_bytes());
    hash.update(number.to_le_bytes());
    hash.update(length.to_le_bytes());
    hash.update(body);
    let whole: [u8; 32] = hash.finalize().into();
    let (half, _) = whole.split_first_chunk().expect("invariant: 16 is less than 32");
    *half
}

/// The state of the end of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalEnd {
    /// The journal ends with a complete frame.
    Complete,
    /// The journal ends with this number of bytes of an incomplete frame.
    Incomplete(usize),
    /// The frame with this number is invalid, although valid ones follow. Number 0 stands for the header.
    Damaged(u64),
}

/// The content of a journal.
#[derive(Debug)]
pub(super) struct Parsed<'a> {
    /// The marker of the journal. Without a valid header, it is zero, and nothing else is valid either.
    pub(super) marker: Marker,
    /// The bodies of all frames before the first invalid one.
    pub(super) bodies: Vec<&'a [u8]>,
    /// The length of the header and these frames, in bytes.
    pub(super) valid_len: usize,
    pub(super) end: JournalEnd,
}

/// Parses a journal. Any invalid part is reported as [`Parsed::end`].
pub(super) fn parse(generation: u64, bytes: &[u8]) -> Parsed<'_> {
    let marker = bytes.strip_prefix(MAGIC).and_then(|rest| rest.first_chunk()).copied();
    let marker = marker.filter(|marker| bytes.starts_with(&header(*marker)));
    let Some((marker, frames)) = marker.zip(bytes.get(HEADER..)) else {
        // A crash interrupted the creation of the file. Some file systems leave zeros in this case.
        let is_start = MAGIC.starts_with(bytes) || bytes.starts_with(MAGIC);
        // The header is on disk before the first frame is written, so longer zeros have replaced frames.
        let is_zeroed = bytes.len() <= HEADER && bytes.iter().all(|byte| *byte == 0);
        let interrupted = bytes.len() < HEADER && is_start || is_zeroed;
        let end =
            if interrupted { JournalEnd::Incomplete(bytes.len()) } else { JournalEnd::Damaged(0) };
        return Parsed { marker: Marker::default(), bodies: Vec::new(), valid_len: 0, end };
    };
    let (bodies, end) = parse_frames(&marker, generation, frames);
    let valid_len = HEADER + bodies.iter().map(|body| PREFIX + body.len()).sum::<usize>();
    Parsed { marker, bodies, valid_len, end }
}

/// Returns the version and the writer of a journal of a newer release. The writer is empty if it is unknown.
pub(super) fn newer_version(bytes: &[u8]) -> Option<(usize, &str)> {
    let (version, words) = versions::header_line("weft-journal", bytes)?;
    (version > VERSION).then(|| (version, words.first().copied().unwrap_or_default()))
}

/// Returns the bodies of all frames before the first invalid one, and the state of the end.
pub(super) fn parse_frames<'a>(
    marker: &[u8],
    generation: u64,
    mut rest: &'a [u8],
) -> (Vec<&'a [u8]>, JournalEnd) {
    let first_frame = |bytes| first_frame(marker, generation, bytes);
    let mut bodies = Vec::new();
    let mut number = 1;
    while let Some(frame) = first_frame(rest).filter(|frame| frame.number == number) {
        bodies.push(frame.body);
        rest = frame.rest;
        number += 1;
    }
    let tails = (1..rest.len()).filter_map(|at| rest.get(at..));
    let mut later = tails.filter_map(first_frame);
    let end = match rest.len() {
        0 => JournalEnd::Complete,
        _ if later.any(|frame| frame.number > number) => JournalEnd::Damaged(number),
        lost => JournalEnd::Incomplete(lost),
    };
    (bodies, end)
}

/// A frame with a valid checksum.
struct ValidFrame<'a> {
    number: u64,
    body: &'a [u8],
    /// The bytes after the frame.
    rest: &'a [u8],
}

/// Parses the frame at the start of `bytes`. Returns `None` if it is invalid.
fn first_frame<'a>(marker: &[u8], generation: u64, bytes: &'a [u8]) -> Option<ValidFrame<'a>> {
    let rest = bytes.strip_prefix(marker)?;
    let (number, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk::<16>()?;
    let (number, length) = (u64::from_le_bytes(*number), u32::from_le_bytes(*length));
    let (body, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    let valid = checksum(generation, number, length, body) == *sum;
    valid.then_some(ValidFrame { number, body, rest })
}

/// Adds an entry to a body. Returns `None` and changes nothing if the entry is too long for a frame.
pub(super) fn put_entry(body: &mut Vec<u8>, kind: Kind, content: &DiskWrite) -> Option<()> {
    let (operation, bytes) = match content {
        DiskWrite::Snapshot(bytes) => (REPLACE, bytes),
        DiskWrite::Append(bytes) => (APPEND, bytes),
    };
    let length = u32::try_from(bytes.len()).ok()?;
    body.extend_from_slice(&[kind.code(), operation]);
    body.extend_from_slice(&length.to_le_bytes());
    body.extend_from_slice(bytes);
    Some(())
}

/// Parses the entries of a body.
///
/// # Errors
/// An entry has an unknown format. The error contains the entries before it.
pub(super) fn entries(mut body: &[u8]) -> Result<Vec<Entry>, Vec<Entry>> {
    let mut entries = Vec::new();
    while let Some((entry, rest)) = first_entry(body) {
        entries.push(entry);
        body = rest;
    }
    if body.is_empty() { Ok(entries) } else { Err(entries) }
}

/// Parses the entry at the start of `body`, and returns it with the bytes after it.
fn first_entry(body: &[u8]) -> Option<(Entry, &[u8])> {
    let (&[kind, operation], rest) = body.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (bytes, rest) = rest.split_at_checked(length)?;
    let content = match operation {
        REPLACE => DiskWrite::Snapshot(bytes.to_vec()),
        APPEND => DiskWrite::Append(bytes.to_vec()),
        _ => return None,
    };
    Some(((Kind::from_code(kind)?, content), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MARKER: Marker = *b"\x17frames\xf7";

    fn journal(bodies: &[Vec<u8>]) -> Vec<u8> {
        let frames = bodies.iter().zip(1..);
        let frames = frames.map(|(body, number)| frame(MARKER, 7, number, body).unwrap());
        header(MARKER).into_iter().chain(frames.flatten()).collect()
    }

    proptest! {
        #[test]
        fn truncated_journal_yields_a_prefix_and_is_not_damaged(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let whole = journal(&bodies);
            prop_assert_eq!(parse(7, &whole).bodies, bodies.iter().collect::<Vec<_>>());
            prop_assert_eq!(parse(7, &whole).end, JournalEnd::Complete);
            let cut = cut.index(whole.len());
            let parsed = parse(7, &whole[..cut]);
            prop_assert!(bodies.iter().zip(&parsed.bodies).all(|(a, b)| a == b));
            prop_assert!(parsed.valid_len <= cut);
            prop_assert!(matches!(parsed.end, JournalEnd::Complete | JournalEnd::Incomplete(_)));
        }

        #[test]
        fn changed_bit_yields_a_prefix_and_is_damage_unless_in_the_last_frame(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6),
            bit in any::<prop::sample::Index>(),
        ) {
            let mut bytes = journal(&bodies);
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let parsed = parse(7, &bytes);
            prop_assert!(parsed.bodies.len() < bodies.len());
            prop_assert!(bodies.iter().zip(&parsed.bodies).all(|(a, b)| a == b));
            let last = parsed.bodies.len() + 1 == bodies.len() && parsed.valid_len > 0;
            prop_assert_eq!(matches!(parsed.end, JournalEnd::Incomplete(_)), last);
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let with_header: Vec<u8> = header(MARKER).into_iter().chain(bytes.clone()).collect();
            parse(7, &bytes);
            parse(7, &with_header);
            let _ = entries(&bytes);
        }
    }

    #[test]
    fn entries_round_trip() {
        let written = [
            (Kind::Gossip, DiskWrite::Snapshot(vec![1; 300])),
            (Kind::Attachments, DiskWrite::Append(Vec::new())),
            (Kind::Gossip, DiskWrite::Append(vec![2])),
        ];
        let mut body = Vec::new();
        for (kind, content) in &written {
            put_entry(&mut body, *kind, content).unwrap();
        }
        assert_eq!(entries(&body).unwrap(), written);
        assert_eq!(entries(&body[..body.len() - 1]).unwrap_err(), written[..2]);
    }

    #[test]
    fn frames_of_another_generation_are_invalid() {
        assert_eq!(parse(8, &journal(&[vec![1], vec![2]])).bodies.len(), 0);
    }

    #[test]
    fn frame_inside_an_interrupted_frame_is_not_taken_for_a_later_one() {
        // Another node sent a record that looks like a frame of another journal.
        let forged = frame(*b"\x17framed\xf7", 7, 9, b"forged").unwrap();
        let mut bytes = journal(&[b"first".to_vec(), [forged, vec![0; 50]].concat()]);
        bytes.truncate(bytes.len() - 1);
        let parsed = parse(7, &bytes);
        assert_eq!(parsed.bodies, [b"first"]);
        assert!(matches!(parsed.end, JournalEnd::Incomplete(_)), "{:?}", parsed.end);
    }

    #[test]
    fn other_version_is_damage_and_partial_header_is_incomplete() {
        assert_eq!(parse(7, b"weft-journal 1\n").end, JournalEnd::Damaged(0));
        assert_eq!(parse(7, b"weft-jour").end, JournalEnd::Incomplete(9));
        assert_eq!(parse(7, &[0; HEADER]).end, JournalEnd::Incomplete(HEADER));
        assert_eq!(parse(7, &[0; HEADER + 1]).end, JournalEnd::Damaged(0));
    }
}
