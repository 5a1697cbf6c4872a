//! The account of a packet, for `weft policy explain` and `weft trace`. It reads the state from which rules, routes and the data
//! plane's tables are built.
//!
//! | module | content |
//! |---|---|
//! | `addresses` | the owner of each address, and its translations |
//! | `explain` | the policies that decide about a connection |
//! | `hop` | the place to which this node passes a packet |
//! | `sender` | the real packet that a trace sends |

mod addresses;
mod explain;
mod hop;
mod sender;

pub use sender::{FirstPacket, Sender};
