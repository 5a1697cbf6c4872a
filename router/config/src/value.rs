//! Parsers of the settings' values. Their errors say what would be valid.

use std::fmt::Display;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::{NonZeroU8, NonZeroU64};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use ipnet::IpNet;
pub(super) use weft_api::networks::parse_network as network;
use weft_api::redact::redact;
use weft_crypto::{JoinToken, TokenError};
use weft_forwarding::{Avoid, Metered, Transport};
use weft_gossip::ipam::Init;
use weft_input::{Interface, NamespaceName, Subdomain};

use super::{PeerAddr, PeerAddrError};

/// The maximum number of data-plane workers.
pub(super) const MAX_WORKERS: NonZeroU8 = NonZeroU8::new(64).expect("invariant: not zero");

/// The maximum length of a socket's path. With the terminating zero it fills `sun_path` (unix(7)).
const MAX_SOCKET_PATH: usize = 107;

/// Networks that are not valid for Pods: "this" network, loopback, link-local, multicast and
/// reserved addresses (RFC 6890). For IPv6 also the block of the unspecified, loopback and mapped
/// addresses.
const NOT_UNICAST: [&str; 8] = [
    "0.0.0.0/8",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "240.0.0.0/4",
    "::/16",
    "fe80::/10",
    "ff00::/8",
];

/// A number, or `None` for `auto`: the daemon chooses it.
pub type AutoOr<T> = Option<T>;

/// A value, or `None` for `off`.
pub type OffOr<T> = Option<T>;

/// The address ranges for Pods: one IPv4 range, one IPv6 range, or both with IPv4 first. The host
/// bits are zero.
pub type Ranges = Vec<IpNet>;

/// The treatment of existing connections that policies no longer allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PolicyEstablished {
    /// They are interrupted: their packets are dropped.
    Cut,
    /// They continue until they are closed.
    Keep,
}

/// The connections to the addresses of other Nodes that take the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum NodeTraffic {
    /// Those of Pods, and those of hosts that do not reach each other otherwise.
    Auto,
    /// Those of Pods and hosts.
    All,
    /// None.
    Off,
}

/// Whether there is a DNS server for the names of Pods and nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DnsMode {
    /// Yes, except on Kubernetes.
    Auto,
    /// Yes.
    On,
    /// No.
    Off,
}

/// Returns a parser of the transport for data packets.
pub(super) fn transport() -> impl TypedValueParser<Value = Transport> {
    let names = [
        ("auto", "Weft's own UDP packets, or QUIC datagrams while only QUIC works"),
        ("udp", "Weft's own packets on the same UDP port as QUIC"),
        (
            "quic",
            "QUIC datagrams inside the control connection, for networks that block everything else",
        ),
        ("tcp", "TCP to the nodes with --tcp-listen, for networks that throttle UDP"),
    ];
    let names = names.map(|(name, help)| PossibleValue::new(name).help(help));
    PossibleValuesParser::new(names).map(|name| match name.as_str() {
        "udp" => Transport::Udp,
        "quic" => Transport::Quic,
        "tcp" => Transport::Tcp,
        _ => Transport::Auto,
    })
}

/// Returns a parser of numbers in `range`.
pub(super) fn number<T>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync
where
    T: FromStr + PartialOrd + Display + Clone + Send + Sync,
{
    move |text| match text.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => Err(format!("must be a number from {} to {}", range.start(), range.end())),
    }
}

/// Returns a parser of `auto` and of numbers in `range`.
pub(super) fn auto_or<T>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<AutoOr<T>, String> + Clone + Send + Sync
where
    T: FromStr + PartialOrd + Display + Clone + Send + Sync,
{
    let number = number(range);
    move |text| match text {
        _ if text.eq_ignore_ascii_case("auto") => Ok(None),
        _ => number(text).map(Some).map_err(|why| why.replace("must be", "must be auto or")),
    }
}

/// Parses a port. Port 0 is not allowed, because peers could not know the actual port.
pub(super) fn port(text: &str) -> Result<u16, String> {
    number(1..=u16::MAX)(text).map_err(|why| match text.contains("://") {
        true => format!(
            "{why}; Kubernetes sets this variable for a Service named weft, set \
             enableServiceLinks to false in the Pod"
        ),
        false => why,
    })
}

/// Parses an address at which other hosts reach this one, and its port if it has one.
pub(super) fn own_address(text: &str) -> Result<(IpAddr, Option<u16>), &'static str> {
    const FORM: &str = "must be an IP address, as in 203.0.113.7 or [2001:db8::7]:6783; a name belongs in peers on the other nodes";
    let Ok(PeerAddr { host, port, path: None }) = text.parse() else { return Err(FORM) };
    let ip = host.parse::<IpAddr>().map_err(|_| FORM)?.to_canonical();
    let is_local = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast();
    if is_local {
        Err("must be an address at which other hosts reach this one")
    } else {
        Ok((ip, port))
    }
}

