//! The desired state of one network interface, and how the kernel's differs from it.

use std::mem::discriminant;

use netlink_packet_route::link::{
    BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, LinkAttribute,
    LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkUnspec};
use weft_layout::Mac;

use crate::repairs::Repairs;
use crate::sysctl::ignore_routers;
use crate::{HostError, controller_of, link, link_at, mac_of, mtu_of};

/// The options of the bridge.
///
/// Multicast snooping is off: the data plane needs all IGMP and MLD reports, and neighbour discovery must reach Pods that
/// have sent none yet. With spanning tree, a new port would forward nothing for half a minute.
const BRIDGE_OPTIONS: [InfoBridge; 3] = [
    InfoBridge::MulticastSnooping(false),
    InfoBridge::StpState(BridgeStpState::Disabled),
    InfoBridge::VlanFiltering(false),
];

/// An interface as Weft wants it. It is always up.
#[derive(Debug, Clone)]
pub(crate) struct Interface<'a> {
    pub(crate) name: &'a str,
    pub(crate) role: Role,
    /// The MTU, unless another party chooses it.
    pub(crate) mtu: Option<u32>,
}

/// The place of an interface at the bridge.
#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// The bridge itself. It has its own MAC address, so that it does not take that of a port.
    Bridge(Mac),
    /// A port of the bridge with this index.
    Port(u32, Vec<InfoBridgePort>),
    /// No port of any bridge.
    Apart,
}

impl Role {
    /// Returns the role of a port that leads to other nodes. It learns no MAC addresses, because they are derived. With
    /// `floods`, it gets the frames for which the bridge has no entry.
    pub(crate) fn uplink(bridge: u32, floods: bool) -> Self {
        Self::port(bridge, false, floods)
    }

    /// Returns the role of one of Weft's own ports.
    pub(crate) fn port(bridge: u32, learns: bool, floods: bool) -> Self {
        let options = vec![
            InfoBridgePort::Learning(learns),
            InfoBridgePort::UnicastFlood(floods),
            InfoBridgePort::MulticastFlood(floods),
            InfoBridgePort::BroadcastFlood(floods),
            InfoBridgePort::HairpinMode(false),
            InfoBridgePort::Isolated(false),
        ];
        Self::Port(bridge, options)
    }
}

/// An interface that is as Weft wants it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ensured {
    pub(crate) index: u32,
    /// Whether it had to be created or changed. The kernel may then have deleted its addresses, routes and entries.
    pub(crate) was_changed: bool,
}

