//! The state of the compiler for the table of policies, and the names of its sets and chains.

use sha2::{Digest, Sha256};

use super::selections::Update;
use super::{End, Keys, Ruleset};
use crate::{Cluster, Direction, Family, NetworkPolicy, Pod, PolicyRef, Tier, TierPolicy};

/// Both address families.
pub(super) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];

/// The map from receivers of broadcast and multicast packets to the classes of their ingress.
pub(super) const RECEIVERS: &str = "receivers";

/// The longest comment of a rule. The kernel stores 128 bytes with the terminating zero.
const COMMENT_MAX: usize = 127;

/// The length of a hash in a name: 128 bits, so that no one can construct two selectors with the same name.
const HASH_DIGITS: usize = 32;

/// The reason for dropping TCP segments outside of tracked connections.
pub(super) const UNTRACKED: &str = "untracked";

pub(super) struct Compiler<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) pods: Update<'a>,
    pub(super) ruleset: Ruleset,
}

/// The policies that apply to a Pod in one direction. Pods with equal classes share a chain.
pub(super) struct Class<'a> {
    pub(super) admin: Vec<&'a TierPolicy>,
    pub(super) isolating: Vec<&'a NetworkPolicy>,
    pub(super) baseline: Vec<&'a TierPolicy>,
}

impl<'a> Class<'a> {
    pub(super) fn of(cluster: &'a Cluster, direction: Direction, pod: &'a Pod) -> Self {
        let tier = |tier| {
            cluster.selecting(tier, pod).filter(|it| !it.rules(direction).is_empty()).collect()
        };
        let isolating: Vec<_> = cluster.isolating(pod, direction).collect();
        // The baseline applies only if no NetworkPolicy isolates the Pod.
        let baseline = if isolating.is_empty() { tier(Tier::Baseline) } else { Vec::new() };
        Self { admin: tier(Tier::Admin), isolating, baseline }
    }

    /// Returns the policies, which identify it.
    pub(super) fn names(&self) -> Vec<(Tier, PolicyRef)> {
        let tiers = self.admin.iter().chain(&self.baseline).map(|it| (it.tier, (*it).into()));
        tiers.chain(self.isolating.iter().map(|it| (Tier::Namespace, (*it).into()))).collect()
    }
}

pub(super) fn addresses(pod: &Pod, family: Family) -> impl Iterator<Item = std::net::IpAddr> + '_ {
    pod.all_addresses().filter(move |&address| Family::of(address) == family)
}

/// Returns the end of the Pod that the policies of a direction select.
pub(super) const fn own_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Destination,
        Direction::Egress => End::Source,
    }
}

pub(super) const fn other_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Source,
        Direction::Egress => End::Destination,
    }
}

pub(super) const fn type_of(keys: Keys) -> &'static str {
    match keys {
        Keys::Addresses(Family::V4) => "type ipv4_addr",
        Keys::Addresses(Family::V6) => "type ipv6_addr",
        Keys::Receivers => "type classid",
    }
}

pub(super) fn map_name(direction: Direction, family: Family) -> String {
    format!("{}{}", direction.as_str(), digit(family))
}

pub(super) fn isolated_name(family: Family) -> String {
    format!("isolated{}", digit(family))
}

pub(super) const fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// Returns a comment like `default/web ingress[0]`, truncated to the maximum length. Only characters of Kubernetes names
/// are kept, so that no name can end the comment in a script for `nft`.
pub(super) fn comment(name: &str, direction: Direction, index: Option<usize>) -> String {
    let index = index.map(|index| format!("[{index}]")).unwrap_or_default();
    let end = format!(" {}{index}", direction.as_str());
    let room = COMMENT_MAX.saturating_sub(end.len());
    let allowed = |letter: &char| letter.is_ascii_alphanumeric() || "-._:/".contains(*letter);
    let mut text: String = name.chars().filter(allowed).take(room).collect();
    text.push_str(&end);
    text
}

/// Returns a name for a value. `Debug` quotes strings, so different values have different texts.
pub(super) fn hash(value: &impl std::fmt::Debug) -> String {
    let mut text = data_encoding::HEXLOWER.encode(&Sha256::digest(format!("{value:?}")));
    text.truncate(HASH_DIGITS);
    text
}
