//! The bridge of the Pods, and the TAP that connects it to the mesh.

use netlink_packet_route::link::{AfSpecInet, AfSpecUnspec, InetDevConf, LinkAttribute};
use rtnetlink::LinkUnspec;
use rtnetlink::{Handle, LinkBridge};
use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_layout::{CHECK_PORT, Mac, TAP_NAME};
use weft_netio::tap::Tap;
use weft_wiring::interface_sysctl;
use weft_wiring::messages::{controller_of, mac_of, mtu_of, name_of};

use crate::interface::{Interface, Role, is_bridge, is_unfiltered, not_a_bridge, subject};
use crate::repairs::Repairs;
use crate::sysctl::watch;
use crate::{HostError, is_own_port, link, ports_of};

/// The number of ports that a bridge of Linux can have.
const MAX_PORTS: usize = 1023;

/// The bridge of this node. It stays when the daemon ends while Pods are attached, so that their traffic on this host
/// continues.
#[derive(Debug, Clone)]
pub struct Bridge {
    handle: Handle,
    name: String,
    /// The index after the last [`Self::ensure`].
    index: u32,
    /// The index of the TAP after the last [`Self::ensure_tap`].
    tap: u32,
    mac: Mac,
    mtu: u32,
    is_new: bool,
    /// Whether frames from the TAP may return to it.
    reflects: bool,
}

impl Bridge {
    /// Checks that the bridge can have this name. Changes nothing.
    ///
    /// # Errors
    /// Another kind of interface has it, or the kernel cannot be asked.
    pub async fn check_name(handle: &Handle, name: &str) -> Result<(), HostError> {
        // The kernel refuses the last two, because its sysctls use them.
        if [TAP_NAME, CHECK_PORT, "all", "default"].contains(&name) {
            let cause = Diagnosis::new(format!("the interface name {name} is reserved"));
            return Err(cause.advise("set another name with --bridge").into());
        }
        match link(handle, name).await? {
            Some(found) if !is_bridge(&found) => Err(not_a_bridge(name)),
            _ => Ok(()),
        }
    }

    /// Describes the bridge, and changes nothing. If an earlier node left one, it keeps that node's MAC address, which Pods
    /// know as their gateway's.
    ///
    /// # Errors
    /// The kernel cannot be asked.
    pub async fn new(handle: Handle, name: &str, mac: Mac, mtu: u32) -> Result<Self, HostError> {
        let found = link(&handle, name).await?;
        let is_of_weft = |found: &Mac| found.octets()[..2] == mac.octets()[..2];
        let mac = found.as_ref().and_then(mac_of).filter(is_of_weft).unwrap_or(mac);
        if found.as_ref().is_some_and(is_bridge) {
            info!(bridge = name, "using the existing bridge");
        }
        let is_new = found.is_none();
        Ok(Self {
            handle,
            name: name.to_owned(),
            index: 0,
            tap: 0,
            mac,
            mtu,
            is_new,
            reflects: false,
        })
    }

    /// Sets whether a packet from the mesh may return there after its destination was translated, as at a NodePort. The kernel
    /// bridges such a packet, and does not route it.
    #[must_use]
    pub fn reflecting(self, reflects: bool) -> Self {
        Self { reflects, ..self }
    }

