//! Hexadecimal text of fixed length.

pub(crate) use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use zeroize::Zeroizing;

/// Decodes exactly `2 * N` ASCII hex digits of either case. Returns `None` for anything else.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    // `Zeroizing` because the decoded bytes may be a secret.
    let mut bytes = Zeroizing::new([0; N]);
    let is_valid = text.len() == 2 * N && HEX.decode_mut(text.as_bytes(), &mut *bytes).is_ok();
    is_valid.then(|| *bytes)
}