/// Parses an interface, a network or an address that paths should not use.
pub(super) fn avoid(text: &str) -> Result<Avoid, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(Avoid::Network(address.into()));
    }
    if text.contains('/') {
        return network(text).map(Avoid::Network);
    }
    let name = text.parse::<Interface>().map_err(|why| format!("is no network, so it {why}"))?;
    Ok(Avoid::Interface(name.into()))
}

/// Returns a parser of a switch. [`super::resolve`] turns its other words into these two.
pub(super) fn switch() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on", "off"]).map(|text| text == "on")
}

/// Parses the maximum age of keys.
pub(super) fn rekey_interval(text: &str) -> Result<Duration, &'static str> {
    let interval = weft_input::duration(text).ok().filter(|it| (2..=120).contains(&it.as_secs()));
    interval.ok_or("must be a number from 2 to 120, or such a time as 30s or 2m")
}

/// Parses the absence after which a node is removed.
pub(super) fn ephemeral(text: &str) -> Result<OffOr<Duration>, &'static str> {
    if weft_input::switch(text) == Ok(false) {
        return Ok(None);
    }
    let absence = weft_input::duration(text).ok().filter(|it| *it >= weft_gossip::MIN_ABSENCE);
    absence.map(Some).ok_or("must be off, or a time of at least 1m, such as 30m or 2h")
}

/// Parses the method for creating the address ring.
pub(super) fn ipalloc_init(text: &str) -> Result<Init, &'static str> {
    const NAMES: &str = "seed=A,B,.. needs the full names of the nodes, 64 hexadecimal digits each";
    let text = text.to_ascii_lowercase();
    match (text.as_str(), text.split_once('=')) {
        ("auto", _) => Ok(Init::Auto),
        ("founder", _) => Ok(Init::Founder),
        ("observer", _) => Ok(Init::Observer),
        ("consensus", _) => Ok(Init::Consensus(None)),
        (_, Some(("consensus", count))) => match count.parse() {
            Ok(count) if count > 0 => Ok(Init::Consensus(Some(count))),
            _ => Err("consensus=N needs a number of nodes, at least 1"),
        },
        (_, Some(("seed", names))) => {
            let names = names.split(',').map(|name| name.trim().parse().map_err(|_| NAMES));
            names.collect::<Result<_, _>>().map(Init::Seed)
        }
        _ => Err("must be auto, founder, consensus[=N], seed=NAME,.. or observer"),
    }
}

/// Parses the metered uplinks: a switch, or the names of interfaces.
pub(super) fn metered(text: &str) -> Result<Metered, String> {
    let word = text.to_ascii_lowercase();
    match (word.as_str(), weft_input::switch(text)) {
        ("all" | "any" | "always", _) | (_, Ok(true)) => return Ok(Metered::Always),
        ("" | "never", _) | (_, Ok(false)) => return Ok(Metered::Never),
        _ => {}
    }
    let names = items(text).map(|name| name.parse::<Interface>().map(String::from));
    let why = |why| format!("must be on, off or names of interfaces, and each {why}");
    names.collect::<Result<_, _>>().map(Metered::On).map_err(why)
}

/// Parses a rate in the form of tc, and returns it in bytes per second.
pub(super) fn rate(text: &str) -> Result<Option<NonZeroU64>, &'static str> {
    const RULE: &str = "must be off, or from 16kbit to 1gbit with the unit kbit, mbit or gbit, such as 250kbit or 2.5mbit";
    let text = text.to_ascii_lowercase();
    if weft_input::switch(&text) == Ok(false) {
        return Ok(None);
    }
    let (number, unit) =
        text.split_at_checked(text.find(char::is_alphabetic).ok_or(RULE)?).ok_or(RULE)?;
    let units = [("kbit", 1), ("mbit", 1000), ("gbit", 1_000_000)];
    let (_, kilobits) =
        units.into_iter().find(|(name, _)| unit.trim_end_matches("/s") == *name).ok_or(RULE)?;
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let thousandths: u64 = format!("{whole}{fraction:0<3.3}").parse().map_err(|_| RULE)?;
    let bits =
        thousandths.checked_mul(kilobits).filter(|bits| (16_000..=1_000_000_000).contains(bits));
    Ok(NonZeroU64::new(bits.ok_or(RULE)? / 8))
}

/// Returns the items of a list. Commas or spaces separate them, and may also end it.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty())
}

/// Checks the format of the API server's URL.
pub(super) fn url(text: &str) -> Result<String, &'static str> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let fits = |c: char| c.is_ascii_graphic() && c != '@';
    match rest {
        Some(rest) if !rest.is_empty() && !rest.starts_with('/') && text.chars().all(fits) => {
            Ok(text.trim_end_matches('/').to_owned())
        }
        _ => Err("must be a URL such as https://10.0.0.1:6443, without a user name"),
    }
}

/// Parses a path and makes it absolute.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    match std::path::absolute(text) {
        _ if text.is_empty() => Err("must not be empty".to_owned()),
        _ if text.starts_with("~/") => {
            Err("must not begin with ~, which only a shell replaces: write the whole path"
                .to_owned())
        }
        path => path.map_err(|error| error.to_string()),
    }
}

