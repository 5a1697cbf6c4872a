//! Deletes flows from the kernel's connection tracking: those that policies no longer allow, and those of a Pod that opened
//! too many.
//!
//! The next packet of a deleted flow is evaluated by the rules in force, like the first packet of a new one. UDP has no
//! first packet, so a reply that is under way would open the flow again in the other direction, without its translation, and past
//! the policy that has denied it. So a UDP flow first gets a short, fixed timeout, during which the rules drop its packets.
//!
//! All Pods and the node share one table of tracked connections. When it is full, the kernel drops the first packet of
//! every new connection. It makes room only by deleting unanswered ones. Two Pods can fill the table within seconds by
//! opening TCP connections to each other, and the kernel keeps an idle connection for five days.

pub(crate) mod events;
mod hold;
mod index;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tracing::debug;
use weft_policy::Protocol;
use weft_policy::nft::{ENDING, Payload, Port};

use super::netlink::{
    ACK, CREATE, DUMP, Netfilter, Request, Subsystem, array, attribute, find, ip_from, nested,
    number,
};
use super::transaction::octets;
use crate::sysctl;

/// Messages and attributes of `linux/netfilter/nfnetlink_conntrack.h`.
const NEW: u8 = 0;
pub(super) const GET: u8 = 1;
pub(super) const DELETE: u8 = 2;
pub(super) const TUPLE_ORIG: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOINFO: u16 = 4;
const TIMEOUT: u16 = 7;
const MARK: u16 = 8;
const ID: u16 = 12;
const ZONE: u16 = 18;
pub(super) const TUPLE_IP: u16 = 1;
pub(super) const TUPLE_PROTO: u16 = 2;
pub(super) const IP_SOURCE: [u16; 2] = [1, 3];
pub(super) const IP_DESTINATION: [u16; 2] = [2, 4];
const FILTER: u16 = 25;
const FILTER_ORIG: u16 = 1;
const FILTER_REPLY: u16 = 2;
const FILTER_SOURCE: u32 = 1;
const FILTER_DESTINATION: u32 = 2;
pub(super) const PROTO_NUMBER: u16 = 1;
pub(super) const PROTO_SOURCE_PORT: u16 = 2;
pub(super) const PROTO_DESTINATION_PORT: u16 = 3;
const PROTOINFO_TCP: u16 = 1;
const TCP_FLAGS: [u16; 2] = [4, 5];
const WINDOW_SCALE: u8 = 0x01;
const SACK_PERMITTED: u8 = 0x02;
const BE_LIBERAL: u8 = 0x08;
const SEEN_REPLY: u32 = 2;
const ASSURED: u32 = 4;
const ICMP_TYPE: [u16; 2] = [5, 8];

/// The maximum number of addresses that are queried one by one. A complete listing costs as much as about fifteen queries.
const MAX_FILTERED: usize = 12;
/// Each query walks through all buckets of the table. If less than this part of it is used, in percent, one listing is faster.
const SPARSE: usize = 10;

/// The seconds for which the packets of a UDP flow are dropped, if it may go on with another translation.
const DRAINING_TIME: u32 = 2;
/// The same if a policy denies it. On a congested line, a reply can be under way for several seconds.
const BLOCKING_TIME: u32 = 10;

/// The lowest port that Linux gives to clients by default.
pub(crate) const FIRST_CLIENT_PORT: u16 = 32768;

pub(super) const AF_INET: u8 = 2;
pub(super) const AF_INET6: u8 = 10;

/// The number of tracked connections in this network namespace, and their maximum.
const COUNT: &str = "/proc/sys/net/netfilter/nf_conntrack_count";
const MAX: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
/// The table is nearly full when this part of it is used, in percent.
const NEARLY_FULL: usize = 90;
/// A Pod may have opened this part of the maximum when the table is nearly full, in percent.
const SHARE: usize = 25;

