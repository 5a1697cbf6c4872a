//! The plan of an attachment, validated before anything is changed.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use weft_api::attach::AttachReply;
use weft_input::PodInterface;
use weft_layout::{Mac, host_ifname};

use super::WireError;

/// The smallest MTU that the kernel accepts for a veth (`ETH_MIN_MTU`), in bytes of the IP packet.
pub const MIN_MTU: u32 = 68;

/// The largest one (`ETH_MAX_MTU`).
const MAX_MTU: u32 = 65535;

/// A route in the Pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodRoute {
    /// The destination.
    pub dst: IpNet,
    /// The gateway. Without one, the destination is on the link.
    pub via: Option<IpAddr>,
    /// All other settings.
    pub settings: RouteSettings,
}

impl PodRoute {
    /// Returns the route for all of IPv4 multicast (RFC 5771).
    pub(super) fn multicast() -> Self {
        const GROUPS: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4);
        Self { dst: GROUPS.into(), ..Self::default() }
    }

    /// Returns the default route through a gateway.
    pub fn default_via(via: IpAddr) -> Self {
        Self { dst: default_destination(via), via: Some(via), ..Self::default() }
    }

    /// Returns the same route with this metric.
    pub(super) fn with_priority(mut self, priority: u32) -> Self {
        self.settings.priority = Some(priority);
        self
    }

    /// Returns whether this is a default route in the main routing table.
    pub fn is_default(&self) -> bool {
        self.dst.prefix_len() == 0 && self.settings.table() == MAIN_TABLE
    }
}

/// Optional settings of a route, with their names in CNI 1.1.0. If a setting is absent, the kernel
/// chooses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteSettings {
    /// The MTU of the path to the destination, in bytes of the IP packet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The maximum segment size that TCP announces to the destination, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advmss: Option<u32>,
    /// The metric. Of two routes to one destination, the one with the lower metric is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u32>,
    /// The routing table. As for the kernel, 0 means the main table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<u32>,
    /// The distance of the destination: 0 anywhere, 253 on the link, 254 on the host. IPv4 only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<u8>,
}

/// The routing table that is used if none is given (`RT_TABLE_MAIN`).
pub(super) const MAIN_TABLE: u32 = 254;

/// The scope of destinations on the link (`RT_SCOPE_LINK`). Nearer destinations have higher values.
const LINK_SCOPE: u8 = 253;

impl RouteSettings {
    /// Returns the routing table.
    pub(super) fn table(&self) -> u32 {
        self.table.filter(|table| *table != 0).unwrap_or(MAIN_TABLE)
    }

    /// Returns whether the scope excludes a gateway.
    pub fn on_link(&self) -> bool {
        self.scope.is_some_and(|scope| scope >= LINK_SCOPE)
    }
}

/// Returns the destination of a default route through `via`.
pub fn default_destination(via: IpAddr) -> IpNet {
    let any = if via.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    IpNet::new(any, 0).expect("invariant: a prefix of length 0 is one in either family")
}

/// One interface of a Pod, with its bridge port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfacePlan {
    /// The path of the Pod's network namespace.
    pub netns: PathBuf,
    /// The interface's name in the Pod.
    pub ifname: String,
    /// The name of the veth's host end, in the caller's namespace; see [`host_ifname`].
    pub host_ifname: String,
    /// The bridge that the host end becomes a port of.
    pub bridge: String,
    /// The Pod's MAC address.
    pub mac: Mac,
    /// The Pod's addresses, each with the prefix length of its range.
    pub ips: Vec<IpNet>,
    /// The MTU of both ends, in bytes of the IP packet.
    pub mtu: u32,
    /// Routes in addition to those of the addresses.
    pub routes: Vec<PodRoute>,
    /// The gateways of default routes, at most one per address family. A route is created only if
    /// the Pod has no default route of that family.
    pub default_via: Vec<IpAddr>,
    /// Whether a Pod without such a gateway gets a last-resort route to the data plane. By that route, it reaches the
    /// networks that nodes announce, now or later.
    pub reaches_networks: bool,
    /// Whether the bridge sends the Pod's own frames back to it.
    pub hairpin: bool,
    /// Whether ports of the host lead to the Pod.
    pub publishes: bool,
    /// Whether the Pod sends IPv4 multicast (224.0.0.0/4) through this interface, unless another
    /// interface already has that route.
    pub multicast_route: bool,
}

impl InterfacePlan {
    /// Creates the plan for the addresses that the daemon assigned, in the namespace at `netns`.
    /// There are no additional routes. If the Pod has an IPv4 address, IPv4 multicast goes through
    /// the interface.
    ///
    /// # Errors
    /// [`WireError::Invalid`] if the reply contains a value that no interface can have.
    pub fn from_reply(netns: PathBuf, reply: &AttachReply) -> Result<Self, WireError> {
        let attachment = &reply.attachment;
        let plan = Self {
            netns,
            ifname: attachment.ifname.clone(),
            host_ifname: host_ifname(&attachment.container, &attachment.ifname),
            bridge: reply.bridge.clone(),
            mac: attachment.mac.parse()?,
            ips: attachment.ips.clone(),
            mtu: reply.mtu,
            routes: Vec::new(),
            default_via: Vec::new(),
            reaches_networks: false,
            hairpin: attachment.hairpin.unwrap_or(false),
            publishes: !attachment.published.is_empty(),
            multicast_route: attachment.ips.iter().any(|ip| ip.addr().is_ipv4()),
        };
        plan.validate()?;
        Ok(plan)
    }

