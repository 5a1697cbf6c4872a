//! Enforces policies on this node.
//!
//! The engine sends the complete desired state ([`weft_desired::policy::PolicyState`]) after each change; only the newest one counts.
//! [`Enforcer`] turns it into the tables of [`weft_layout::rules`], with one transaction for each change. `weft_policy::nft` and
//! `tables` generate their content.
//!
//! All tables stay in force when the daemon ends or is killed, as long as Pods are attached.
//!
//! | module | content |
//! |---|---|
//! | `enforcer`, `request`, `worker` | the handles; their requests; the thread that carries them out |
//! | `kernel`, `step`, `store` | the order of changes; the content of the tables; their transactions |
//! | `abilities` | what rules may do in this kernel |
//! | `installed` | the tables that are in the kernel already |
//! | `cuts` | ends the tracked flows that new rules deny |
//! | `translations` | finds the tracked flows with an outdated translation |
//! | `denials` | the numbers of packets that policies have denied |
//! | `drops` | the log of dropped packets |

mod abilities;
mod cuts;
mod denials;
mod drops;
mod enforcer;
mod installed;
mod kernel;
mod request;
mod step;
mod store;
#[cfg(test)]
mod tests;
mod translations;
mod worker;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;

pub(crate) use abilities::Abilities;
pub use denials::{Denials, read_denials};
pub use enforcer::{Enforcer, OptionalTables};
pub use installed::{has_policies, has_translations};
pub(crate) use kernel::remove_tables;

use crate::netfilter::transaction::NftError;

/// Options for the enforcement of policies.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The bridge of the Pods.
    pub bridge: String,
    /// The mesh's address ranges.
    pub ranges: Vec<IpNet>,
    /// Whether established connections are cut when policies no longer allow them.
    pub cut: bool,
    /// Whether the bridge has no port of a kernel path, and will get none.
    pub is_all_encrypted: bool,
    /// Whether Weft's DNS server answers at the host's addresses in the mesh.
    pub serves_dns: bool,
    /// The record of flows, unless it is off.
    pub recorder: Option<std::sync::Arc<crate::flows::Recorder>>,
}

/// The reason why policies are not enforced.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    /// The tables could not be changed.
    #[error("cannot enforce policies: {0}")]
    Nft(#[from] NftError),
    /// The module that sends bridged packets through the rules is missing.
    #[error("{}", self.diagnosis())]
    Bridge(std::io::Error),
    /// Tracked flows could not be read or deleted.
    #[error("cannot interrupt connections that policies no longer allow: {0}")]
    Conntrack(std::io::Error),
}

impl PolicyError {
    /// Returns the cause, and the fixes if any are known.
    pub fn diagnosis(&self) -> Diagnosis {
        let Self::Bridge(source) = self else { return self.to_string().into() };
        Diagnosis::new(format!("cannot enforce policies: cannot read the settings of br_netfilter: {source}")).advise(
            "restart weft, or in a container run `modprobe br_netfilter` on the host; if there is no such module, `weft check` names its package")
    }
}
