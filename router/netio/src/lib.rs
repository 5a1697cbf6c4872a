//! The system calls of Weft's packet path: TAP devices, UDP sockets, batches of datagrams, network
//! namespaces and wake-ups.
//!
//! This is the only crate of the workspace with `unsafe` code. It makes no decisions: its callers
//! choose what is sent where. It never logs and never retries, but returns every failure.
//!
//! Reading order: [`tap::Tap`], [`udp::bind_group`], [`udp::enable_offload`], [`batch`],
//! [`wait::Waker`], [`netns::Netns`], [`opener::Opener`],
//! [`priority::set_realtime`], [`processors::Processors`],
//! [`checksum::compute_in_software`].

pub mod batch;
pub mod checksum;
pub mod echo;
pub mod heap;
pub mod kernel;
pub mod names;
pub mod netns;
pub mod opener;
pub mod priority;
pub mod processors;
pub mod steer;
pub mod tap;
pub mod tcp;
pub mod udp;
pub mod wait;
