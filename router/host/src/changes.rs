//! The kernel's notifications about interfaces, addresses and forwarding tables.

use std::future::ready;

use futures_util::stream::{BoxStream, StreamExt};
use netlink_packet_route::link::{LinkAttribute, LinkEvent};
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use weft_layout::Mac;
use weft_wiring::messages::{entry_mac, name_of};

use crate::HostError;
use crate::interface::is_bridge;

/// A subscription to notifications.
pub(crate) struct Notifications {
    groups: &'static [MulticastGroup],
    messages: BoxStream<'static, Option<Message>>,
}

impl Notifications {
    /// Subscribes to these groups, on the current runtime.
    pub(crate) fn subscribe(groups: &'static [MulticastGroup]) -> Result<Self, HostError> {
        let (connection, _, messages) =
            rtnetlink::new_multicast_connection(groups).map_err(HostError::Socket)?;
        tokio::spawn(connection);
        let messages = messages.map(|(message, _)| match message.payload {
            NetlinkPayload::InnerMessage(message) => Some(message),
            _ => None,
        });
        let messages =
            messages.filter(|message| ready(!message.as_ref().is_some_and(is_about_features)));
        Ok(Self { groups, messages: messages.boxed() })
    }

    /// Waits for a notification. `None` means that some were lost, because the kernel had more than fit into the socket's
    /// buffer. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        if let Some(message) = self.messages.next().await {
            return message;
        }
        match Self::subscribe(self.groups) {
            Ok(again) => *self = again,
            // The caller then invalidates everything, once a second.
            Err(_) => tokio::time::sleep(std::time::Duration::from_secs(1)).await,
        }
        None
    }
}

/// Returns whether a bridge only reports that it has computed its features again, as it does for each port that comes or goes.
fn is_about_features(message: &Message) -> bool {
    let Message::NewLink(link) = message else { return false };
    link.attributes.contains(&LinkAttribute::Event(LinkEvent::Features)) && is_bridge(link)
}

/// A change on the host. Most are not Weft's concern.
#[derive(Debug)]
pub(crate) enum Change {
    /// An interface was created, changed or deleted.
    Interface { name: String, index: u32 },
    /// The interface with this index got or lost an address.
    Address(u32),
    /// The entry for a MAC address was set or deleted, in a bridge or in a VXLAN device.
    Entry { mac: Mac, port: u32, is_deleted: bool },
    /// Notifications were lost.
    Unknown,
}

impl Change {
    /// The groups with these changes.
    pub(crate) const GROUPS: &[MulticastGroup] = &[
        MulticastGroup::Link,
        MulticastGroup::Ipv4Ifaddr,
        MulticastGroup::Ipv6Ifaddr,
        MulticastGroup::Neigh,
    ];

    /// Returns the change that a result of [`Notifications::next`] reports, if it is one of these.
    pub(crate) fn of(notification: Option<Message>) -> Option<Self> {
        match notification {
            None => Some(Self::Unknown),
            Some(Message::NewLink(link) | Message::DelLink(link)) => {
                Some(Self::Interface { name: name_of(&link)?.to_owned(), index: link.header.index })
            }
            Some(Message::NewAddress(address) | Message::DelAddress(address)) => {
                Some(Self::Address(address.header.index))
            }
            // The bridge reports the same port as the device's own entry.
            Some(Message::NewNeighbour(entry))
                if !entry.header.flags.contains(NeighbourFlags::Own) =>
            {
                Self::of_entry(&entry, false)
            }
            Some(Message::DelNeighbour(entry)) => Self::of_entry(&entry, true),
            Some(_) => None,
        }
    }

    fn of_entry(entry: &NeighbourMessage, is_deleted: bool) -> Option<Self> {
        let mac = entry_mac(entry).filter(|_| entry.header.family == AddressFamily::Bridge)?;
        Some(Self::Entry { mac, port: entry.header.ifindex, is_deleted })
    }
}
