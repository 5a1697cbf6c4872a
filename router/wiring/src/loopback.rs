//! The loopback interface of a Pod.

use std::path::Path;

use ipnet::IpNet;

use super::check::addresses;
use super::messages::{LOOPBACK, is_up};
use super::namespace::Namespace;
use super::netlink::Netlink;
use super::{WireError, attach};

/// Brings up the loopback interface of the namespace `netns`. Returns the addresses that the kernel
/// gives it.
///
/// # Errors
/// [`WireError::Namespace`] or [`WireError::Kernel`].
pub async fn set_loopback_up(netns: &Path) -> Result<Vec<IpNet>, WireError> {
    let pod = Netlink::open_in(&Namespace::open(netns)?).await?;
    attach::loopback_up(&pod).await?;
    addresses(&pod, LOOPBACK).await
}

/// Checks that the loopback interface of the namespace `netns` is up.
///
/// # Errors
/// [`WireError::Missing`] if it is not.
pub async fn check_loopback(netns: &Path) -> Result<(), WireError> {
    let pod = Netlink::open_in(&Namespace::open(netns)?).await?;
    match pod.link("lo").await? {
        Some(link) if is_up(&link) => Ok(()),
        _ => Err(WireError::Missing(format!("interface \"lo\" is down in {}", netns.display()))),
    }
}
