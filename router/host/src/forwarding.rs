//! Enables forwarding for Pods without making the host a router for others. Decision 48 has the reasons.
//!
//! The kernel treats each value of these sysctls other than 0 as "on". Weft writes [`OWN`], so the kernel itself remembers
//! what to put back, and other software that wants forwarding still has to write its 1.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use tracing::info;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_layout::{ROUTE_END, is_host_ifname};
use weft_wiring::interface_sysctl;

use crate::repairs::Repairs;
use crate::sysctl::{read, watch, write};
use crate::trace::is_injector;
use crate::{HostError, is_own_port};

/// The value of the sysctls that only Weft needs.
const OWN: &str = "67";

/// The settings for the whole host.
const IPV4: &str = "/proc/sys/net/ipv4/ip_forward";
const IPV6: &str = "/proc/sys/net/ipv6/conf/all/forwarding";

/// The subjects of repairs.
const IPV4_SUBJECT: &str = "IPv4 forwarding";
const IPV6_SUBJECT: &str = "IPv6 forwarding";

/// The packets that the host would forward without Weft. For each address family in which only Weft needs forwarding, it has
/// the interfaces for which other software has enabled it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Routers {
    pub(crate) ipv4: Option<BTreeSet<String>>,
    pub(crate) ipv6: Option<BTreeSet<String>>,
}

/// The state of forwarding, as far as a host with some addresses in the mesh needs it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Forwarding {
    pub(crate) routers: Routers,
    /// The interfaces for which IPv4 forwarding must be enabled.
    lacking: Vec<String>,
    /// Whether IPv6 forwarding must be enabled.
    lacks_ipv6: bool,
}

/// Returns the values of the settings for the whole host. Unlike [`Forwarding::read`], this is cheap.
pub(crate) fn switches() -> [Option<i64>; 2] {
    [IPV4, IPV6].map(|path| watch(path).ok())
}

/// Returns whether only Weft has enabled IPv6 forwarding.
pub(crate) fn is_ipv6_confined() -> bool {
    watch(IPV6).is_ok_and(|it| it.to_string() == OWN)
}

fn is_off(value: &str) -> bool {
    value == "0" || value == OWN
}

/// Returns the names of the interfaces with sysctls of a family, except the ports of Weft's bridge.
fn interfaces(family: &str) -> impl Iterator<Item = String> {
    let entries =
        fs::read_dir(format!("/proc/sys/net/{family}/conf")).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| {
        name != "all" && !is_host_ifname(name) && !is_own_port(name) && !is_injector(name)
    })
}

/// Returns a setting of each such interface. An interface may be deleted in the meantime.
fn values(family: &'static str, setting: &'static str) -> impl Iterator<Item = (String, String)> {
    interfaces(family).filter_map(move |name| {
        let value = read(&interface_sysctl(family, &name, setting)).ok()?;
        Some((name, value))
    })
}

impl Forwarding {
    /// Reads the state for the address families of `addresses`.
    pub(crate) fn read(addresses: &[IpNet]) -> Self {
        let value = |is_ipv4, path| {
            let is_needed = addresses.iter().any(|it| it.addr().is_ipv4() == is_ipv4);
            is_needed.then(|| read(Path::new(path)).ok()).flatten().filter(|it| is_off(it))
        };
        let mut state = Self::default();
        if value(true, IPV4).is_some() {
            let routers = state.routers.ipv4.insert(BTreeSet::new());
            for (name, value) in values("ipv4", "forwarding") {
                match &*value {
                    _ if ["default", "lo", ROUTE_END].contains(&&*name) => {}
                    "0" => state.lacking.push(name),
                    OWN => {}
                    _ => drop(routers.insert(name)),
                }
            }
        }
        if let Some(value) = value(false, IPV6) {
            // Linux 6.17 and later can forward the packets of single interfaces.
            let forced = values("ipv6", "force_forwarding").filter(|(_, value)| value != "0");
            state.routers.ipv6 = Some(forced.map(|(name, _)| name).collect());
            state.lacks_ipv6 = value == "0";
        }
        state
    }

