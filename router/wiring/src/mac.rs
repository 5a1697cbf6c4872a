//! Corrects the MAC address of a container that was created from the description of another one.

use std::net::Ipv6Addr;

use ipnet::IpNet;
use rtnetlink::{AddressMessageBuilder, LinkUnspec};
use weft_api::attach::Attachment;
use weft_layout::Mac;

use super::messages::{add_address, mac_of};
use super::netlink::refused;
use super::{Container, WireError};

/// Returns the IPv6 address that follows from a MAC address (RFC 4291, appendix A).
fn link_local(mac: Mac) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.octets();
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f].into()
}

impl Container {
    /// Gives an interface the MAC address and the link-local address that its port admits. This can be repeated.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn correct_mac(&self, interface: &Attachment) -> Result<(), WireError> {
        let (links, own) = (self.links().await?, interface.mac.parse::<Mac>()?);
        let Some(link) = interface.ips.first().and_then(|ip| links.get(ip)) else { return Ok(()) };
        let Some(former) = mac_of(link).filter(|it| *it != own) else { return Ok(()) };
        let (handle, index) = (&self.0.handle, link.header.index);
        let corrected = async {
            let message = LinkUnspec::new_with_index(index).address(own.octets().into());
            handle.link().change(message.build()).execute().await?;
            let [stale, new] = [former, own].map(|it| IpNet::new_assert(link_local(it).into(), 64));
            if !links.contains_key(&stale) {
                return Ok(());
            }
            add_address(handle, index, new).await?;
            let stale = AddressMessageBuilder::<Ipv6Addr>::new()
                .index(index)
                .address(link_local(former), 64);
            handle.address().del(stale.build()).execute().await
        };
        corrected.await.map_err(refused("set the container's MAC address"))
    }
}
