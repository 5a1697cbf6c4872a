//! Files in the encodings that editors and shells save.

use std::fmt;
use std::io::{self, Read};

use zeroize::Zeroizing;

/// The reason that a file has no text.
#[derive(Debug)]
pub enum ReadError {
    /// It cannot be read.
    Io(io::Error),
    /// It has more than this number of bytes.
    TooLong(usize),
    /// Its bytes are no text.
    Encoding,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::TooLong(limit) => {
                match *limit >> 20 {
                    0 => write!(f, "it is longer than {limit} bytes"),
                    mebibytes => write!(f, "it is longer than {mebibytes} MiB"),
                }?;
                f.write_str(": check that it is the right file")
            }
            Self::Encoding => f.write_str("it is neither UTF-8 nor UTF-16: save it as UTF-8"),
        }
    }
}

impl std::error::Error for ReadError {}

/// Reads at most `limit` bytes of UTF-8, or of UTF-16 with a byte order mark, as PowerShell writes it. The text has no such mark.
/// It may be a secret, so it is erased after use.
///
/// # Errors
/// See [`ReadError`].
pub fn read_text(
    file: io::Result<impl Read>,
    limit: usize,
) -> Result<Zeroizing<String>, ReadError> {
    // A buffer that grows would leave copies of a secret behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(8192));
    file.and_then(|file| file.take(limit as u64 + 1).read_to_end(&mut bytes))
        .map_err(ReadError::Io)?;
    if bytes.len() > limit {
        return Err(ReadError::TooLong(limit));
    }
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| match bytes.as_chunks() {
        (pairs, []) => {
            char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().ok()
        }
        _ => None,
    };
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).ok().map(str::to_owned),
    };
    text.map(Zeroizing::new).ok_or(ReadError::Encoding)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn endless_and_damaged_files_are_refused() {
        assert!(matches!(read_text(Ok(io::repeat(b'a')), 9), Err(ReadError::TooLong(9))));
        for bytes in [&b"b\xfcro"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert!(matches!(read_text(Ok(bytes), 9), Err(ReadError::Encoding)), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn all_encodings_give_the_same_text(text in "[^\u{feff}]*") {
            let marked = format!("\u{feff}{text}");
            let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
            for bytes in [text.clone().into_bytes(), marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                prop_assert_eq!(&*read_text(Ok(&*bytes), bytes.len()).unwrap(), &text);
            }
        }
    }
}
