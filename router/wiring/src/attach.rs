//! Connecting a Pod to the bridge.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::Ipv4Net;
use netlink_packet_route::address::AddressHeaderFlags;
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoData, InfoVeth, LinkAttribute, LinkMessage,
};
use nix::errno::Errno;
use rtnetlink::{LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth};
use weft_layout::{CHECK_PORT, Mac, host_ifname};

use super::detach;
use super::namespace::Namespace;
use super::netlink::{Netlink, errno, refused};
use super::routing::route;
use super::{InterfacePlan, PodRoute, RouteSettings, WireError, default_destination};
use crate::fault;
use crate::port::{add_entry, port_options};

/// All of IPv4 multicast (RFC 5771).
pub(super) const MULTICAST: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4);

/// The MAC addresses and default routes of a new attachment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachOutcome {
    /// The MAC address of the host end.
    pub host_mac: Mac,
    /// The MAC address of the Pod's end, as planned.
    pub pod_mac: Mac,
    /// The MAC address of the bridge.
    pub bridge_mac: Option<Mac>,
    /// The gateways of [`InterfacePlan::default_via`] for which a default route was created.
    pub defaults: Vec<IpAddr>,
}

/// The host's network namespace and a Pod's, each with a netlink socket.
#[derive(Debug)]
pub struct NamespacePair {
    namespace: Namespace,
    host: Netlink,
    pod: Netlink,
}

impl NamespacePair {
    /// Opens the namespace at `netns`.
    ///
    /// # Errors
    /// [`WireError::Namespace`] or [`WireError::OwnNamespace`] if it is not a Pod's namespace.
    pub async fn open(netns: &Path) -> Result<Self, WireError> {
        let namespace = Namespace::open(netns)?;
        let host = Netlink::open()?;
        let pod = Netlink::open_in(&namespace).await?;
        Ok(Self { namespace, host, pod })
    }

    /// Checks that neither the interface nor the veth's host end exists. Call this before
    /// requesting addresses: the caller releases the addresses of a failed attachment, and must not
    /// release those of an existing one.
    ///
    /// # Errors
    /// [`WireError::InterfaceExists`] or [`WireError::HostInterfaceExists`].
    pub async fn ensure_vacant(&self, container: &str, ifname: &str) -> Result<(), WireError> {
        if self.pod.link(ifname).await?.is_some() {
            return Err(exists(self.namespace.path(), ifname));
        }
        let name = host_ifname(container, ifname);
        if self.host.link(&name).await?.is_some() {
            return Err(WireError::HostInterfaceExists { name });
        }
        Ok(())
    }

    /// Creates the veth pair of `plan` and everything that belongs to it. When this returns, the
    /// port forwards frames and the Pod's addresses have been announced.
    ///
    /// This is not cancel-safe. A future that is dropped early leaves interfaces behind, which
    /// [`super::detach()`] removes.
    ///
    /// # Errors
    /// Any [`WireError`]. Everything that was created is removed again; if that fails too, the
    /// error is [`WireError::NotUndone`].
    pub async fn attach(&self, plan: &InterfacePlan) -> Result<AttachOutcome, WireError> {
        plan.validate()?;
        let bridge = self.host.link(&plan.bridge).await?;
        let bridge = bridge.ok_or_else(|| WireError::NoBridge { bridge: plan.bridge.clone() })?;
        create(plan, &self.host, &self.pod, Some(&self.namespace), bridge.index).await?;
        fault::point("pair");
        match self.finish(plan).await {
            Ok((host_mac, defaults)) => {
                Ok(AttachOutcome { host_mac, pod_mac: plan.mac, bridge_mac: bridge.mac, defaults })
            }
            Err(cause) => Err(detach::roll_back(&self.host, &plan.host_ifname, cause).await),
        }
    }

    /// Sets up the new pair. If this fails, the caller rolls back by deleting the pair.
    ///
    /// The port knows the Pod's address before it comes up, so no frame for the Pod is lost.
    async fn finish(&self, plan: &InterfacePlan) -> Result<(Mac, Vec<IpAddr>), WireError> {
        let index = set_pod(plan, &self.pod, &self.namespace).await?;
        fault::point("pod");
        let host_mac = set_port(plan, &self.host).await?;
        fault::point("port");
        let defaults = set_routes(plan, &self.pod, index).await?;
        super::routing::complete(plan, &self.pod, index).await?;
        fault::point("routes");
        await_carrier(&self.host, &plan.host_ifname).await?;
        await_carrier(&self.pod, &plan.ifname).await?;
        fault::point("carrier");
        announce(plan, &self.pod, index).await?;
        fault::point("announced");
        loopback_up(&self.pod).await?;
        Ok((host_mac, defaults))
    }
}

