//! Bytes as hexadecimal digits, as the control API carries signed data.

use data_encoding::HEXLOWER_PERMISSIVE as HEX;

/// Returns the digits.
pub fn encode(bytes: &[u8]) -> String {
    HEX.encode(bytes)
}

/// Returns the bytes, or `None` if the text has other characters.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    HEX.decode(text.as_bytes()).ok()
}
