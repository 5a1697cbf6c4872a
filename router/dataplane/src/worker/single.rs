//! Sends single packets, outside of the workers' batches: probes, replies and rare kinds of paths.
//!
//! [`Shared::send`] has the sender for each kind of path.

use std::net::UdpSocket;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use weft_crypto::PeerName;
use weft_forwarding::{KernelPath, Local, Pair, Path, ProbeKind};
use weft_netio::batch::{Marks, SendBatch, send_one};
use weft_netio::tap::VNET_HEADER_LEN;

use super::local_end::source_of;
use super::{Shared, errors, payload, relay};
use crate::{DropReason, PeerPath, Tables, kernel_probe};

/// Sends datagrams of control connections from the local end of a path. Works as long as the data plane runs.
#[derive(Clone, Debug)]
pub struct PairSender(pub(super) Weak<Shared>);

impl PairSender {
    /// Sends a datagram. `control` is the socket for the node's usual port. A datagram that cannot be sent is lost.
    pub fn send(&self, control: &UdpSocket, pair: &Pair, datagram: &[u8]) {
        if let Some(shared) = self.0.upgrade() {
            let _ = shared.send_from(control, datagram, pair);
        }
    }

    /// Returns whether the node lets the kernel split messages into datagrams.
    pub fn has_batches(&self) -> bool {
        self.0.upgrade().is_some_and(|shared| shared.offload.udp.gso)
    }

    /// Replaces the socket for [`Local::FreshPort`].
    pub fn set_fresh_port(&self, socket: UdpSocket) {
        if let Some(shared) = self.0.upgrade() {
            shared.fresh_port.store(Some(Arc::new(socket)));
        }
    }
}

impl Shared {
    pub(super) fn probe(
        &self,
        tables: &Tables,
        peer: &PeerPath,
        path: &Path,
        token: u32,
        kind: ProbeKind,
    ) -> Result<(), DropReason> {
        let probe = payload::Probe::request(token, peer.sealer.used());
        let mut packet = match kind {
            ProbeKind::Normal => probe.packet(payload::Kind::ProbeRequest).to_vec(),
            ProbeKind::Urgent => probe.packet(payload::Kind::UrgentRequest).to_vec(),
            ProbeKind::Chosen => probe.packet(payload::Kind::ChosenRequest).to_vec(),
            ProbeKind::Mtu(len) => probe.mtu_packet(len),
            ProbeKind::Batch(len) => return self.probe_batch(peer, path, &probe.mtu_packet(len)),
        };
        peer.sealer.seal_upkeep(&mut packet).map_err(errors::seal_error_reason)?;
        self.upkeep.add_sent(packet.len() + path.header_len());
        self.send(tables, &peer.name, path, &packet, true)
    }

    /// Sends two copies of a probe in one batch, as data would travel.
    fn probe_batch(&self, peer: &PeerPath, path: &Path, probe: &[u8]) -> Result<(), DropReason> {
        let pair = path.batch_ends().ok_or(DropReason::NoRoute)?;
        let mut batch = SendBatch::new(2 * probe.len(), self.local, self.offload.udp.gso);
        for _ in 0..2 {
            let packet = batch.room(probe.len()).ok_or(DropReason::TooBig)?;
            packet.copy_from_slice(probe);
            peer.sealer.seal_upkeep(packet).map_err(errors::seal_error_reason)?;
            batch.push_marked(
                probe.len(),
                pair.remote,
                Marks { from: source_of(pair), ..Marks::default() },
            );
            self.upkeep.add_sent(probe.len() + path.header_len());
        }
        // A probe that cannot be sent counts as lost.
        batch.send(&self.queue_pair.socket, drop);
        Ok(())
    }

    /// Sends a sealed packet to a peer along `path`. Control traffic overtakes the packets of Pods on a path with a queue.
    pub(super) fn send(
        &self,
        tables: &Tables,
        to: &PeerName,
        path: &Path,
        packet: &[u8],
        is_control: bool,
    ) -> Result<(), DropReason> {
        match path {
            Path::Direct(pair) => self.send_from(&self.queue_pair.socket, packet, pair),
            Path::Relay(route) => {
                self.send_relayed(tables, &route.first, relay::header(tables, to, route), packet)
            }
            Path::Tunnel => tables.tunnel_to(to).ok_or(DropReason::TunnelFull)?.send(packet),
            Path::Stream(stream) => {
                let is_queued =
                    self.streams.get().is_some_and(|send| send(stream.id, packet, is_control));
                is_queued.then_some(()).ok_or(DropReason::TunnelFull)
            }
            Path::Kernel(path) => self.send_to_bridge(tables, to, *path, packet),
        }
    }

    /// Writes a frame with a sealed packet to the bridge, which passes it to a kernel path.
    fn send_to_bridge(
        &self,
        tables: &Tables,
        to: &PeerName,
        path: KernelPath,
        packet: &[u8],
    ) -> Result<(), DropReason> {
        let from = tables.data_plane_mac().ok_or(DropReason::NoRoute)?;
        let frame = kernel_probe::frame(path, from, to, tables.ranges(), packet)
            .ok_or(DropReason::NoRoute)?;
        let frame = [&[0; VNET_HEADER_LEN][..], &frame].concat();
        self.kernel_probes.fetch_add(1, Ordering::Relaxed);
        self.queue_pair.tap.send(&frame).map(|_| ()).map_err(|_| DropReason::TapFailed)
    }

    fn send_from(&self, usual: &UdpSocket, packet: &[u8], pair: &Pair) -> Result<(), DropReason> {
        let fresh = self.fresh_port.load();
        let socket = match pair.local {
            Local::FreshPort => fresh.as_deref().ok_or(DropReason::SendFailed)?,
            Local::Routed | Local::Fixed { .. } => usual,
        };
        let sent = send_one(socket, self.local, packet, pair.remote, source_of(pair));
        sent.map_err(|error| errors::send_error_reason(&error))
    }
}
