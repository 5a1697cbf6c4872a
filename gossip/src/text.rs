//! The texts in records, which operators see on their terminals.

/// Returns the part of a text that [`check_text`] accepts.
pub(crate) fn cut_text(text: &str, max_len: usize) -> String {
    let mut cut: String = text.chars().filter(|c| !c.is_control()).collect();
    cut.truncate(cut.floor_char_boundary(max_len));
    cut
}

/// Rejects a text that is too long or has control characters, because it is printed on terminals.
pub(crate) fn check_text(text: &str, max_len: usize) -> Result<(), &'static str> {
    if text.len() > max_len {
        return Err("text too long");
    }
    if text.chars().any(char::is_control) {
        return Err("control characters");
    }
    Ok(())
}
