//! Tests the system calls on a real kernel.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod devices;
mod sockets;
