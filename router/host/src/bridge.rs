//! The bridge of the Pods, and the TAP that connects it to the mesh.

use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoKind, LinkAttribute, LinkInfo, LinkMessage,
};
use rtnetlink::{Handle, LinkBridge, LinkBridgePort, LinkUnspec};
use tracing::{info, warn};
use weft_names::{Mac, TAP_NAME};

use super::{HostError, controller_of, is_own_port, link, links, mac_of, name_of};
use crate::sysctl::ignore_routers;

/// The bridge of this node.
///
/// - It has its own MAC address, so that it does not take that of a port.
/// - Multicast snooping is off: the data plane needs all IGMP and MLD reports, and neighbour discovery must reach Pods
///   that have sent none yet.
/// - It stays when the daemon ends while Pods are attached, so that their traffic on this host continues.
#[derive(Debug, Clone)]
pub struct Bridge {
    handle: Handle,
    name: String,
    index: u32,
    mac: Mac,
}

impl Bridge {
    /// Creates the bridge, or takes over that of an earlier daemon.
    pub async fn ensure(
        handle: Handle,
        name: &str,
        mac: [u8; 6],
        mtu: u32,
    ) -> Result<Self, HostError> {
        let options = LinkBridge::new(name).append_info_data(InfoBridge::MulticastSnooping(false));
        match link(&handle, name).await? {
            Some(found) if !is_bridge(&found) => {
                return Err(HostError::NotABridge { name: name.to_owned() });
            }
            Some(_) => {
                info!(bridge = name, "using the existing bridge");
                let action = format!("disable multicast snooping on bridge {name}");
                let request = handle.link().change(options.build());
                request.execute().await.map_err(HostError::during(action))?;
            }
            None => {
                handle
                    .link()
                    .add(options.address(mac.to_vec()).build())
                    .execute()
                    .await
                    .map_err(HostError::during(format!("create bridge {name}")))?;
            }
        }
        let found = link(&handle, name).await?;
        let found = found.ok_or_else(|| HostError::Gone { name: name.to_owned() })?;
        let index = found.header.index;
        ignore_routers(name)?;
        // An existing bridge may have another MAC address.
        let mac = Mac::new(mac_of(&found).unwrap_or(mac));
        let message = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
        handle
            .link()
            .set(message)
            .execute()
            .await
            .map_err(HostError::during(format!("bring up bridge {name}")))?;
        Ok(Self { handle, name: name.to_owned(), index, mac })
    }

    /// Returns its MAC address.
    pub fn mac(&self) -> Mac {
        self.mac
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn index(&self) -> u32 {
        self.index
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Adds the TAP as a port. The port learns no MAC addresses, because they are derived. It is the only one that gets
    /// frames to unknown MAC addresses.
    pub async fn plug_tap(&self, tap: u32, mtu: u32) -> Result<(), HostError> {
        ignore_routers(TAP_NAME)?;
        let action = format!("add {TAP_NAME} to bridge {}", self.name);
        let message = LinkUnspec::new_with_index(tap).mtu(mtu).controller(self.index).up().build();
        self.handle
            .link()
            .set(message)
            .execute()
            .await
            .map_err(HostError::during(action.clone()))?;
        let port = LinkBridgePort::new(tap)
            .append_info_data(InfoBridgePort::Learning(false))
            .append_info_data(InfoBridgePort::UnicastFlood(true))
            .build();
        self.handle.link().set_port(port).execute().await.map_err(HostError::during(action))
    }

    /// Adds the ports of Pods to the bridge again if they are missing, because an earlier bridge was deleted.
    pub async fn replug(&self, ports: &[String]) -> Result<(), HostError> {
        for found in links(&self.handle).await? {
            let Some(name) = name_of(&found) else { continue };
            if !ports.iter().any(|port| port == name) || controller_of(&found) == Some(self.index) {
                continue;
            }
            warn!(port = name, bridge = self.name, "reconnecting a Pod to the bridge");
            let message =
                LinkUnspec::new_with_index(found.header.index).controller(self.index).up().build();
            self.handle
                .link()
                .set(message)
                .execute()
                .await
                .map_err(HostError::during(format!("connect {name} to bridge {}", self.name)))?;
        }
        Ok(())
    }

    /// Deletes the bridge if no Pod is connected to it. Returns whether it did.
    pub async fn remove_if_unused(&self) -> Result<bool, HostError> {
        let in_use = links(&self.handle).await?.iter().any(|found| {
            controller_of(found) == Some(self.index) && !name_of(found).is_some_and(is_own_port)
        });
        if in_use {
            return Ok(false);
        }
        self.handle
            .link()
            .del(self.index)
            .execute()
            .await
            .map_err(HostError::during(format!("delete bridge {}", self.name)))?;
        Ok(true)
    }
}

fn is_bridge(link: &LinkMessage) -> bool {
    link.attributes.iter().any(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => {
            infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Bridge)))
        }
        _ => false,
    })
}
