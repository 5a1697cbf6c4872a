//! Removes Weft's interfaces and tables. Their addresses and routes go with them.

use weft_layout::{ROUTE_PORT, TAP_NAME, is_host_ifname};

use crate::interface::is_bridge;
use crate::{HostError, connect, is_kernel_port, links, name_of};

/// Removes everything of Weft from the kernel, and returns what that was. Without `force`, Pods prevent this.
///
/// # Errors
/// Text for the operator.
pub async fn uninstall(bridge: &str, force: bool) -> Result<Vec<String>, String> {
    let handle = connect().map_err(|error| error.to_string())?;
    let all = links(&handle).await.map_err(|error| error.to_string())?;
    let names = || all.iter().filter_map(name_of);
    if names().any(|name| name == TAP_NAME) {
        return Err("a daemon runs on this host: stop it first".to_owned());
    }
    let pods = names().filter(|name| is_host_ifname(name)).count();
    if pods > 0 && !force {
        return Err(format!(
            "Pods are attached ({pods}): delete them first, or use --force to disconnect them"
        ));
    }
    let mut removed = Vec::new();
    for link in &all {
        let name = name_of(link).unwrap_or_default();
        if is_host_ifname(name)
            || is_kernel_port(name)
            || name == ROUTE_PORT
            || name == bridge && is_bridge(link)
        {
            match handle.link().del(link.header.index).execute().await {
                // The end of a veth disappears with the other one.
                Err(rtnetlink::Error::NetlinkError(error))
                    if error.raw_code() == -(nix::errno::Errno::ENODEV as i32) => {}
                result => result.map_err(|error| {
                    HostError::during(format!("delete {name}"))(error).to_string()
                })?,
            }
            removed.push(format!("the interface {name}"));
        }
    }
    crate::networks::remove_rules(&handle).await;
    crate::networks::remove_guards(&handle).await.map_err(|error| error.to_string())?;
    // The rules go last, so no Pod is ever connected without them.
    crate::policy::remove_tables()
        .map_err(|error| format!("cannot delete the nftables tables: {error}"))?;
    Ok(removed)
}
