//! The first packet of a flow, from the facts of the simulated world.

use weft_histories::world::{MACHINE, Network, group_of};
use weft_histories::{Flow, Sender, Target};

use super::*;

/// The UDP port of all flows.
pub(super) const PORT: u16 = 7000;

/// The place from which a packet comes to a host's kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A program on the host.
    Host,
    /// A Pod whose default gateway is the host.
    RoutedPod,
    /// A Pod without a default gateway.
    BridgedPod,
    /// The data plane.
    Peer,
    /// The device in the host's LAN.
    Lan,
    /// A client of a published port. The destination is already that of the Pod.
    Internet,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Packet {
    pub(super) origin: Origin,
    pub(super) source: IpAddr,
    /// The receiver's address.
    pub(super) destination: IpAddr,
    /// The multicast group to which the packet goes instead. Only the receiver's copy is followed.
    pub(super) group: Option<IpAddr>,
}

impl Packet {
    /// Returns the source and the destination in its header.
    pub(super) fn header(self) -> [IpAddr; 2] {
        [self.source, self.group.unwrap_or(self.destination)]
    }
}

impl Simulation {
    /// Returns the running Pod at which packets to a target end, and its host.
    pub(super) fn receiver(&self, to: Target) -> Option<(PodId, Host)> {
        let found = self.pods.iter().find(|(id, pod)| match to {
            Target::Pod(to) | Target::Group(to) => to == **id,
            Target::Further(to) => to == **id && pod.is_router,
            Target::Port(host) => host == pod.host && pod.publishes,
            _ => false,
        });
        found.map(|(id, pod)| (*id, pod.host))
    }

    /// Returns the host at which a flow enters the mesh, and its packet there. Returns `None` if an end has no address.
    pub(super) fn first_packet(&self, flow: Flow) -> Option<(Host, Packet)> {
        let family = usize::from(flow.is_ipv6);
        let outside = |network: Network| network.address(MACHINE, flow.is_ipv6);
        let of_host =
            |host| self.shell(host).published.kernel.host.addresses.get(family).map(IpNet::addr);
        let (entry, origin, source) = match flow.from {
            Sender::Pod(id) => {
                let pod = self.pods.get(&id)?;
                let origin = if pod.has_gateway { Origin::RoutedPod } else { Origin::BridgedPod };
                (pod.host, origin, self.addresses[&id][family])
            }
            Sender::Host(host) => (host, Origin::Host, of_host(host)?),
            Sender::Device => (EDGE, Origin::Lan, outside(Network::Lan(1))),
            Sender::Internet => {
                (self.receiver(flow.to)?.1, Origin::Internet, outside(Network::Internet))
            }
        };
        let destination = match flow.to {
            Target::Pod(_) | Target::Group(_) | Target::Port(_) => {
                self.addresses[&self.receiver(flow.to)?.0][family]
            }
            Target::Host(host) => of_host(host)?,
            // Only the kernel decides about these.
            Target::Service(_) | Target::NodePort(_) | Target::ClosedGateway(_) => return None,
            Target::Further(id) => outside(Network::Further(id)),
            Target::Device(lan) => outside(Network::Lan(lan)),
            Target::Alias => outside(Network::Alias),
            Target::Internet => outside(Network::Internet),
        };
        let group =
            if let Target::Group(id) = flow.to { Some(group_of(id, flow.is_ipv6)) } else { None };
        Some((entry, Packet { origin, source, destination, group }))
    }
}
