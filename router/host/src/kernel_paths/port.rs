//! The requests to the kernel that VXLAN and plain routes have in common.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::neighbour::{NeighbourMessage, NeighbourState};
use nix::errno::Errno;
use rtnetlink::Error;

use crate::interface::subject;
use crate::repairs::Repairs;
use crate::{Bridge, HostError, LISTING, link, name_of};

/// The number of netlink requests that are sent before the first reply is needed.
pub(super) const PIPELINE: usize = 64;

/// The state `NUD_NOARP | NUD_REACHABLE` of `linux/neighbour.h`. A bridge takes the first for a static entry, and a
/// VXLAN device needs the second.
pub(super) const STATIC: NeighbourState = NeighbourState::Other(0x42);

/// Returns the index of an interface that was just created.
pub(super) async fn index_of(bridge: &Bridge, name: &str) -> Result<u32, HostError> {
    let found = link(bridge.handle(), name).await?;
    Ok(found.ok_or_else(|| HostError::Gone { name: name.to_owned() })?.header.index)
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

/// Returns the result of a request to delete an entry. One that is gone already, perhaps with its port, is no error.
pub(super) fn deleted(outcome: Result<(), Error>) -> Result<(), Error> {
    const GONE: [Errno; 3] = [Errno::ENOENT, Errno::ENODEV, Errno::EOPNOTSUPP];
    match outcome {
        Err(Error::NetlinkError(error)) if GONE.contains(&Errno::from_raw(-error.raw_code())) => {
            Ok(())
        }
        outcome => outcome,
    }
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
