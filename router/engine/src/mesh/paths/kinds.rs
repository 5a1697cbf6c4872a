//! All that differs between the kinds of path, once a path exists.
//!
//! A new kind needs a variant of [`Path`], its rows in this file, a sender in the data plane's `Shared::send`, and a
//! condition for its existence in [`super::peer_paths`].

use std::time::Duration;

use weft_api::states::{Carrier, PathKind};
use weft_crypto::PeerName;
use weft_forwarding::{Path, Transport};

/// The properties of a path that follow from its kind.
pub(crate) struct Properties {
    /// The transport, the kind and the first relay, as `weft status connections` shows them.
    pub(crate) carrier: Carrier,
    pub(crate) kind: PathKind,
    pub(crate) via: Option<PeerName>,
    pub(super) idle_probes: IdleProbes,
    /// The maximum number of packets between two checks that count as light traffic. Quick probes would cost more than
    /// these packets.
    pub(super) max_light_packets: u64,
}

/// The interval between the probes on a path without traffic.
pub(super) enum IdleProbes {
    /// This interval, whatever the peer's release is.
    Fixed(Duration),
    /// This interval, even if this node is the peer's watcher.
    Unwatched(Duration),
    /// The interval that keeps the path open, and at most this one. A watcher probes more often.
    KeepAlive(Duration),
}

/// Returns the properties of a path.
pub(crate) fn properties(path: &Path) -> Properties {
    let udp = Properties {
        carrier: Carrier::Udp,
        kind: PathKind::Direct,
        via: None,
        idle_probes: IdleProbes::KeepAlive(Duration::MAX),
        max_light_packets: 6,
    };
    match path {
        Path::Direct(_) => udp,
        Path::Relay(route) => Properties {
            kind: PathKind::Relay,
            via: Some(route.first),
            // The links between the relays have probes of their own.
            idle_probes: IdleProbes::Unwatched(Duration::from_secs(1800)),
            // A relay may drop packets on purpose, so it is watched even if there are only a few.
            max_light_packets: 0,
            ..udp
        },
        Path::Tunnel => Properties { carrier: Carrier::Quic, ..udp },
        Path::Stream(_) => Properties {
            carrier: Carrier::Tcp,
            // Some proxies close connections that are idle for 30 s.
            idle_probes: IdleProbes::KeepAlive(Duration::from_secs(20)),
            ..udp
        },
        Path::Kernel(kernel) => Properties {
            carrier: if kernel.is_route() { Carrier::Route } else { Carrier::Vxlan },
            // Only trusted networks pay for these probes. The kernel closes a path after twice this time without one
            // (`weft_policy::nft::PROBED`).
            idle_probes: IdleProbes::Fixed(Duration::from_millis(1500)),
            ..udp
        },
    }
}

/// Returns the rank of a path for sealed packets. The lowest one is selected.
pub(super) fn rank(path: &Path, is_alive: bool, transport: Transport) -> u8 {
    match (path, is_alive, transport) {
        (Path::Tunnel, true, Transport::Quic) => 0,
        (Path::Direct(_), true, Transport::Auto | Transport::Udp | Transport::Tcp) => 1,
        (Path::Tunnel, true, _) => 2,
        (Path::Stream(_), true, _) => 3,
        (Path::Relay(_), ..) => 4,
        // The configured transport is used even if it does not work.
        (Path::Tunnel, false, Transport::Quic) => 5,
        (Path::Direct(_), true, _) => 6,
        (Path::Stream(_), false, _) => 7,
        (Path::Direct(_), false, _) => 8,
        (Path::Tunnel, false, _) => 9,
        (Path::Kernel(_), ..) => 10,
    }
}

/// Returns the reason why a selected path is used instead of a direct one that fails, if it is such a substitute.
pub(crate) fn fallback_reason(path: &Path, is_alive: bool) -> Option<&'static str> {
    match path {
        Path::Tunnel => Some("data packets over UDP get no reply: using QUIC instead"),
        Path::Stream(_) if is_alive => {
            Some("UDP gets no reply: using TCP instead, which is slower")
        }
        Path::Direct(_) | Path::Relay(_) | Path::Stream(_) | Path::Kernel(_) => None,
    }
}
