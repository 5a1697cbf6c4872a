//! Lets the client of a UDP stream speak first when the stream gets a translation.
//!
//! The server keeps sending on the former way. If its packet opened the next flow, those of the client would be replies, which
//! the kernel does not translate. So two *holds* replace the flow: entries that match only one direction, and whose packets the
//! rules drop. That of the client ends first.

use weft_policy::Protocol;
use weft_policy::nft::{ENDING, Payload};

use super::{
    ASSURED, DELETE, DRAINING_TIME, Ending, Flow, NEW, SEEN_REPLY, STATUS, TIMEOUT, TUPLE_ORIG,
    TUPLE_REPLY,
};
use crate::netfilter::netlink::{ACK, CREATE, EXCLUSIVE, Netfilter, Request, Subsystem};

/// The seconds for which the server is held. WireGuard's usual keepalive takes 25.
const HOLDING_TIME: u32 = 30;
/// The same if it has opened the flow. It may be a client, whose stream pauses for that long.
const REVERSING_TIME: u32 = 10;

/// A packet can open a flow between the deletion and the creation of an entry.
const ATTEMPTS: usize = 5;

impl Flow {
    /// Returns whether it only holds the packets from [`Self::source`] to [`Self::asked`].
    pub(crate) fn is_hold(&self) -> bool {
        self.status & ENDING != 0 && self.original == self.reply
    }

    /// Replaces a UDP flow by holds, if it is to end so. Returns whether that has worked.
    pub(super) fn hold(&self, netlink: &mut Netfilter, ending: Ending) -> bool {
        let (client, server, seconds) = match ending {
            Ending::Hold => (&self.original, &self.reply, HOLDING_TIME),
            Ending::Reverse => (&self.reply, &self.original, REVERSING_TIME),
            Ending::Delete | Ending::Drain | Ending::Block => return false,
        };
        let status = (self.status | SEEN_REPLY | ASSURED | ENDING).to_be_bytes();
        let mut hold = |tuple: &[u8], seconds: u32| {
            let request = |kind, flags| {
                Request::new(Subsystem::Conntrack, kind, ACK | flags, self.family(), 0)
                    .nested(TUPLE_ORIG, tuple)
            };
            let creation = request(NEW, CREATE | EXCLUSIVE)
                .nested(TUPLE_REPLY, tuple)
                .attribute(TIMEOUT, &seconds.to_be_bytes())
                .attribute(STATUS, &status);
            (0..ATTEMPTS).any(|_| {
                // This fails if no entry has the tuple.
                let _ = netlink.ask(&request(DELETE, 0), |_| {});
                netlink.ask(&creation, |_| {}).is_ok()
            })
        };
        matches!(self.payload, Payload::Port(Protocol::Udp, _))
            && self.zone.is_none()
            && hold(client, DRAINING_TIME)
            && hold(server, seconds)
    }
}
