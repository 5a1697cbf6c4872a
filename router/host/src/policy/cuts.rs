//! Ends the established flows that new rules no longer allow.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use nix::ifaddrs::getifaddrs;
use tracing::debug;
use weft_policy::nft::{Packet, PacketState, PacketVerdict, Payload, Tightening};
use weft_policy::{PodGroup, Protocol};

use super::step::Installed;
use crate::netfilter::conntrack::{Conntrack, Ending, FIRST_CLIENT_PORT, Flow};

/// Returns whether a flow may have been tracked without any of its packets arriving, as behind a closed latch.
pub(super) fn lacks_handshake(flow: &Flow) -> bool {
    !matches!(flow.payload, Payload::Port(Protocol::Tcp, _)) || flow.lacks_start
}

/// Deletes the flows of the addresses in `moved`, and ends the chosen flows that the installed rules would not admit as new ones.
pub(super) fn cut_flows(
    conntrack: &mut Conntrack,
    bridge: &str,
    Installed { state, ruleset, .. }: &Installed,
    moved: &BTreeSet<IpAddr>,
    tightening: &Tightening,
    is_chosen: fn(&Flow) -> bool,
) -> io::Result<()> {
    let at = match tightening {
        Tightening::AtPorts(addresses, ports) => {
            Some(addresses).filter(|_| !conntrack.index.may_have_ports(ports))
        }
        Tightening::At(addresses) => Some(addresses),
        Tightening::Anywhere => None,
    };
    // Listing the host's addresses takes long on a host with many Pods.
    let listed = OnceCell::new();
    let is_denied = |packet: Packet| {
        let [forwarded, to_host] = [ruleset.run(&packet), ruleset.run_to_host(&packet)]
            .map(|it| it == PacketVerdict::Dropped);
        let is_dropped = |listed: &BTreeSet<IpAddr>| {
            // The bridge may lack its addresses while it is being repaired.
            let is_own = |it| listed.contains(it) || state.gateway.addresses.contains(it);
            // Policies do not apply to the connections that the node itself opens.
            !is_own(&packet.source) && if is_own(&packet.destination) { to_host } else { forwarded }
        };
        (forwarded || to_host) && listed.get_or_init(own_addresses).as_ref().is_ok_and(is_dropped)
    };
    let judge = |flow: &Flow| {
        (is_chosen(flow) && !flow.is_hold() && first_packets(flow, bridge).any(is_denied))
            .then_some(Ending::Block)
    };
    let deleted = conntrack.forget_and_end(moved, at, judge)?;
    debug!(
        deleted,
        "deleted connections of moved addresses, and those that policies no longer allow"
    );
    listed.into_inner().transpose().map(drop)
}

/// Returns the packets that may have opened a flow.
///
/// If connection tracking has missed the start of a TCP connection, it takes the first end that sends for the client. So both ends
/// count then, unless the ports confirm that choice.
fn first_packets(flow: &Flow, bridge: &str) -> impl Iterator<Item = Packet> {
    let is_translated = flow.asked != flow.destination;
    let tracked = Packet {
        from: bridge.to_owned(),
        to: bridge.to_owned(),
        state: if is_translated { PacketState::Translated } else { PacketState::New },
        source: flow.source,
        destination: flow.destination,
        payload: flow.payload,
        receiver: None,
    };
    let is_confirmed =
        flow.asked_port < Some(FIRST_CLIENT_PORT) && flow.source_port >= Some(FIRST_CLIENT_PORT);
    let port = flow.source_port.filter(|_| flow.lacks_start && !is_translated && !is_confirmed);
    let opposite = port.map(|port| Packet {
        source: flow.destination,
        destination: flow.source,
        payload: Payload::Port(Protocol::Tcp, port),
        ..tracked.clone()
    });
    std::iter::once(tracked).chain(opposite)
}

/// Returns the addresses of other nodes' Pods that have ended.
pub(super) fn vacated(before: &[PodGroup], after: &[PodGroup]) -> BTreeSet<IpAddr> {
    let [before, after] = [(before, after), (after, before)].map(|(groups, others)| {
        let others: BTreeSet<_> = others.iter().map(|group| Arc::as_ptr(group).addr()).collect();
        let changed = groups.iter().filter(|group| !others.contains(&Arc::as_ptr(group).addr()));
        let pods = changed.flat_map(|group| group.iter());
        pods.flat_map(|pod| {
            pod.addresses.iter().map(move |address| (*address, &pod.namespace, &pod.name))
        })
        .collect::<BTreeSet<_>>()
    });
    before.difference(&after).map(|(address, ..)| *address).collect()
}

pub(super) fn own_addresses() -> io::Result<BTreeSet<IpAddr>> {
    Ok(getifaddrs()?.filter_map(|interface| ip_of(interface.address?)).collect())
}

fn ip_of(address: nix::sys::socket::SockaddrStorage) -> Option<IpAddr> {
    let four = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
    four.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::from(address.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_count_as_the_client_only_if_the_start_is_unknown_and_the_ports_leave_doubt() {
        let [one, other] = [1, 2].map(|last| IpAddr::from([10, 32, 0, last]));
        let ports = |from, to, lacks_start| {
            let mut flow = Flow::udp([one, other, other], to);
            flow.payload = Payload::Port(Protocol::Tcp, to);
            (flow.source_port, flow.lacks_start) = (Some(from), lacks_start);
            Vec::from_iter(first_packets(&flow, "weft").map(|it| (it.destination, it.payload)))
        };
        let tcp = |to, port| (to, Payload::Port(Protocol::Tcp, port));
        assert_eq!(ports(80, 40_000, false), [tcp(other, 40_000)]);
        assert_eq!(ports(80, 40_000, true), [tcp(other, 40_000), tcp(one, 80)]);
        assert_eq!(ports(50_051, 40_000, true), [tcp(other, 40_000), tcp(one, 50_051)]);
        assert_eq!(ports(40_000, 80, true), [tcp(other, 80)]);
    }
}
