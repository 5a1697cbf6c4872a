//! The checks of `weft check` that need no daemon: whether this host can run Weft, and whether a peer answers.
//!
//! They change nothing on the host. What needs a change to be tested is tested in a network namespace that disappears
//! afterwards. The conditions of a start are in [`super::preflight`].
//!
//! | module | content |
//! |---|---|
//! | `kernel` | what Weft needs from the kernel |
//! | `modules` | the option or the package that has a missing part of the kernel |
//! | `network` | the host's firewall and routes, the daemon's port, and interfaces of other networks |
//! | `disk` | the data directory |
//! | `peer` | a handshake with another node |

mod disk;
mod kernel;
mod modules;
mod network;
mod peer;

use weft_api::check::Check;
use weft_config::HostSettings;

pub use peer::check_peer;

/// Runs all checks of the host.
pub async fn check_host(host: &HostSettings) -> Vec<Check> {
    let mut checks = kernel::check(host);
    checks.extend(network::check(host).await);
    checks.push(disk::check(&host.data_dir));
    checks
}
