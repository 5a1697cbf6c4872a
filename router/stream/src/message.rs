//! The content of a binary message: datagrams, each behind its length in two bytes, little endian.

/// The length of the longest message that is accepted, in bytes.
pub(crate) const MAX_MESSAGE: usize = 128 << 10;

/// Appends a datagram. Returns whether it has a valid length.
pub(crate) fn append(message: &mut Vec<u8>, datagram: &[u8]) -> bool {
    let Ok(len @ 1..) = u16::try_from(datagram.len()) else { return false };
    message.extend_from_slice(&len.to_le_bytes());
    message.extend_from_slice(datagram);
    true
}

/// The datagrams of a valid message. None of them is empty.
#[derive(Debug, Clone)]
pub struct Datagrams<'a>(&'a [u8]);

impl<'a> Datagrams<'a> {
    /// Checks a message. Returns `None` if a length is zero, or exceeds the rest.
    pub fn parse(message: &'a [u8]) -> Option<Self> {
        let mut rest = Self(message);
        rest.by_ref().for_each(drop);
        rest.0.is_empty().then_some(Self(message))
    }
}

impl<'a> Iterator for Datagrams<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (len, rest) = self.0.split_first_chunk().filter(|(len, _)| **len != [0, 0])?;
        let (datagram, rest) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
        self.0 = rest;
        Some(datagram)
    }
}
