//! Binds the daemon's ports: on trial for the checks, and then for good.

use std::io::{self, ErrorKind};
use std::net::{Ipv6Addr, SocketAddr};
use std::num::NonZeroU8;

use tokio::net::TcpListener;
use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_config::Config;
use weft_netio::udp::{self, BindError, PortGroup};

use super::Holder;
use super::port_users::{process_at, sockets_at};
use crate::daemon::predecessor::retry_briefly;

const NAME: &str = "port";

/// Binds the UDP port.
pub(in crate::daemon) async fn bind_udp(
    port: u16,
    workers: NonZeroU8,
) -> Result<PortGroup, Diagnosis> {
    let is_in_use = |error: &BindError| matches!(error, BindError::InUse { .. });
    let bind = async || udp::bind_group((Ipv6Addr::UNSPECIFIED, port).into(), workers);
    retry_briefly(is_in_use, bind).await.map_err(|error| match error {
        BindError::InUse { .. } => in_use("UDP", port, &["udp", "udp6"], "set another port"),
        other => other.to_string().into(),
    })
}

/// Binds the status port.
pub(in crate::daemon) async fn bind_status(address: SocketAddr) -> Result<TcpListener, Diagnosis> {
    let bound = retry_briefly(is_in_use, async || TcpListener::bind(address).await).await;
    bound.map_err(|error| {
        tcp_error(address, &error, "set another address with --status-addr")
            .context(format!("cannot serve metrics on {address}"))
    })
}

/// Binds the port for streams, if there is one.
pub(in crate::daemon) async fn bind_streams(
    address: Option<SocketAddr>,
) -> Result<Option<weft_stream::Listener>, Diagnosis> {
    let Some(address) = address else { return Ok(None) };
    let bound = retry_briefly(is_in_use, async || weft_stream::bind(address)).await;
    let fix = "change tcp-listen. A port below 1024 needs the capability NET_BIND_SERVICE. To \
               share a port with a web server, let that forward a path to 127.0.0.1:8443, and set \
               tcp-announce";
    bound.map(Some).map_err(|error| {
        tcp_error(address, &error, fix).context(format!("cannot listen on TCP {address}"))
    })
}

/// Binds each port that the running daemon will not release, and closes it again.
pub(super) async fn check(config: &Config, holder: Holder<'_>) -> Vec<Check> {
    let (port, status_addr) = (config.port, config.status_addr);
    if config.tcp_listen.is_some_and(|address| overlap(address, status_addr)) {
        let cause = format!("tcp-listen and status-addr both use TCP port {}", status_addr.port());
        return vec![Check::fail(NAME, Diagnosis::new(cause).advise("change one of them"))];
    }
    let is_own = |running| {
        let vxlan = weft_forwarding::vxlan_port(running);
        running == port || vxlan == Some(port) && weft_host::has_kernel_ports()
    };
    let is_held = match holder {
        Holder::Unknown(running) => is_own(running),
        _ => holder.holds(|running| is_own(running.port)),
    };
    let udp = async { if is_held { None } else { Some(bind_udp(port, NonZeroU8::MIN).await) } };
    let streams = config.tcp_listen.filter(|address| !holds_tcp(holder, *address));
    let status = async {
        if holds_tcp(holder, status_addr) { None } else { bind_status(status_addr).await.err() }
    };
    let (udp, streams, status) = tokio::join!(udp, bind_streams(streams), status);
    let udp = udp.map(|bound| match bound {
        Ok(_) => Check::ok(NAME, format!("UDP port {port} is free")),
        Err(error) => Check::fail(NAME, error),
    });
    let tcp = streams.err().into_iter().chain(status);
    udp.into_iter().chain(tcp.map(|error| Check::fail(NAME, error))).collect()
}

/// Returns whether nothing but the running daemon is in the way of a listener.
fn holds_tcp(holder: Holder<'_>, address: SocketAddr) -> bool {
    let is_held = holder.holds(|running| {
        let own = running.tcp_listen.into_iter().chain([running.status_addr]);
        let own = own.filter(|own| overlap(*own, address)).count();
        // Another program may have the same port on another address.
        let tables: &[_] = if address.is_ipv4() { &["tcp"] } else { &["tcp", "tcp6"] };
        own > 0
            && (!address.ip().is_unspecified() || sockets_at(address.port(), tables).len() <= own)
    });
    // The kernel reports a foreign address or a missing capability before a conflict.
    is_held && std::net::TcpListener::bind(address).is_err_and(|error| is_in_use(&error))
}

/// Returns whether two listeners exclude each other. `[::]` includes the addresses of IPv4.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |wide: SocketAddr, narrow: SocketAddr| {
        wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4())
    };
    one.port() == other.port()
        && (one.ip() == other.ip() || covers(one, other) || covers(other, one))
}

fn is_in_use(error: &io::Error) -> bool {
    error.kind() == ErrorKind::AddrInUse
}

fn tcp_error(address: SocketAddr, error: &io::Error, fix: &str) -> Diagnosis {
    if is_in_use(error) {
        in_use("TCP", address.port(), &["tcp", "tcp6"], fix)
    } else {
        Diagnosis::new(error.to_string()).advise(fix)
    }
}

/// Describes the process that uses a port. `tables` are the files of `/proc/net` with its sockets.
fn in_use(protocol: &str, port: u16, tables: &[&str], fix: &str) -> Diagnosis {
    let (user, release) = match process_at(port, tables).filter(|(id, _)| *id != std::process::id())
    {
        Some((id, name)) => {
            let kill = Fix::run([&format!("kill {id}")]).only_if("nothing needs that process");
            (format!(" by {name} (process {id})"), kill)
        }
        None => {
            let find = format!(
                "find its user with `ss -Hlnp 'sport = :{port}'` or `ip -d link show type vxlan`"
            );
            (String::new(), Fix::manual(find))
        }
    };
    Diagnosis::new(format!("{protocol} port {port} is in use{user}")).advise(fix).fix(release)
}