    /// Checks all values that the kernel would refuse at a later step, so that an invalid plan
    /// changes nothing.
    ///
    /// # Errors
    /// [`WireError::Invalid`], naming the invalid value.
    pub fn validate(&self) -> Result<(), WireError> {
        let invalid = |why| Err(WireError::Invalid(why));
        for name in [&self.ifname, &self.host_ifname, &self.bridge] {
            if let Err(why) = PodInterface::check(name) {
                return invalid(format!("invalid interface name {name:?}: {why}"));
            }
        }
        if !(MIN_MTU..=MAX_MTU).contains(&self.mtu) {
            return invalid(format!("MTU {} is outside {MIN_MTU} to {MAX_MTU}", self.mtu));
        }
        if self.mac.is_group() || self.mac.octets() == [0; 6] {
            return invalid(format!("{} is not a unicast MAC address", self.mac));
        }
        if self.ips.is_empty() {
            return invalid("the interface has no IP address".into());
        }
        for PodRoute { dst, via, settings } in &self.routes {
            let why = match via {
                Some(via) if via.is_ipv4() != dst.addr().is_ipv4() => {
                    "has a gateway of the other address family"
                }
                Some(_) if settings.on_link() => "has a gateway, but its scope allows none",
                _ => continue,
            };
            return invalid(format!("the route to {dst} {why}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> InterfacePlan {
        InterfacePlan {
            reaches_networks: false,
            netns: "/run/netns/p".into(),
            ifname: "eth0".into(),
            host_ifname: "wv0123456789".into(),
            bridge: "weft".into(),
            mac: Mac::new([0x0a, 0x58, 10, 32, 0, 1]),
            ips: vec!["10.32.0.1/12".parse().unwrap()],
            mtu: 1400,
            routes: vec![],
            default_via: vec![],
            hairpin: false,
            publishes: false,
            multicast_route: true,
        }
    }

    #[test]
    fn mac_address_round_trips_and_invalid_text_is_rejected() {
        let mac: Mac = "0A:58:0a:20:00:ff".parse().unwrap();
        assert_eq!(mac, Mac::new([0x0a, 0x58, 0x0a, 0x20, 0, 0xff]));
        assert_eq!(mac.to_string(), "0a:58:0a:20:00:ff");
        for bad in ["", "0a:58", "0a:58:0a:20:00:ff:00", "0a58.0a20.00ff", "+a:58:0a:20:00:ff:"] {
            assert!(bad.parse::<Mac>().is_err(), "{bad}");
        }
    }

    #[test]
    fn host_interface_name_never_changes_and_is_short_enough() {
        assert_eq!(host_ifname("c1", "eth0").len(), 12);
        assert_eq!(host_ifname("c1", "eth0"), host_ifname("c1", "eth0"));
        assert_ne!(host_ifname("c1", "eth0"), host_ifname("c1", "eth1"));
        assert_ne!(host_ifname("c1", "eth0"), host_ifname("c1e", "th0"));
        // An upgraded plugin must find the interfaces of its predecessor.
        assert_eq!(host_ifname("container", "eth0"), "wvf452902c55");
    }

    #[test]
    fn invalid_values_are_rejected_by_name() {
        let rejects = |change: fn(&mut InterfacePlan), text: &str| {
            let mut plan = plan();
            change(&mut plan);
            assert_eq!(plan.validate().unwrap_err().to_string(), text);
        };
        assert!(plan().validate().is_ok());
        rejects(
            |plan| plan.ifname = "a-very-long-name".into(),
            "invalid interface name \"a-very-long-name\": must be the name of an interface: 1 to 15 bytes, without a space, /, : or %",
        );
        rejects(
            |plan| plan.bridge = "a/b".into(),
            "invalid interface name \"a/b\": must be the name of an interface: 1 to 15 bytes, without a space, /, : or %",
        );
        rejects(|plan| plan.mtu = 67, "MTU 67 is outside 68 to 65535");
        rejects(
            |plan| plan.mac = Mac::new([1, 0, 0, 0, 0, 1]),
            "01:00:00:00:00:01 is not a unicast MAC address",
        );
        rejects(|plan| plan.ips.clear(), "the interface has no IP address");
        rejects(
            |plan| {
                plan.routes = vec![PodRoute {
                    dst: "::/0".parse().unwrap(),
                    via: Some("10.32.0.9".parse().unwrap()),
                    ..PodRoute::default()
                }];
            },
            "the route to ::/0 has a gateway of the other address family",
        );
        rejects(
            |plan| {
                plan.routes = vec![PodRoute {
                    dst: "10.0.0.0/8".parse().unwrap(),
                    via: Some("10.32.0.9".parse().unwrap()),
                    settings: RouteSettings { scope: Some(253), ..RouteSettings::default() },
                }];
            },
            "the route to 10.0.0.0/8 has a gateway, but its scope allows none",
        );
    }
}
