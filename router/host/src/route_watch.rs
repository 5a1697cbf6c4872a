//! Watches the host's routes for conflicts with the address ranges, which other software may cause at any time.

use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use ipnet::IpNet;
use rtnetlink::{Handle, MulticastGroup};
use tokio::sync::mpsc;
use tracing::warn;

use super::{HostError, overlapping_route};

/// The pause after a check. A routing daemon may change thousands of routes in a second.
const PAUSE: Duration = Duration::from_secs(1);

/// Starts a task that checks the routes now and after each change. It sends a description of each new conflict, and `None`
/// when there is none any more.
///
/// # Errors
/// No netlink socket can be opened.
pub fn watch_routes(
    handle: Handle,
    ranges: Vec<IpNet>,
    bridge: String,
    conflicts: mpsc::Sender<Option<String>>,
) -> Result<(), HostError> {
    let mut changes = subscribe()?;
    tokio::spawn(async move {
        let mut reported = None;
        loop {
            match overlapping_route(&handle, &ranges, &bridge).await {
                Ok(found) => {
                    let conflict = found.map(|overlap| overlap.to_string());
                    if conflict != reported {
                        reported.clone_from(&conflict);
                        if conflicts.send(conflict).await.is_err() {
                            return;
                        }
                    }
                }
                Err(error) => warn!(%error, "cannot check the host's routes"),
            }
            tokio::time::sleep(PAUSE).await;
            if changes.next().await.is_none() {
                // The kernel had more changes than fit into the socket's buffer.
                match subscribe() {
                    Ok(again) => changes = again,
                    Err(error) => return warn!(%error, "cannot watch the host's routes"),
                }
            }
            // One check is enough for all changes so far.
            while changes.next().now_or_never().is_some_and(|change| change.is_some()) {}
        }
    });
    Ok(())
}

/// Returns a stream with a message for each change of a route.
fn subscribe() -> Result<impl Stream<Item = impl Sized> + Unpin, HostError> {
    let groups = [MulticastGroup::Ipv4Route, MulticastGroup::Ipv6Route];
    let (connection, _, changes) =
        rtnetlink::new_multicast_connection(&groups).map_err(HostError::Socket)?;
    tokio::spawn(connection);
    Ok(changes)
}
