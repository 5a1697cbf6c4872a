//! Watches the host's routes for conflicts with the address ranges, which other software may cause at any time.
//!
//! A router may have a million routes, and change thousands in a second. So they are listed only at the start, and when a
//! change can concern the ranges.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::RouteHeader;
use rtnetlink::MulticastGroup;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::warn;
use weft_desired::host::HostEvent;

use crate::changes::Notifications;
use crate::desired::HostRequest;
use crate::dump::table_of;
use crate::networks::is_candidate;
use crate::routes::{is_announcement, is_default, overlapped_range};
use crate::{HostError, connect, overlapping_route};

/// The least time between two listings, and between two that are needed only because notifications were lost.
const PAUSE: Duration = Duration::from_secs(1);
const LONG_PAUSE: Duration = Duration::from_secs(60);

/// The kernel deletes the IPv4 routes of an interface or an address without a notification of their own.
const GROUPS: &[MulticastGroup] = &[
    MulticastGroup::Ipv4Route,
    MulticastGroup::Ipv6Route,
    MulticastGroup::Ipv4Rule,
    MulticastGroup::Ipv6Rule,
    MulticastGroup::Link,
    MulticastGroup::Ipv4Ifaddr,
];

/// Starts a task that reports each change of the conflict. If one of Weft's own routes is deleted, or any routing rule
/// changes, it requests a check.
///
/// # Errors
/// No netlink socket can be opened.
pub(crate) fn watch_routes(
    ranges: Vec<IpNet>,
    bridge: String,
    requests: mpsc::UnboundedSender<HostRequest>,
    events: mpsc::Sender<HostEvent>,
) -> Result<(), HostError> {
    let (handle, mut notifications) = (connect()?, Notifications::subscribe(GROUPS)?);
    tokio::spawn(async move {
        let (mut reported, mut listed) = (None, Instant::now());
        let mut due = Some(listed);
        // Weft leaves a table at the first route of other software.
        let mut taken = BTreeSet::new();
        loop {
            let pause = tokio::select! {
                notification = notifications.next() => match notification {
                    Some(Message::DelRoute(route)) if is_announcement(&route) => {
                        // The reconciler is gone only when the daemon stops.
                        let _ = requests.send(HostRequest::Check);
                        continue;
                    }
                    Some(Message::NewRule(_) | Message::DelRule(_)) => {
                        let _ = requests.send(HostRequest::Check);
                        continue;
                    }
                    Some(Message::NewRoute(route) | Message::DelRoute(route)) => {
                        // It decides whether a rule for its table matters.
                        let is_uplink = is_default(&route) && route.header.table != RouteHeader::RT_TABLE_MAIN;
                        let table = table_of(&route);
                        if is_uplink || is_candidate(table) && !is_announcement(&route) && taken.insert(table) {
                            let _ = requests.send(HostRequest::Check);
                        }
                        overlapped_range(&route, &ranges).map(|_| PAUSE)
                    }
                    Some(_) => reported.as_ref().map(|_| PAUSE),
                    None => {
                        let _ = requests.send(HostRequest::Check);
                        Some(LONG_PAUSE)
                    }
                },
                () = sleep_until(due.unwrap_or(listed)), if due.is_some() => {
                    let found = overlapping_route(&handle, &ranges, &bridge).await;
                    (listed, due) = (Instant::now(), None);
                    match found.map(|found| found.map(|overlap| overlap.diagnosis())) {
                        Ok(conflict) if conflict == reported => None,
                        Ok(conflict) => {
                            reported.clone_from(&conflict);
                            if events.send(HostEvent::RouteConflict(conflict)).await.is_err() {
                                return;
                            }
                            None
                        }
                        Err(error) => {
                            warn!(%error, "cannot check the host's routes");
                            Some(LONG_PAUSE)
                        }
                    }
                }
            };
            due = due.into_iter().chain(pause.map(|pause| listed + pause)).min();
        }
    });
    Ok(())
}
