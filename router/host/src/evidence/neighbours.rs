//! Has the kernel ask machines by ARP or neighbour discovery. Every machine answers these, whatever its firewall drops.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteFlags;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NetlinkPayload};
use weft_desired::evidence::{CHECK_TIME, Check, Neighbours};
use weft_wiring::messages::{device, gateway};

use crate::dump::{decode, encode};
use crate::routing::{get_route, neighbour, neighbour_request};

/// The maximum number of machines that one check asks.
const MAX_ASKED: usize = 8;

/// The interval between two looks at the answers, and the time for the first machine before the others are asked.
const INTERVAL: Duration = Duration::from_millis(100);
const HEAD_START: Duration = Duration::from_millis(300);

/// The questions of one check.
#[derive(Default)]
struct Inquiry {
    interface: u32,
    is_router: bool,
    waiting: Vec<IpAddr>,
    asked: Vec<IpAddr>,
    answered: Option<IpAddr>,
}

/// Returns the result for each check, after [`CHECK_TIME`] at the latest.
pub(super) fn ask(checks: &[Check]) -> Vec<Neighbours> {
    let Ok(socket) = Socket::new(NETLINK_ROUTE) else {
        return vec![Neighbours::Unknown; checks.len()];
    };
    let (start, table) = (Instant::now(), table(&socket));
    let mut all: Vec<_> =
        checks.iter().map(|it| Inquiry::new(&socket, it, &table).unwrap_or_default()).collect();
    loop {
        let count = if start.elapsed() < HEAD_START { 1 } else { MAX_ASKED };
        let open = all.iter_mut().map(|it| it.advance(&socket, count)).filter(|is_open| *is_open);
        if open.count() == 0 || start.elapsed() >= CHECK_TIME {
            return all.into_iter().map(Inquiry::result).collect();
        }
        std::thread::sleep(INTERVAL);
    }
}

/// Returns the state of each of the kernel's neighbours, by its interface and address.
fn table(socket: &Socket) -> BTreeMap<(u32, IpAddr), NeighbourState> {
    let (mut found, request) =
        (BTreeMap::new(), Message::GetNeighbour(NeighbourMessage::default()));
    if socket.send(&encode(request, NLM_F_REQUEST | NLM_F_DUMP), 0).is_err() {
        return found;
    }
    while let Ok((bytes, _)) = socket.recv_from_full() {
        for message in decode(&bytes) {
            let NetlinkPayload::InnerMessage(Message::NewNeighbour(entry)) = message.payload else {
                return found;
            };
            let address = entry.attributes.iter().find_map(|attribute| match attribute {
                NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some((*ip).into()),
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => Some((*ip).into()),
                _ => None,
            });
            found.extend(address.map(|it| ((entry.header.ifindex, it), entry.header.state)));
        }
    }
    found
}

/// Returns the order in which a machine is asked, unless the kernel never asks it.
fn rank(state: NeighbourState) -> Option<u8> {
    match state {
        NeighbourState::Reachable => Some(0),
        NeighbourState::Delay | NeighbourState::Probe | NeighbourState::Stale => Some(1),
        NeighbourState::Incomplete => Some(2),
        NeighbourState::Failed | NeighbourState::None => Some(3),
        _ => None,
    }
}

/// Has the kernel ask a machine. Returns whether it does.
pub(crate) fn solicit(socket: &Socket, address: IpAddr, interface: u32) -> bool {
    let mut request = neighbour_request(address, interface);
    let entry = neighbour(socket, address, interface);
    // The kernel would drop such a flag of other software.
    if entry.as_ref().is_some_and(|it| !(it.header.flags - NeighbourFlags::Router).is_empty()) {
        return false;
    }
    match entry.map_or(Some(3), |it| rank(it.header.state)) {
        // Packets go on using the known address.
        Some(0 | 1) => request.header.state = NeighbourState::Probe,
        Some(_) => request.header.flags = NeighbourFlags::Use,
        None => return false,
    }
    let request = encode(Message::NewNeighbour(request), NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE);
    let is_done = socket.send(&request, 0).is_ok() && socket.recv_from_full().is_ok();
    // A tunnel has no neighbours.
    is_done
        && neighbour(socket, address, interface).is_some_and(|it| rank(it.header.state).is_some())
}

impl Inquiry {
    fn new(
        socket: &Socket,
        check: &Check,
        table: &BTreeMap<(u32, IpAddr), NeighbourState>,
    ) -> Option<Self> {
        let route = get_route(socket, check.sample, RouteFlags::empty(), &[])?;
        let (interface, router) = (device(&route)?, gateway(&route));
        let mut waiting = Vec::from_iter(router);
        if router.is_none() && check.network.prefix_len() > 0 {
            let is_inside =
                |(on, address): &(u32, IpAddr)| *on == interface && check.network.contains(address);
            let others =
                table.iter().filter(|(key, _)| is_inside(key) && !check.known.contains(&key.1));
            let mut others: Vec<_> =
                others.filter_map(|(key, state)| Some((rank(*state)?, key.1))).collect();
            others.sort_unstable();
            let known = check.known.iter().copied().take(MAX_ASKED / 2);
            waiting = known.chain(others.into_iter().map(|it| it.1)).take(MAX_ASKED).collect();
            waiting.reverse();
        }
        Some(Self { interface, is_router: router.is_some(), waiting, ..Self::default() })
    }

    /// Looks for an answer, and asks up to `count` machines in all. Returns whether an answer may still come.
    fn advance(&mut self, socket: &Socket, count: usize) -> bool {
        let answers = |address: &IpAddr| {
            let entry = neighbour(socket, *address, self.interface);
            entry.is_some_and(|it| it.header.state == NeighbourState::Reachable)
        };
        self.answered = self.answered.or_else(|| self.asked.iter().copied().find(answers));
        while self.answered.is_none()
            && self.asked.len() < count
            && let Some(address) = self.waiting.pop()
        {
            self.asked.extend(solicit(socket, address, self.interface).then_some(address));
        }
        self.answered.is_none() && !self.asked.is_empty()
    }

    fn result(self) -> Neighbours {
        match self.answered {
            Some(address) if self.is_router => Neighbours::Router(address),
            Some(address) => Neighbours::Machine(address),
            None if self.asked.is_empty() => Neighbours::Unknown,
            None => Neighbours::Silent(self.asked),
        }
    }
}