/// Returns the MAC address of an interface in the namespace at `netns`, if it exists.
///
/// # Errors
/// [`WireError::Namespace`] or [`WireError::OwnNamespace`] if it is not a Pod's namespace.
pub async fn interface_mac(netns: &Path, ifname: &str) -> Result<Option<Mac>, WireError> {
    let namespaces = NamespacePair::open(netns).await?;
    Ok(namespaces.pod.link(ifname).await?.and_then(|link| link.mac))
}

/// Creates an attachment: [`NamespacePair::open`] and [`NamespacePair::attach`].
///
/// # Errors
/// Any [`WireError`].
pub async fn attach(plan: &InterfacePlan) -> Result<AttachOutcome, WireError> {
    plan.validate()?;
    NamespacePair::open(&plan.netns).await?.attach(plan).await
}

/// Creates the veth pair of `plan` for a runtime that itself moves the Pod's end into its namespace, and configures it. That end
/// stays in the caller's namespace under the name [`InterfacePlan::ifname`].
///
/// # Errors
/// Any [`WireError`]. Nothing is left then.
pub async fn attach_port(plan: &InterfacePlan) -> Result<(), WireError> {
    plan.validate()?;
    let host = Netlink::open()?;
    let bridge = host.link(&plan.bridge).await?;
    let bridge = bridge.ok_or_else(|| WireError::NoBridge { bridge: plan.bridge.clone() })?;
    create(plan, &host, &host, None, bridge.index).await?;
    match set_port(plan, &host).await {
        Ok(_) => Ok(()),
        Err(cause) => Err(detach::roll_back(&host, &plan.host_ifname, cause).await),
    }
}

async fn create(
    plan: &InterfacePlan,
    host: &Netlink,
    pod: &Netlink,
    namespace: Option<&Namespace>,
    bridge: u32,
) -> Result<(), WireError> {
    // A veth uses one queue at each end unless configured otherwise. Without an explicit number the
    // kernel creates more and then removes them one by one, each time waiting for an RCU grace
    // period (`veth_init_queues` in Linux 6.18).
    let inside = LinkMessageBuilder::<LinkUnspec>::new()
        .append_extra_attribute(LinkAttribute::NumTxQueues(1))
        .append_extra_attribute(LinkAttribute::NumRxQueues(1))
        .name(plan.ifname.clone())
        .address(plan.mac.octets().to_vec())
        .mtu(plan.mtu);
    let inside =
        namespace.into_iter().fold(inside, |inside, it| inside.setns_by_fd(it.raw_fd())).build();
    let pair = LinkMessageBuilder::<LinkVeth>::new(&plan.host_ifname, &plan.ifname)
        .append_extra_attribute(LinkAttribute::NumTxQueues(1))
        .append_extra_attribute(LinkAttribute::NumRxQueues(1))
        .set_info_data(InfoData::Veth(InfoVeth::Peer(inside)))
        .mtu(plan.mtu)
        .controller(bridge)
        .build();
    let mut added = host.handle.link().add(pair.clone()).execute().await;
    if added.as_ref().is_err_and(|error| errno(error) == Some(Errno::EXFULL)) {
        free_test_port(host, bridge).await?;
        added = host.handle.link().add(pair).execute().await;
    }
    match added {
        Ok(()) => Ok(()),
        // One of the two names already exists.
        Err(error) if errno(&error) == Some(Errno::EEXIST) => {
            if pod.link(&plan.ifname).await?.is_some() {
                Err(exists(&plan.netns, &plan.ifname))
            } else {
                Err(WireError::HostInterfaceExists { name: plan.host_ifname.clone() })
            }
        }
        Err(error) if errno(&error) == Some(Errno::EXFULL) => {
            Err(WireError::BridgeFull { bridge: plan.bridge.clone() })
        }
        Err(error) => {
            Err(refused(format!("create interface \"{}\" in the Pod", plan.ifname), error))
        }
    }
}

/// Takes the daemon's port for test packets off a full bridge, because a Pod matters more. The daemon puts it back when
/// there is room.
async fn free_test_port(host: &Netlink, bridge: u32) -> Result<(), WireError> {
    let Some(port) = host.link(CHECK_PORT).await?.filter(|it| it.master == Some(bridge)) else {
        return Ok(());
    };
    let message = LinkUnspec::new_with_index(port.index).nocontroller().build();
    let freed = host.handle.link().set(message).execute().await;
    freed.map_err(|error| refused(format!("take \"{CHECK_PORT}\" off the full bridge"), error))
}

