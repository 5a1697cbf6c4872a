//! Tests two running data planes, each on a host of its own. [`lab`] creates the hosts.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bulk;
mod frames;
mod lab;
mod order;
mod tunnel;
