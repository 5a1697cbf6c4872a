//! The capabilities, routes and interfaces that a start needs.

use std::fs::File;
use std::io::ErrorKind;

use caps::{CapSet, Capability};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::Code;
use weft_config::Config;
use weft_host::Bridge;
use weft_layout::{CHECK_PORT, TAP_NAME};
use weft_netio::tap::TapError;

use super::Holder;
use crate::daemon::predecessor::retry_briefly;

/// Checks the capabilities of the process and the kernel.
pub(in crate::daemon) fn capabilities() -> Result<(), Diagnosis> {
    let held = caps::has_cap(None, CapSet::Effective, Capability::CAP_NET_ADMIN);
    if !held.unwrap_or(false) {
        return Err(Diagnosis::new("CAP_NET_ADMIN is missing")
            .advise("run weft as root")
            .advise("set AmbientCapabilities=CAP_NET_ADMIN in its service"));
    }
    let Err(error) = File::options().read(true).write(true).open("/dev/net/tun") else {
        return Ok(());
    };
    Err(if error.kind() == ErrorKind::PermissionDenied {
        Diagnosis::new("this process may not open /dev/net/tun: crun 1.5 to 1.19 and runc 1.2.0 to 1.2.3 deny it to containers")
            .advise("update the runtime")
            .advise("make the container privileged; with SELinux, it needs the type spc_t")
    } else {
        Diagnosis::new("/dev/net/tun is missing")
            .fix(Fix::with("load the kernel module", "modprobe tun"))
            .advise("make the device available to the container")
    })
}

/// The relation of a node to its mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::daemon) enum Role {
    /// It has never started, and has no peers.
    Founder,
    /// It has never started, and joins other nodes.
    Joiner,
    /// It has started before.
    Member,
}

/// Checks that the address ranges do not overlap the host's routes.
pub(in crate::daemon) async fn range(ranges: &[IpNet], bridge: &str, role: Role) -> Check {
    const NAME: &str = "range";
    let overlap =
        async { weft_host::overlapping_route(&weft_host::connect()?, ranges, bridge).await };
    let overlap = match overlap.await {
        Ok(Some(overlap)) => overlap,
        Ok(None) => {
            let ranges: Vec<_> = ranges.iter().map(ToString::to_string).collect();
            return Check::ok(
                NAME,
                format!("no route of this host overlaps {}", ranges.join(" or ")),
            );
        }
        Err(error) if role == Role::Member => return Check::warn(NAME, error.diagnosis()),
        Err(error) => return Check::fail(NAME, error.diagnosis()),
    };
    // A member rather starts with a warning, because Pods need it.
    if role == Role::Member || !overlap.is_fatal() {
        return Check::warn(NAME, overlap.diagnosis()).with_code(Code::RouteConflict);
    }
    let (range, route) = (overlap.range, overlap.route());
    let cause = Diagnosis::new(format!("the range {range} overlaps the host's route {route}"));
    let diagnosis = if role == Role::Joiner {
        cause
            .advise("change the range on all nodes, because a mesh has only one")
            .fix(Fix::manual("delete the route").only_if("this host does not need it"))
    } else {
        cause.advise("set another range with --ipalloc-range")
    };
    Check::fail(NAME, diagnosis).with_code(Code::RouteConflict)
}

/// Checks that no other interface has the name of the bridge or of a TAP.
pub(super) async fn devices(config: &Config, holder: Holder<'_>) -> Result<(), Diagnosis> {
    let bridge = async { Bridge::check_name(&weft_host::connect()?, &config.bridge).await };
    bridge.await.map_err(|error| error.diagnosis())?;
    if holder.holds(|_| true) {
        return Ok(());
    }
    let taps = async || {
        let taken = [TAP_NAME, CHECK_PORT].into_iter().find(|name| if_nametoindex(*name).is_ok());
        taken.map_or(Ok(()), |name| Err(TapError::Exists { name: name.to_owned() }))
    };
    Ok(retry_briefly(|_| true, taps).await.map_err(|error| error.to_string())?)
}
