//! The paths that a node must not use.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{Local, Pair, Path};

/// An entry of the setting `avoid`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Avoid {
    /// The paths that leave by this interface.
    Interface(String),
    /// The paths with an end in this network.
    Network(IpNet),
}

/// The paths to one peer on which a node neither sends nor answers probes, so that both take them for failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Avoided {
    /// The networks in which no direct path may end. They include the addresses of avoided interfaces.
    pub networks: Vec<IpNet>,
    /// If UDP must not leave the host's LANs, their networks.
    pub udp_only_to: Option<Vec<IpNet>>,
    /// Whether the present direct path is avoided. The tunnel and the kernel's paths go the same way.
    pub has_direct: bool,
    /// Whether the control connection takes a relay or a stream. A reply would pass that off as a tunnel that works.
    pub has_tunnel: bool,
}

impl Avoided {
    /// Returns whether a direct path may not end at an address.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&ip.to_canonical()))
    }

    /// Returns whether the settings exclude any path.
    pub fn has_limits(&self) -> bool {
        !self.networks.is_empty() || self.udp_only_to.is_some()
    }

    /// Returns whether either end of a direct path or a stream is in an avoided network.
    pub fn has_end_of(&self, pair: Pair, source: impl FnOnce(IpAddr) -> Option<IpAddr>) -> bool {
        let own = match pair.local {
            _ if self.networks.is_empty() => return false,
            Local::Fixed { address, .. } => Some(address),
            Local::Routed | Local::FreshPort => source(pair.remote.ip()),
        };
        own.into_iter().chain([pair.remote.ip()]).any(|end| self.contains(end))
    }

    /// Returns whether a path is avoided. `source` returns the address from which the host sends to another.
    pub fn covers(&self, path: &Path, source: impl FnOnce(IpAddr) -> Option<IpAddr>) -> bool {
        match path {
            Path::Tunnel if self.has_tunnel => true,
            _ if !self.has_limits() => false,
            Path::Direct(pair) => {
                let remote = pair.remote.ip().to_canonical();
                let is_beyond = |lans: &Vec<IpNet>| !lans.iter().any(|lan| lan.contains(&remote));
                self.udp_only_to.as_ref().is_some_and(is_beyond) || self.has_end_of(*pair, source)
            }
            Path::Tunnel | Path::Kernel(_) => self.has_direct,
            Path::Relay(_) | Path::Stream(_) => false,
        }
    }
}
