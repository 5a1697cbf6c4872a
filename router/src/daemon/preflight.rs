//! The checks before a launch changes anything on the host.

use std::fs::File;
use std::io::ErrorKind;

use caps::{CapSet, Capability};
use ipnet::IpNet;
use rtnetlink::Handle;
use weft_api::diagnosis::{Diagnosis, Fix};

/// Checks the capabilities of the process and the kernel.
pub(super) fn capabilities() -> Result<(), Diagnosis> {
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

/// Checks that the address ranges do not overlap the host's routes. `joins` is whether the node joins other ones.
pub(super) async fn ranges(
    handle: &Handle,
    ranges: &[IpNet],
    bridge: &str,
    joins: bool,
) -> Result<(), Diagnosis> {
    let overlap = weft_host::overlapping_route(handle, ranges, bridge)
        .await
        .map_err(|error| error.to_string())?;
    let Some(overlap) = overlap.filter(|it| it.is_fatal()) else { return Ok(()) };
    let cause = Diagnosis::new(format!(
        "the range {} overlaps the host's route {}",
        overlap.range,
        overlap.route()
    ));
    Err(if joins {
        cause
            .advise("change the range on all nodes, because a mesh has only one")
            .fix(Fix::manual("delete the route").only_if("this host does not need it"))
    } else {
        cause.advise("set another range with --ipalloc-range")
    })
}
