//! Enforces policies on this node.
//!
//! The engine sends the complete desired state ([`PolicyState`]) after each change; only the newest one counts.
//! [`Enforcer`] turns it into nftables tables, with one transaction for each change. `weft_policy::nft` generates their
//! content:
//!
//! - `bridge weft_ports`: the checks at the Pods' ports;
//! - `inet weft_policy`: the connections that policies allow, and what may enter the mesh from other interfaces;
//! - `inet weft_nat`: masquerading, as the task that configures the host orders it;
//! - `inet weft_vxlan`: the checks of packets over VXLAN;
//! - `netdev weft_routes`: plain routes.
//!
//! All stay in force when the daemon ends or is killed, as long as Pods are attached.
//!
//! | module | content |
//! |---|---|
//! | `enforcer` | the thread that carries out orders |
//! | `kernel` | the tables in the kernel, and their changes |
//! | `transaction` | executes a transaction, with netlink or the program `nft` |
//! | `compare` | detects changes by other software, and reads the counters of the rules |
//! | `firewall` | lets packets between Pods pass the host's own firewall |
//! | `examine` | finds out for `weft check` what would go wrong, without a change |
//! | `conntrack` | deletes tracked flows |
//! | `drops` | the log of dropped packets |
//! | `netlink` | messages to netfilter |

mod compare;
mod conntrack;
mod drops;
mod enforcer;
mod examine;
mod firewall;
mod kernel;
mod netlink;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::BTreeMap;

use ipnet::IpNet;
use weft_policy::Cluster;
pub(in crate::daemon) use weft_policy::nft::{Gateway, Port};

pub(in crate::daemon) use enforcer::{Enforcer, OptionalTables};
pub(in crate::daemon) use examine::{disabled_settings, examine_firewall, try_tables};
pub(in crate::daemon) use firewall::input::closed_chains;
use transaction::NftError;

/// Options for the enforcement of policies.
#[derive(Debug, Clone)]
pub(in crate::daemon) struct Options {
    /// The bridge of the Pods.
    pub(in crate::daemon) bridge: String,
    /// The mesh's address ranges.
    pub(in crate::daemon) ranges: Vec<IpNet>,
    /// Whether established connections are cut when policies no longer allow them.
    pub(in crate::daemon) cut: bool,
}

/// The state that a node enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct PolicyState {
    /// The known Pods of all nodes, the namespaces, and the policies. Pods of this node have [`Self::node`] as
    /// their node.
    pub(in crate::daemon) cluster: Cluster,
    /// The name of this node in [`weft_policy::Pod::node`].
    pub(in crate::daemon) node: String,
    /// The ports of this node's Pods at the bridge, by the name of the interface. Other interfaces with the name of
    /// a Pod's port forward nothing.
    pub(in crate::daemon) ports: BTreeMap<String, Port>,
    /// The host's addresses in the mesh, and the networks to which it is exposed.
    pub(in crate::daemon) gateway: Gateway,
}

/// An event from the thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::daemon) enum PolicyEvent {
    /// An order and all earlier ones were carried out, or failed and will be tried again.
    Done {
        /// The order's token.
        token: u64,
        /// The rules in force, or an error message.
        result: Result<InForce, String>,
    },
    /// The current warnings about other software.
    Watched(Warnings),
}

/// Warnings about other software.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::daemon) struct Warnings {
    /// The reason why the rules could not be checked or repaired. The thread retries, and the node is not ready.
    pub(in crate::daemon) failure: Option<String>,
    /// The packets of Pods that the host's own firewall drops.
    pub(in crate::daemon) firewall: Vec<String>,
    /// Its changes of Weft's tables, and everything else.
    pub(in crate::daemon) others: Vec<String>,
}

/// The rules in force.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::daemon) struct InForce {
    /// The number of Pods of this node that a policy isolates in either direction.
    pub(in crate::daemon) isolated_pods: usize,
}

/// The reason why policies are not enforced.
#[derive(Debug, thiserror::Error)]
pub(in crate::daemon) enum PolicyError {
    /// The tables could not be changed.
    #[error("cannot enforce policies: {0}")]
    Nft(#[from] NftError),
    /// A setting that sends bridged packets through the rules could not be changed.
    #[error(
        "cannot enforce policies: cannot set {path}: {source}: run `modprobe br_netfilter` on the host"
    )]
    Bridge {
        /// The setting.
        path: &'static str,
        /// The reason.
        source: std::io::Error,
    },
    /// Tracked flows could not be read or deleted.
    #[error("cannot interrupt connections that policies no longer allow: {0}")]
    Conntrack(std::io::Error),
}