/// The use of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) count: usize,
    pub(crate) max: usize,
}

impl Usage {
    /// Reads it; `None` if the kernel tracks no connections.
    pub(crate) fn read() -> Option<Self> {
        let number = |path| usize::try_from(sysctl::watch(path).ok()?).ok();
        Some(Self { count: number(COUNT)?, max: number(MAX)? })
    }

    pub(crate) fn is_nearly_full(self) -> bool {
        self.reaches(NEARLY_FULL)
    }

    fn reaches(self, percent: usize) -> bool {
        self.count.saturating_mul(100) >= self.max.saturating_mul(percent)
    }
}

/// A tracked flow.
#[derive(Debug)]
pub(crate) struct Flow {
    /// The address that opened it.
    pub(crate) source: IpAddr,
    /// The address that it was opened to, before DNAT.
    pub(crate) asked: IpAddr,
    /// The address that it goes to, after DNAT.
    pub(crate) destination: IpAddr,
    /// The address that replies go to: the source, or its address after SNAT.
    pub(crate) answered: IpAddr,
    /// Its payload, with the port at [`Self::destination`].
    pub(crate) payload: Payload,
    /// The port at [`Self::asked`], if it has one.
    pub(crate) asked_port: Option<u16>,
    /// The port at [`Self::source`], if it has one.
    pub(crate) source_port: Option<u16>,
    /// Whether it is a TCP connection whose handshake the kernel has not seen.
    pub(crate) lacks_start: bool,
    pub(crate) mark: u32,
    status: u32,
    /// The kernel's number for it, which no other flow has at the same time.
    id: u32,
    /// The time until the kernel forgets it if no further packet arrives, in seconds.
    expires: u32,
    /// The tuple and the zone by which the kernel finds it, as the kernel has encoded them.
    original: Vec<u8>,
    zone: Option<[u8; 2]>,
    /// The tuple of its replies.
    reply: Vec<u8>,
}

impl Flow {
    /// Returns an unanswered UDP flow from a source to an address and port, which goes to a destination.
    #[cfg(test)]
    pub(crate) fn udp([source, asked, destination]: [IpAddr; 3], port: u16) -> Self {
        Self {
            source,
            asked,
            destination,
            answered: source,
            payload: Payload::Port(Protocol::Udp, port),
            asked_port: Some(port),
            source_port: None,
            lacks_start: false,
            mark: 0,
            status: 0,
            id: 0,
            expires: 30,
            original: Vec::new(),
            zone: None,
            reply: Vec::new(),
        }
    }

    fn family(&self) -> u8 {
        if self.source.is_ipv4() { AF_INET } else { AF_INET6 }
    }

    /// Returns a request about this flow.
    fn request(&self, kind: u8) -> Request {
        let request = Request::new(Subsystem::Conntrack, kind, ACK, self.family(), 0)
            .nested(TUPLE_ORIG, &self.original)
            .attribute(ID, &self.id.to_be_bytes());
        self.zone.iter().fold(request, |request, zone| request.attribute(ZONE, zone))
    }

    /// Gives a UDP flow its fixed timeout. Returns whether it has that now.
    fn drain(&self, netlink: &mut Netfilter, seconds: u32) -> bool {
        if !matches!(self.payload, Payload::Port(Protocol::Udp, _)) {
            return false;
        }
        // A packet may set `SEEN_REPLY` and `ASSURED` meanwhile, and the kernel refuses to clear them. `ENDING` has the latter.
        let status = (self.status | SEEN_REPLY | ENDING).to_be_bytes();
        let change = self.request(NEW).attribute(STATUS, &status);
        // This fails if the timeout is fixed already. A packet can also renew it just before it is.
        let _ = netlink.ask(&change.attribute(TIMEOUT, &seconds.to_be_bytes()), |_| {});
        let mut now = None;
        let _ = netlink.ask(&self.request(GET), |message| now = read(message));
        now.is_some_and(|it| is_ending(it.status) && it.expires <= BLOCKING_TIME)
            || self.replace(netlink, [&self.original, &self.reply], seconds)
    }

