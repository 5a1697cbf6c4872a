//! Everything that the daemon changes in the kernel. It happens in the daemon's network namespace, most of it by netlink.
//!
//! The engine's requests (`weft-desired`) form one desired state. Two workers compare it with the kernel, and change
//! what differs: the [`Reconciler`] for interfaces, addresses, routes and sysctls, and [`policy::Enforcer`] for
//! nftables, whose calls block.
//!
//! | module | content |
//! |---|---|
//! | `reconciler`, `changes` | the task, and the notifications that wake it |
//! | `desired` | the desired state, and the round that establishes it |
//! | `interface`, `repairs` | compares and corrects one interface; tells damage from a first set-up, and backs off |
//! | `bridge`, `pod_ports`, `disconnect` | the bridge and the TAP; the ports of Pods |
//! | `addresses`, `forwarding`, `announce`, `sysctl` | the host's addresses; forwarding for Pods alone; routes for routing daemons |
//! | `spare_router`, `frr`, `port_addresses` | the side effects of IPv6 forwarding; the addresses that dhcpcd gives to ports |
//! | [`bridge_filter`] | the kernel module that lets nftables see bridged packets |
//! | `presence` | the routes by which rules see that all Pods and the daemon are gone |
//! | `kernel_paths` | VXLAN and plain routes |
//! | `routes`, `route_watch`, `foreign_rules` | the routes and routing rules of other software |
//! | `dump` | reads long listings and notifications in bounded memory |
//! | `network`, `routing` | the addresses, uplinks and routed networks of the host; its route to a single address |
//! | `networks` | the routes to announced networks and to exits |
//! | `evidence` | finds out whether this gateway or exit reaches its networks |
//! | [`policy`] | puts all nftables tables into the kernel, and keeps them there |
//! | `latches`, `tc` | the filters that keep isolated Pods closed without these tables; their messages |
//! | `netfilter` | the messages of nftables and of connection tracking |
//! | `firewall` | the host's own firewall; tests with real packets whether those of Pods pass it |
//! | [`flows`] | records the Pods' connections |
//! | [`trace`] | follows a real packet through the kernel |
//! | `neighbour_table` | notices that the kernel's table of neighbours overflows |
//! | [`examine`] | finds out for `weft check` what would go wrong, without a change |
//! | [`sandbox`] | leads the DNS queries in a container of Docker to Weft |
//! | `tables` | the content of the tables for VXLAN, plain routes and masquerading |

mod addresses;
mod announce;
mod bridge;
pub mod bridge_filter;
mod changes;
mod desired;
mod disconnect;
mod dump;
mod evidence;
pub mod examine;
mod firewall;
pub mod flows;
mod foreign_rules;
mod forwarding;
mod frr;
mod interface;
mod kernel_paths;
mod latches;
mod neighbour_table;
mod netfilter;
mod network;
mod networks;
mod orphans;
mod pod_ports;
pub mod policy;
mod port_addresses;
mod presence;
mod reconciler;
mod repairs;
mod route_watch;
mod routes;
mod routing;
pub mod sandbox;
mod spare_router;
mod sysctl;
mod tables;
mod tc;
pub mod trace;
mod uninstall;

use futures_util::{TryStream, TryStreamExt};
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::Handle;
use tokio::sync::Mutex;
use weft_api::diagnosis::Diagnosis;
use weft_layout::{CHECK_PORT, TAP_NAME};
use weft_netio::tap::TapError;
use weft_wiring::messages::{find_link, name_of};

pub use bridge::{Bridge, Kept, mtu_in_use};
pub use desired::{DesiredHost, HostRequest};
pub use firewall::input::closed_chains;
pub use firewall::passage::TestPort;
pub use kernel_paths::{KernelSettings, has_kernel_ports, is_kernel_port};
pub use neighbour_table::neighbour_limit;
pub use network::{NetworkWatch, watch_network};
pub use reconciler::Reconciler;
pub use routes::{overlapping_route, underlay_mtu};
pub use routing::Routing;
use sysctl::SysctlError;
pub use uninstall::{may_uninstall, uninstall};

