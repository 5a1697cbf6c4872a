//! The kernel's notifications about interfaces, addresses and forwarding tables.

use netlink_packet_route::link::{LinkAttribute, LinkEvent};
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use weft_layout::Mac;
use weft_wiring::messages::{entry_mac, name_of};

use crate::HostError;
use crate::dump::Reader;
use crate::interface::is_bridge;

/// The room for notifications that wait, in bytes. The kernel takes memory only while there are any.
const QUEUE: usize = 4 << 20;

/// A subscription to notifications.
pub(crate) struct Notifications(Reader);

impl Notifications {
    /// Subscribes to these groups, on the current runtime.
    pub(crate) fn subscribe(groups: &[MulticastGroup]) -> Result<Self, HostError> {
        let reader = Reader::open().map_err(HostError::Socket)?;
        // With the default, notifications are only lost more often.
        let _ = setsockopt(reader.socket(), sockopt::RcvBufForce, &QUEUE);
        let joined =
            groups.iter().try_for_each(|group| reader.socket().add_membership(*group as u32));
        joined.map(|()| Self(reader)).map_err(HostError::Socket)
    }

    /// Waits for a notification. `None` means that some were lost, because the kernel had more than fit into the socket's
    /// buffer. This method is cancel-safe.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        loop {
            match self.0.next().await {
                Ok(NetlinkPayload::InnerMessage(message)) if !is_about_features(&message) => {
                    return Some(message);
                }
                Ok(_) => {}
                Err(_) => {
                    // The kernel drops all further notifications until the queue is empty, and reports that only once.
                    while self.0.socket().recv(&mut &mut [0][..], 0).is_ok() {}
                    return None;
                }
            }
        }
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
