//! The paths that the operator does not want a node to use.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{Local, Path};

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
    /// Whether the present direct path is avoided. The tunnel and the kernel's paths go the same way.
    pub has_direct: bool,
}

impl Avoided {
    /// Returns whether a direct path may not end at an address.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.networks.iter().any(|network| network.contains(&ip.to_canonical()))
    }

    /// Returns whether a path is avoided. `source` returns the address from which the host sends to another.
    pub fn covers(&self, path: &Path, source: impl FnOnce(IpAddr) -> Option<IpAddr>) -> bool {
        match path {
            _ if self.networks.is_empty() => false,
            Path::Direct(pair) => {
                let own = match pair.local {
                    Local::Fixed { address, .. } => Some(address),
                    Local::Routed | Local::FreshPort => source(pair.remote.ip()),
                };
                own.into_iter().chain([pair.remote.ip()]).any(|end| self.contains(end))
            }
            Path::Tunnel | Path::Kernel(_) => self.has_direct,
            Path::Relay(_) | Path::Stream(_) => false,
        }
    }
}
