//! Removing an attachment.

use nix::errno::Errno;
use weft_layout::host_ifname;

use super::WireError;
use super::messages::ignoring;
use super::netlink::{Netlink, refused};
use crate::fault;

/// Removes the veth pair of the attachment (container, ifname), and with it everything in the Pod
/// and on the bridge that belonged to it. The name of the pair's host end follows from the key. So
/// this works after the Pod's namespace is gone, and never removes an interface that other software
/// created in the Pod. It is no error if the pair does not exist.
///
/// # Errors
/// [`WireError::Kernel`] if the kernel refuses. The call can be repeated.
pub async fn detach(container: &str, ifname: &str) -> Result<(), WireError> {
    remove(&Netlink::open()?, &host_ifname(container, ifname)).await
}

/// Returns whether the host has an interface with this name.
///
/// # Errors
/// [`WireError::Kernel`] if the kernel refuses.
pub async fn interface_exists(name: &str) -> Result<bool, WireError> {
    Ok(Netlink::open()?.link(name).await?.is_some())
}

pub(super) async fn remove(host: &Netlink, name: &str) -> Result<(), WireError> {
    let Some(link) = host.link(name).await? else { return Ok(()) };
    let removed = host.handle.link().del(link.header.index).execute().await;
    // The pair may have disappeared with the Pod's namespace.
    ignoring(&[Errno::ENODEV], removed).map_err(refused(format!("remove interface \"{name}\"")))
}

/// Removes the veth pair whose host end is `host_ifname`, after a step of the setup failed. Returns
/// the error to report: `cause`, or [`WireError::NotUndone`] if the removal failed too.
pub(super) async fn roll_back(host: &Netlink, host_ifname: &str, cause: WireError) -> WireError {
    fault::point("undoing");
    match remove(host, host_ifname).await {
        Ok(()) => cause,
        Err(undo) => WireError::NotUndone {
            cause: Box::new(cause),
            host_ifname: host_ifname.to_owned(),
            undo: Box::new(undo),
        },
    }
}
