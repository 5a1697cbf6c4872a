//! The settings of a Pod's port at the bridge. The daemon restores the same ones if other software changes them.

use netlink_packet_route::link::InfoBridgePort;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::Handle;
use weft_layout::Mac;

/// The reserved multicast addresses `01:80:c2:00:00:00` to `0f` whose frames the port forwards, with one bit for each.
/// Frames that a port does not forward go to the host, and bypass all rules for bridged frames. The only exception is
/// the address of pause frames, which the kernel drops.
const LINK_GROUPS: u16 = 0xfffd;

/// Returns the options of a port that knows only the Pod's MAC address. Without `hairpin`, that mode stays as it is.
pub fn port_options(hairpin: Option<bool>) -> Vec<InfoBridgePort> {
    let options = [
        InfoBridgePort::UnicastFlood(false),
        InfoBridgePort::Learning(false),
        InfoBridgePort::MulticastFlood(true),
        InfoBridgePort::BroadcastFlood(true),
        InfoBridgePort::Isolated(false),
        InfoBridgePort::GroupFwdMask(LINK_GROUPS),
    ];
    options.into_iter().chain(hairpin.map(InfoBridgePort::HairpinMode)).collect()
}

/// Adds a forwarding entry that sends the frames for a MAC address to the port with this index.
///
/// # Errors
/// The kernel refused.
pub async fn add_entry(handle: &Handle, port: u32, mac: Mac) -> Result<(), rtnetlink::Error> {
    let request =
        handle.neighbours().add_bridge(port, &mac.octets()).flags(NeighbourFlags::Controller);
    // NUD_NOARP marks a static entry. NUD_PERMANENT would mean an address of the bridge itself.
    request.state(NeighbourState::Noarp).replace().execute().await
}
