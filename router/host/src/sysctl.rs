//! Reads and changes sysctls.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::libc::{RTNLGRP_IPV4_NETCONF, RTNLGRP_IPV6_NETCONF};
use rtnetlink::sys::constants::NETLINK_ROUTE;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, TokioSocket};
use weft_wiring::interface_sysctl;

/// A sysctl could not be read or changed.
#[derive(Debug, thiserror::Error)]
#[error("cannot set {path}: {source}")]
pub struct SysctlError {
    /// Its file.
    path: PathBuf,
    /// The reason.
    source: io::Error,
}

/// The settings that make an interface accept router advertisements, addresses from them, and redirects.
const ROUTER_SETTINGS: [(&str, &str); 4] = [
    ("ipv6", "accept_ra"),
    ("ipv6", "autoconf"),
    ("ipv6", "accept_redirects"),
    // Without forwarding, the value for `all` also enables this one.
    ("ipv4", "accept_redirects"),
];

/// Disables router advertisements and redirects on an interface that leads to Pods, since no Pod is a router. Returns the
/// settings that were enabled.
///
/// In a container, `/proc/sys` is read-only. The CNI plugin runs outside of it, and changes the settings of the bridge
/// before it connects a Pod.
///
/// # Errors
/// A setting could not be read or changed. Missing settings of a kernel without IPv6 are no error.
pub(crate) fn ignore_routers(interface: &str) -> Result<Vec<PathBuf>, SysctlError> {
    let mut changed = Vec::new();
    for (family, name) in ROUTER_SETTINGS {
        let path = interface_sysctl(family, interface, name);
        match watch(&path) {
            Ok(0) => {}
            Ok(_) => match fs::write(&path, "0") {
                Ok(()) => changed.push(path),
                Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
                Err(error) => return Err(failed(&path, error)),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(failed(&path, error)),
        }
    }
    Ok(changed)
}

/// Lets packets from loopback addresses go to the bridge, so that published ports answer at `localhost`. In a container,
/// `/proc/sys` is read-only; the CNI plugin does it then.
pub(crate) fn route_loopback(bridge: &str) {
    let path = interface_sysctl("ipv4", bridge, "route_localnet");
    if watch(&path).is_ok_and(|value| value == 0) {
        let _ = fs::write(path, "1");
    }
}

/// Returns whether packets from loopback addresses cannot go to the bridge, even after [`route_loopback`].
pub(crate) fn refuses_loopback(bridge: &str) -> bool {
    route_loopback(bridge);
    let is_off = |name| matches!(watch(interface_sysctl("ipv4", name, "route_localnet")), Ok(0));
    is_off(bridge) && is_off("all")
}

/// Returns whether the host's interfaces drop IPv4 packets whose replies would leave by another one. The higher of two
/// values counts, that for `all` and the interface's own, which is usually the default.
pub(crate) fn is_rp_filter_strict() -> bool {
    let files =
        ["/proc/sys/net/ipv4/conf/all/rp_filter", "/proc/sys/net/ipv4/conf/default/rp_filter"];
    files.into_iter().filter_map(|file| watch(file).ok()).max() == Some(1)
}

/// The kernel's notifications about settings, such as forwarding and `rp_filter`. Their content is not read.
pub(crate) struct Changes(TokioSocket);

impl Changes {
    pub(crate) fn subscribe() -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_ROUTE)?;
        socket.socket_mut().bind_auto()?;
        socket.socket_ref().add_membership(RTNLGRP_IPV4_NETCONF)?;
        socket.socket_ref().add_membership(RTNLGRP_IPV6_NETCONF)?;
        Ok(Self(socket))
    }

    /// Waits until a setting may have changed.
    pub(crate) async fn next(&self) {
        // An error means that notifications were lost.
        let _ = self.0.recv_from_full().await;
    }
}

/// Reads a number that is checked regularly. The thread keeps the file open, because opening it takes most of the time, and
/// longer with each network namespace on the host.
pub(crate) fn watch(path: impl AsRef<Path>) -> io::Result<i64> {
    thread_local! {
        static OPEN: RefCell<BTreeMap<OsString, File>> = RefCell::default();
    }
    let number = |file: &File| {
        let mut bytes = [0; 24];
        let len = file.read_at(&mut bytes, 0)?;
        let text = String::from_utf8_lossy(bytes.get(..len).unwrap_or_default());
        text.trim().parse().map_err(io::Error::other)
    };
    let path = path.as_ref().as_os_str();
    OPEN.with_borrow_mut(|open| {
        // Reading fails if the interface or the kernel module was removed. It may exist again by now.
        if let Some(Ok(value)) = open.get(path).map(number) {
            return Ok(value);
        }
        let file = File::open(path)?;
        let value = number(&file);
        open.insert(path.to_owned(), file);
        value
    })
}

pub(crate) fn read(path: &Path) -> Result<String, SysctlError> {
    let text = fs::read_to_string(path).map_err(|source| failed(path, source))?;
    Ok(text.trim().to_owned())
}

pub(crate) fn write(path: &Path, value: &str) -> Result<(), SysctlError> {
    fs::write(path, value).map_err(|source| failed(path, source))
}

pub(crate) fn failed(path: &Path, source: io::Error) -> SysctlError {
    SysctlError { path: path.to_path_buf(), source }
}
