//! The nftables tables that enforce policies: what they contain, and how to get from one content to another. Nothing here
//! talks to the kernel.
//!
//! | module | content |
//! |---|---|
//! | `policies` | the table of policies: [`Ruleset::compile`] makes it from a [`crate::Cluster`] |
//! | `compiler` | the state and the names that its parts share |
//! | `hooks` | its base chains |
//! | `conditions` | the matches and sets for the peers and ports of a rule |
//! | `tiers` | its rules for ClusterNetworkPolicies |
//! | `senders` | applies their denials before a translation hides the sender |
//! | `shortcuts` | saves look-ups in their long chains |
//! | `networks` | its rules that keep the networks of containers apart |
//! | `outside` | its rules for packets from the host's other interfaces |
//! | `ports`, `pod_port` | the table at the Pods' ports; one such port |
//! | `further` | the rules of both for further addresses of Pods |
//! | `table` | what the tables have in common: sets, chains, and transactions |
//! | `excerpt` | small changes without compiling everything |
//! | `rule` | their rules, and the stages that order these |
//! | `interpret` | evaluates a packet by these rules, as the kernel would |
//! | `tighten` | finds the addresses where a change may deny connections that were allowed |

mod compiler;
mod conditions;
mod excerpt;
mod further;
mod hooks;
mod interpret;
mod networks;
mod outside;
mod pod_port;
mod policies;
mod ports;
mod prefixes;
mod rule;
mod selections;
mod senders;
mod shortcuts;
mod table;
mod tiers;
mod tighten;

pub use excerpt::changed_ports;
pub use interpret::{Packet, PacketState, PacketVerdict, Payload};
pub use outside::{ENDING, Gateway};
pub use pod_port::Port;
pub use ports::{PROBED, ports, without_kernel_paths, without_rewrites};
pub(crate) use prefixes::of as prefixes_of;
pub use rule::{Action, End, Keys, Line, Match, Stage};
pub use selections::Selections;
pub use table::{Command, Elements, Key, Set, Table, Transaction, Value};
pub use tighten::Tightening;
pub use weft_layout::rules::{FORMER, POLICIES, PORTS, TableFamily, TableId};

/// The base chain for forwarded packets.
pub const BASE: &str = "forward";
/// The base chain for packets to the host. It exists while it has rules.
pub const INPUT: &str = "input";
/// The base chain for packets from the host, and from IPVS. It exists while a Pod can be isolated.
const OUTPUT: &str = "output";
/// The chain for packets to the host. It exists while a policy or a network can keep a Pod from it.
const TO_HOST: &str = "to_host";
/// The chain that judges a new connection, on whichever way it has come.
const JUDGE: &str = "judge";
/// The chain that counts and drops the daemon's test packets. Its first rule is for IPv4, and its second for IPv6.
pub const ARRIVED: &str = "arrived";

/// The NFLOG group for dropped packets: the number of Weft's UDP port.
pub const LOG_GROUP: u16 = 6783;

/// The content of the table of policies. Names are hashes of what they stand for. Therefore equal clusters have
/// equal rulesets, and a change affects only the sets and chains that differ.
pub type Ruleset = Table;

/// The number of a Pod: the last four bytes of its MAC address, which differ between the Pods of a node.
pub const fn pod_number([_, _, a, b, c, d]: [u8; 6]) -> u32 {
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the text for `weft policy drops` about a packet that was dropped for this reason. The reasons `ingress` and
/// `egress` have none, because it depends on the policies.
pub fn drop_reason(reason: &str) -> Option<&'static str> {
    let untracked = (compiler::UNTRACKED, "TCP packet does not belong to a tracked connection");
    let mut reasons =
        ports::REASONS.iter().chain(&outside::REASONS).chain([&untracked, &networks::REASON]);
    reasons.find(|(name, _)| *name == reason).map(|(_, text)| *text)
}

#[cfg(test)]
mod tests;

/// The number of denied packets of one source that are logged before a limit applies.
pub const LOG_BURST: u32 = 100;
/// The same for all sources together.
pub const TOTAL_LOG_BURST: u32 = 1000;

/// Returns whether the prefix of a logged packet means that policies or networks have denied its connection.
pub fn is_denial(prefix: &str) -> bool {
    ["ingress", "egress", "network"].contains(&prefix)
}