impl Interface<'_> {
    /// Makes the kernel's interface like this one. `create` creates it if it is missing. This is the same for the first
    /// set-up and for a repair: only [`Repairs`] knows the difference.
    pub(crate) async fn ensure(
        &self,
        handle: &Handle,
        repairs: &mut Repairs,
        create: impl Future<Output = Result<(), HostError>>,
    ) -> Result<Ensured, HostError> {
        let found = match self.find(handle, repairs).await? {
            Some(found) => found,
            None => {
                repairs.begin(&subject(self.name), "was deleted")?;
                create.await?;
                let gone = || HostError::Gone { name: self.name.to_owned() };
                let found = link(handle, self.name).await?.ok_or_else(gone)?;
                return self.configure(handle, repairs, &found).await;
            }
        };
        self.correct(handle, repairs, &found).await
    }

    /// Returns the kernel's interface. If other software has renamed it, it gets its name back.
    pub(crate) async fn find(
        &self,
        handle: &Handle,
        repairs: &mut Repairs,
    ) -> Result<Option<LinkMessage>, HostError> {
        let found = link(handle, self.name).await?;
        let Some(index) = repairs.index_of(&subject(self.name)).filter(|_| found.is_none()) else {
            return Ok(found);
        };
        if link_at(handle, index).await?.is_none() {
            return Ok(None);
        }
        repairs.begin(&subject(self.name), "was renamed")?;
        // Older kernels rename only interfaces that are down.
        let change = || LinkUnspec::new_with_index(index);
        for message in [change().down(), change().name(self.name), change().up()] {
            let action = format!("give {} its name back", self.name);
            handle
                .link()
                .set(message.build())
                .execute()
                .await
                .map_err(HostError::during(action))?;
        }
        let found = link(handle, self.name).await?;
        if let Some(found) = &found {
            repairs.done_at(&subject(self.name), found.header.index);
        }
        Ok(found)
    }

    /// Makes an existing interface like this one.
    pub(crate) async fn correct(
        &self,
        handle: &Handle,
        repairs: &mut Repairs,
        found: &LinkMessage,
    ) -> Result<Ensured, HostError> {
        if matches!(self.role, Role::Bridge(_)) && !is_bridge(found) {
            return Err(HostError::NotABridge { name: self.name.to_owned() });
        }
        let (subject, index) = (subject(self.name), found.header.index);
        let Some(what) = self.difference(found) else {
            let was_changed = repairs.done_at(&subject, index);
            return Ok(Ensured { index, was_changed });
        };
        repairs.begin(&subject, what)?;
        self.configure(handle, repairs, found).await
    }

    /// Returns the first way in which the kernel's interface differs, as the end of a sentence.
    pub(crate) fn difference(&self, found: &LinkMessage) -> Option<&'static str> {
        let bridge = if let Role::Port(bridge, _) = self.role { Some(bridge) } else { None };
        if controller_of(found) != bridge && !matches!(self.role, Role::Bridge(_)) {
            return Some(if bridge.is_some() {
                "was detached from the bridge"
            } else {
                "became a port"
            });
        }
        if !found.header.flags.contains(LinkFlags::Up) {
            return Some("was set down");
        }
        if self.mtu.is_some_and(|mtu| mtu_of(found) != Some(mtu)) {
            return Some("got another MTU");
        }
        match &self.role {
            Role::Bridge(mac) if mac_of(found) != Some(mac.octets()) => {
                Some("got another MAC address")
            }
            Role::Bridge(_) if !differing(&BRIDGE_OPTIONS, bridge_options(found)).is_empty() => {
                Some("got other options")
            }
            Role::Port(_, options) if !differing(options, port_options(found)).is_empty() => {
                Some("got other options")
            }
            _ => None,
        }
    }

    /// Sets everything, and brings the interface up last.
    async fn configure(
        &self,
        handle: &Handle,
        repairs: &mut Repairs,
        found: &LinkMessage,
    ) -> Result<Ensured, HostError> {
        let index = found.header.index;
        let refused = || HostError::during(format!("set up interface {}", self.name));
        let change = || LinkUnspec::new_with_index(index);
        let set = |message| handle.link().set(message).execute();
        ignore_routers(self.name)?;
        let basics = self.mtu.map_or_else(change, |mtu| change().mtu(mtu));
        match &self.role {
            Role::Bridge(mac) => {
                // Setting the same address again would make the kernel forget the host's neighbours.
                let is_right = mac_of(found) == Some(mac.octets());
                let basics = if is_right { basics } else { basics.address(mac.octets().to_vec()) };
                set(basics.build()).await.map_err(refused())?;
                // A kernel refuses options that it was built without.
                for option in differing(&BRIDGE_OPTIONS, bridge_options(found)) {
                    let message = LinkBridge::new(self.name).append_info_data(option).build();
                    handle.link().change(message).execute().await.map_err(refused())?;
                }
            }
            Role::Port(bridge, options) => {
                set(basics.controller(*bridge).build()).await.map_err(refused())?;
                let port = LinkBridgePort::new(index);
                let port = options.iter().cloned().fold(port, |port, it| port.append_info_data(it));
                handle.link().set_port(port.build()).execute().await.map_err(refused())?;
            }
            Role::Apart => set(basics.nocontroller().build()).await.map_err(refused())?,
        }
        set(change().up().build()).await.map_err(refused())?;
        repairs.done_at(&subject(self.name), index);
        Ok(Ensured { index, was_changed: true })
    }
}

/// Returns the words for an interface in warnings.
pub(crate) fn subject(name: &str) -> String {
    format!("interface {name}")
}

/// Returns the wanted options that have another value in the kernel. Those that it does not know are left out.
fn differing<T: PartialEq + Clone>(wanted: &[T], found: &[T]) -> Vec<T> {
    let differs = |wanted: &&T| {
        found.iter().any(|found| discriminant(found) == discriminant(*wanted) && found != *wanted)
    };
    wanted.iter().filter(differs).cloned().collect()
}

fn infos(link: &LinkMessage) -> impl Iterator<Item = &LinkInfo> {
    link.attributes.iter().flat_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => &infos[..],
        _ => &[],
    })
}

pub(crate) fn is_bridge(link: &LinkMessage) -> bool {
    infos(link).any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge)))
}

fn bridge_options(link: &LinkMessage) -> &[InfoBridge] {
    let options = infos(link).find_map(|info| match info {
        LinkInfo::Data(InfoData::Bridge(options)) => Some(&options[..]),
        _ => None,
    });
    options.unwrap_or_default()
}

/// Returns the options of a bridge's port.
pub(crate) fn port_options(link: &LinkMessage) -> &[InfoBridgePort] {
    let options = infos(link).find_map(|info| match info {
        LinkInfo::PortData(InfoPortData::BridgePort(options)) => Some(&options[..]),
        _ => None,
    });
    options.unwrap_or_default()
}
