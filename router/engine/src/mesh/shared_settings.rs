//! The settings that nodes exchange when they connect, because a difference matters to Pods.
//!
//! The address ranges are compared by the ring, and the feature levels and ciphers by the handshake.

use weft_api::diagnosis::Diagnosis;
use weft_dns::Domain;

use super::Mesh;

/// The settings of a node. Releases up to 0.2.0 send none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedSettings {
    /// The MTU of its Pods.
    pub mtu: Option<u32>,
    /// The domain of its DNS server, if it has one.
    pub dns_domain: Option<Domain>,
    /// Whether it does without regular probes and keep-alives of QUIC, follows [`weft_forwarding::ProbeKind::Chosen`], and passes marks of
    /// congestion on to its Pods.
    pub knows_uplinks: bool,
    /// Whether its DNS server resolves names for the Pods whose exit it is.
    pub resolves_for_exits: bool,
    /// Whether it reads data packets without their Ethernet and virtio-net headers.
    pub reads_compact: bool,
}

impl Mesh {
    /// Returns a warning for each peer whose settings contradict those of this node.
    pub(super) fn setting_warnings(&self) -> impl Iterator<Item = Diagnosis> {
        self.peers.iter().filter_map(|(peer, link)| {
            let (ours, theirs) = self.settings.dns_domain.as_ref().zip(link.settings.dns_domain.as_ref())?;
            (ours != theirs).then(|| {
                Diagnosis::new(format!(
                    "{} has the DNS domain {theirs}, but this node {ours}, so full names work on only one of them",
                    self.label(peer)
                )).advise("set the same dns-domain on all nodes")
            })
        })
    }
}