    /// Returns whether a packet has come back.
    pub(crate) fn is_answered(&self) -> bool {
        self.status & SEEN_REPLY != 0
    }

    /// Returns whether its source or its destination is among these addresses. `None` stands for all.
    fn is_at(&self, at: Option<&BTreeSet<IpAddr>>) -> bool {
        at.is_none_or(|at| at.contains(&self.source) || at.contains(&self.destination))
    }

    /// Returns whether one of its addresses is among these.
    fn concerns(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        let own = [self.source, self.asked, self.destination, self.answered];
        own.iter().any(|address| addresses.contains(address))
    }
}

/// The way in which a flow ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It is deleted.
    Delete,
    /// The same, but the packets of a UDP flow are first dropped for [`DRAINING_TIME`].
    Drain,
    /// The same, for [`BLOCKING_TIME`].
    Block,
    /// As [`Self::Drain`], and only the client can open the next flow. See [`hold`].
    Hold,
    /// The same, if the client is the destination of the flow.
    Reverse,
}

/// A reader of flows, which must see them before they end.
pub(crate) trait Witness: Debug + Send + Sync {
    fn take_last_look(&self);
}

/// The kernel's connection tracking.
#[derive(Debug, Default)]
pub(crate) struct Conntrack {
    netlink: Netfilter,
    /// Deletes flows while the other socket lists them.
    deleting: Netfilter,
    /// Whether filters for IPv6 addresses select the right flows, once that was tested.
    filters_ipv6: Option<bool>,
    pub(crate) index: index::Index,
    witness: Option<Arc<dyn Witness>>,
}

impl Conntrack {
    pub(crate) fn new(witness: Option<Arc<dyn Witness>>) -> Self {
        Self { witness, ..Self::default() }
    }

    /// Must come before each walk that may end flows. `at` are their addresses, if these are known.
    fn begin_walk(&self, at: Option<&BTreeSet<IpAddr>>) {
        debug!(?at, "walking through the tracked flows");
        self.witness.iter().for_each(|witness| witness.take_last_look());
    }

    /// Deletes the flows of the addresses in `moved`, and then ends others as [`Self::end`] does. If both need a listing, they
    /// share it.
    pub(crate) fn forget_and_end(
        &mut self,
        moved: &BTreeSet<IpAddr>,
        at: Option<&BTreeSet<IpAddr>>,
        judge: impl Fn(&Flow) -> Option<Ending>,
    ) -> io::Result<usize> {
        let moved = &self.index.used(moved);
        if moved.is_empty() || self.flush(moved) {
            return self.end(at, judge);
        }
        self.end(None, |flow| {
            if flow.concerns(moved) {
                return Some(Ending::Delete);
            }
            Some(flow).filter(|flow| flow.is_at(at)).and_then(&judge)
        })
    }

    /// Lets the kernel select and delete the flows of these addresses, and returns whether it could. This takes about 0.1 ms
    /// for each end and address, which is a sixtieth of the time of a listing.
    fn flush(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        if !self.can_filter(addresses) {
            return false;
        }
        self.begin_walk(Some(addresses));
        let of = |address: &IpAddr| about(DELETE, ACK, *address, &[End::Source, End::Destination]);
        // Older kernels take the request for one about a single flow, and refuse it because the protocol
        // is missing.
        addresses.iter().flat_map(of).all(|request| self.netlink.ask(&request, |_| {}).is_ok())
    }