/// Parses the path of the secret's file, in whose place people paste the secret.
pub(super) fn secret_path(text: &str) -> Result<PathBuf, String> {
    if !text.contains('/') && redact(text) != text {
        return Err("this is a secret, not a path: save it in a file, and name that".to_owned());
    }
    path(text)
}

/// Parses the path of a socket, which must fit into the kernel's socket address.
pub(super) fn socket_path(text: &str) -> Result<PathBuf, String> {
    let path = path(text)?;
    if path.as_os_str().len() > MAX_SOCKET_PATH {
        return Err(format!("must have at most {MAX_SOCKET_PATH} bytes as an absolute path"));
    }
    Ok(path)
}

/// Parses an address and port to listen on.
pub(super) fn socket_addr(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_| "must be address:port, for example 127.0.0.1:6782 or [::1]:6782")
}

/// Parses the address of the listener for streams.
pub(super) fn tcp_listen(text: &str) -> Result<OffOr<SocketAddr>, &'static str> {
    if weft_input::switch(text) == Ok(false) {
        return Ok(None);
    }
    const RULE: &str = "must be off, a port such as 443, or address:port such as 127.0.0.1:8443";
    let address = match text.trim_start_matches(':').parse() {
        Ok(port) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)),
        Err(_) => text.parse().map_err(|_| RULE)?,
    };
    if address.port() == 0 { Err(RULE) } else { Ok(Some(address)) }
}

/// Parses the URL of this node's listener. Its scheme may be left out.
pub(super) fn tcp_announce(text: &str) -> Result<PeerAddr, String> {
    let url = if text.contains("://") { text.parse() } else { format!("https://{text}").parse() };
    url.map_err(|why| match why {
        PeerAddrError::Url => "must begin with https://".to_owned(),
        why => why.to_string(),
    })
}

/// Parses the address ranges for Pods, which are separated by commas.
pub fn ranges(text: &str) -> Result<Ranges, String> {
    let items = text.trim_end_matches(',').split(',');
    let mut ranges = items.map(|item| range(item.trim())).collect::<Result<Vec<_>, _>>()?;
    ranges.sort();
    let several = |v4| ranges.iter().filter(|range| range.addr().is_ipv4() == v4).count() > 1;
    if several(true) || several(false) {
        return Err("must contain at most one IPv4 range and one IPv6 range".to_owned());
    }
    Ok(ranges)
}

/// Returns the ranges that a cluster gets if it names none, the preferred one first.
pub fn spare_ranges() -> impl Iterator<Item = IpNet> {
    const SECOND_BYTES: [u8; 12] = [32, 64, 48, 80, 112, 128, 144, 160, 176, 192, 208, 224];
    let of_length =
        |length| SECOND_BYTES.map(|second| IpNet::new([10, second, 0, 0].into(), length));
    [12, 16].into_iter().flat_map(of_length).flatten()
}

/// Parses an address range for Pods: a [`network`] with a suitable size and type.
///
/// A range smaller than a /29 has no addresses left after a few nodes have a block each. A range
/// larger than a /8 or /16 cannot be private unicast addresses.
fn range(text: &str) -> Result<IpNet, String> {
    // A single address is no range either.
    let range =
        network(text).map_err(|why| why.split(';').next().unwrap_or_default().to_owned())?;
    let (least, greatest) = match range {
        IpNet::V4(_) => (8, 29),
        IpNet::V6(_) => (16, 120),
    };
    if !(least..=greatest).contains(&range.prefix_len()) {
        return Err(format!("the prefix length must be from /{least} to /{greatest}"));
    }
    let shares = |special: &IpNet| special.contains(&range) || range.contains(special);
    if NOT_UNICAST.iter().filter_map(|special| special.parse().ok()).any(|special| shares(&special))
    {
        return Err(
            "must be a unicast range, not loopback, link-local, multicast or reserved".to_owned()
        );
    }
    Ok(range)
}

/// Parses the namespace and the name of a Pod.
pub(super) fn pod(text: &str) -> Result<(String, String), String> {
    let (namespace, name) = text.split_once('/').ok_or("must be NAMESPACE/NAME")?;
    let why = |_| "must be NAMESPACE/NAME, in lower case";
    Ok((
        namespace.parse::<NamespaceName>().map_err(why)?.into(),
        name.parse::<Subdomain>().map_err(why)?.into(),
    ))
}

/// Parses a join token.
pub fn join_token(text: &str) -> Result<Arc<JoinToken>, TokenError> {
    let mut token = JoinToken::parse(text)?;
    // Tokens have IPv6 addresses without brackets, which a shell would take for a pattern.
    for peer in &mut token.peers {
        let address = peer.trim_start_matches("https://").split('/').next().unwrap_or_default();
        let host = address.rsplit_once(':').map(|(host, _)| host);
        if let Some(host) = host.filter(|host| host.parse::<Ipv6Addr>().is_ok()) {
            *peer = peer.replacen(host, &format!("[{host}]"), 1);
        }
    }
    Ok(Arc::new(token))
}
