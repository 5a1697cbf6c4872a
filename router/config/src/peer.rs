//! The address of a peer, as an operator writes it.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The address of a peer: `host`, `host:port`, `[v6]:port`, `[v6]` or a bare IPv6 address. That of a listener on TCP is
/// `https://host[:port][/path]`.
///
/// It is displayed as it was given. Only the brackets around an IPv6 address without a port are
/// removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerAddr {
    /// A host name in lower case, or an IP address without brackets.
    pub host: String,
    /// The port, if one was given; see [`PeerAddr::port_or`].
    pub port: Option<u16>,
    /// The path of a URL, which may be empty. `None` for an address of UDP.
    pub path: Option<String>,
}

/// The maximum length of a URL, in bytes. Gossip carries no longer ones.
const MAX_URL: usize = 300;

impl PeerAddr {
    /// Returns the port to dial. `default` is the port of this node.
    pub fn port_or(&self, default: u16) -> u16 {
        self.port.unwrap_or(default)
    }

    /// Returns the address in the form of a target: `host:port`, always with a port.
    pub fn target(&self, default: u16) -> String {
        Self { port: Some(self.port_or(default)), ..self.clone() }.to_string()
    }

    /// Returns the host and the port of a URL, or of another address with a port.
    pub fn authority(&self) -> String {
        Self { path: None, ..self.clone() }.to_string()
    }

    /// Returns the address as a join token has it. IPv6 addresses have no brackets there, which a shell would take for a pattern.
    pub fn for_token(&self, default: u16) -> String {
        self.target(default).replace(['[', ']'], "")
    }

    /// Parses what follows `https://`.
    fn url(text: &str) -> Result<Self, PeerAddrError> {
        let (authority, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let fits = |byte: u8| byte.is_ascii_alphanumeric() || b"/.-_~".contains(&byte);
        if !path.bytes().all(fits) || text.len() + "https://:443".len() > MAX_URL {
            return Err(PeerAddrError::Path);
        }
        let address: Self = authority.parse()?;
        let path = Some(if path == "/" { "" } else { path }.to_owned());
        Ok(Self { port: Some(address.port_or(443)), path, ..address })
    }

    /// Returns whether both addresses have the same host and port. `default` replaces missing
    /// ports.
    pub fn same_target(&self, other: &Self, default: u16) -> bool {
        self.target(default) == other.target(default)
    }
}

impl fmt::Display for PeerAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(path) = &self.path {
            return write!(f, "https://{}{path}", self.authority());
        }
        match self.port {
            None => f.write_str(&self.host),
            Some(port) if self.host.contains(':') => write!(f, "[{}]:{port}", self.host),
            Some(port) => write!(f, "{}:{port}", self.host),
        }
    }
}

/// The reason that a text is not the address of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerAddrError {
    /// There is no text before the port, or none at all.
    #[error("the host is missing, write host[:port]")]
    NoHost,
    /// The text is a URL of another scheme than `https`.
    #[error("write host[:port], or https://host[:port][/path] for a node with tcp-listen")]
    Url,
    /// The path of a URL has other characters, or the URL is too long.
    #[error(
        "the path may have only letters, digits and /.-_~, and the URL at most {MAX_URL} bytes"
    )]
    Path,
    /// The port is not a number from 1 to 65535.
    #[error("the port must be a number from 1 to 65535")]
    Port,
    /// An opening bracket is not followed by `]` or `]:port`.
    #[error("write an IPv6 address with a port as [address]:port")]
    Brackets,
    /// Several colons or brackets require an IPv6 address, but the text is none.
    #[error("not an IPv6 address, write host[:port] or [v6]:port")]
    NotIpv6,
    /// The last label is a number, so the text can only be an IPv4 address, but it is not valid.
    #[error("not an IPv4 address, write host[:port]")]
    NotIpv4,
    /// A character is not valid in host names, or a label is empty or too long.
    #[error("not a host name or address, write host[:port]")]
    NotHost,
}

impl FromStr for PeerAddr {
    type Err = PeerAddrError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => return Self::url(rest),
            Some(_) => return Err(PeerAddrError::Url),
            None => {}
        }
        if let Some(rest) = text.strip_prefix('[') {
            let (address, rest) = rest.split_once(']').ok_or(PeerAddrError::Brackets)?;
            let address: Ipv6Addr = address.parse().map_err(|_| PeerAddrError::NotIpv6)?;
            let port = match rest.strip_prefix(':') {
                Some(port) => Some(parse_port(port)?),
                None if rest.is_empty() => None,
                None => return Err(PeerAddrError::Brackets),
            };
            return Ok(Self { host: address.to_string(), port, path: None });
        }
        match text.split_once(':') {
            None => Ok(Self { host: parse_host(text)?, port: None, path: None }),
            Some((_, rest)) if rest.contains(':') => {
                let address: Ipv6Addr = text.parse().map_err(|_| PeerAddrError::NotIpv6)?;
                Ok(Self { host: address.to_string(), port: None, path: None })
            }
            Some((host, port)) => {
                Ok(Self { host: parse_host(host)?, port: Some(parse_port(port)?), path: None })
            }
        }
    }
}

