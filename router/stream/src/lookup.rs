//! Resolves the names of peers and proxies without the mesh, which may depend on the answer.
//!
//! The C library's queries follow the routes to announced networks, and so do those of a resolver on the host. If such a route
//! covers a name server, the daemon first asks the name servers itself, from sockets that are exempt.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesOrdered;
use socket2::{Domain, Socket, Type};
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::timeout;
use weft_dns::{HostsFile, ResolvConf};
use weft_layout::marks::OWN_STREAM;

/// The files with the host's name servers. The later ones have those behind a resolver on the host.
const FILES: [&str; 4] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];

/// The time after which a query is repeated, and the number of attempts.
const INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 2;

/// Returns the addresses of `HOST:PORT`.
///
/// # Errors
/// The name has no address, or no name server answers.
pub async fn lookup(authority: &str) -> io::Result<Vec<SocketAddr>> {
    if authority.parse::<SocketAddr>().is_err()
        && let Some((name, Ok(port))) =
            authority.rsplit_once(':').map(|(name, port)| (name, port.parse()))
        && let addresses @ [_, ..] = &ask_outside_the_mesh(name).await[..]
    {
        return Ok(addresses.iter().map(|ip| SocketAddr::new(*ip, port)).collect());
    }
    // A name server that only the mesh leads to may know the name.
    Ok(lookup_host(authority).await?.collect())
}

async fn ask_outside_the_mesh(name: &str) -> Vec<IpAddr> {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let mut files = FILES.iter().map(|path| ResolvConf::parse(&read(path)));
    let Some(mut conf) = files.find(|it| it.servers.iter().any(|(ip, _)| !ip.is_loopback())) else {
        return Vec::new();
    };
    conf.servers.retain(|(ip, _)| !ip.is_loopback());
    if !conf.servers.iter().any(|(ip, _)| is_captured(*ip))
        || HostsFile::parse(&read("/etc/hosts")).contains(name)
    {
        return Vec::new();
    }
    let mut names: Vec<_> = conf.search.iter().map(|domain| format!("{name}.{domain}")).collect();
    names.insert(if name.contains('.') { 0 } else { names.len() }, name.to_owned());
    let pairs =
        names.iter().flat_map(|name| conf.servers.iter().map(move |(server, _)| (*server, name)));
    let both = pairs
        .map(|(server, name)| join_all([false, true].map(|is_ipv6| ask(server, name, is_ipv6))));
    let mut answers: FuturesOrdered<_> = both.collect();
    while let Some(answer) = answers.next().await {
        let addresses: Vec<_> = answer.into_iter().flatten().flatten().collect();
        if !addresses.is_empty() {
            return addresses;
        }
    }
    Vec::new()
}

/// Returns a socket that is connected to a name server. With `is_exempt`, announced networks do not apply to it.
fn connect(server: IpAddr, is_exempt: bool) -> io::Result<Socket> {
    let server = SocketAddr::new(server, 53);
    let socket = Socket::new(Domain::for_address(server), Type::DGRAM.nonblocking(), None)?;
    if is_exempt {
        socket.set_mark(OWN_STREAM)?;
    }
    socket.connect(&server.into()).map(|()| socket)
}

/// Returns whether the host has a route to a name server, which an announced network overrules. This sends nothing.
fn is_captured(server: IpAddr) -> bool {
    let source =
        |is_exempt| Some(connect(server, is_exempt).ok()?.local_addr().ok()?.as_socket()?.ip());
    source(true).is_some_and(|own| source(false) != Some(own))
}

async fn ask(server: IpAddr, name: &str, is_ipv6: bool) -> Option<Vec<IpAddr>> {
    let (mut id, mut answer) = ([0; 2], [0; 512]);
    aws_lc_rs::rand::fill(&mut id).ok()?;
    let query = weft_dns::address_query(name, is_ipv6, id)?;
    let socket = UdpSocket::from_std(connect(server, true).ok()?.into()).ok()?;
    for _ in 0..ATTEMPTS {
        socket.send(&query).await.ok()?;
        if let Ok(received) = timeout(INTERVAL, socket.recv(&mut answer)).await {
            let answer =
                answer.get(..received.ok()?).filter(|it| weft_dns::is_answer(it, &query))?;
            return Some(weft_dns::addresses(answer));
        }
    }
    None
}