    pub(crate) fn is_lacking(&self) -> bool {
        self.lacks_ipv6 || !self.lacking.is_empty()
    }

    /// Enables what is lacking. The rules that confine it to [`Self::routers`] and to the bridge must be in force.
    pub(crate) fn enable(&mut self, bridge: &str, repairs: &mut Repairs) -> Result<(), HostError> {
        // Other interfaces may be new.
        if self.lacking.iter().any(|name| name == bridge) {
            repairs.begin(IPV4_SUBJECT, "was disabled")?;
            info!("enabling IPv4 forwarding for the Pods of this host");
        }
        for name in std::mem::take(&mut self.lacking) {
            match fs::write(interface_sysctl("ipv4", &name, "forwarding"), OWN) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(refused(IPV4, &error));
                }
                _ => {}
            }
        }
        if std::mem::take(&mut self.lacks_ipv6) {
            repairs.begin(IPV6_SUBJECT, "was disabled")?;
            set_ipv6(OWN, bridge).map_err(|error| refused(IPV6, &error))?;
            info!("enabled IPv6 forwarding for the Pods of this host");
        }
        Ok(())
    }
}

/// Notes that forwarding is in force for the address families of `addresses`, and not wanted for others.
pub(crate) fn note(addresses: &[IpNet], repairs: &mut Repairs) {
    for (is_ipv4, subject) in [(true, IPV4_SUBJECT), (false, IPV6_SUBJECT)] {
        match addresses.iter().any(|it| it.addr().is_ipv4() == is_ipv4) {
            true => repairs.done(subject),
            false => repairs.forget(subject),
        }
    }
}

/// In a container, `/proc/sys` is read-only.
fn refused(path: &str, error: &std::io::Error) -> HostError {
    let cause = Diagnosis::new(format!("cannot enable forwarding for Pods: {error}"));
    let name = path.trim_start_matches("/proc/sys/").replace('/', ".");
    cause.fix(Fix::with("enable it on the host", &format!("sysctl -w {name}=1"))).into()
}

/// Disables the forwarding that only Weft has needed, except for the address families of `addresses`.
pub(crate) fn restore(addresses: &[IpNet], bridge: &str) -> Result<(), HostError> {
    if !addresses.iter().any(|it| it.addr().is_ipv4()) {
        let of_host = read(Path::new(IPV4))?;
        for (name, _) in values("ipv4", "forwarding").filter(|(_, value)| value == OWN) {
            let path = interface_sysctl("ipv4", &name, "forwarding");
            // The interface may be deleted in the meantime.
            write(&path, &of_host)
                .or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
        }
    }
    if !addresses.iter().any(|it| it.addr().is_ipv6()) && is_ipv6_confined() {
        set_ipv6("0", bridge).map_err(|error| crate::sysctl::failed(Path::new(IPV6), error))?;
    }
    Ok(())
}

/// Changes IPv6 forwarding for the whole host, and undoes the side effects on its other interfaces. They would act as routers,
/// and lose the default routes from router advertisements unless `accept_ra` is 2.
fn set_ipv6(value: &str, bridge: &str) -> std::io::Result<()> {
    let mut before: Vec<(PathBuf, String)> = Vec::new();
    for setting in ["forwarding", "force_forwarding", "accept_ra"] {
        for (name, old) in
            values("ipv6", setting).filter(|(name, old)| name != bridge && old != OWN)
        {
            let path = interface_sysctl("ipv6", &name, setting);
            if setting == "accept_ra" && old == "1" {
                let _ = fs::write(&path, "2");
            }
            before.push((path, old));
        }
    }
    let written = fs::write(IPV6, value);
    for (path, old) in before {
        if read(&path).is_ok_and(|now| now != old) {
            // The interface may be deleted in the meantime.
            let _ = fs::write(path, old);
        }
    }
    written
}