    /// Deletes the flows for which `doomed` returns true, and returns their number. With `at`, only flows with one of
    /// these addresses as [`Flow::source`] or [`Flow::destination`] are considered.
    ///
    /// # Errors
    /// The kernel could not list the flows or delete one. A flow that has ended in the meantime is no error.
    pub(crate) fn delete(
        &mut self,
        at: Option<&BTreeSet<IpAddr>>,
        doomed: impl Fn(&Flow) -> bool,
    ) -> io::Result<usize> {
        self.end(at, |flow| doomed(flow).then_some(Ending::Delete))
    }

    /// Ends each flow in the way that `judge` returns, if any. All else is as for [`Self::delete`].
    pub(crate) fn end(
        &mut self,
        at: Option<&BTreeSet<IpAddr>>,
        judge: impl Fn(&Flow) -> Option<Ending>,
    ) -> io::Result<usize> {
        let used = at.map(|at| self.index.used(at));
        let at = used.as_ref();
        if at.is_some_and(BTreeSet::is_empty) {
            return Ok(0);
        }
        self.begin_walk(at);
        let is_sparse = Usage::read().is_some_and(|usage| !usage.reaches(SPARSE));
        let requests: Vec<_> = match at {
            // Replies come from the destination. Kernels without filters list all flows.
            Some(addresses) if !is_sparse && self.can_filter(addresses) => addresses
                .iter()
                .flat_map(|address| about(GET, DUMP, *address, &[End::Source]))
                .collect(),
            _ => vec![Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0)],
        };
        let (mut deleted, mut failure) = (0, None);
        for request in &requests {
            self.netlink.ask(request, |message| {
                let Some(flow) = read(message).filter(|flow| flow.is_at(at)) else { return };
                let Some(ending) = judge(&flow) else { return };
                let seconds = if ending == Ending::Block { BLOCKING_TIME } else { DRAINING_TIME };
                if flow.hold(&mut self.deleting, ending)
                    || ending != Ending::Delete && flow.drain(&mut self.deleting, seconds)
                {
                    deleted += 1;
                    return;
                }
                match self.deleting.ask(&flow.request(DELETE), |_| {}) {
                    Ok(()) => deleted += 1,
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => failure = Some(error),
                }
            })?;
        }
        failure.map_or(Ok(deleted), Err)
    }

    /// Lets the TCP connections with an end in these ranges pass with any sequence number. After tracking has missed some of
    /// their segments, it would take all later ones for invalid.
    ///
    /// # Errors
    /// The kernel could not list the flows.
    pub(crate) fn relax_windows(&mut self, ranges: &[IpNet]) -> io::Result<()> {
        let flags = TCP_FLAGS.map(|direction| attribute(direction, &[BE_LIBERAL; 2]));
        let info = nested(PROTOINFO_TCP, &flags);
        let is_affected = |flow: &Flow| {
            let has_end = |it: &IpNet| it.contains(&flow.source) || it.contains(&flow.destination);
            matches!(flow.payload, Payload::Port(Protocol::Tcp, _)) && ranges.iter().any(has_end)
        };
        self.netlink.ask(&Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0), |message| {
            if let Some(flow) = read(message).filter(is_affected) {
                // The connection may have ended meanwhile.
                let _ = self.deleting.ask(&flow.request(NEW).nested(PROTOINFO, &info), |_| {});
            }
        })
    }

    /// Sets bits in the marks of some flows.
    ///
    /// # Errors
    /// The kernel could not list the flows.
    pub(crate) fn mark(&mut self, bits: u32, is_chosen: impl Fn(&Flow) -> bool) -> io::Result<()> {
        self.netlink.ask(&Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0), |message| {
            if let Some(flow) = read(message).filter(&is_chosen) {
                let request = flow.request(NEW).attribute(MARK, &(flow.mark | bits).to_be_bytes());
                // The flow may have ended meanwhile.
                let _ = self.deleting.ask(&request, |_| {});
            }
        })
    }

    /// Returns whether the flows of these addresses should be selected by filters.
    fn can_filter(&mut self, addresses: &BTreeSet<IpAddr>) -> bool {
        addresses.len() <= MAX_FILTERED
            && (addresses.iter().all(IpAddr::is_ipv4) || self.filters_ipv6())
    }

    /// Returns whether a filter for an IPv6 address finds its flow. Kernels without commit 1ae2d094b020 select all other IPv6
    /// flows instead, so a deletion would end the connections of the host.
    fn filters_ipv6(&mut self) -> bool {
        *self.filters_ipv6.get_or_insert_with(|| {
            // Addresses of the block for discarded packets (RFC 6666).
            let [one, other] = [1, 2].map(|last| IpAddr::from([0x100, 0, 0, 0, 0, 0, 6783, last]));
            let flow = Request::new(Subsystem::Conntrack, NEW, CREATE | ACK, AF_INET6, 0)
                .nested(TUPLE_ORIG, &udp_tuple(one, other))
                .nested(TUPLE_REPLY, &udp_tuple(other, one))
                .attribute(TIMEOUT, &5_u32.to_be_bytes());
            // If this fails, the flow is not found below.
            let _ = self.netlink.ask(&flow, |_| {});
            let mut found = None;
            for request in about(GET, DUMP, one, &[End::Source]).iter().take(1) {
                let _ = self.netlink.ask(request, |message| {
                    found = found.take().or(read(message).filter(|flow| flow.source == one));
                });
            }
            found.is_some_and(|flow| self.deleting.ask(&flow.request(DELETE), |_| {}).is_ok())
        })
    }

    /// Looks for the Pod that opened the most flows. If they are more than its share, deletes the half of them that would
    /// expire first. Those are the ones that ended, have no connection, or are idle for the longest time. Returns the Pod's
    /// port and the number of flows that it had.
    ///
    /// # Errors
    /// As for [`Self::delete`].
    pub(crate) fn relieve<'a>(
        &mut self,
        ports: &'a BTreeMap<String, Port>,
        max: usize,
    ) -> io::Result<Option<(&'a Port, usize)>> {
        let mut opened = BTreeMap::<IpAddr, Vec<(u32, u32)>>::new();
        self.netlink.ask(&Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0), |message| {
            if let Some(flow) = read(message) {
                opened.entry(flow.source).or_default().push((flow.expires, flow.id));
            }
        })?;
        let opened_by = |port: &'a Port| {
            let flows = port.addresses.iter().filter_map(|address| opened.get(address));
            (port, flows.flatten().copied().collect::<Vec<_>>())
        };
        let most = ports.values().map(opened_by).max_by_key(|(_, flows)| flows.len());
        let Some((port, mut flows)) =
            most.filter(|(_, flows)| flows.len().saturating_mul(100) > max.saturating_mul(SHARE))
        else {
            return Ok(None);
        };
        // Many flows can have the same time left, which has changed when the kernel lists them again.
        flows.sort_unstable();
        let half = flows.len().div_ceil(2);
        let doomed: BTreeSet<u32> = flows.iter().take(half).map(|(_, id)| *id).collect();
        self.delete(Some(&port.addresses), |flow| doomed.contains(&flow.id))?;
        Ok(Some((port, flows.len())))
    }
}

