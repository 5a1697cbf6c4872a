//! The settings `avoid` and `tunnel = "tcp"`, which take paths out of use.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::{Diagnosis, few};
use weft_crypto::PeerName;
use weft_forwarding::{Avoid, Avoided, Path, Transport};

use super::{Mesh, PeerPaths};

impl Mesh {
    /// Returns the networks and addresses that these settings stand for at present.
    pub(super) fn avoided_by_name(&self) -> Avoided {
        let (host, mut networks) = (self.network(), Vec::new());
        for entry in &self.settings.avoid {
            match entry {
                Avoid::Network(network) => networks.push(*network),
                Avoid::Interface(name) => {
                    let own = host
                        .interfaces
                        .iter()
                        .filter(|(_, index)| host.names.get(index) == Some(name));
                    networks.extend(own.map(|(ip, _)| IpNet::from(*ip)));
                }
            }
        }
        // Through a distant listener, the packets for a neighbour would cross the uplink twice.
        let udp_only_to = (self.settings.tunnel == Transport::Tcp).then(|| host.lans.clone());
        Avoided { networks, udp_only_to, ..Avoided::default() }
    }

    fn avoided_with(&self, paths: &PeerPaths) -> Avoided {
        Avoided { has_direct: paths.avoids_direct(), ..self.avoided_by_name() }
    }

    /// Returns the paths on which the probes of a peer get no reply.
    pub(crate) fn avoided(&self, peer: PeerName) -> Avoided {
        let paths = self.paths.get(peer).filter(|paths| !paths.is_last_resort());
        let has_tunnel =
            matches!(self.paths.selected(peer), Some((Path::Relay(_) | Path::Stream(_), _)));
        Avoided { has_tunnel, ..paths.map(|paths| self.avoided_with(paths)).unwrap_or_default() }
    }

    /// Returns whether a probe must not be sent. `source` returns the address from which the host sends to another.
    pub fn avoids(
        &self,
        peer: PeerName,
        path: &Path,
        source: impl FnOnce(IpAddr) -> Option<IpAddr>,
    ) -> bool {
        self.paths.get(peer).is_some_and(|paths| {
            !paths.resorts_to(path) && self.avoided_with(paths).covers(path, source)
        })
    }

    /// Returns a warning if packets take an avoided path.
    pub(super) fn avoidance_warning(&self) -> Option<Diagnosis> {
        let peers = self
            .links()
            .filter(|(peer, _)| self.paths.get(*peer).is_some_and(PeerPaths::uses_avoided));
        let names = few(peers.map(|(peer, _)| self.label(peer)));
        let (setting, fix) = match self.settings.tunnel {
            _ if names.is_empty() => return None,
            Transport::Tcp if self.settings.avoid.is_empty() => {
                ("tunnel = \"tcp\"", "set tcp-listen on a node that this one reaches")
            }
            Transport::Tcp => {
                ("tunnel = \"tcp\" or avoid", "set tcp-listen on a node that this one reaches")
            }
            _ => ("avoid", "give this host another way there"),
        };
        let cause = format!(
            "packets to {names} take a path that the setting {setting} excludes, because no other one works"
        );
        Some(Diagnosis::new(cause).advise(fix).advise("change the setting"))
    }
}
