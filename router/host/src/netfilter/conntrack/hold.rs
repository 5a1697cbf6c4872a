//! Lets the client of a UDP stream speak first when the stream gets a translation.
//!
//! The server keeps sending on the former way. If its packet opened the next flow, those of the client would be replies, which
//! the kernel does not translate. So two *holds* replace the flow: entries that match only one direction, and whose packets the
//! rules drop. That of the client ends first.

use weft_policy::Protocol;
use weft_policy::nft::{ENDING, Payload};

use super::{
    DELETE, DRAINING_TIME, Ending, Flow, NEW, SEEN_REPLY, STATUS, TIMEOUT, TUPLE_ORIG, TUPLE_REPLY,
    is_ending,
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
        is_ending(self.status) && self.original == self.reply
    }

    /// Replaces a UDP flow by holds, if it is to end so. Returns whether that has worked.
    pub(super) fn hold(&self, netlink: &mut Netfilter, ending: Ending) -> bool {
        let (client, server, seconds) = match ending {
            Ending::Hold => (&self.original, &self.reply, HOLDING_TIME),
            Ending::Reverse => (&self.reply, &self.original, REVERSING_TIME),
            Ending::Delete | Ending::Drain | Ending::Block => return false,
        };
        self.replace(netlink, [client, client], DRAINING_TIME)
            && self.replace(netlink, [server, server], seconds)
    }

    /// Replaces the entries with these tuples of a UDP flow by one that ends after some seconds. Returns whether that has worked.
    pub(super) fn replace(
        &self,
        netlink: &mut Netfilter,
        tuples: [&[u8]; 2],
        seconds: u32,
    ) -> bool {
        let request = |kind, flags, tuple| {
            Request::new(Subsystem::Conntrack, kind, ACK | flags, self.family(), 0)
                .nested(TUPLE_ORIG, tuple)
        };
        let creation = request(NEW, CREATE | EXCLUSIVE, tuples[0])
            .nested(TUPLE_REPLY, tuples[1])
            .attribute(TIMEOUT, &seconds.to_be_bytes())
            .attribute(STATUS, &(self.status | SEEN_REPLY | ENDING).to_be_bytes());
        matches!(self.payload, Payload::Port(Protocol::Udp, _))
            && self.zone.is_none()
            && (0..ATTEMPTS).any(|_| {
                for tuple in tuples {
                    // This fails if no entry has the tuple.
                    let _ = netlink.ask(&request(DELETE, 0, tuple), |_| {});
                }
                netlink.ask(&creation, |_| {}).is_ok()
            })
    }
}

#[cfg(test)]
mod tests {
    use weft_netio::netns::Netns;

    use super::super::{AF_INET6, BLOCKING_TIME, Conntrack, udp_tuple};
    use super::*;

    /// Without an entry, a reply would open the denied flow from the other side.
    #[test]
    #[ignore = "needs root"]
    fn flow_stays_blocked_if_a_packet_has_renewed_it_while_it_was_ended() {
        const CONFIRMED: u32 = 8;
        let test = || {
            let [one, other] = ["fd00::1", "fd00::2"].map(|ip| ip.parse().unwrap());
            let renewed = Request::new(Subsystem::Conntrack, NEW, CREATE | ACK, AF_INET6, 0)
                .nested(TUPLE_ORIG, &udp_tuple(one, other))
                .nested(TUPLE_REPLY, &udp_tuple(other, one))
                .attribute(TIMEOUT, &120_u32.to_be_bytes())
                .attribute(STATUS, &(CONFIRMED | ENDING).to_be_bytes());
            let mut conntrack = Conntrack::default();
            conntrack.netlink.ask(&renewed, |_| {}).unwrap();
            conntrack.end(None, |_| Some(Ending::Block)).unwrap();
            let is_blocked = |flow: &Flow| is_ending(flow.status) && flow.expires <= BLOCKING_TIME;
            assert_eq!(conntrack.delete(None, is_blocked).unwrap(), 1);
        };
        Netns::unshared().unwrap().run(test).unwrap();
    }
}
