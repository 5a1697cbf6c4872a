//! The kinds of Pod traffic that test packets cover.

use std::time::Duration;

use weft_api::problem::Code;
use weft_desired::networks::Watched;

/// A kind of traffic from Pods, by its path through the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodTraffic {
    /// Through the bridge to the data plane, and back.
    Pods,
    /// To port 53 of the host. A rule after those of other software counts the packet, and drops it.
    Dns,
    /// To another network. A rule counts and drops the packet before it leaves the host.
    Outside,
    /// To a network to which this host is the gateway, or to the Internet if it is an exit. It ends in the same way.
    Forwarded(Watched),
}

impl PodTraffic {
    /// Returns the time between two tests while no firewall changes. A firewall may log each packet that it drops.
    pub(super) fn interval(self) -> Duration {
        Duration::from_secs(if self == Self::Pods { 3 } else { 60 })
    }

    pub(super) fn code(self) -> Code {
        match self {
            Self::Pods => Code::PodsBlocked,
            Self::Dns => Code::DnsBlocked,
            Self::Outside | Self::Forwarded(_) => Code::OutsideBlocked,
        }
    }
}