/// Configures the veth's host end as a bridge port that knows only the Pod's MAC address.
async fn set_port(plan: &InterfacePlan, host: &Netlink) -> Result<Mac, WireError> {
    let name = &plan.host_ifname;
    let port = host.link(name).await?.ok_or_else(|| deleted(name))?;
    let host_mac = port.mac.ok_or_else(|| deleted(name))?;
    // No Pod is a router. A daemon in a container cannot change the settings of the bridge itself.
    for interface in [name, &plan.bridge] {
        for key in [
            "ipv6/conf/*/accept_ra",
            "ipv6/conf/*/accept_redirects",
            "ipv4/conf/*/accept_redirects",
        ] {
            let path = Path::new("/proc/sys/net").join(key.replace('*', interface));
            set_sysctl(&path, "0").map_err(|source| {
                let step = format!("set up bridge port \"{name}\"");
                WireError::Kernel { step, source }
            })?;
        }
    }
    if plan.publishes {
        // With it, published ports answer at `localhost`. Rules of the daemon are in force that keep Pods from using it.
        let _ = set_sysctl(
            &Path::new("/proc/sys/net/ipv4/conf").join(&plan.bridge).join("route_localnet"),
            "1",
        );
    }
    // A bridge port needs no address of its own, and neighbour discovery for it would only cause
    // traffic.
    let no_address =
        LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(
            In6AddrGenMode::None,
        )])]);
    let flags = |message: LinkMessageBuilder<LinkBridgePort>| {
        let options = port_options(Some(plan.hairpin)).into_iter();
        options.fold(message, |message, option| message.append_info_data(option)).up()
    };
    let with_ipv6 =
        flags(LinkBridgePort::new(port.index)).append_extra_attribute(no_address).build();
    let outcome = match host.handle.link().set_port(with_ipv6).execute().await {
        // A kernel without IPv6 does not know the attribute.
        Err(error) if errno(&error) == Some(Errno::EAFNOSUPPORT) => {
            let plain: LinkMessage = flags(LinkBridgePort::new(port.index)).build();
            host.handle.link().set_port(plain).execute().await
        }
        outcome => outcome,
    };
    outcome.map_err(|error| refused(format!("set up bridge port \"{name}\""), error))?;
    fault::point("plugged");
    add_entry(&host.handle, port.index, plan.mac).await.map_err(|error| {
        refused(
            format!("add {} to the forwarding table of bridge \"{}\"", plan.mac, plan.bridge),
            error,
        )
    })?;
    Ok(host_mac)
}

/// Configures the Pod's end, assigns its addresses and brings it up. Returns its index.
async fn set_pod(
    plan: &InterfacePlan,
    pod: &Netlink,
    namespace: &Namespace,
) -> Result<u32, WireError> {
    let name = &plan.ifname;
    let link = pod.link(name).await?.ok_or_else(|| deleted(name))?;
    let sysctls = sysctls(plan);
    namespace
        .run(move || {
            for (path, value) in sysctls {
                set_sysctl(&path, value)?;
            }
            Ok(())
        })
        .await?;
    fault::point("sysctls");
    for ip in &plan.ips {
        let mut request = pod.handle.address().add(link.index, ip.addr(), ip.prefix_len());
        if ip.addr().is_ipv6() {
            // The daemon assigns each address once, so duplicate address detection would only cause
            // a delay.
            request.message_mut().header.flags = AddressHeaderFlags::Nodad;
        }
        request
            .execute()
            .await
            .map_err(|error| refused(format!("add address {ip} to interface \"{name}\""), error))?;
    }
    fault::point("addressed");
    let up = LinkUnspec::new_with_index(link.index).up().build();
    pod.handle
        .link()
        .change(up)
        .execute()
        .await
        .map_err(|error| refused(format!("bring up interface \"{name}\""), error))?;
    Ok(link.index)
}

