//! Removes the link-local IPv4 addresses that dhcpcd gives to the ports of Pods.
//!
//! With such an address come a default route and one to all of `169.254.0.0/16`, where clouds have their name servers. Both lead nowhere.

use std::net::IpAddr;

use netlink_packet_route::AddressFamily;
use nix::errno::Errno;
use rtnetlink::Handle;
use weft_layout::is_host_ifname;
use weft_wiring::messages::{address_of, ignoring};

use crate::interface::subject;
use crate::repairs::Repairs;
use crate::{HostError, list};

/// Returns whether the interface with this index is a Pod's port that has been intact.
pub(crate) fn is_port(index: u32, repairs: &Repairs) -> bool {
    let name = repairs.subject_at(index).and_then(|it| it.strip_prefix(&subject("")));
    name.is_some_and(is_host_ifname)
}

/// Removes them from all such ports.
pub(crate) async fn remove(handle: &Handle, repairs: &mut Repairs) -> Result<(), HostError> {
    let mut get = handle.address().get();
    get.message_mut().header.family = AddressFamily::Inet;
    let mut outcome = Ok(());
    for message in list("list the addresses", || get.execute()).await? {
        let (index, address) = (message.header.index, address_of(&message).map(|it| it.addr()));
        if !matches!(address, Some(IpAddr::V4(ip)) if ip.is_link_local())
            || !is_port(index, repairs)
        {
            continue;
        }
        let port = repairs.subject_at(index).unwrap_or_default().to_owned();
        if let Err(refusal) = repairs.begin(&port, "got a link-local address, as from dhcpcd") {
            outcome = Err(refusal.into());
            continue;
        }
        let removed = handle.address().del(message).execute().await;
        ignoring(&[Errno::EADDRNOTAVAIL, Errno::ENODEV], removed)
            .map_err(HostError::during(format!("remove an address from {port}")))?;
        repairs.done(&port);
    }
    outcome
}
