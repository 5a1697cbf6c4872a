//! The host's addresses on the bridge, and packet forwarding for Pods.

use std::fs;
use std::path::Path;

use ipnet::IpNet;
use tracing::info;
use weft_wiring::interface_sysctl;
use weft_wiring::messages::{add_address, address_of};

use super::{Bridge, HostError, is_own_port, list};
use crate::repairs::Repairs;
use crate::sysctl::{failed, read, watch, write};

/// Sets the addresses of the bridge within `ranges` to `wanted`. Its other addresses stay.
pub(super) async fn set(
    bridge: &Bridge,
    ranges: &[IpNet],
    wanted: &[IpNet],
    repairs: &mut Repairs,
) -> Result<(), HostError> {
    let (handle, name) = (bridge.handle(), bridge.name());
    let get = handle.address().get().set_link_index_filter(bridge.index());
    let present = list(&format!("read the addresses of {name}"), || get.execute()).await?;
    let mut kept = Vec::new();
    for message in present {
        let Some(address) = address_of(&message) else { continue };
        if !ranges.iter().any(|range| range.contains(&address.addr())) {
            continue;
        }
        if wanted.contains(&address) {
            kept.push(address);
            continue;
        }
        let action = format!("remove {address} from {name}");
        handle.address().del(message).execute().await.map_err(HostError::during(action))?;
    }
    for address in wanted.iter().filter(|address| !kept.contains(address)) {
        repairs.begin(&subject(address), "was removed")?;
        if address.addr().is_ipv6() {
            enable_ipv6(name)?;
        }
        let action = format!("add {address} to {name}");
        add_address(handle, bridge.index(), *address).await.map_err(HostError::during(action))?;
    }
    wanted.iter().for_each(|address| repairs.done(&subject(address)));
    Ok(())
}

/// Notes that these addresses are no longer wanted, and with them forwarding for their families.
pub(super) fn forget<'a>(addresses: impl Iterator<Item = &'a IpNet>, repairs: &mut Repairs) {
    for address in addresses {
        repairs.forget(&subject(address));
        repairs.forget(forwarding(address));
    }
}

fn subject(address: &IpNet) -> String {
    format!("the host's address {address}")
}

/// Enables IPv6 on the bridge, which `net.ipv6.conf.all.disable_ipv6` disables too.
fn enable_ipv6(bridge: &str) -> Result<(), HostError> {
    let path = interface_sysctl("ipv6", bridge, "disable_ipv6");
    if read(&path).is_ok_and(|value| value != "0") {
        write(&path, "0")?;
    }
    Ok(())
}

/// Returns the sysctl that enables forwarding for the family of an address.
fn forwarding(address: &IpNet) -> &'static str {
    match address {
        IpNet::V4(_) => "/proc/sys/net/ipv4/ip_forward",
        IpNet::V6(_) => "/proc/sys/net/ipv6/conf/all/forwarding",
    }
}

/// Returns whether forwarding is enabled for the address families of `addresses`.
pub(super) fn is_forwarding(addresses: &[IpNet]) -> bool {
    addresses.iter().all(|address| watch(forwarding(address)).is_ok_and(|value| value != 0))
}

/// Enables forwarding for the address families of `addresses`. It is never disabled again, because other software may
/// rely on it.
pub(super) fn forward(
    addresses: &[IpNet],
    bridge: &str,
    repairs: &mut Repairs,
) -> Result<(), HostError> {
    for address in addresses {
        let sysctl = forwarding(address);
        if read(Path::new(sysctl))? == "0" {
            repairs.begin(sysctl, "was disabled")?;
            if address.addr().is_ipv6() {
                keep_router_advertisements(bridge)?;
            }
            write(Path::new(sysctl), "1")?;
            info!(sysctl, "enabled IP forwarding for the Pods of this host");
        }
        repairs.done(sysctl);
    }
    Ok(())
}

/// Has the host's other interfaces accept router advertisements with forwarding enabled (`accept_ra` 2). Otherwise a host
/// that has its default route from such an advertisement would lose it.
fn keep_router_advertisements(bridge: &str) -> Result<(), HostError> {
    let all = Path::new("/proc/sys/net/ipv6/conf");
    let entries = fs::read_dir(all).map_err(|source| failed(all, source))?;
    for entry in entries.filter_map(Result::ok) {
        let name = entry.file_name();
        let ours = name == bridge
            || is_own_port(&name.to_string_lossy())
            || name == crate::tables::ROUTE_END
            || name.to_string_lossy().starts_with("wv");
        if ours || name == "all" || name == "default" || name == "lo" {
            continue;
        }
        let path = entry.path().join("accept_ra");
        // The interface may be deleted in the meantime.
        if read(&path).is_ok_and(|value| value == "1") && write(&path, "2").is_ok() {
            info!(
                sysctl = %path.display(),
                "set to 2, so that the interface still accepts router advertisements"
            );
        }
    }
    Ok(())
}
