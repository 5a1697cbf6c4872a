//! Follows the first packet of a flow through kernels, data planes and the underlay. The model has no part in this.

use weft_desired::evidence::internet;
use weft_histories::world::Network;
use weft_histories::{Flow, Sender, Source};

use super::super::dataplane::Frame;
use super::kernel::Way;
use super::packet::{Origin, PORT, Packet};
use super::steps::prefix;
use super::*;

/// The end of a packet's way through the mesh.
pub(super) struct Arrival {
    host: Host,
    source: Source,
    /// The network to which the host forwards the packet, if it leaves the mesh.
    network: Option<IpNet>,
}

impl Simulation {
    /// Returns the source with which a flow arrives, if the networks outside the mesh carry it too.
    pub(super) fn send(&mut self, flow: Flow) -> Option<Source> {
        let (Arrival { host, source, network }, now) = (self.follow(flow)?, self.mesh.now);
        let outside = &mut self.node(host).outside;
        network.is_none_or(|network| outside.forward(network, now)).then_some(source)
    }

    /// Follows a packet until it arrives or leaves the mesh.
    pub(super) fn follow(&mut self, flow: Flow) -> Option<Arrival> {
        let (mut host, first) = self.first_packet(flow)?;
        let comes_from = match flow.from {
            Sender::Device => Some(prefix(Network::Lan(1), flow.is_ipv6)),
            Sender::Internet => Some(internet(first.source)),
            Sender::Pod(_) | Sender::Host(_) => None,
        };
        if comes_from.is_some_and(|it| self.node(host).outside.dead.contains(&it)) {
            return None;
        }
        let receiver = self.receiver(flow.to).map(|(_, host)| host);
        let (mut way, source) = self.machine(host)?.send(first)?;
        if let Way::DataPlane(mac) = way {
            let packet = Packet { origin: Origin::Peer, source, ..first };
            let frame = Frame::new(mac, packet.header(), PORT);
            let (next, mac) = self.carry(host, &frame, packet.group.and(receiver))?;
            (host, way) = (next, self.machine(next)?.receive(mac, packet)?);
        }
        let kept = if source == first.source { Source::Own } else { Source::Alias };
        let (source, network) = match way {
            Way::Pod if receiver != Some(host) => return None,
            // A frame that came from the mesh never goes back into it.
            Way::DataPlane(_) => return None,
            Way::Pod | Way::Host => (kept, None),
            Way::Lan { network, masquerades: false } => (kept, Some(network)),
            Way::Lan { network, masquerades: true } => (Source::Lan(host), Some(network)),
            Way::Uplink => (Source::Uplink(host), Some(internet(source))),
        };
        Some(Arrival { host, source, network })
    }

    /// Carries a frame from one data plane to the next. Returns the host of that, and the destination with which the frame enters
    /// its bridge. Of several copies, only that for the host `member` is followed.
    fn carry(&mut self, from: Host, frame: &Frame, member: Option<Host>) -> Option<(Host, Mac)> {
        let [sent, held] = self.shell(from).published.data_plane.send(frame);
        let host_of = |node: &PeerName| self.mesh.names[node] + 1;
        let next = *sent.iter().chain(&held).find(|it| member.is_none_or(|m| m == host_of(it)))?;
        let (to, sender) = (host_of(&next), self.mesh.name(from - 1));
        // The host may have got a new identity.
        if next != self.mesh.name(to - 1) {
            return None;
        }
        self.node(from).talks_to.insert(next);
        self.node(to).talks_to.insert(sender);
        if held.contains(&next) || !self.mesh.passes(from - 1, to - 1) {
            return None;
        }
        Some((to, self.shell(to).published.data_plane.receive(sender, frame)?))
    }
}
