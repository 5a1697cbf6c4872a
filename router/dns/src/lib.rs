//! The names of the Pods and nodes of a mesh, and answers to DNS queries about them.
//!
//! This crate does no I/O and has no clock. [`Names`] holds the names, and [`Names::decide`] handles one query.
//!
//! | name below the domain | stands for |
//! |---|---|
//! | `POD.NAMESPACE.pod` | one Pod |
//! | `NODE.node` | one node, by its nickname or the first ten digits of its name |
//! | `NAME` | all Pods that were given this name |
//! | `NAME.NAMESPACE` | the same, for a name that belongs to a namespace |
//! | `_PORT._tcp.` before one of these | the port of that name (SRV) |
//!
//! A container also finds the members of its networks by their aliases, which are not below the domain.

mod answer;
mod foreign;
mod host_files;
mod named;
mod names;
mod relay;
#[cfg(test)]
mod tests;

pub use answer::{Decision, Query, failure};
pub use foreign::{
    address_query, addresses, grow_older, has_records, is_answer, is_failure, lifetime, question,
};
pub use host_files::{HostsFile, ResolvConf};
pub use named::{Member, Named, Network, Port, given_name, is_host_name};
pub use names::{Domain, Names};
pub use relay::{MAX_UDP, answer_for, plain_query, without_edns};
