//! The decisions of the real data plane, by the tables that the daemon's own code builds. Nothing is sealed or sent.

#[path = "../../../../src/daemon/tables.rs"]
mod tables;

use std::net::IpAddr;

use weft_dataplane::{Action, PeerSlot, Tables, admit, classify, is_tracked};
use weft_layout::mac_for;

use super::*;

/// A stand-in for the daemon's connections, from which `tables` takes keys and counters. All links share one.
mod links {
    use std::sync::atomic::AtomicBool;
    use std::sync::{Arc, LazyLock};

    use weft_crypto::{Opener, ReceiverIndex, Role, Sealer, SessionKeys, Suite};
    use weft_dataplane::{PeerTraffic, Tunnel};

    pub(super) struct ControlLinks(Link);

    pub(super) struct Link {
        pub(super) epochs: Keys,
        pub(super) tunnel: Tunnel,
        pub(super) size_used: Arc<AtomicBool>,
        pub(super) traffic: Arc<PeerTraffic>,
    }

    pub(super) struct Keys(Arc<Sealer>);

    pub(super) static ALL: LazyLock<ControlLinks> = LazyLock::new(|| {
        let keys = SessionKeys::derive(&[0; 32], Role::Client);
        ControlLinks(Link {
            epochs: Keys(keys.sealer(ReceiverIndex(0), Suite::ChaCha20Poly1305).into()),
            tunnel: Tunnel::new(|_| false),
            size_used: Arc::default(),
            traffic: Arc::default(),
        })
    });

    impl ControlLinks {
        pub(super) fn get(&self, _: crate::LinkId) -> Option<&Link> {
            Some(&self.0)
        }
    }

    impl Keys {
        pub(super) fn sealer(&self) -> &Arc<Sealer> {
            &self.0
        }

        pub(super) fn openers(&self) -> [(ReceiverIndex, &Arc<Opener>); 0] {
            []
        }
    }
}

/// A UDP datagram in an Ethernet frame, without checksums.
pub(super) struct Frame {
    destination: Mac,
    bytes: Vec<u8>,
}

impl Frame {
    pub(super) fn new(destination: Mac, ends: [IpAddr; 2], port: u16) -> Self {
        let mut bytes = [destination.octets(), mac_for(ends[0]).octets()].concat();
        // The EtherType, and the IP header up to its addresses.
        bytes.extend_from_slice(match ends[0] {
            IpAddr::V4(_) => &[0x08, 0x00, 0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17, 0, 0],
            IpAddr::V6(_) => &[0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, 17, 64],
        });
        for end in ends {
            match end {
                IpAddr::V4(end) => bytes.extend(end.octets()),
                IpAddr::V6(end) => bytes.extend(end.octets()),
            }
        }
        bytes.extend([port, port, 8, 0].into_iter().flat_map(u16::to_be_bytes));
        Self { destination, bytes }
    }
}

/// The data plane of one node. It remembers no flows, so each frame opens one.
#[derive(Debug, Clone)]
pub(super) struct DataPlane(Arc<Tables>);

impl Default for DataPlane {
    fn default() -> Self {
        Self(Tables::empty().into())
    }
}

impl DataPlane {
    pub(super) fn of(engine: &Engine) -> Self {
        let arrivals = Arc::default();
        Self(tables::build(engine.name(), engine.ranges(), engine, &links::ALL, &arrivals).into())
    }

    /// Returns the nodes to which a frame from the bridge is sent, and those for which it is held back.
    pub(super) fn send(&self, frame: &Frame) -> [Vec<PeerName>; 2] {
        let tables = &self.0;
        let (sent, held) = match classify(&frame.bytes, tables) {
            Action::Send(slot) => (Vec::from_iter(tables.peer(slot)), Vec::new()),
            Action::Hold(place) => (Vec::new(), Vec::from_iter(tables.awaited(place))),
            Action::Multicast(group) if is_tracked(group) => {
                (tables.listeners(group).collect(), tables.awaited_listeners(group).collect())
            }
            Action::Multicast(group) => {
                (tables.peers_with_pods().collect(), tables.awaited_listeners(group).collect())
            }
            _ => Default::default(),
        };
        [sent.into_iter().map(|peer| peer.name).collect(), held.into_iter().copied().collect()]
    }

    /// Returns the destination with which a frame from a peer enters the bridge, unless it is refused.
    pub(super) fn receive(&self, from: PeerName, frame: &Frame) -> Option<Mac> {
        let slot = self.0.peers().iter().position(|peer| peer.name == from).map(PeerSlot);
        Some(admit(&frame.bytes, slot, &self.0).ok()?.unwrap_or(frame.destination))
    }
}
