//! The messages on streams.

use weft_stream::Datagrams;

/// Splits a message. A valid one consists of nothing but its datagrams and their lengths.
pub(crate) fn message(data: &[u8]) {
    let Some(datagrams) = Datagrams::parse(data) else { return };
    let mut again = Vec::new();
    for datagram in datagrams {
        assert!(!datagram.is_empty());
        again.extend(u16::try_from(datagram.len()).expect("a length of two bytes").to_le_bytes());
        again.extend(datagram);
    }
    assert_eq!(again, data);
}
