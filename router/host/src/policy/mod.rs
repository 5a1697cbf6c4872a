//! Enforces policies on this node.
//!
//! The engine sends the complete desired state ([`weft_effects::policy::PolicyState`]) after each change; only the newest one counts.
//! [`Enforcer`] turns it into nftables tables, with one transaction for each change. `weft_policy::nft` and `tables` generate
//! their content:
//!
//! - `bridge weft_ports`: the checks at the Pods' ports;
//! - `inet weft_policy`: the connections that policies allow, and what may enter the mesh from other interfaces;
//! - `inet weft_nat`: masquerading, as the task that configures the host orders it;
//! - `inet weft_networks` and `bridge weft_networks_local`: networks outside the mesh, and exits;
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
//! | `monitor` | learns of the transactions of other software |
//! | `compare`, `content` | finds their changes of chains, and of rules and elements; reads the counters of the rules |
//! | `passage`, `way` | tests with real packets whether those of Pods pass the host |
//! | `firewall` | lets packets between Pods pass the host's own firewall |
//! | `examine` | finds out for `weft check` what would go wrong, without a change |
//! | `conntrack`, `translations` | deletes tracked flows; finds those with an outdated translation |
//! | `drops` | the log of dropped packets |
//! | `netlink`, `objects`, `listener` | messages to and from netfilter |

mod compare;
mod conntrack;
mod content;
mod drops;
mod enforcer;
mod examine;
mod firewall;
mod kernel;
mod listener;
mod monitor;
mod netlink;
mod objects;
mod passage;
mod step;
#[cfg(test)]
mod tests;
mod transaction;
mod translations;
mod way;

use ipnet::IpNet;

pub use enforcer::{Enforcer, OptionalTables};
pub use examine::{
    KernelFeature, disabled_settings, examine_firewall, has_policies, has_translations,
    missing_feature, try_tables,
};
pub use firewall::input::closed_chains;
pub(crate) use kernel::remove_tables;
pub use passage::TestPort;
use transaction::NftError;

/// Options for the enforcement of policies.
#[derive(Debug, Clone)]
pub struct Options {
    /// The bridge of the Pods.
    pub bridge: String,
    /// The mesh's address ranges.
    pub ranges: Vec<IpNet>,
    /// Whether established connections are cut when policies no longer allow them.
    pub cut: bool,
}

/// The reason why policies are not enforced.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The tables could not be changed.
    #[error("cannot enforce policies: {0}")]
    Nft(#[from] NftError),
    /// A setting that sends bridged packets through the rules could not be changed.
    #[error(
        "cannot enforce policies: cannot set {path}: {source}: run `modprobe br_netfilter` on the host; if there is no such module, `weft check` names its package"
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
