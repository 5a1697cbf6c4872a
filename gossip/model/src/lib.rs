//! A model check of the address ring: every order of events that can happen to a few nodes.
//!
//! The nodes run the real implementation, [`weft_gossip::ipam::Ipam`]. The model covers its surroundings:
//!
//! - a disk that is written before anything is published;
//! - the latest records that each node has of each other node. A message is lost as long as nobody delivers the record;
//!   late, repeated and reordered messages are records that some node still has, or that were published earlier and are
//!   still in flight;
//! - nodes that are disconnected and know it. Without that knowledge, the case equals an order in which no record
//!   reaches them;
//! - crashes and deaths;
//! - operators who start and stop Pods, and remove nodes.
//!
//! Each node receives the records of one origin in the order of their versions, and none twice. The tests of the record
//! store and the simulator show that this assumption holds.
//!
//! A [`Scenario`] defines the start and a budget for each kind of event, so the number of states is finite.
//! [`Scenario::check`] visits them in breadth-first order, up to a limit. [`Scenario::walk`] takes random walks, which
//! reach deeper states in scenarios with all kinds of events.

mod finish;
mod host;
mod scenario;
mod state;
mod walk;

pub use crate::{
    host::{Lie, Mutation},
    scenario::{Outcome, Scenario},
    state::{Action, State},
};
