//! The data plane: moves frames between the TAP device at the bridge and peers, to which they travel as sealed
//! datagrams.
//!
//! The engine publishes an immutable [`Tables`] snapshot. Each queue pair has a thread that forwards by it in both
//! directions. Forwarding a packet allocates no memory, takes no lock, writes no log line and reads no clock.
//! Without traffic, the threads sleep in the kernel.
//!
//! `docs/dev/protocol/data.md` specifies the packet format. `weft-crypto` has the cryptography, and `weft-netio` the
//! system calls. This crate never decides who is a member or who owns an address.
//!
//! Reading order: [`Tables`], [`classify()`], [`Dataplane`], [`Counters`].

mod arp;
mod arrivals;
mod bucket;
mod classify;
mod counters;
mod ecn;
mod fair_queue;
mod fragment;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
#[doc(hidden)]
pub mod gauge;
mod groups;
mod hop;
mod kernel_probe;
mod nd;
mod networks;
mod offload;
mod ranges;
mod reassembly;
mod relay;
mod tables;
mod too_big;
mod tunnel;
mod worker;

pub use arp::ArpRequest;
pub use arrivals::Arrivals;
pub use classify::{Action, admit, classify};
pub use counters::{Counters, DropReason, Drops, PeerTraffic, Traffic, Upkeep};
pub use ecn::ECN_BITS;
pub use groups::is_tracked;
pub use hop::{Hop, PeerSlot};
pub use nd::Solicitation;
pub use networks::{Expected, Gateways, NetworksSpec};
pub use reassembly::{Fragment, Reassembly};
pub use tables::{Outer, PathSize, PeerPath, RangeHop, RxSession, Tables, TablesSpec};
pub use tunnel::Tunnel;
pub use worker::priority::Scheduling;
pub use worker::{
    DataEvent, Dataplane, DataplaneConfig, Offload, PairSender, QueuePair, RelaySender,
    StreamSender, TunnelReceiver,
};
