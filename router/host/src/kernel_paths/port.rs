//! The requests to the kernel that VXLAN and plain routes have in common.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourMessage, NeighbourState};
use nix::errno::Errno;
use rtnetlink::Error;
use weft_layout::Mac;
use weft_wiring::messages::{ignoring, name_of};

use crate::interface::subject;
use crate::repairs::Repairs;
use crate::{Bridge, HostError, LISTING, link};

/// The number of netlink requests that are sent before the first reply is needed.
const PIPELINE: usize = 64;

/// The state `NUD_NOARP | NUD_REACHABLE` of `linux/neighbour.h`. A bridge takes the first for a static entry, and a
/// VXLAN device needs the second.
pub(super) const STATIC: NeighbourState = NeighbourState::Other(0x42);

/// Executes requests without waiting for the reply to each. Stops at the first error.
pub(super) async fn pipelined(
    requests: impl Iterator<Item: Future<Output = Result<(), HostError>>>,
) -> Result<(), HostError> {
    stream::iter(requests).buffer_unordered(PIPELINE).try_collect().await
}

/// Returns the name of an interface, if rules can contain it.
pub(super) fn rule_name(link: &LinkMessage) -> Option<String> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    name_of(link).filter(|name| name.chars().all(is_plain)).map(str::to_owned)
}

/// Deletes an interface. Returns whether there was one.
pub(super) async fn remove_link(
    bridge: &Bridge,
    name: &str,
    repairs: &mut Repairs,
) -> Result<bool, HostError> {
    repairs.forget(&subject(name));
    let Some(found) = link(bridge.handle(), name).await? else { return Ok(false) };
    let request = bridge.handle().link().del(found.header.index).execute();
    request.await.map_err(HostError::during(format!("delete {name}")))?;
    Ok(true)
}

/// Deletes a forwarding entry of a port. One that is gone already, perhaps with its port, is no error.
pub(super) async fn delete_entry(
    bridge: &Bridge,
    mac: Mac,
    port: u32,
    flags: NeighbourFlags,
) -> Result<(), Error> {
    const GONE: [Errno; 3] = [Errno::ENOENT, Errno::ENODEV, Errno::EOPNOTSUPP];
    let neighbours = bridge.handle().neighbours();
    let mut message = neighbours.add_bridge(port, &mac.octets()).message_mut().clone();
    message.header.flags = flags;
    ignoring(&GONE, neighbours.del(message).execute().await)
}

/// Lists the neighbours of a family, and returns what `select` makes of them. Those of `Bridge` are forwarding entries.
pub(super) async fn neighbours<T: Ord>(
    bridge: &Bridge,
    family: AddressFamily,
    select: impl Fn(NeighbourMessage) -> Option<T>,
) -> Result<BTreeSet<T>, HostError> {
    let _alone = LISTING.lock().await;
    let entries = bridge.handle().neighbours().get().set_address_family(family).execute();
    let selected = entries.try_filter_map(|entry| std::future::ready(Ok(select(entry))));
    selected.try_collect().await.map_err(HostError::during("list the neighbours"))
}