/// The host could not be configured.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// A netlink request failed.
    #[error("cannot {action}: {source}")]
    Netlink {
        /// The action that failed.
        action: String,
        /// The error of the kernel.
        source: rtnetlink::Error,
    },
    /// The netlink socket could not be opened.
    #[error("cannot open a netlink socket: {0}")]
    Socket(std::io::Error),
    /// An interface that the daemon has just created no longer exists.
    #[error("interface {name} was deleted by other software as soon as weft had created it")]
    Gone {
        /// The interface.
        name: String,
    },
    /// The TAP was deleted, and cannot be created again.
    #[error("{0}; if that does not help, restart weft")]
    Tap(#[from] TapError),
    /// A kernel setting could not be read or written.
    #[error(transparent)]
    Sysctl(#[from] SysctlError),
    /// Any other cause, with its fixes.
    #[error(transparent)]
    Other(#[from] Diagnosis),
}

impl HostError {
    /// Returns the cause with its fixes.
    pub fn diagnosis(&self) -> Diagnosis {
        match self {
            Self::Other(diagnosis) => diagnosis.clone(),
            other => other.to_string().into(),
        }
    }

    /// Creates the error for a failed netlink request.
    fn during(action: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> Self {
        move |source| Self::Netlink { action: action.into(), source }
    }
}

/// Opens a netlink socket and serves it on the current runtime.
pub fn connect() -> Result<Handle, HostError> {
    let (connection, handle, _) = rtnetlink::new_connection().map_err(HostError::Socket)?;
    tokio::spawn(connection);
    Ok(handle)
}

/// Returns the interface with that name, if there is one.
async fn link(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, HostError> {
    let found = find_link(handle.link().get().match_name(name)).await;
    found.map_err(HostError::during(format!("look up interface {name}")))
}

/// Returns the interface with that index, if there is one.
async fn link_at(handle: &Handle, index: u32) -> Result<Option<LinkMessage>, HostError> {
    let found = find_link(handle.link().get().match_index(index)).await;
    found.map_err(HostError::during(format!("look up interface {index}")))
}

/// Returns an interface that the daemon has just created.
async fn created_link(handle: &Handle, name: &str) -> Result<LinkMessage, HostError> {
    link(handle, name).await?.ok_or_else(|| HostError::Gone { name: name.to_owned() })
}

/// Held during each listing. The kernel allows one at a time on a socket and refuses others with `EBUSY`.
static LISTING: Mutex<()> = Mutex::const_new(());

/// Starts a listing as soon as no other one is running, and returns its messages. `action` is for the error.
async fn list<S: TryStream<Error = rtnetlink::Error>>(
    action: &str,
    start: impl FnOnce() -> S,
) -> Result<Vec<S::Ok>, HostError> {
    let _alone = LISTING.lock().await;
    start().try_collect().await.map_err(HostError::during(action))
}

/// Returns all interfaces.
async fn links(handle: &Handle) -> Result<Vec<LinkMessage>, HostError> {
    list("list the interfaces", || handle.link().get().execute()).await
}

/// Returns the ports of the bridge with that index. The kernel leaves out all other interfaces.
async fn ports_of(handle: &Handle, bridge: u32) -> Result<Vec<LinkMessage>, HostError> {
    let mut get = handle.link().get();
    get.message_mut().attributes.push(LinkAttribute::Controller(bridge));
    list("list the ports of the bridge", || get.execute()).await
}

/// Returns the names of all interfaces.
pub async fn interfaces(handle: &Handle) -> Result<Vec<String>, HostError> {
    Ok(links(handle).await?.iter().filter_map(name_of).map(str::to_owned).collect())
}

/// Returns whether an interface is one of Weft's own ports at the bridge.
fn is_own_port(name: &str) -> bool {
    name == TAP_NAME || name == CHECK_PORT || is_kernel_port(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_listings_all_succeed() {
        let handle = connect().unwrap();
        let lists = (0..50).map(|_| links(&handle));
        for list in futures_util::future::join_all(lists).await {
            assert!(!list.unwrap().is_empty(), "there is a loopback");
        }
    }
}
