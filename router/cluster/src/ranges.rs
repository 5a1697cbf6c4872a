//! Lists of address ranges.

use ipnet::IpNet;
use itertools::Itertools;

/// Returns the valid ranges of a list with commas.
pub(crate) fn parse(text: &str) -> Vec<IpNet> {
    text.split(',').filter_map(|range| range.trim().parse().ok()).collect()
}

pub(crate) fn listed(ranges: &[IpNet]) -> String {
    ranges.iter().join(",")
}

pub(crate) fn overlap(ranges: &[IpNet], other: &IpNet) -> bool {
    ranges.iter().any(|range| range.contains(other) || other.contains(range))
}

pub(crate) fn cover(ranges: &[IpNet], other: &IpNet) -> bool {
    ranges.iter().any(|range| range.contains(other))
}

pub(crate) fn ipv4(ranges: &[IpNet]) -> Option<&IpNet> {
    ranges.iter().find(|range| range.addr().is_ipv4())
}

pub(crate) fn ipv6(ranges: &[IpNet]) -> Option<&IpNet> {
    ranges.iter().find(|range| range.addr().is_ipv6())
}
