//! Removes all that Weft has put into the kernel. Addresses and most routes go with their interfaces.

use nix::errno::Errno;
use weft_layout::{TAP_NAME, is_host_ifname};
use weft_wiring::messages::{ignoring, name_of};

use crate::firewall::Firewall;
use crate::interface::is_bridge;
use crate::netfilter::conntrack::Conntrack;
use crate::netfilter::netlink::Netfilter;
use crate::{connect, interfaces, is_kernel_port, links};

/// Checks that no daemon runs, and without `force` that no Pod is attached.
///
/// # Errors
/// Text for the operator.
pub async fn may_uninstall(force: bool) -> Result<(), String> {
    let names = async { interfaces(&connect()?).await }.await.map_err(|error| error.to_string())?;
    if names.iter().any(|name| name == TAP_NAME) {
        return Err("a daemon runs on this host: stop it first".to_owned());
    }
    match names.iter().filter(|name| is_host_ifname(name)).count() {
        pods @ 1.. if !force => Err(format!(
            "Pods are attached ({pods}): delete them first, or use --force to disconnect them"
        )),
        _ => Ok(()),
    }
}

/// Removes everything of Weft from the kernel, and returns a list of its interfaces. Call [`may_uninstall`] first.
///
/// # Errors
/// Text for the operator.
pub async fn uninstall(bridge: &str) -> Result<Vec<String>, String> {
    let handle = connect().map_err(|error| error.to_string())?;
    let ranges = crate::networks::guarded_ranges().await.map_err(|error| error.to_string())?;
    let mut removed = Vec::new();
    for link in &links(&handle).await.map_err(|error| error.to_string())? {
        let name = name_of(link).unwrap_or_default();
        if is_host_ifname(name) || is_kernel_port(name) || name == bridge && is_bridge(link) {
            // The end of a veth disappears with the other one.
            ignoring(&[Errno::ENODEV], handle.link().del(link.header.index).execute().await)
                .map_err(|error| format!("cannot delete {name}: {error}"))?;
            removed.push(format!("the interface {name}"));
        }
    }
    crate::forwarding::restore(&[], bridge).map_err(|error| error.to_string())?;
    Firewall::new(bridge.to_owned()).restore(&mut Netfilter::default());
    // The rules go late, so no Pod is ever connected without them.
    crate::policy::remove_tables()
        .map_err(|error| format!("cannot delete the nftables tables: {error}"))?;
    // A stream to a published port would go on being translated. The kernel may track no connections.
    let _ = Conntrack::default()
        .delete(None, |flow| ranges.iter().any(|it| it.contains(&flow.destination)));
    crate::networks::remove_rules(&handle, false).await;
    crate::networks::remove_guards(&handle).await.map_err(|error| error.to_string())?;
    Ok(removed)
}
