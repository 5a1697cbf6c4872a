//! Disconnects Pods from the bridge.

use futures_util::TryStreamExt;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use rtnetlink::LinkUnspec;
use rtnetlink::packet_route::AddressFamily;
use tracing::info;
use weft_desired::host::DisconnectedPort;
use weft_layout::Mac;

use super::{Bridge, HostError, LISTING, controller_of, is_own_port, links, name_of};

impl Bridge {
    /// Takes the ports of Pods down and removes them from the bridge. Weft's own ports are found by their names, those
    /// of other plugins by the Pod's MAC address in the bridge's table. A missing port counts as disconnected.
    ///
    /// # Errors
    /// The first error. All ports were tried.
    pub(crate) async fn disconnect_all(&self, ports: &[DisconnectedPort]) -> Result<(), HostError> {
        // Without the table, Weft's own ports are still found.
        let (entries, mut first_error) = match self.entries().await {
            Ok(entries) => (entries, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        for found in links(self.handle()).await? {
            let (index, name) = (found.header.index, name_of(&found).unwrap_or_default());
            let plugged = controller_of(&found) == Some(self.index());
            let matches = !is_own_port(name)
                && ports.iter().any(|port| {
                    port.ifname == name || (plugged && has_entry(&entries, index, &port.mac))
                });
            if !matches {
                continue;
            }
            info!(port = name, "disconnecting a Pod");
            let message = LinkUnspec::new_with_index(index).nocontroller().down().build();
            let result = self.handle().link().set(message).execute().await;
            if let Err(error) = result.map_err(HostError::during(format!("disconnect {name}")))
                && first_error.is_ok()
            {
                first_error = Err(error);
            }
        }
        first_error
    }

    /// Returns the tables of all bridges: the MAC addresses behind each port.
    async fn entries(&self) -> Result<Vec<NeighbourMessage>, HostError> {
        let _alone = LISTING.lock().await;
        let get = self.handle().neighbours().get().set_address_family(AddressFamily::Bridge);
        get.execute()
            .try_collect()
            .await
            .map_err(HostError::during("read the bridge's forwarding table"))
    }
}

/// Returns whether a MAC address is behind the port with that index.
fn has_entry(entries: &[NeighbourMessage], index: u32, mac: &str) -> bool {
    let Ok(mac) = mac.parse::<Mac>() else { return false };
    let is_mac = |attribute: &NeighbourAttribute| matches!(attribute, NeighbourAttribute::LinkLayerAddress(found) if *found == mac.octets());
    entries.iter().any(|entry| entry.header.ifindex == index && entry.attributes.iter().any(is_mac))
}
