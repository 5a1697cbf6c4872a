//! Connects a Pod's network namespace to the bridge, with rtnetlink alone.
//!
//! An attachment is one veth pair. The Pod's end is created inside the Pod's namespace with its
//! final name and MAC address. The host end is a port of the bridge, in the namespace of the
//! caller. Addresses, routes, the port's flags and the entry in the bridge's forwarding table all
//! belong to the pair and disappear with it. To undo an incomplete attachment, deleting one
//! interface is enough.
//!
//! The port does not learn addresses, and the bridge does not flood unknown unicast frames to it.
//! Its only address is the Pod's MAC address, as a static entry. So frames for unknown addresses
//! reach only the router's TAP.
//!
//! The functions need a tokio runtime with I/O, and CAP_NET_ADMIN in both namespaces. The caller's
//! namespace never changes: a short-lived thread enters the Pod's.

mod attach;
mod check;
mod detach;
mod error;
#[doc(hidden)]
pub mod fault;
mod further;
mod loopback;
mod mac;
pub mod messages;
mod namespace;
mod netlink;
mod partners;
mod plan;
mod port;
mod published;
mod routing;

pub use attach::{
    AttachOutcome, NamespacePair, attach, attach_port, interface_mac, interface_sysctl,
};
pub use check::check;
pub use detach::{detach, interface_exists};
pub use error::WireError;
pub use further::Container;
pub use loopback::{check_loopback, set_loopback_up};
pub use partners::{Members, Routes};
pub use plan::{InterfacePlan, MIN_MTU, PodRoute, RouteSettings, default_destination};
pub use port::{add_entry, port_options};
pub use published::check_free;
