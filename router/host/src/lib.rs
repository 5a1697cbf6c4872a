//! Everything that the daemon changes in the kernel. It happens in the daemon's network namespace, most of it by netlink.
//!
//! The engine's orders (`weft-desired`) form one desired state. Two workers compare it with the kernel, and change what
//! differs: the [`Reconciler`] for interfaces, addresses, routes and sysctls, and [`policy::Enforcer`] for nftables, whose
//! calls block.
//!
//! | module | content |
//! |---|---|
//! | `reconciler`, `changes` | the task, and the notifications that wake it |
//! | `desired` | the desired state, and the round that establishes it |
//! | `interface`, `repairs` | compares and corrects one interface; tells damage from a first set-up, and backs off |
//! | `bridge`, `pod_ports`, `disconnect` | the bridge and the TAP; the ports of Pods |
//! | `addresses`, `announce`, `sysctl` | the host's addresses and forwarding; routes for routing daemons |
//! | `kernel_paths` | VXLAN and plain routes |
//! | `routes`, `route_watch` | the routes of other software |
//! | `network`, `routing` | the addresses and uplinks of the host; its route to a single address |
//! | `networks` | the routes to announced networks and to exits |
//! | [`policy`] | puts all nftables tables into the kernel, and keeps them there |
//! | `netfilter` | the messages of nftables and of connection tracking |
//! | `firewall` | the host's own firewall; tests with real packets whether those of Pods pass it |
//! | [`examine`] | finds out for `weft check` what would go wrong, without a change |
//! | `tables` | the content of the tables for VXLAN, plain routes and masquerading |

mod addresses;
mod announce;
mod bridge;
mod changes;
mod desired;
mod disconnect;
pub mod examine;
mod firewall;
mod interface;
mod kernel_paths;
mod netfilter;
mod network;
mod networks;
mod pod_ports;
pub mod policy;
mod reconciler;
mod repairs;
mod route_watch;
mod routes;
mod routing;
mod sysctl;
mod tables;
mod uninstall;

use futures_util::TryStreamExt;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::{Handle, LinkGetRequest};
use tokio::sync::Mutex;
use weft_layout::{CHECK_PORT, TAP_NAME};
use weft_netio::tap::TapError;

pub use bridge::{Bridge, Kept, mtu_in_use};
pub use desired::{DesiredHost, Order};
pub use firewall::input::closed_chains;
pub use firewall::passage::TestPort;
pub use kernel_paths::{KernelSettings, is_kernel_port};
pub use network::watch_network;
pub use reconciler::Reconciler;
pub use routes::{overlapping_route, underlay_mtu};
pub use routing::Routing;
use sysctl::SysctlError;
pub use uninstall::uninstall;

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
    /// An interface with the name of the bridge exists and is no bridge.
    #[error(
        "interface {name} exists and is not a bridge: remove it, or set another name with --bridge"
    )]
    NotABridge {
        /// The interface.
        name: String,
    },
    /// An interface that the daemon has just created no longer exists.
    #[error("interface {name} was deleted by other software as soon as weft had created it")]
    Gone {
        /// The interface.
        name: String,
    },
    /// The TAP was deleted, and cannot be created again.
    #[error("{0}; if that does not help, restart weft")]
    Tap(#[from] TapError),
    /// Other software undoes a repair again and again. Nothing was changed.
    #[error("{damage} again and again, so weft restores it only every ten seconds: {advice}")]
    Contested {
        /// The change by the other software.
        damage: String,
        /// The way out.
        advice: &'static str,
    },
    /// A kernel setting could not be read or written.
    #[error(transparent)]
    Sysctl(#[from] SysctlError),
    /// The nftables table for masquerading could not be changed.
    #[error("cannot masquerade traffic that leaves the mesh: {0}")]
    Masquerade(String),
    /// A kernel path cannot be used.
    #[error("{0}")]
    KernelPath(String),
}

impl HostError {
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
    find_link(handle.link().get().match_name(name.to_owned()), name).await
}

/// Returns the interface with that index, if there is one.
async fn link_at(handle: &Handle, index: u32) -> Result<Option<LinkMessage>, HostError> {
    find_link(handle.link().get().match_index(index), &index.to_string()).await
}

async fn find_link(request: LinkGetRequest, which: &str) -> Result<Option<LinkMessage>, HostError> {
    match request.execute().try_next().await {
        Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == -(Errno::ENODEV as i32) => {
            Ok(None)
        }
        found => found.map_err(HostError::during(format!("look up interface {which}"))),
    }
}

/// Held during each listing. The kernel allows one at a time on a socket and refuses others with `EBUSY`.
static LISTING: Mutex<()> = Mutex::const_new(());

/// Returns all interfaces.
async fn links(handle: &Handle) -> Result<Vec<LinkMessage>, HostError> {
    let _alone = LISTING.lock().await;
    let mut get = handle.link().get();
    get.message_mut().header.interface_family = AddressFamily::Unspec;
    get.execute().try_collect().await.map_err(HostError::during("list the interfaces"))
}

/// Returns the ports of the bridge with that index. The kernel leaves out all other interfaces.
async fn ports_of(handle: &Handle, bridge: u32) -> Result<Vec<LinkMessage>, HostError> {
    let _alone = LISTING.lock().await;
    let mut get = handle.link().get();
    get.message_mut().attributes.push(LinkAttribute::Controller(bridge));
    get.execute().try_collect().await.map_err(HostError::during("list the ports of the bridge"))
}

/// Returns the names of all interfaces.
pub async fn interfaces(handle: &Handle) -> Result<Vec<String>, HostError> {
    Ok(links(handle).await?.iter().filter_map(name_of).map(str::to_owned).collect())
}

/// Returns the name of an interface.
fn name_of(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

/// Returns the MAC address of an interface.
fn mac_of(link: &LinkMessage) -> Option<[u8; 6]> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
        _ => None,
    })
}

/// Returns the MTU of an interface, bytes.
fn mtu_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(*mtu),
        _ => None,
    })
}

/// Returns whether an interface is one of Weft's own ports at the bridge.
fn is_own_port(name: &str) -> bool {
    name == TAP_NAME || name == CHECK_PORT || is_kernel_port(name)
}

/// Returns the index of the bridge that an interface is a port of.
fn controller_of(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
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
