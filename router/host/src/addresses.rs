//! The host's addresses on the bridge.

use ipnet::IpNet;
use weft_wiring::interface_sysctl;
use weft_wiring::messages::{add_address, address_of};

use super::{Bridge, HostError, list};
use crate::repairs::Repairs;
use crate::sysctl::{read, write};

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

/// Notes that these addresses are no longer wanted.
pub(super) fn forget<'a>(addresses: impl Iterator<Item = &'a IpNet>, repairs: &mut Repairs) {
    addresses.for_each(|address| repairs.forget(&subject(address)));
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
