//! The checks before a launch changes anything on the host.

use std::fs::File;
use std::io::ErrorKind;

use caps::{CapSet, Capability};
use ipnet::IpNet;
use rtnetlink::Handle;
use weft_host::HostError;

/// The daemon cannot run on this host.
#[derive(Debug, thiserror::Error)]
pub enum PreflightError {
    /// The process may not configure networks.
    #[error(
        "CAP_NET_ADMIN is missing: run weft as root, or set AmbientCapabilities=CAP_NET_ADMIN in \
         its service"
    )]
    NetAdmin,
    /// The device that creates TAPs does not exist.
    #[error(
        "/dev/net/tun is missing: load the kernel module with `modprobe tun`, or make the device \
         available to the container"
    )]
    Tun,
    /// The device exists, but a cgroup or a security module forbids its use.
    #[error(
        "this process may not open /dev/net/tun: crun 1.5 to 1.19 and runc 1.2.0 to 1.2.3 deny it to containers, so \
         update the runtime, or make the container privileged; with SELinux, it needs the type spc_t"
    )]
    TunDenied,
    /// An address range overlaps a route of the host, so the mesh would hide a part of the host's network.
    #[error("the range {range} overlaps the host's route {route}: {advice}")]
    Overlap {
        /// The range.
        range: IpNet,
        /// A description of the route.
        route: String,
        /// The way out.
        advice: &'static str,
    },
    /// The host's routes could not be read.
    #[error(transparent)]
    Host(#[from] HostError),
}

/// Checks the capabilities of the process and the kernel.
pub(super) fn capabilities() -> Result<(), PreflightError> {
    let held = caps::has_cap(None, CapSet::Effective, Capability::CAP_NET_ADMIN);
    if !held.unwrap_or(false) {
        return Err(PreflightError::NetAdmin);
    }
    match File::options().read(true).write(true).open("/dev/net/tun") {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(PreflightError::TunDenied),
        Err(_) => Err(PreflightError::Tun),
    }
}

/// Checks that the address ranges do not overlap the host's routes. `joins` is whether the node joins other ones.
pub(super) async fn ranges(
    handle: &Handle,
    ranges: &[IpNet],
    bridge: &str,
    joins: bool,
) -> Result<(), PreflightError> {
    let advice = match joins {
        false => "set another range with --ipalloc-range",
        true => {
            "delete the route if this host does not need it, or change the range on all nodes, because a mesh has \
             only one"
        }
    };
    match weft_host::overlapping_route(handle, ranges, bridge).await?.filter(|it| it.is_network()) {
        Some(overlap) => {
            Err(PreflightError::Overlap { range: overlap.range, route: overlap.route(), advice })
        }
        None => Ok(()),
    }
}
