//! Further interfaces of a Docker container.
//!
//! Docker refuses an interface whose address is covered by a route in the container's main table. So Weft moves these interfaces
//! itself, and gives them only routes in tables of their own.

use std::os::fd::{AsRawFd, BorrowedFd};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressFlags};
use netlink_packet_route::link::{AfSpecInet, AfSpecUnspec, InetDevConf, LinkAttribute};
use netlink_packet_route::rule::RuleAttribute;
use nix::errno::Errno;
use rtnetlink::LinkUnspec;
use rtnetlink::sys::TokioSocket;
use weft_layout::Mac;

use super::messages::{ignoring, mac_of};
use super::netlink::{Netlink, refused};
use super::plan::MAIN_TABLE;
use super::routing::{OWN_RULE, add_rule, own_table, route_by_source};
use super::{InterfacePlan, WireError, default_destination};

/// The priority of a rule that follows those for the kernel's own tables.
const AFTER_MAIN: u32 = 32_800;

/// A netlink socket in a container's network namespace, which the caller need not be allowed to enter.
#[derive(Debug)]
pub struct Container(Netlink);

impl Container {
    /// Takes a socket for routes that was opened in the namespace.
    pub fn new(socket: TokioSocket) -> Self {
        Self(Netlink::with(socket))
    }

    /// Moves the Pod's end of [`super::attach_port`] into the namespace, and configures it. This can be repeated.
    ///
    /// # Errors
    /// Any [`WireError`].
    pub async fn adopt(
        &self,
        plan: &InterfacePlan,
        netns: BorrowedFd<'_>,
    ) -> Result<(), WireError> {
        let (host, pod, name) = (Netlink::open()?, &self.0, &plan.ifname);
        if let Some(link) = host.link(name).await? {
            let moved =
                LinkUnspec::new_with_index(link.header.index).setns_by_fd(netns.as_raw_fd());
            let moved = host.handle.link().change(moved.build()).execute().await;
            moved.map_err(refused(format!("move interface \"{name}\" into the container")))?;
        }
        let missing = || WireError::Missing(format!("interface \"{name}\" does not exist"));
        let index = pod.link(name).await?.ok_or_else(missing)?.header.index;
        for ip in &plan.ips {
            let mut request = pod.handle.address().add(index, ip.addr(), ip.prefix_len());
            let flags = AddressFlags::Noprefixroute | AddressFlags::Nodad;
            request.message_mut().attributes.push(AddressAttribute::Flags(flags));
            ignoring(&[Errno::EEXIST], request.execute().await)
                .map_err(refused(format!("add address {ip} to interface \"{name}\"")))?;
        }
        pod.set_up(name, index).await?;
        for ip in &plan.ips {
            let gateway = plan.default_via.iter().find(|via| via.is_ipv4() == ip.addr().is_ipv4());
            route_by_source(plan, pod, index, *ip, gateway.copied()).await?;
            self.route_as_last_resort(ip.trunc(), index).await?;
        }
        Ok(())
    }

    /// Lets an interface carry the packets for which the main table has no route, as after the first interface is gone. Its default
    /// route does not count for the mesh's range.
    async fn route_as_last_resort(&self, range: IpNet, index: u32) -> Result<(), WireError> {
        use RuleAttribute::{Priority, SuppressPrefixLen, Table};
        let main = vec![Priority(OWN_RULE + 1), Table(MAIN_TABLE), SuppressPrefixLen(0)];
        let own = |priority| vec![Priority(priority), Table(own_table(index))];
        let all = default_destination(range.addr());
        for (to, attributes) in [(range, main), (range, own(OWN_RULE + 2)), (all, own(AFTER_MAIN))]
        {
            add_rule(&self.0, RuleAttribute::Destination, to, attributes).await?;
        }
        Ok(())
    }

    /// Lets the interfaces with these MAC addresses answer ARP only for their own addresses. Their ports would drop other replies.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn separate_arp(&self, macs: &[Mac]) -> Result<(), WireError> {
        let (handle, step) = (&self.0.handle, "set arp_ignore in the container");
        let links: Vec<_> =
            handle.link().get().execute().try_collect().await.map_err(refused(step))?;
        for link in links.iter().filter(|it| mac_of(it).is_some_and(|mac| macs.contains(&mac))) {
            let mut settings = InetDevConf::default();
            settings.arp_ignore = 1;
            let settings = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(settings)]);
            let message = LinkUnspec::new_with_index(link.header.index)
                .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![settings]));
            handle.link().change(message.build()).execute().await.map_err(refused(step))?;
        }
        Ok(())
    }
}