/// Creates the routes. Returns the gateways of the default routes that were created.
async fn set_routes(
    plan: &InterfacePlan,
    pod: &Netlink,
    index: u32,
) -> Result<Vec<IpAddr>, WireError> {
    let multicast = PodRoute { dst: MULTICAST.into(), ..PodRoute::default() };
    for wanted in plan.multicast_route.then_some(&multicast).into_iter().chain(&plan.routes) {
        let mut outcome = pod.handle.route().add(route(wanted, index)?).execute().await;
        let taken = outcome.as_ref().err().and_then(errno) == Some(Errno::EEXIST);
        if taken && *wanted == multicast {
            // Another interface has this route. This one takes over when that interface is removed.
            let settings = RouteSettings { priority: Some(index), ..RouteSettings::default() };
            let second = PodRoute { settings, ..multicast.clone() };
            outcome = pod.handle.route().add(route(&second, index)?).execute().await;
        }
        outcome.map_err(|error| {
            let (dst, name) = (wanted.dst, &plan.ifname);
            refused(format!("add the route to {dst} through interface \"{name}\""), error)
        })?;
    }
    let mut defaults = Vec::new();
    for via in &plan.default_via {
        let default = PodRoute {
            dst: default_destination(*via),
            via: Some(*via),
            settings: RouteSettings::default(),
        };
        let message = route(&default, index)?;
        match pod.handle.route().add(message).execute().await {
            Ok(()) => defaults.push(*via),
            // The Pod already has a default route through another interface.
            Err(error) if errno(&error) == Some(Errno::EEXIST) => {}
            Err(error) => {
                return Err(refused(format!("add the default route through {via}"), error));
            }
        }
    }
    Ok(defaults)
}

/// Waits until the interface can send and the bridge forwards for it. The kernel detects the
/// carrier with a delay and drops packets until then. Since Linux 6.8 it detects the carrier when
/// it is asked about the interface; before, it needs a moment. After half a second the function
/// returns anyway.
async fn await_carrier(netlink: &Netlink, name: &str) -> Result<(), WireError> {
    const PAUSE: Duration = Duration::from_millis(1);
    const PAUSES: usize = 500;
    for _ in 0..PAUSES {
        if netlink.link(name).await?.is_some_and(|link| link.running) {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Makes the kernel announce the Pod's addresses (gratuitous ARP, unsolicited neighbour
/// advertisements), so that no other host keeps the MAC address of a previous owner. The kernel
/// does this whenever the MAC address is set, even to its current value, because [`sysctls`]
/// enables it.
async fn announce(plan: &InterfacePlan, pod: &Netlink, index: u32) -> Result<(), WireError> {
    let unchanged = LinkUnspec::new_with_index(index).address(plan.mac.octets().to_vec()).build();
    pod.handle.link().change(unchanged).execute().await.map_err(|error| {
        refused(format!("announce the addresses of interface \"{}\"", plan.ifname), error)
    })
}

/// Brings up the loopback interface. Runtimes do this for a sandbox, but in a namespace created by
/// hand it is down.
pub(super) async fn loopback_up(pod: &Netlink) -> Result<(), WireError> {
    let Some(link) = pod.link("lo").await?.filter(|link| !link.up) else { return Ok(()) };
    let up = LinkUnspec::new_with_index(link.index).up().build();
    pod.handle
        .link()
        .change(up)
        .execute()
        .await
        .map_err(|error| refused("bring up interface \"lo\"", error))
}

/// Returns the sysctls of the Pod's interface. It announces its addresses (see [`announce`]),
/// ignores router advertisements, and uses its link-local address without duplicate address
/// detection.
fn sysctls(plan: &InterfacePlan) -> Vec<(PathBuf, &'static str)> {
    let of = |family: &str, key: &str| {
        let path = ["/proc/sys/net", family, "conf", &plan.ifname, key];
        path.iter().collect::<PathBuf>()
    };
    let mut all = vec![
        (of("ipv4", "arp_notify"), "1"),
        (of("ipv6", "ndisc_notify"), "1"),
        (of("ipv6", "accept_ra"), "0"),
        (of("ipv6", "accept_dad"), "0"),
    ];
    if plan.ips.iter().any(|ip| ip.addr().is_ipv6()) {
        // Runtimes create sandboxes with IPv6 disabled.
        all.push((of("ipv6", "disable_ipv6"), "0"));
    }
    all
}

/// Writes a sysctl in the thread's namespace. A kernel without IPv6 or a read-only /proc/sys is no
/// error, because the attachment works without these settings.
fn set_sysctl(path: &Path, value: &str) -> io::Result<()> {
    match std::fs::write(path, value) {
        Err(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::NotFound
                    | io::ErrorKind::PermissionDenied
                    | io::ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            Err(io::Error::new(error.kind(), format!("writing {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

fn exists(netns: &Path, ifname: &str) -> WireError {
    WireError::InterfaceExists { ifname: ifname.to_owned(), netns: netns.to_owned() }
}

fn deleted(name: &str) -> WireError {
    WireError::Missing(format!("interface \"{name}\" was deleted during its setup"))
}
