//! Notices that the kernel's table of neighbours fills up or overflows. It then drops packets to every address that has no entry.

use std::time::{Duration, Instant};

use netlink_packet_route::neighbour_table::{NeighbourTableAttribute, NeighbourTableMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkPayload};
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::{Code, Problem};

use crate::dump::{decode, encode};

/// The interval between readings.
const INTERVAL: Duration = Duration::from_secs(4);
/// The time for which the warning outlasts the last overflow.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The address families, each with its name in sysctls and the name of its table.
const FAMILIES: [(AddressFamily, &str, &str); 2] =
    [(AddressFamily::Inet, "ipv4", "arp_cache"), (AddressFamily::Inet6, "ipv6", "ndisc_cache")];

#[derive(Debug, Clone, Copy, Default)]
struct Reading {
    /// The number of entries that the kernel has refused.
    overflows: u64,
    limit: u32,
    entries: u32,
}

/// The history of one family's table.
#[derive(Debug, Default)]
struct Table {
    last: Option<Reading>,
    overflowed: Option<Instant>,
}

/// The tables of both families.
#[derive(Debug, Default)]
pub(crate) struct NeighbourTable {
    tables: [Table; 2],
    read_at: Option<Instant>,
}

impl NeighbourTable {
    /// Reads the kernel's counters if that is due, and returns the warnings.
    pub(crate) fn check(&mut self) -> Vec<Problem> {
        let now = Instant::now();
        if self.read_at.is_none_or(|time| time + INTERVAL <= now) {
            self.read_at = Some(now);
            for (table, (family, ..)) in self.tables.iter_mut().zip(FAMILIES) {
                read(family).into_iter().for_each(|reading| table.update(reading, now));
            }
        }
        let warning = |(table, (_, family, name)): (&Table, _)| {
            let Reading { limit, entries, .. } = table.last?;
            let setting = format!("net.{family}.neigh.default.gc_thresh3");
            let cause = if table.overflowed.is_some() {
                format!(
                    "the kernel's table of neighbours is full at {limit} entries ({setting}), so packets to further addresses are dropped"
                )
            } else if (limit - limit / 4..=limit).contains(&entries) {
                // Permanent entries do not count for the limit, so there can be more.
                format!(
                    "the kernel's table of neighbours has used three quarters of its {limit} entries ({setting}), and each Pod needs one for each partner"
                )
            } else {
                return None;
            };
            let raise = format!(
                "ip ntable change name {name} thresh3 {}",
                (u64::from(limit) * 4).max(4096)
            );
            Some(Code::NeighboursFull.with(Diagnosis::new(cause).run(raise)))
        };
        self.tables.iter().zip(FAMILIES).filter_map(warning).collect()
    }
}

impl Table {
    fn update(&mut self, reading: Reading, now: Instant) {
        let before = self.last.replace(reading).unwrap_or(reading);
        if reading.overflows > before.overflows {
            self.overflowed = Some(now);
        }
        self.overflowed.take_if(|time| *time + REMEMBERED <= now || reading.limit > before.limit);
    }
}

/// Returns the number of IPv4 neighbours that the host and all its Pods can have together.
pub fn neighbour_limit() -> Option<u32> {
    read(AddressFamily::Inet).map(|reading| reading.limit)
}

/// Reads the counters of a table. They are in the first message of its listing; the others are about interfaces.
fn read(family: AddressFamily) -> Option<Reading> {
    let mut request = NeighbourTableMessage::default();
    request.header.family = family;
    let socket = Socket::new(NETLINK_ROUTE).ok()?;
    socket
        .send(&encode(Message::GetNeighbourTable(request), NLM_F_REQUEST | NLM_F_DUMP), 0)
        .ok()?;
    let first = decode(&socket.recv_from_full().ok()?.0).next()?.payload;
    let NetlinkPayload::InnerMessage(Message::NewNeighbourTable(table)) = first else {
        return None;
    };
    let (mut overflows, mut limit, mut entries) = (None, None, 0);
    for attribute in table.attributes {
        match attribute {
            NeighbourTableAttribute::Stats(stats) => overflows = Some(stats.table_fulls),
            NeighbourTableAttribute::Threshold3(value) => limit = Some(value),
            NeighbourTableAttribute::Config(config) => entries = config.entries,
            _ => {}
        }
    }
    Some(Reading { overflows: overflows?, limit: limit?, entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_reports_its_limit() {
        assert!(read(AddressFamily::Inet).unwrap().limit > 0);
    }

    #[test]
    fn only_recent_overflows_at_the_present_limit_count() {
        let (mut table, start) = (Table::default(), Instant::now());
        let readings = [
            (0, 7, 1024),
            (4, 8, 1024),
            (60, 8, 1024),
            (64, 8, 1024),
            (68, 9, 1024),
            (72, 10, 4096),
        ];
        let warns = readings.map(|(second, overflows, limit)| {
            table.update(
                Reading { overflows, limit, entries: 0 },
                start + Duration::from_secs(second),
            );
            table.overflowed.is_some()
        });
        assert_eq!(warns, [false, true, true, false, true, false]);
    }
}
