//! The state that the nodes of a Weft mesh share, and the protocol that keeps it in sync.
//!
//! Each node publishes signed records about itself: its name and version, its links and its address ranges. New records
//! are pushed to neighbours, and nodes compare digests to find records that they missed. From all records, a node
//! derives the membership, the topology and the address ring, which is also the routing table. Records also carry
//! objects that any node may write, such as NetworkPolicies.
//!
//! `docs/dev/protocol/gossip.md` specifies the protocol. `docs/dev/ipam.md` specifies the address ring and explains why no
//! address has two owners.
//!
//! This crate does no I/O, reads no clock and uses no async. Callers pass in the time and random seeds, and receive
//! messages and snapshots to send and to save. No input from another node can cause a panic.
//!
//! The main types, in reading order: [`Record`] and its [`Key`]; [`Node`], the state machine; [`ipam::Ipam`], the
//! address ring inside it; and [`Connector`], which decides which peers to dial.

mod codec;
mod config;
mod connect;
mod credentials;
mod error;
mod event;
mod feature;
#[doc(hidden)]
pub mod fuzzing;
mod groups;
pub mod ipam;
#[cfg(test)]
mod laws;
pub mod limits;
mod membership;
mod message;
mod node;
mod objects;
mod record;
mod reusable;
mod statement;
mod stats;
mod store;
mod text;
mod time;
mod topology;
mod trust;

#[doc(hidden)]
pub use crate::node::rehearsal;
pub use crate::{
    codec::DecodeError,
    config::Config,
    connect::{
        Attempt, AttemptState, Candidates, Connector, ConnectorConfig, DialError, Endpoint,
        FULL_MESH, Neighbours, Retry,
    },
    credentials::{
        Credentials, Join, MAX_CERTIFICATES_LEN, decode_certificates, encode_certificates,
    },
    error::{MessageError, RestoreError},
    event::{DiskWrite, Event, Persist, Saved, Transmit, Writer},
    feature::{Feature, Level, LevelMismatch, Levels},
    groups::Groups,
    membership::{LinkState, LinkView, Member},
    node::condition::Condition,
    node::ephemeral::MIN_ABSENCE,
    node::inheritance::Inheritance,
    node::networks::{Announcement, Behind, Networks},
    node::reach::{Evidence, Health, Reach},
    node::{Concern, MembershipChange, MergePlan, Node, Plan, host_of},
    objects::types::{
        ObjectError, ObjectKey, ObjectView, ObjectWrite, PodChange, PodInfo, PodPort, Stamp,
        WriteId,
    },
    record::{Key, Kind, Record, RecordError, RecordPool, SignedRecord},
    reusable::ReusableToken,
    statement::{LogEntry, Scope, Statement, sign_order_again},
    stats::Stats,
    time::Time,
    topology::Topology,
    trust::{NotMember, Trust},
};