fn parse_port(text: &str) -> Result<u16, PeerAddrError> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(PeerAddrError::Port);
    }
    text.parse().ok().filter(|port| *port != 0).ok_or(PeerAddrError::Port)
}

/// Checks a host name or IPv4 address. Host names follow RFC 1123, but may contain underscores.
fn parse_host(text: &str) -> Result<String, PeerAddrError> {
    if text.is_empty() {
        return Err(PeerAddrError::NoHost);
    }
    if let Ok(address) = text.parse::<Ipv4Addr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let label_fits = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if name.len() > 253 || !name.split('.').all(label_fits) {
        return Err(PeerAddrError::NotHost);
    }
    let last = name.rsplit('.').next().unwrap_or(name);
    if last.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(PeerAddrError::NotIpv4);
    }
    Ok(text.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> (String, Option<u16>) {
        let peer: PeerAddr = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
        (peer.host, peer.port)
    }

    #[test]
    fn all_documented_forms_are_accepted() {
        assert_eq!(parsed("10.0.0.1"), ("10.0.0.1".into(), None));
        assert_eq!(parsed("10.0.0.1:7000"), ("10.0.0.1".into(), Some(7000)));
        assert_eq!(parsed("Node-1.example.org:1"), ("node-1.example.org".into(), Some(1)));
        assert_eq!(parsed("[fd99::1]:6783"), ("fd99::1".into(), Some(6783)));
        assert_eq!(parsed("[fd99::1]"), ("fd99::1".into(), None));
        assert_eq!(parsed("fd99:0::1"), ("fd99::1".into(), None));
        assert_eq!(parsed("host_1"), ("host_1".into(), None));
        assert_eq!(parsed("h1."), ("h1.".into(), None));
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for (text, error) in [
            ("", PeerAddrError::NoHost),
            (":6783", PeerAddrError::NoHost),
            ("h1:", PeerAddrError::Port),
            ("h1:0", PeerAddrError::Port),
            ("h1:65536", PeerAddrError::Port),
            ("h1:+1", PeerAddrError::Port),
            ("[fd99::1]:x", PeerAddrError::Port),
            ("[fd99::1", PeerAddrError::Brackets),
            ("[fd99::1]6783", PeerAddrError::Brackets),
            ("[10.0.0.1]:6783", PeerAddrError::NotIpv6),
            ("fd99::g", PeerAddrError::NotIpv6),
            ("10.0.0.1:1:2", PeerAddrError::NotIpv6),
            ("10.0.0.300", PeerAddrError::NotIpv4),
            ("10.0.0", PeerAddrError::NotIpv4),
            ("a b", PeerAddrError::NotHost),
            ("h1..example", PeerAddrError::NotHost),
            ("-h1", PeerAddrError::NotHost),
            ("http://h1", PeerAddrError::Url),
            ("nœud", PeerAddrError::NotHost),
        ] {
            assert_eq!(text.parse::<PeerAddr>(), Err(error), "{text}");
        }
    }

    #[test]
    fn urls_get_one_form() {
        for (text, target) in [
            ("HTTPS://Hub/", "https://hub:443"),
            ("https://hub:8443/a/B-1", "https://hub:8443/a/B-1"),
            ("https://[fd99::1]/weft", "https://[fd99::1]:443/weft"),
        ] {
            assert_eq!(text.parse::<PeerAddr>().unwrap().target(6783), target);
        }
        for text in [
            "https://hub/a;b",
            "https://hub/a?b",
            "https://me@hub",
            "https://",
            "https://https://hub",
        ] {
            assert!(text.parse::<PeerAddr>().is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_round_trip() {
        for text in ["10.0.0.1", "h1:7000", "[fd99::1]:6783", "fd99::1"] {
            let peer: PeerAddr = text.parse().unwrap();
            assert_eq!(peer.to_string(), text);
        }
    }

    proptest::proptest! {
        #[test]
        fn accepted_address_keeps_its_meaning_and_needs_no_quotes(text in "[a-fA-F0-9:.\\[\\]_; '-]{0,12}") {
            if let Ok(peer) = text.parse::<PeerAddr>() {
                proptest::prop_assert_eq!(weft_input::for_shell(&peer.host), &*peer.host);
                proptest::prop_assert_eq!(peer.to_string().parse(), Ok(peer));
            }
        }
    }

    #[test]
    fn missing_port_equals_the_default_port() {
        let (bare, full): (PeerAddr, PeerAddr) =
            ("h1".parse().unwrap(), "H1:6783".parse().unwrap());
        assert!(bare.same_target(&full, 6783));
        assert!(!bare.same_target(&full, 7000));
    }
}
