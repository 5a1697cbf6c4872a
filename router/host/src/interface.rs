//! The desired state of one network interface, and how the kernel's differs from it.

use std::mem::discriminant;

use netlink_packet_route::link::{
    BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, LinkInfo, LinkMessage,
};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkUnspec};
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_layout::Mac;
use weft_wiring::messages::{controller_of, infos_of, is_up, mac_of, mtu_of, port_options_of};

use crate::repairs::Repairs;
use crate::sysctl::ignore_routers;
use crate::{HostError, created_link, link, link_at};

/// The options of the bridge.
///
/// Multicast snooping is off: the data plane needs all IGMP and MLD reports, and neighbour discovery must reach Pods that
/// have sent none yet. With spanning tree, a new port would forward nothing for half a minute.
const BRIDGE_OPTIONS: [InfoBridge; 3] = [
    InfoBridge::MulticastSnooping(false),
    InfoBridge::StpState(BridgeStpState::Disabled),
    InfoBridge::VlanFiltering(false),
];

/// The options that send the bridge's packets through the module `br_netfilter`, whatever its sysctls say.
const FILTER_OPTIONS: [InfoBridge; 2] =
    [InfoBridge::NfCallIpTables(true), InfoBridge::NfCallIp6Tables(true)];

/// An interface as Weft wants it. It is always up.
#[derive(Debug, Clone)]
pub(crate) struct Interface<'a> {
    pub(crate) name: &'a str,
    pub(crate) role: Role,
    /// The MTU, unless another party chooses it.
    pub(crate) mtu: Option<u32>,
}

/// The relation of an interface to the bridge.
#[derive(Debug, Clone)]
pub(crate) enum Role {
    /// The bridge itself. It has its own MAC address, so that it does not take that of a port.
    Bridge(Mac),
    /// A port of the bridge with this index.
    Port(u32, Vec<InfoBridgePort>),
    /// An interface that is not a port of any bridge.
    Standalone,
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

    /// Sets whether frames may leave by the port on which they arrived.
    pub(crate) fn with_hairpin(mut self, is_on: bool) -> Self {
        if let Self::Port(_, options) = &mut self {
            options.retain(|it| !matches!(it, InfoBridgePort::HairpinMode(_)));
            options.push(InfoBridgePort::HairpinMode(is_on));
        }
        self
    }
}

/// An interface that is as Weft wants it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ensured {
    pub(crate) index: u32,
    /// Whether it had to be created or changed. The kernel may then have deleted its addresses, routes and entries.
    pub(crate) was_changed: bool,
}

/// Returns the error for another kind of interface with the bridge's name.
pub(crate) fn not_a_bridge(name: &str) -> HostError {
    let cause = Diagnosis::new(format!("interface {name} exists and is not a bridge"));
    let remove = Fix::manual("remove it").only_if("this host does not need it");
    cause.advise("set another name with --bridge").fix(remove).into()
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
        if let Some(found) = self.find(handle, repairs).await? {
            return self.correct(handle, repairs, &found).await;
        }
        repairs.begin(&subject(self.name), "was deleted")?;
        create.await?;
        self.configure(handle, repairs, &created_link(handle, self.name).await?).await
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
            let request = handle.link().set(message.build());
            request.execute().await.map_err(HostError::during(action))?;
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
            return Err(not_a_bridge(self.name));
        }
        let (subject, index) = (subject(self.name), found.header.index);
        let Some(what) = self.difference(found) else {
            let was_changed = repairs.done_at(&subject, index);
            return Ok(Ensured { index, was_changed });
        };
        repairs.begin(&subject, what)?;
        self.configure(handle, repairs, found).await
    }

    /// Returns the first difference of the kernel's interface, as the end of a sentence.
    pub(crate) fn difference(&self, found: &LinkMessage) -> Option<&'static str> {
        Some(match &self.role {
            Role::Port(bridge, _) if controller_of(found) != Some(*bridge) => {
                "was detached from the bridge"
            }
            Role::Standalone if controller_of(found).is_some() => "became a port",
            _ if !is_up(found) => "was set down",
            _ if self.mtu.is_some_and(|mtu| mtu_of(found) != Some(mtu)) => "got another MTU",
            Role::Bridge(mac) if mac_of(found) != Some(*mac) => "got another MAC address",
            Role::Bridge(_) if is_unfiltered(found) => {
                "lost the option nf_call_iptables, so that traffic could bypass NetworkPolicy"
            }
            Role::Bridge(_) if !differing(&BRIDGE_OPTIONS, bridge_options(found)).is_empty() => {
                "got other options"
            }
            Role::Port(_, options) if !differing(options, port_options_of(found)).is_empty() => {
                "got other options"
            }
            _ => return None,
        })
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
                let is_right = mac_of(found) == Some(*mac);
                let basics = if is_right { basics } else { basics.address(mac.octets().to_vec()) };
                set(basics.build()).await.map_err(refused())?;
                // A kernel refuses options that it was built without.
                let wanted = [&FILTER_OPTIONS[..], &BRIDGE_OPTIONS].concat();
                for option in differing(&wanted, bridge_options(found)) {
                    let message = LinkBridge::new(self.name).append_info_data(option).build();
                    handle.link().change(message).execute().await.map_err(refused())?;
                }
            }
            Role::Port(bridge, options) => {
                crate::latches::close_uplink(self.name, index, *bridge);
                set(basics.controller(*bridge).build()).await.map_err(refused())?;
                let port = LinkBridgePort::new(index);
                let port = options.iter().cloned().fold(port, |port, it| port.append_info_data(it));
                handle.link().set_port(port.build()).execute().await.map_err(refused())?;
            }
            Role::Standalone => set(basics.nocontroller().build()).await.map_err(refused())?,
        }
        set(change().up().build()).await.map_err(refused())?;
        repairs.done_at(&subject(self.name), index);
        Ok(Ensured { index, was_changed: true })
    }
}

/// Returns the subject under which [`Repairs`] and its warnings know an interface.
pub(crate) fn subject(name: &str) -> String {
    format!("interface {name}")
}

/// Returns the wanted options that have another value in the kernel. Options that the kernel lacks are left out.
fn differing<T: PartialEq + Clone>(wanted: &[T], found: &[T]) -> Vec<T> {
    let differs = |wanted: &&T| {
        found.iter().any(|found| discriminant(found) == discriminant(*wanted) && found != *wanted)
    };
    wanted.iter().filter(differs).cloned().collect()
}

/// Returns whether a bridge lacks the options that send its packets through the policies.
pub(crate) fn is_unfiltered(link: &LinkMessage) -> bool {
    !differing(&FILTER_OPTIONS, bridge_options(link)).is_empty()
}

pub(crate) fn is_bridge(link: &LinkMessage) -> bool {
    infos_of(link).any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge)))
}

fn bridge_options(link: &LinkMessage) -> &[InfoBridge] {
    let options = infos_of(link).find_map(|info| match info {
        LinkInfo::Data(InfoData::Bridge(options)) => Some(&options[..]),
        _ => None,
    });
    options.unwrap_or_default()
}