    /// Returns its MAC address.
    pub fn mac(&self) -> Mac {
        self.mac
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether it did not exist when the daemon started, as after a boot.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn index(&self) -> u32 {
        self.index
    }

    pub(crate) fn tap(&self) -> u32 {
        self.tap
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Lets a strict `rp_filter` consider the marks of packets from the bridge. Unlike `/proc/sys`, netlink works in a container.
    pub(crate) async fn validate_sources_by_mark(&self) -> Result<(), HostError> {
        // Each change is notified, and so causes another round.
        if watch(interface_sysctl("ipv4", self.name(), "src_valid_mark")).is_ok_and(|it| it != 0) {
            return Ok(());
        }
        let mut settings = InetDevConf::default();
        settings.src_vmark = 1;
        let settings = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(settings)]);
        let message = LinkUnspec::new_with_index(self.index())
            .append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![settings]));
        let changed = self.handle.link().change(message.build()).execute().await;
        changed.map_err(HostError::during("set src_valid_mark on the bridge"))
    }

    /// Returns whether the bridge exists, and its packets may bypass connection tracking.
    pub(crate) async fn is_unfiltered(&self) -> Result<bool, HostError> {
        Ok(link(&self.handle, &self.name).await?.is_some_and(|it| is_unfiltered(&it)))
    }

    /// Creates or corrects the bridge. Returns whether it had to be changed.
    pub(crate) async fn ensure(&mut self, repairs: &mut Repairs) -> Result<bool, HostError> {
        let Self { handle, name, mac, mtu, .. } = &*self;
        let create = async {
            let bridge = LinkBridge::new(name).address(mac.octets().to_vec()).build();
            let action = format!("create bridge {name}");
            handle.link().add(bridge).execute().await.map_err(HostError::during(action))
        };
        let wanted = Interface { name, role: Role::Bridge(*mac), mtu: Some(*mtu) };
        let ensured = wanted.ensure(handle, repairs, create).await?;
        self.index = ensured.index;
        Ok(ensured.was_changed)
    }

    /// Attaches the TAP with these queues to the bridge. It is the only port that gets frames to unknown MAC addresses.
    pub(crate) async fn ensure_tap(
        &mut self,
        queues: &[Tap],
        repairs: &mut Repairs,
    ) -> Result<(), HostError> {
        let role = Role::uplink(self.index, true).with_hairpin(self.reflects);
        let wanted = Interface { name: TAP_NAME, role, mtu: Some(self.mtu) };
        let create = async { Ok(Tap::create_again(queues)?) };
        self.tap = wanted.ensure(&self.handle, repairs, create).await?.index;
        Ok(())
    }

    /// Attaches the TAP for test packets to the bridge, unless the bridge is full. Returns whether it is attached. The
    /// bridge learns the source MAC address of the test packets, and floods nothing to this port.
    pub(crate) async fn ensure_test_port(
        &self,
        tap: &Tap,
        repairs: &mut Repairs,
    ) -> Result<bool, HostError> {
        let found = link(&self.handle, CHECK_PORT).await?;
        if found.as_ref().and_then(controller_of) != Some(self.index)
            && ports_of(&self.handle, self.index).await?.len() >= MAX_PORTS
        {
            repairs.forget(&subject(CHECK_PORT));
            return Ok(false);
        }
        let role = Role::port(self.index, true, false);
        let wanted = Interface { name: CHECK_PORT, role, mtu: Some(self.mtu) };
        let create = async { Ok(Tap::create_again(std::slice::from_ref(tap))?) };
        wanted.ensure(&self.handle, repairs, create).await.map(|_| true)
    }

    /// Deletes the bridge, unless a Pod is connected to it or the host `has_address` in the mesh.
    ///
    /// # Errors
    /// The kernel refused.
    pub async fn remove_if_unused(&self, has_address: bool) -> Result<Kept, HostError> {
        let Some(found) = link(&self.handle, &self.name).await? else { return Ok(Kept::ForPods) };
        let index = found.header.index;
        let ports = ports_of(&self.handle, index).await?;
        if !is_bridge(&found) || ports.iter().any(|port| !name_of(port).is_some_and(is_own_port)) {
            return Ok(Kept::ForPods);
        }
        if has_address {
            return Ok(Kept::ForHost);
        }
        let action = format!("delete bridge {}", self.name);
        self.handle.link().del(index).execute().await.map_err(HostError::during(action))?;
        Ok(Kept::Nothing)
    }
}

/// The parts of the host's set-up that outlast a daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kept {
    /// Everything, because Pods may be attached.
    ForPods,
    /// Everything but forwarding and the rules in the host's own firewall, because the host has an address in the mesh.
    ForHost,
    /// The bridge is removed, and all rules go too.
    Nothing,
}

/// Returns the MTU of an existing bridge, if a Pod there has the same one.
///
/// # Errors
/// The kernel cannot be asked.
pub async fn mtu_in_use(handle: &Handle, bridge: &str) -> Result<Option<u32>, HostError> {
    let Some(found) = link(handle, bridge).await?.filter(is_bridge) else { return Ok(None) };
    let ports = ports_of(handle, found.header.index).await?;
    let mut pods = ports.iter().filter(|port| !name_of(port).is_some_and(is_own_port));
    Ok(mtu_of(&found).filter(|mtu| pods.any(|port| mtu_of(port) == Some(*mtu))))
}
