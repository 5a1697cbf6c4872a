//! Rate limits, and the pauses between retries.
//!
//! The crate is pure. A time is the duration since an origin that the caller chooses and never changes.

mod allowance;
mod backoff;

pub use allowance::{Allowance, Rate};
pub use backoff::{Backoff, Pauses};
