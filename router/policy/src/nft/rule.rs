//! The rules of a table. `Display` writes them in the language of `nft`.

use std::fmt;

use crate::{Family, Protocol};

/// An nftables rule, called a line to tell it from the rule of a policy. If all matches hold, the kernel takes
/// the action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Its place in its chain.
    pub stage: Stage,
    /// The conditions.
    pub matches: Vec<Match>,
    /// Whether it has a counter.
    pub counted: bool,
    /// The action.
    pub action: Action,
    /// The policy and rule that it comes from: `default/web ingress[0]`.
    pub comment: String,
    /// The policies that the counter belongs to, as `namespace/name`. The namespace of a ClusterNetworkPolicy is empty.
    pub policies: Vec<String>,
}

/// The places in a chain, in their order. A chain's own rules are at [`Self::Verdict`], unless they name another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Logs a sample of the packets that enter the chain.
    Log,
    /// Calls the chains that are parts of a base chain.
    Parts,
    /// Accepts the packets that need no check, which are nearly all.
    Usual,
    /// Checks the packets from other interfaces. Connection tracking knows a flow by its addresses alone.
    Origin,
    /// Drops the flows that the daemon has ended.
    Ending,
    /// Judges each copy of a packet with several receivers. Connection tracking has one entry for all.
    Copies,
    /// Accepts the packets of admitted connections, and those to which no policy applies.
    Exempt,
    /// Judges a new connection.
    Verdict,
    /// Observes or redirects what was admitted.
    Admitted,
    /// Handles the packets that no other rule has taken.
    Otherwise,
}

/// A condition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// The packet came in by an interface other than this one.
    NotFrom(String),
    /// The packet goes out by another interface.
    NotTo(String),
    /// It belongs to an established flow.
    Established,
    /// It is an ICMP error about one.
    RelatedError,
    /// This host has translated its destination.
    Translated,
    /// It is neighbour discovery or MLD, and no router's message.
    NeighbourDiscovery,
    /// It is IGMP.
    Igmp,
    /// It is a TCP segment that neither opens a connection nor belongs to a tracked one. The kernel would
    /// track it as if it had opened one, whichever end sent it.
    Untracked,
    /// It is of this family.
    Family(Family),
    /// The address of an end is in a set.
    Address(End, Family, String),
    /// The address of an end is in a prefix.
    Prefix(End, ipnet::IpNet),
    /// The destination, protocol and destination port are in a set.
    NamedPort(Keys, String),
    /// The protocol.
    Protocol(Protocol),
    /// The protocol, and a destination port in one of these ranges. They are sorted and do not touch.
    Ports(Protocol, Vec<(u16, u16)>),
}

/// The kind of keys by which a set or a map identifies Pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keys {
    /// By their addresses of this family.
    Addresses(Family),
    /// By their numbers as receivers; see [`super::pod_number`].
    Receivers,
}

/// An end of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// Its source.
    Source,
    /// Its destination.
    Destination,
}

/// The action of a line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Let the packet pass this table.
    Accept,
    /// Drop the packet for this reason.
    Drop(&'static str),
    /// Continue after the line that jumped here.
    Return,
    /// Continue in this chain, and then after this line.
    Jump(String),
    /// Continue in this chain and do not return to the present one.
    Goto(String),
    /// Jump to the chain that the map has for the address of an end. Continue if it has none.
    Lookup(End, Family, String),
    /// Jump to the chain that the map has for the receiver. Continue if it has none.
    LookupReceiver(String),
    /// A rule in the language of `nft`. In the table of policies, it does not decide about packets between Pods.
    Statement(String),
}

impl Match {
    /// Returns the only family whose packets can match, if there is one.
    pub(super) fn family(&self) -> Option<Family> {
        match self {
            Self::Family(family)
            | Self::Address(_, family, _)
            | Self::NamedPort(Keys::Addresses(family), _) => Some(*family),
            _ => None,
        }
    }
}

