//! Runs the real `weft-net` and `weft-ipam` in real namespaces, with a stub of the daemon. Needs
//! root.
//!
//! Reading order: [`fixture`] (how a test runs the plugin), [`table`] (every command in every
//! version with every kind of error), then the details of each command. [`wire`] calls the
//! library that connects Pods, without the plugin.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod add;
mod cleanup;
mod commands;
mod fixture;
mod ipam;
mod loopback;
mod netns;
mod routes;
mod stub;
mod table;
mod wire;