/// Returns whether the daemon has ended the flow with this status.
fn is_ending(status: u32) -> bool {
    status & ENDING == ENDING
}

/// An end of a tuple.
#[derive(Debug, Clone, Copy)]
enum End {
    Source,
    Destination,
}

/// Returns the tuple of a UDP flow between the discard ports of two IPv6 addresses.
fn udp_tuple(source: IpAddr, destination: IpAddr) -> Vec<u8> {
    let ip = [(IP_SOURCE[1], source), (IP_DESTINATION[1], destination)];
    let ip = ip.map(|(kind, address)| attribute(kind, &octets(address)));
    let protocol = [
        attribute(PROTO_NUMBER, &[Protocol::Udp.number()]),
        attribute(PROTO_SOURCE_PORT, &9_u16.to_be_bytes()),
        attribute(PROTO_DESTINATION_PORT, &9_u16.to_be_bytes()),
    ];
    [nested(TUPLE_IP, &ip), nested(TUPLE_PROTO, &protocol)].concat()
}

/// Creates requests for the flows with this address at one of these ends, for each tuple.
fn about(kind: u8, flags: u16, address: IpAddr, ends: &[End]) -> Vec<Request> {
    let request = |tuple, end: &End| {
        let ([v4, v6], flag) = match end {
            End::Source => (IP_SOURCE, FILTER_SOURCE),
            End::Destination => (IP_DESTINATION, FILTER_DESTINATION),
        };
        let (family, field) = if address.is_ipv4() { (AF_INET, v4) } else { (AF_INET6, v6) };
        let ip = nested(TUPLE_IP, &[attribute(field, &octets(address))]);
        let flags_of = |direction| if direction == tuple { flag } else { 0 };
        let filter = [(TUPLE_ORIG, FILTER_ORIG), (TUPLE_REPLY, FILTER_REPLY)]
            .map(|(direction, name)| attribute(name, &flags_of(direction).to_ne_bytes()));
        let request = Request::new(Subsystem::Conntrack, kind, flags, family, 0);
        request.nested(tuple, &ip).nested(FILTER, &filter.concat())
    };
    let of_tuple = |tuple| ends.iter().map(move |end| request(tuple, end));
    of_tuple(TUPLE_ORIG).chain(of_tuple(TUPLE_REPLY)).collect()
}

