//! The line that `weft token new` prints, and the addresses in it.

use std::net::{IpAddr, UdpSocket};

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use weft_client::Client;
use weft_config::PeerAddr;
use weft_crypto::{AuthorityKey, JoinToken, OneTimeKey};

use super::{Failure, output};

/// The beginnings of the names of interfaces that lead to this host's own containers and virtual machines.
const LOCAL_INTERFACES: [&str; 12] = [
    "docker", "podman", "cni", "nerdctl", "virbr", "lxcbr", "lxdbr", "incusbr", "flannel",
    "cilium", "kube-", "weave",
];

/// The default of `--ipalloc-range`.
const DEFAULT_RANGE: &str = "10.32.0.0/12";

/// The facts about this node that a new host needs.
pub(super) struct Invitation {
    /// The addresses, as `host:port`, and the URLs of the listener. IPv6 addresses have no brackets: those would need quotes in a shell, but programs
    /// take the last word of the line as the token.
    peers: Vec<String>,
    ranges: Vec<String>,
}

impl Invitation {
    /// Determines the addresses of this node, unless the operator has given one.
    pub(super) async fn new(client: &Client, address: Option<&PeerAddr>) -> Result<Self, Failure> {
        let status = client.status().await?;
        let (port, ranges) = (status.router.port, status.ipam.ranges);
        let mut peers = match address {
            Some(PeerAddr { path: Some(_), .. }) if status.router.listeners.is_empty() => {
                let text = "--address is a URL, but this node accepts no TCP: write host[:port], or set tcp-listen";
                return Err(Failure::Usage(text.to_owned()));
            }
            Some(address) => vec![address.for_token(port)],
            None => {
                let mesh: Vec<IpNet> = ranges.iter().filter_map(|it| it.parse().ok()).collect();
                let outside = status
                    .router
                    .outside_addresses
                    .iter()
                    .filter_map(|text| text.parse::<PeerAddr>().ok());
                let mut all: Vec<_> = outside.map(|address| address.for_token(port)).collect();
                let own = own_addresses(&mesh)
                    .or_else(|error| if all.is_empty() { Err(error) } else { Ok(Vec::new()) })?;
                for address in own.iter().map(|address| format!("{address}:{port}")) {
                    all.extend((!all.contains(&address)).then_some(address));
                }
                all
            }
        };
        let urls = status.router.listeners.iter().filter_map(|url| url.parse::<PeerAddr>().ok());
        for mut url in urls.filter(|_| address.is_none_or(|it| it.path.is_none())) {
            if let Some(address) = address.filter(|_| !status.router.is_listener_named) {
                url.host.clone_from(&address.host);
            }
            let url = url.for_token(port);
            peers.extend((!peers.contains(&url)).then_some(url));
        }
        Ok(Self { peers, ranges })
    }

    /// Adds the addresses and URLs of another member.
    pub(super) fn add(&mut self, addresses: &[String], port: u16) {
        let parsed = addresses.iter().filter_map(|text| text.parse::<PeerAddr>().ok());
        self.peers.extend(parsed.map(|address| address.for_token(port)));
    }

    /// Prints the command for the new host. The token is the last word on stdout.
    pub(super) fn print(self, key: OneTimeKey, authority: AuthorityKey) -> Result<(), Failure> {
        if self.ranges != [DEFAULT_RANGE] {
            output::eprint_lines(&format!(
                "on the new host, first add this line to /etc/weft/weft.toml: ipalloc-range = {:?}",
                self.ranges
            ));
        }
        let token = JoinToken { key, authority, peers: self.peers };
        output::print("weft join ")?;
        output::print_bytes(token.to_text().as_bytes())?;
        output::print("\n")
    }
}

/// Returns the addresses at which other hosts reach this one: those of the default routes, or else its only ones.
fn own_addresses(mesh: &[IpNet]) -> Result<Vec<IpAddr>, Failure> {
    let is_usable = |address: &IpAddr| {
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        !is_link_local && !address.is_loopback() && !mesh.iter().any(|it| it.contains(address))
    };
    // Connecting a UDP socket sends nothing. The kernel only chooses the source address.
    let source = |local: &str, remote: &str| {
        let socket = UdpSocket::bind(local).ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let routed = [source("0.0.0.0:0", "192.0.2.1:9"), source("[::]:0", "[2001:db8::1]:9")];
    let routed: Vec<IpAddr> = routed.into_iter().flatten().filter(is_usable).collect();
    if !routed.is_empty() {
        return Ok(routed);
    }
    let mut found = interface_addresses()?;
    found.retain(|(address, _)| is_usable(address));
    found.sort();
    match found.as_slice() {
        [] => Err(Failure::Usage(
            "this host has no address at which others could reach it: set --address HOST"
                .to_owned(),
        )),
        [(only, _)] => Ok(vec![*only]),
        [(v4 @ IpAddr::V4(_), one), (v6 @ IpAddr::V6(_), other)] if one == other => {
            Ok(vec![*v4, *v6])
        }
        several => {
            let list: Vec<_> =
                several.iter().map(|(address, name)| format!("{address} on {name}")).collect();
            Err(Failure::Usage(format!(
                "this host has no default route, and several addresses ({}): set --address to the one that the new \
                 host can reach",
                list.join(", ")
            )))
        }
    }
}

/// Returns the addresses of the interfaces that are up and may lead to other hosts, each with its interface.
fn interface_addresses() -> Result<Vec<(IpAddr, String)>, Failure> {
    let all = getifaddrs().map_err(|error| {
        Failure::Failed(format!("cannot list this host's addresses: {error}: set --address HOST"))
    })?;
    let up = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let external = all.filter(|it| it.flags.contains(up) && !is_local(&it.interface_name));
    let addresses = external.filter_map(|it| {
        let address = it.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        Some((v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))?, it.interface_name))
    });
    Ok(addresses.collect())
}

fn is_local(interface: &str) -> bool {
    // Docker names its bridges after the ID of the network. Others, such as br-lan, may be the host's uplink.
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    interface.strip_prefix("br-").is_some_and(is_id)
        || LOCAL_INTERFACES.iter().any(|prefix| interface.starts_with(prefix))
}
