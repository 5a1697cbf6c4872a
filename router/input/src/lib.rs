//! Input as people write it.
//!
//! Flags, variables, files, the control socket and the plugins share these parsers, so a text has the same meaning everywhere.
//! An error is the rule that the text breaks. It reads as the end of a sentence, after the caller has named key and value.
//!
//! | module | content |
//! |---|---|
//! | `names` | a type for each kind of name |
//! | `words` | switches, durations, choices, and the nearest valid word |
//! | `file` | files in the encodings that editors save |
//! | `json` | documents without repeated keys |
//! | `escape` | text for a terminal or a shell |

mod escape;
mod file;
mod json;
mod names;
mod words;

pub use escape::{for_shell, for_terminal, lines_for_terminal};
pub use file::{ReadError, read_text};
pub use json::{Strict, strict_json};
pub use names::{
    Interface, LabelKey, LabelValue, NamespaceName, Nickname, PodInterface, PodName, PortName,
    Subdomain, label,
};
pub use words::{OFF, ON, choice, duration, is_keyword, nearest, switch};
