//! The encoding of everything that leaves this crate, on the wire and to disk. `docs/dev/formats.md` explains how it grows.
//!
//! An encoded value is the byte [`VERSION`] followed by the value in bincode 2 format (standard configuration: little
//! endian, variable-length integers). Decoding limits the memory that a length field can claim. It ignores bytes after the
//! value, because later releases put their [`Fields`] there.

use std::collections::BTreeMap;

use bincode::{
    Decode, Encode, config,
    de::{Decoder, read::Reader},
    enc::Encoder,
    error,
};
use thiserror::Error;

/// The first byte of every encoded value. It never changes.
pub(crate) const VERSION: u8 = 1;

/// The maximum memory that decoding one value may claim, in bytes. The caller limits the input's length
/// ([`crate::limits`]); this limits what a short input can claim to contain.
const DECODE_LIMIT: usize = 1 << 20;

/// The same limit for a snapshot. Snapshots come from this node's own disk and have a checksum, so this limit only
/// protects against damaged files.
const SNAPSHOT_LIMIT: usize = 1 << 28;

/// The reason why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The input is empty.
    #[error("nothing to decode")]
    Empty,
    /// The version byte is unknown.
    #[error("encoding version {0} is unknown (this software reads version {VERSION})")]
    Version(u8),
    /// The bytes are not a valid encoding of the value.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The value contains a variant that a later release may have added.
    #[error("variant {0} is unknown")]
    Variant(u32),
    /// Further bytes follow a value that cannot grow.
    #[error("{0} trailing bytes")]
    Trailing(usize),
}

/// The fields that were added to a value after its first release, each under a number that is never used for another.
///
/// It must be the last field of the outermost value. While it is empty it takes no bytes, so the encoding is that of the
/// first release. Unknown numbers are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fields(BTreeMap<u16, Vec<u8>>);

impl Fields {
    /// Returns a field, or `None` if the writer did not set it.
    ///
    /// # Errors
    /// The field is malformed.
    pub(crate) fn get<T: Decode<()>>(&self, number: u16) -> Result<Option<T>, DecodeError> {
        self.0.get(&number).map(|bytes| decode(bytes)).transpose()
    }

    /// Sets a field. The mesh must use [`crate::Feature::EXTENSIONS`].
    pub(crate) fn set<T: Encode>(&mut self, number: u16, value: &T) {
        self.0.insert(number, encode(value));
    }
}

impl Encode for Fields {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), error::EncodeError> {
        if self.0.is_empty() { Ok(()) } else { self.0.encode(encoder) }
    }
}

impl<Context> Decode<Context> for Fields {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, error::DecodeError> {
        match decoder.reader().peek_read(1) {
            Some(_) => Decode::decode(decoder).map(Self),
            None => Ok(Self::default()),
        }
    }
}

bincode::impl_borrow_decode!(Fields);

/// Encodes `value`, with the version byte first.
pub(crate) fn encode<T: Encode>(value: &T) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    bincode::encode_into_std_write(value, &mut bytes, config::standard())
        .expect("invariant: encoding plain data into memory cannot fail");
    bytes
}

/// Decodes a value, and ignores what follows it.
///
/// # Errors
/// See [`DecodeError`]. No input causes a panic.
pub(crate) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_prefix(bytes).map(|(value, _)| value)
}

/// Decodes a value that cannot grow, because a reader that ignored a part of it would go wrong.
pub(crate) fn decode_exact<T: Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    match decode_prefix(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(DecodeError::Trailing(rest.len())),
    }
}

/// Decodes a value, and returns it with the bytes that follow.
pub(crate) fn decode_prefix<T: Decode<()>>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    decode_with(bytes, config::standard().with_limit::<DECODE_LIMIT>())
}

/// Decodes a large value from this node's own disk.
pub(crate) fn decode_snapshot<T: Decode<()>>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_with(bytes, config::standard().with_limit::<SNAPSHOT_LIMIT>()).map(|(value, _)| value)
}

fn decode_with<T: Decode<()>>(
    bytes: &[u8],
    config: impl config::Config,
) -> Result<(T, &[u8]), DecodeError> {
    let (version, body) = bytes.split_first().ok_or(DecodeError::Empty)?;
    if *version != VERSION {
        return Err(DecodeError::Version(*version));
    }
    let (value, used) = bincode::decode_from_slice(body, config).map_err(|error| match error {
        error::DecodeError::UnexpectedVariant { found, .. } => DecodeError::Variant(found),
        error => DecodeError::Malformed(error.to_string()),
    })?;
    Ok((value, body.get(used..).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Encode, Decode)]
    struct Grown {
        first: u64,
        fields: Fields,
    }

    #[test]
    fn value_without_added_fields_has_the_encoding_of_the_first_release() {
        let grown = Grown { first: 7, ..Grown::default() };
        assert_eq!(encode(&grown), encode(&7_u64));
        assert_eq!(decode(&encode(&7_u64)), Ok(grown));
    }

    #[test]
    fn added_fields_are_ignored_or_kept_by_readers_that_do_not_know_them() {
        let mut grown = Grown { first: 7, ..Grown::default() };
        grown.fields.set(9, &"new".to_owned());
        let bytes = encode(&grown);
        assert_eq!(decode(&bytes), Ok(7_u64));
        assert!(matches!(decode_exact::<u64>(&bytes), Err(DecodeError::Trailing(_))));
        let read: Grown = decode(&bytes).unwrap();
        assert_eq!(encode(&read), bytes);
        assert_eq!(read.fields.get(9), Ok(Some("new".to_owned())));
        assert_eq!(read.fields.get::<String>(8), Ok(None));
    }
}
