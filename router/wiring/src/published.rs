//! The host's side of a published port.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

use weft_api::publish::{PortProtocol, PublishedPort};

/// Checks that the host has the address of a port, and that none of its programs uses the port. Such a program would
/// get no more packets.
///
/// # Errors
/// A message for the operator.
pub fn check_free(port: &PublishedPort) -> Result<(), String> {
    let address = (port.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port.host_port);
    let bound: io::Result<()> = match port.protocol {
        PortProtocol::Tcp => TcpListener::bind(address).map(drop),
        PortProtocol::Udp => UdpSocket::bind(address).map(drop),
        PortProtocol::Sctp => Ok(()),
    };
    let port = port.host_side();
    match bound.map_err(|error| error.kind()) {
        Err(ErrorKind::AddrInUse) => Err(format!(
            "a program on this host uses port {port}: stop it, or publish another port"
        )),
        Err(ErrorKind::AddrNotAvailable) => {
            Err(format!("cannot publish port {port}: this host does not have the address"))
        }
        _ => Ok(()),
    }
}
