//! Finds out what would keep this host from enforcing policies. Nothing is changed, so this needs no daemon and does not
//! disturb one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::Command;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_layout::rules::NAT;
use weft_policy::Cluster;
use weft_policy::nft::{self, Gateway, Ruleset};

use crate::firewall::Firewall;
use crate::netfilter::compare;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::{self, NftError};
use crate::policy::Abilities;
use crate::tables::{masquerade, vxlan};

/// Returns the warnings about the host's own firewall that a daemon would probably have. There are none if a
/// running daemon masquerades Pods, because its test packets then cover every kind of Pod traffic.
///
/// # Errors
/// The kernel could not list the rules.
pub fn firewall(bridge: &str, ranges: &[IpNet], is_running: bool) -> io::Result<Vec<Diagnosis>> {
    let netlink = &mut Netfilter::default();
    if is_running && !compare::counters(netlink, &NAT, nft::ARRIVED)?.is_empty() {
        return Ok(Vec::new());
    }
    Firewall::new(bridge.to_owned()).examine(netlink, ranges)
}

/// Creates the tables of a node without Pods. Call this in a network namespace that nobody uses. Returns the version of
/// `nft`.
///
/// # Errors
/// `nft` is missing or too old, or the kernel refuses the tables.
pub fn try_tables(bridge: &str, ranges: &[IpNet]) -> Result<String, NftError> {
    let policies = Ruleset::compile(&Cluster::default(), bridge, |_| false);
    let policies = policies.with_gateway(bridge, ranges, &Gateway::default(), &BTreeSet::new());
    let (ports, abilities) = (nft::ports(&BTreeMap::new()), Abilities::probe().unwrap_or_default());
    let ports = if abilities.rewrites { ports } else { nft::without_rewrites(ports) };
    let tables = [
        policies.transaction_from(None).to_string(),
        ports.transaction_from(None).to_string(),
        masquerade(bridge, ranges, Some(&[]), true).transaction_from(None).to_string(),
        vxlan(bridge, 0, &[], &[], &[], None).transaction_from(None).to_string(),
    ];
    transaction::run(&tables.concat())?;
    let version = Command::new("nft").arg("--version").output().map_err(NftError::Program)?;
    let version = String::from_utf8_lossy(&version.stdout);
    // `nftables v1.0.6 (Lester Gooch #5)`
    Ok(version.split_whitespace().take(2).collect::<Vec<_>>().join(" "))
}

/// A part of the kernel that can be left out when it is built or installed.
#[derive(Debug, Clone, Copy)]
pub struct KernelFeature {
    /// The name for people.
    pub description: &'static str,
    /// The option in the kernel's configuration.
    pub option: &'static str,
    /// The module that contains it.
    pub module: &'static str,
}

/// Returns the first part of nftables that Weft needs and the kernel refuses. Call this in an unused network namespace.
pub fn missing_feature() -> Option<KernelFeature> {
    let mut lines =
        include_str!("kernel-features.txt").lines().filter(|line| !line.starts_with('#'));
    lines.find_map(|line| {
        let [description, option, module, table] =
            line.split(" | ").collect::<Vec<_>>().try_into().ok()?;
        let is_refused =
            matches!(transaction::run(&format!("{table}\n")), Err(NftError::Refused(_)));
        is_refused.then_some(KernelFeature { description, option, module })
    })
}
