//! Connecting a Pod to the bridge.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use netlink_packet_route::link::{InfoData, InfoVeth, LinkAttribute, State};
use nix::errno::Errno;
use rtnetlink::{LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth};
use weft_layout::{CHECK_PORT, Mac, host_ifname};

use super::detach;
use super::messages::{add_address, controller_of, errno, is_up, mac_of, no_link_local};
use super::namespace::Namespace;
use super::netlink::{Netlink, kernel, refused};
use super::routing::route;
use super::{InterfacePlan, PodRoute, WireError};
use crate::fault;
use crate::port::{add_entry, port_options};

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
    pub(super) host: Netlink,
    pub(super) pod: Netlink,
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
        let bridge = self.host.bridge(&plan.bridge).await?;
        let bridge_mac = mac_of(&bridge);
        create(plan, &self.host, &self.pod, Some(&self.namespace), bridge.header.index).await?;
        fault::point("pair");
        match self.finish(plan).await {
            Ok((host_mac, defaults)) => {
                Ok(AttachOutcome { host_mac, pod_mac: plan.mac, bridge_mac, defaults })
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
    Ok(namespaces.pod.link(ifname).await?.as_ref().and_then(mac_of))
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
    let bridge = host.bridge(&plan.bridge).await?;
    create(plan, &host, &host, None, bridge.header.index).await?;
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
    let Err(error) = added else { return Ok(()) };
    Err(match errno(&error) {
        // One of the two names already exists.
        Some(Errno::EEXIST) => match pod.link(&plan.ifname).await? {
            Some(_) => exists(&plan.netns, &plan.ifname),
            None => WireError::HostInterfaceExists { name: plan.host_ifname.clone() },
        },
        Some(Errno::EXFULL) => WireError::BridgeFull { bridge: plan.bridge.clone() },
        _ => refused(format!("create interface \"{}\" in the Pod", plan.ifname))(error),
    })
}

/// Takes the daemon's port for test packets off a full bridge, because a Pod matters more. The daemon puts it back when
/// there is room.
async fn free_test_port(host: &Netlink, bridge: u32) -> Result<(), WireError> {
    let port = host.link(CHECK_PORT).await?.filter(|it| controller_of(it) == Some(bridge));
    let Some(port) = port else { return Ok(()) };
    let message = LinkUnspec::new_with_index(port.header.index).nocontroller().build();
    let freed = host.handle.link().set(message).execute().await;
    freed.map_err(refused(format!("take \"{CHECK_PORT}\" off the full bridge")))
}

/// Configures the veth's host end as a bridge port that knows only the Pod's MAC address.
async fn set_port(plan: &InterfacePlan, host: &Netlink) -> Result<Mac, WireError> {
    let name = &plan.host_ifname;
    let port = host.link(name).await?.ok_or_else(|| deleted(name))?;
    let (index, host_mac) = (port.header.index, mac_of(&port).ok_or_else(|| deleted(name))?);
    let step = format!("set up bridge port \"{name}\"");
    // No Pod is a router. A daemon in a container cannot change the settings of the bridge itself.
    for interface in [name, &plan.bridge] {
        for (family, key) in
            [("ipv6", "accept_ra"), ("ipv6", "accept_redirects"), ("ipv4", "accept_redirects")]
        {
            set_sysctl(&interface_sysctl(family, interface, key), "0").map_err(kernel(&step))?;
        }
    }
    if plan.publishes {
        // Published ports then answer at `localhost`. The daemon's rules keep Pods away from loopback addresses.
        let _ = set_sysctl(&interface_sysctl("ipv4", &plan.bridge, "route_localnet"), "1");
    }
    let message = || {
        let options = port_options(Some(plan.hairpin)).into_iter();
        options.fold(LinkBridgePort::new(index), |port, option| port.append_info_data(option)).up()
    };
    // A bridge port needs no address of its own, and neighbour discovery for it would only cause
    // traffic.
    let with_ipv6 = message().append_extra_attribute(no_link_local()).build();
    let mut outcome = host.handle.link().set_port(with_ipv6).execute().await;
    // A kernel without IPv6 does not know the attribute.
    if outcome.as_ref().err().and_then(errno) == Some(Errno::EAFNOSUPPORT) {
        outcome = host.handle.link().set_port(message().build()).execute().await;
    }
    outcome.map_err(refused(step))?;
    fault::point("plugged");
    let step = format!("add {} to the forwarding table of bridge \"{}\"", plan.mac, plan.bridge);
    add_entry(&host.handle, index, plan.mac).await.map_err(refused(step))?;
    Ok(host_mac)
}

/// Configures the Pod's end, assigns its addresses and brings it up. Returns its index.
async fn set_pod(
    plan: &InterfacePlan,
    pod: &Netlink,
    namespace: &Namespace,
) -> Result<u32, WireError> {
    let name = &plan.ifname;
    let index = pod.link(name).await?.ok_or_else(|| deleted(name))?.header.index;
    let all = sysctls(plan);
    namespace.run(move || all.iter().try_for_each(|(path, value)| set_sysctl(path, value))).await?;
    fault::point("sysctls");
    for ip in &plan.ips {
        let step = format!("add address {ip} to interface \"{name}\"");
        add_address(&pod.handle, index, *ip).await.map_err(refused(step))?;
    }
    fault::point("addressed");
    pod.set_up(name, index).await?;
    Ok(index)
}

/// Creates the routes. Returns the gateways of the default routes that were created.
async fn set_routes(
    plan: &InterfacePlan,
    pod: &Netlink,
    index: u32,
) -> Result<Vec<IpAddr>, WireError> {
    let multicast = PodRoute::multicast();
    for wanted in plan.multicast_route.then_some(&multicast).into_iter().chain(&plan.routes) {
        let mut outcome = pod.handle.route().add(route(wanted, index)?).execute().await;
        let taken = outcome.as_ref().err().and_then(errno) == Some(Errno::EEXIST);
        if taken && *wanted == multicast {
            // Another interface has this route. This one takes over when that interface is removed.
            let second = PodRoute::multicast().with_priority(index);
            outcome = pod.handle.route().add(route(&second, index)?).execute().await;
        }
        let step = format!("add the route to {} through interface \"{}\"", wanted.dst, plan.ifname);
        outcome.map_err(refused(step))?;
    }
    let mut defaults = Vec::new();
    for via in &plan.default_via {
        let message = route(&PodRoute::default_via(*via), index)?;
        match pod.handle.route().add(message).execute().await {
            Ok(()) => defaults.push(*via),
            // The Pod already has a default route through another interface.
            Err(error) if errno(&error) == Some(Errno::EEXIST) => {}
            Err(error) => {
                return Err(refused(format!("add the default route through {via}"))(error));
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
    const RUNNING: LinkAttribute = LinkAttribute::OperState(State::Up);
    for _ in 0..PAUSES {
        if netlink.link(name).await?.is_some_and(|link| link.attributes.contains(&RUNNING)) {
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
    let step = format!("announce the addresses of interface \"{}\"", plan.ifname);
    pod.handle.link().change(unchanged).execute().await.map_err(refused(step))
}

/// Brings up the loopback interface. Runtimes do this for a sandbox, but in a namespace created by
/// hand it is down.
pub(super) async fn loopback_up(pod: &Netlink) -> Result<(), WireError> {
    let Some(link) = pod.link("lo").await?.filter(|link| !is_up(link)) else { return Ok(()) };
    pod.set_up("lo", link.header.index).await
}

/// Returns the sysctls of the Pod's interface. It announces its addresses (see [`announce`]),
/// ignores router advertisements, and uses its link-local address without duplicate address
/// detection.
fn sysctls(plan: &InterfacePlan) -> Vec<(PathBuf, &'static str)> {
    let of = |family, key| interface_sysctl(family, &plan.ifname, key);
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

/// Returns the file of an interface's sysctl. `family` is `ipv4` or `ipv6`.
pub fn interface_sysctl(family: &str, interface: &str, key: &str) -> PathBuf {
    ["/proc/sys/net", family, "conf", interface, key].iter().collect()
}

/// Writes a sysctl in the thread's namespace. A kernel without IPv6 or a read-only /proc/sys is no
/// error, because the attachment works without these settings.
fn set_sysctl(path: &Path, value: &str) -> io::Result<()> {
    use io::ErrorKind::{NotFound, PermissionDenied, ReadOnlyFilesystem};
    match std::fs::write(path, value) {
        Err(error) if !matches!(error.kind(), NotFound | PermissionDenied | ReadOnlyFilesystem) => {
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
