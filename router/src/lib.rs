//! Weft's daemon and command line, as a library so that tests can run a node in their own process.
//!
//! [`config`] contains the settings of `weft launch`, [`cli`] the commands, and [`daemon`] the node
//! itself.

pub mod cli;
pub mod config;
pub mod daemon;
mod hex;
mod listener;
mod utc;
