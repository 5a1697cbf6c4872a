//! Removes Weft's interfaces and tables. Their addresses and routes go with them.

use nix::errno::Errno;
use weft_layout::{TAP_NAME, is_host_ifname};
use weft_wiring::messages::{ignoring, name_of};

use crate::interface::is_bridge;
use crate::{connect, is_kernel_port, links};

/// Removes everything of Weft from the kernel, and returns a list of it. Without `force`, it fails if Pods are
/// attached.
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
        if is_host_ifname(name) || is_kernel_port(name) || name == bridge && is_bridge(link) {
            // The end of a veth disappears with the other one.
            ignoring(&[Errno::ENODEV], handle.link().del(link.header.index).execute().await)
                .map_err(|error| format!("cannot delete {name}: {error}"))?;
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
