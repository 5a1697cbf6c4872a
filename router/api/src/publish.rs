//! Published ports: ports of the host that lead to a Pod.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A protocol with ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum PortProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl FromStr for PortProtocol {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Tcp, Self::Udp, Self::Sctp]
            .into_iter()
            .find(|it| it.to_string().eq_ignore_ascii_case(text));
        found.ok_or_else(|| format!("unknown protocol {text:?}: use tcp, udp or sctp"))
    }
}

impl fmt::Display for PortProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

/// A port of the host that leads to a port of a Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The host's address. `0.0.0.0` and `::` stand for all of their family, and none for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_ip: Option<IpAddr>,
    /// The host's port.
    pub host_port: u16,
    /// The Pod's port.
    pub port: u16,
    /// The protocol.
    pub protocol: PortProtocol,
}

impl PublishedPort {
    /// Returns whether a packet could be meant for both.
    pub fn overlaps(&self, other: &Self) -> bool {
        let share_address = self.host_ip.zip(other.host_ip).is_none_or(|(one, other)| {
            one.is_ipv4() == other.is_ipv4()
                && (one == other || one.is_unspecified() || other.is_unspecified())
        });
        (self.protocol, self.host_port) == (other.protocol, other.host_port) && share_address
    }

    /// Returns the host's side: `8080/tcp` or `127.0.0.1:8080/tcp`.
    pub fn host_side(&self) -> String {
        format!("{}/{}", self.host_address(), self.protocol)
    }

    fn host_address(&self) -> String {
        self.host_ip.map_or_else(
            || self.host_port.to_string(),
            |ip| SocketAddr::new(ip, self.host_port).to_string(),
        )
    }
}

/// Reads the form of Docker's `--publish`: `[ADDRESS:]HOST_PORT:PORT[/PROTOCOL]`.
impl FromStr for PublishedPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = "write HOST_PORT:PORT, such as 8080:80, 53:53/udp or 127.0.0.1:8080:80";
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (host, port) = ports.rsplit_once(':').ok_or(FORM)?;
        let (host_ip, host_port) = match host.parse::<SocketAddr>() {
            Ok(address) => (Some(address.ip()), Ok(address.port())),
            Err(_) => (None, host.parse()),
        };
        match (host_port, port.parse()) {
            (Ok(host_port @ 1..), Ok(port @ 1..)) => {
                Ok(Self { host_ip, host_port, port, protocol: protocol.parse()? })
            }
            _ => Err(FORM.to_owned()),
        }
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}/{}", self.host_address(), self.port, self.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_as_docker_writes_them() {
        for text in ["8080:80/tcp", "127.0.0.1:53:5353/udp", "[2001:db8::1]:1:65535/sctp"] {
            assert_eq!(text.parse::<PublishedPort>().unwrap().to_string(), text);
        }
        assert_eq!("8080:80".parse::<PublishedPort>(), "8080:80/TCP".parse());
        for text in ["80", "0:80", "80:0", "a:80", "host:1:80", "1:65536", "1:2/icmp", ""] {
            assert!(text.parse::<PublishedPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn ports_overlap_if_they_share_an_address() {
        for (one, other, overlap) in [
            ("80:1", "[::]:80:2", true),
            ("0.0.0.0:80:1", "127.0.0.1:80:2", true),
            ("0.0.0.0:80:1", "[::]:80:2", false),
            ("192.0.2.1:80:1", "127.0.0.1:80:1", false),
            ("80:1", "80:1/udp", false),
            ("80:1", "81:1", false),
        ] {
            let [one, other] = [one, other].map(|it| it.parse::<PublishedPort>().unwrap());
            assert_eq!(
                (one.overlaps(&other), other.overlaps(&one)),
                (overlap, overlap),
                "{one} {other}"
            );
        }
    }
}
