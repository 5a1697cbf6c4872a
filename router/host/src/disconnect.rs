//! Disconnects Pods from the bridge.

use rtnetlink::LinkUnspec;
use rtnetlink::packet_route::AddressFamily;
use tracing::info;
use weft_desired::host::DisconnectedPort;
use weft_wiring::messages::{controller_of, has_entry, name_of};

use super::{Bridge, HostError, is_own_port, links, list};

impl Bridge {
    /// Takes the ports of Pods down and removes them from the bridge. Weft's own ports are found by their names, those
    /// of other plugins by the Pod's MAC address in the bridge's table. A missing port counts as disconnected.
    ///
    /// # Errors
    /// The first error. All ports were tried.
    pub(crate) async fn disconnect_all(&self, ports: &[DisconnectedPort]) -> Result<(), HostError> {
        let get = self.handle().neighbours().get().set_address_family(AddressFamily::Bridge);
        let listed = list("read the bridge's forwarding table", || get.execute()).await;
        // Without the table, Weft's own ports are still found.
        let (entries, mut first_error) = match listed {
            Ok(entries) => (entries, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        for found in links(self.handle()).await? {
            let (index, name) = (found.header.index, name_of(&found).unwrap_or_default());
            let plugged = controller_of(&found) == Some(self.index());
            let has_mac = |mac| plugged && has_entry(&entries, index, mac);
            let matches =
                |it: &DisconnectedPort| it.ifname == name || it.mac.parse().is_ok_and(has_mac);
            if is_own_port(name) || !ports.iter().any(matches) {
                continue;
            }
            info!(port = name, "disconnecting a Pod");
            let message = LinkUnspec::new_with_index(index).nocontroller().down().build();
            let result = self.handle().link().set(message).execute().await;
            let action = format!("disconnect {name}");
            first_error = first_error.and(result.map_err(HostError::during(action)));
        }
        first_error
    }
}