impl Line {
    /// Creates a line without counter and comment.
    pub fn new(matches: Vec<Match>, action: Action) -> Self {
        let (comment, policies) = (String::new(), Vec::new());
        Self { stage: Stage::Verdict, matches, counted: false, action, comment, policies }
    }
}

impl From<String> for Line {
    fn from(statement: String) -> Self {
        Self::new(Vec::new(), Action::Statement(statement))
    }
}

impl From<&str> for Line {
    fn from(statement: &str) -> Self {
        statement.to_owned().into()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.matches.iter().try_for_each(|matching| write!(f, "{matching} "))?;
        f.write_str(if self.counted { "counter " } else { "" })?;
        write!(f, "{}", self.action)?;
        if self.comment.is_empty() { Ok(()) } else { write!(f, " comment \"{}\"", self.comment) }
    }
}

/// Protocols are numbers, because `nft` looks up their names in /etc/protocols, which may be missing in a container.
impl fmt::Display for Match {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFrom(name) => write!(f, "iifname != \"{name}\""),
            Self::NotTo(name) => write!(f, "oifname != \"{name}\""),
            Self::Established => f.write_str("ct state established"),
            Self::RelatedError => f.write_str("ct state related meta l4proto { 1, 58 }"),
            // MLD (RFC 2710 and 3810), then router solicitations, neighbour solicitations and advertisements (RFC 4861).
            Self::NeighbourDiscovery => {
                f.write_str("icmpv6 type { 130, 131, 132, 143, 133, 135, 136 }")
            }
            Self::Translated => f.write_str("ct status dnat"),
            Self::Igmp => f.write_str("meta l4proto 2"),
            Self::Untracked => {
                f.write_str("ct state new tcp flags & (fin | syn | rst | ack) != syn")
            }
            Self::Family(Family::V4) => f.write_str("meta nfproto ipv4"),
            Self::Family(Family::V6) => f.write_str("meta nfproto ipv6"),
            Self::Address(end, family, set) => write!(f, "{} @{set}", address(*end, *family)),
            Self::Prefix(end, prefix) => {
                write!(f, "{} {prefix}", address(*end, Family::of(prefix.addr())))
            }
            Self::NamedPort(keys, set) => {
                let pod = match keys {
                    Keys::Addresses(family) => address(End::Destination, *family),
                    Keys::Receivers => "meta priority",
                };
                write!(f, "{pod} . meta l4proto . th dport @{set}")
            }
            Self::Protocol(protocol) => write!(f, "meta l4proto {}", protocol.number()),
            Self::Ports(protocol, ranges) => {
                let range = |(first, last): &(u16, u16)| match first == last {
                    true => first.to_string(),
                    false => format!("{first}-{last}"),
                };
                let protocol = protocol.as_str().to_ascii_lowercase();
                match &ranges.iter().map(range).collect::<Vec<_>>()[..] {
                    [only] => write!(f, "{protocol} dport {only}"),
                    ranges => write!(f, "{protocol} dport {{ {} }}", ranges.join(", ")),
                }
            }
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accept => f.write_str("accept"),
            Self::Drop(reason) => write!(f, "goto drop_{reason}"),
            Self::Return => f.write_str("return"),
            Self::Jump(chain) => write!(f, "jump {chain}"),
            Self::Goto(chain) => write!(f, "goto {chain}"),
            Self::Lookup(end, family, map) => write!(f, "{} vmap @{map}", address(*end, *family)),
            Self::LookupReceiver(map) => write!(f, "meta priority vmap @{map}"),
            Self::Statement(statement) => f.write_str(statement),
        }
    }
}

const fn address(end: End, family: Family) -> &'static str {
    match (end, family) {
        (End::Source, Family::V4) => "ip saddr",
        (End::Source, Family::V6) => "ip6 saddr",
        (End::Destination, Family::V4) => "ip daddr",
        (End::Destination, Family::V6) => "ip6 daddr",
    }
}
