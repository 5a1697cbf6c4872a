//! The packet that a trace sends, and the frame in which a Pod would send it.

use std::net::IpAddr;

use weft_api::enforcement::ExplainQuery;
use weft_api::publish::PortProtocol;
use weft_api::trace::Tuple;
use weft_crypto::PeerName;
use weft_layout::{Mac, ROUTER_MAC, mac_for, ring_address};
use weft_policy::{Family, Protocol, Traffic};

use super::explain::{find_endpoint, has_several_receivers, parse_port, towards, traffic};
use crate::Engine;

/// The first packet of a connection that enters the mesh at this node. Its source port is 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FirstPacket {
    /// Its protocol and ends.
    pub tuple: Tuple,
    /// Its sender.
    pub sender: Sender,
}

/// The sender of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sender {
    /// The host.
    Host,
    /// A Pod of this node.
    Pod {
        /// Its port at the bridge.
        port: String,
        /// The source and the destination of its frame.
        macs: [Mac; 2],
    },
    /// A machine outside the mesh.
    Outside,
}

impl Engine {
    /// Returns the packet that a trace sends from this node.
    ///
    /// # Errors
    /// The reason why there is no such packet.
    pub fn first_packet(&self, query: &ExplainQuery) -> Result<FirstPacket, String> {
        let (state, addresses) = (self.policy.state(), self.addresses());
        let find = |text| find_endpoint(&state.cluster, text).map_err(|error| error.message);
        let (from, to) = (find(&query.from)?, find(&query.to)?);
        let (from, to) = (towards(from, to), towards(to, from));
        let ends = |family| {
            let ends = [from.address(family)?, to.address(family)?];
            ends.iter().all(|end| Family::of(*end) == family).then_some(ends)
        };
        let [source, destination] = (ends(Family::V4).or_else(|| ends(Family::V6)))
            .ok_or("the ends have no address family in common")?;
        let port = parse_port(&query.port).and_then(|port| traffic(&port, to));
        let (protocol, port) = match port.map_err(|error| error.message)? {
            Traffic::Port(Protocol::Tcp, port) => (PortProtocol::Tcp, port),
            Traffic::Port(Protocol::Udp, port) => (PortProtocol::Udp, port),
            Traffic::Port(Protocol::Sctp, port) => (PortProtocol::Sctp, port),
            _ => return Err("the protocol has no ports".to_owned()),
        };
        if has_several_receivers(destination, &self.settings.ranges) {
            return Err(format!("{destination} has several receivers"));
        }
        let source = addresses.seen_on(&addresses.own, source);
        let sender = match self.port_of(source) {
            _ if addresses.host_at(source).is_some_and(|host| host.node == addresses.own) => {
                Sender::Host
            }
            Some(_) if source == destination || destination.is_loopback() => {
                return Err("it would not leave the Pod".to_owned());
            }
            Some(port) => {
                let macs = self.macs_from(port, destination);
                let macs = macs.ok_or("other software has connected the Pod")?;
                Sender::Pod { port: port.clone(), macs }
            }
            None if self.is_in_mesh(source) => return Err(format!("no Pod here has {source}")),
            None => Sender::Outside,
        };
        if sender == Sender::Host && protocol == PortProtocol::Sctp {
            return Err("weft cannot send SCTP from a host".to_owned());
        }
        let (source, destination) = ((source, 0).into(), (destination, port).into());
        Ok(FirstPacket { tuple: Tuple { protocol, source, destination }, sender })
    }

    fn is_in_mesh(&self, address: IpAddr) -> bool {
        self.settings.ranges.iter().any(|range| range.contains(&ring_address(address)))
    }

    /// Returns the port of the local Pod that may use an address.
    fn port_of(&self, address: IpAddr) -> Option<&String> {
        let (name, _) = self.policy.ports().iter().find(|(_, port)| {
            port.addresses.contains(&address)
                || port.prefixes.iter().any(|prefix| prefix.contains(&address))
        })?;
        Some(name)
    }

    /// Returns the source and the destination of the frames that the Pod at a port sends to an address, if it has the
    /// routes that Weft gave it.
    pub fn macs_from(&self, port: &str, to: IpAddr) -> Option<[Mac; 2]> {
        let ports = self.policy.ports();
        let own = ports.get(port).filter(|port| !port.external)?;
        let has_gateway = self.pods.connected().any(|pod| {
            !pod.gateways.is_empty() && pod.ips.iter().any(|ip| own.addresses.contains(&ip.addr()))
        });
        let next_hop = match ports.values().find(|port| port.addresses.contains(&to)) {
            Some(neighbour) => Mac::new(neighbour.mac),
            None if self.gateways().contains(&to) => self.settings.bridge_mac,
            None if self.is_in_mesh(to) => mac_for(ring_address(to)),
            None if has_gateway => self.settings.bridge_mac,
            None => ROUTER_MAC,
        };
        Some([Mac::new(own.mac), next_hop])
    }

    /// Returns the other node whose host may have an address, and whether this node is connected to it there.
    pub fn host_with(&self, address: IpAddr) -> Option<(PeerName, bool)> {
        let (peer, None) = self.mesh.find_target(&address.to_string()).ok()? else { return None };
        let is_linked = self.mesh.link_to(peer).is_some_and(|link| link.address.ip() == address);
        (peer != self.name()).then_some((peer, is_linked))
    }
}
