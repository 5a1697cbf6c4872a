//! A Docker container with several interfaces in the mesh.
//!
//! Docker refuses an interface whose address is covered by a route in the container's main table. So each interface gets its routes in
//! a table of its own, with these rules:
//!
//! | priority | packets | table |
//! |---|---|---|
//! | 32697 | from an interface's address to the mesh | its own |
//! | 32698 | to the mesh | that with the routes to [partners](super::partners) |
//! | 32699 | all | the main one, for routes that are longer than the mesh's range |
//! | 32700 | from an interface's address | its own |
//! | 32701 | to the mesh | that of the oldest interface |
//! | 32800 | without any other route | that of the oldest interface with a gateway |

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::link::{
    AfSpecInet, AfSpecUnspec, InetDevConf, LinkAttribute, LinkMessage,
};
use netlink_packet_route::rule::RuleAttribute::{Priority, SuppressPrefixLen, Table};
use nix::errno::Errno;
use rtnetlink::LinkUnspec;
use rtnetlink::sys::TokioSocket;
use weft_api::attach::Attachment;
use weft_api::container::Isolation;

use super::messages::{address_of, ignoring, is_up};
use super::netlink::{Netlink, refused};
use super::plan::MAIN_TABLE;
use super::routing::{OWN_RULE, PARTNER_TABLE, add_rule, own_table, route_by_source};
use super::{WireError, default_destination};

/// The priority of a rule that follows those for the kernel's own tables.
const AFTER_MAIN: u32 = 32_800;

/// A netlink socket in a container's network namespace, which the caller need not be allowed to enter.
#[derive(Debug)]
pub struct Container(pub(super) Netlink);

impl Container {
    /// Takes a socket for routes that was opened in the namespace.
    pub fn new(socket: TokioSocket) -> Self {
        Self(Netlink::with(socket))
    }

    /// Moves the Pod's end of [`super::attach_port`] into the namespace, and gives it its addresses. This can be repeated, and does
    /// nothing if the interface does not exist.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn adopt(
        &self,
        interface: &Attachment,
        netns: BorrowedFd<'_>,
    ) -> Result<(), WireError> {
        let (host, pod, name) = (Netlink::open()?, &self.0, &interface.ifname);
        if let Some(link) = host.link(name).await? {
            let moved =
                LinkUnspec::new_with_index(link.header.index).setns_by_fd(netns.as_raw_fd());
            // Another call may just have moved it.
            ignoring(&[Errno::ENODEV], host.handle.link().change(moved.build()).execute().await)
                .map_err(refused(format!("move interface \"{name}\" into the container")))?;
        }
        let Some(index) = pod.link(name).await?.map(|link| link.header.index) else {
            return Ok(());
        };
        for ip in &interface.ips {
            let mut request = pod.handle.address().add(index, ip.addr(), ip.prefix_len());
            let flags = AddressFlags::Noprefixroute | AddressFlags::Nodad;
            request.message_mut().attributes.push(AddressAttribute::Flags(flags));
            ignoring(&[Errno::EEXIST], request.execute().await)
                .map_err(refused(format!("add address {ip} to interface \"{name}\"")))?;
        }
        pod.set_up(name, index).await
    }

    async fn addresses(&self) -> Result<Vec<AddressMessage>, WireError> {
        let addresses = self.0.handle.address().get().execute().try_collect();
        addresses.await.map_err(refused("read the container's addresses"))
    }

    /// Returns the links that are up, by their addresses.
    pub(super) async fn links(&self) -> Result<BTreeMap<IpNet, LinkMessage>, WireError> {
        let links = self.0.handle.link().get().execute().try_collect::<Vec<_>>();
        let links = links.await.map_err(refused("read the container's interfaces"))?;
        let addresses = self.addresses().await?;
        let link = |index| links.iter().find(|it| it.header.index == index && is_up(it)).cloned();
        Ok(addresses.iter().filter_map(|it| address_of(it).zip(link(it.header.index))).collect())
    }

    /// Returns whether an interface is up, and has an address for which `is_wanted` is true.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn is_up_with(&self, is_wanted: impl Fn(IpNet) -> bool) -> Result<bool, WireError> {
        // A listing of links takes the lock that Docker needs to set them up.
        Ok(self.addresses().await?.iter().filter_map(address_of).any(&is_wanted)
            && self.links().await?.into_keys().any(is_wanted))
    }

    /// Gives an interface its table and its rules. This can be repeated.
    pub(super) async fn separate(
        &self,
        interface: &Attachment,
        index: u32,
    ) -> Result<(), WireError> {
        self.answer_own_arp(index).await?;
        let is_internal =
            interface.memberships().any(|it| it.isolation == Some(Isolation::Internal));
        for ip in &interface.ips {
            let mut gateways = interface.gateways.iter().copied().filter(|_| !is_internal);
            self.add_table(index, *ip, gateways.find(|it| it.is_ipv4() == ip.addr().is_ipv4()))
                .await?;
        }
        Ok(())
    }

    async fn add_table(
        &self,
        index: u32,
        ip: IpNet,
        gateway: Option<IpAddr>,
    ) -> Result<(), WireError> {
        let own = |priority| vec![Priority(priority), Table(own_table(index))];
        let longer = vec![
            Priority(OWN_RULE - 1),
            Table(MAIN_TABLE),
            SuppressPrefixLen(ip.prefix_len().into()),
        ];
        let all = default_destination(ip.addr());
        add_rule(&self.0, all, all, longer).await?;
        route_by_source(&[], &self.0, index, ip, gateway).await?;
        add_rule(&self.0, ip.addr().into(), ip.trunc(), own(OWN_RULE - 3)).await?;
        add_rule(&self.0, all, ip.trunc(), vec![Priority(OWN_RULE - 2), Table(PARTNER_TABLE)])
            .await?;
        add_rule(&self.0, all, ip.trunc(), own(OWN_RULE + 1)).await?;
        add_rule(&self.0, all, all, own(AFTER_MAIN)).await
    }

    /// Lets an interface answer ARP only for its own addresses. Its port would drop other replies.
    async fn answer_own_arp(&self, index: u32) -> Result<(), WireError> {
        let mut settings = InetDevConf::default();
        settings.arp_ignore = 1;
        let settings = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(settings)]);
        let message = LinkUnspec::new_with_index(index)
            .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![settings]));
        let changed = self.0.handle.link().change(message.build()).execute().await;
        changed.map_err(refused("set arp_ignore in the container"))
    }
}