/// Reads a flow from its message; `None` if the message is malformed.
fn read(message: &[u8]) -> Option<Flow> {
    let original = find(message, TUPLE_ORIG)?;
    let reply = find(message, TUPLE_REPLY)?;
    let address = |tuple, kinds: [u16; 2]| {
        kinds.into_iter().find_map(|kind| ip_from(find(find(tuple, TUPLE_IP)?, kind)?))
    };
    let port = |tuple, kind| array(find(tuple, TUPLE_PROTO)?, kind).map(u16::from_be_bytes);
    let byte = |tuple, kind| array(find(tuple, TUPLE_PROTO)?, kind).map(u8::from_be_bytes);
    let payload = match byte(reply, PROTO_NUMBER)? {
        1 | 58 => Payload::Icmp(ICMP_TYPE.into_iter().find_map(|kind| byte(original, kind))?),
        2 => Payload::Igmp,
        other => match Protocol::ALL.into_iter().find(|protocol| protocol.number() == other) {
            Some(protocol) => Payload::Port(protocol, port(reply, PROTO_SOURCE_PORT)?),
            None => Payload::Other,
        },
    };
    let tcp = find(message, PROTOINFO).and_then(|it| find(it, PROTOINFO_TCP));
    let flags = tcp.and_then(|it| find(it, TCP_FLAGS[0])?.first().copied()).unwrap_or_default();
    Some(Flow {
        // The kernel assumes these options for a connection that it picks up (`tcp_new`).
        lacks_start: flags & (WINDOW_SCALE | SACK_PERMITTED | BE_LIBERAL)
            == SACK_PERMITTED | BE_LIBERAL,
        source_port: port(original, PROTO_SOURCE_PORT),
        source: address(original, IP_SOURCE)?,
        asked: address(original, IP_DESTINATION)?,
        destination: address(reply, IP_SOURCE)?,
        answered: address(reply, IP_DESTINATION)?,
        payload,
        id: number(message, ID)?,
        // Flows that hardware forwards have no timeout.
        expires: number(message, TIMEOUT).unwrap_or(u32::MAX),
        original: original.to_vec(),
        reply: reply.to_vec(),
        zone: array(message, ZONE),
        mark: number(message, MARK).unwrap_or_default(),
        status: number(message, STATUS)?,
        asked_port: port(original, PROTO_DESTINATION_PORT),
    })
}
