//! Learns of new flows, and of their replies. It changes nothing.

use std::io;

use super::{
    ASSURED, Flow, GET, PROTOINFO, PROTOINFO_TCP, SEEN_REPLY, STATUS, TUPLE_ORIG, ZONE, is_ending,
    read,
};
use crate::netfilter::netlink::{DUMP, Netfilter, Request, Subsystem, array, find, number};
use crate::sysctl;

/// The multicast group for new flows. That for changes would cost five more messages for each TCP connection.
const GROUP: u32 = 1;

/// The attribute with the state of a TCP connection, and the state after the handshake.
const TCP_STATE: u16 = 1;
const ESTABLISHED: u8 = 3;

/// The maximum length of the message about one flow.
const LENGTH: usize = 1024;

/// Opens a socket that learns of each new flow.
pub(crate) fn subscribe() -> io::Result<Netfilter> {
    Netfilter::subscribed(GROUP).inspect(Netfilter::enlarge)
}

/// Returns whether the kernel reports new flows.
pub(crate) fn are_reported() -> bool {
    sysctl::watch("/proc/sys/net/netfilter/nf_conntrack_events").is_ok_and(|mode| mode != 0)
}

/// Takes the next message from that socket.
///
/// # Errors
/// `WouldBlock` if there is none. Any other error means that messages were lost.
pub(crate) fn next(events: &Netfilter) -> io::Result<Option<Flow>> {
    events.take(&mut [0; LENGTH]).map(real_flow)
}

/// The flows that a listing must have. Older kernels always list all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    Answered,
    All,
}

/// Passes each flow to `each`, and whether it is still open.
pub(crate) fn list(
    netlink: &mut Netfilter,
    scope: Scope,
    mut each: impl FnMut(Flow, bool),
) -> io::Result<()> {
    let mut request = Request::new(Subsystem::Conntrack, GET, DUMP, 0, 0);
    if scope == Scope::Answered {
        request = request.attribute(STATUS, &SEEN_REPLY.to_be_bytes());
    }
    netlink.ask(&request, |message| {
        let Some(flow) = real_flow(message) else { return };
        let state =
            find(message, PROTOINFO).and_then(|info| array(find(info, PROTOINFO_TCP)?, TCP_STATE));
        let is_open = state.map_or(flow.status & ASSURED != 0, |state| state == [ESTABLISHED]);
        each(flow, is_open);
    })
}

/// Reads a flow, unless the daemon has made it up or ended it.
fn real_flow(message: &[u8]) -> Option<Flow> {
    read(message).filter(|flow| !is_ending(flow.status))
}

impl Flow {
    /// Asks whether a packet has come back by now. Returns `None` if the flow is gone, as after the reset from a closed port.
    pub(crate) fn has_reply(&self, netlink: &mut Netfilter) -> Option<bool> {
        let request = Request::new(Subsystem::Conntrack, GET, 0, self.family(), 0)
            .nested(TUPLE_ORIG, &self.original);
        let request = self.zone.iter().fold(request, |request, zone| request.attribute(ZONE, zone));
        let status = number(netlink.get(&request, &mut [0; LENGTH]).ok()?, STATUS)?;
        (!is_ending(status)).then_some(status & SEEN_REPLY != 0)
    }
}
