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

fn upwards(range: IpNet) -> impl Iterator<Item = IpNet> {
    std::iter::successors(Some(range.trunc()), IpNet::supernet)
}

/// Returns the other half of each of the next wider ranges.
pub(crate) fn neighbours(range: IpNet) -> impl Iterator<Item = IpNet> {
    let other_half = |half: IpNet| {
        half.supernet()?.subnets(half.prefix_len()).ok()?.find(|other| *other != half)
    };
    let is_private =
        |other: &IpNet| cover(&parse("10.0.0.0/8,172.16.0.0/12,192.168.0.0/16"), other);
    upwards(range).take(4).filter_map(other_half).filter(is_private)
}

/// Returns for each family the smallest range that covers these.
pub(crate) fn around(ranges: &[IpNet]) -> Vec<IpNet> {
    let covers = |wide: &IpNet| {
        ranges
            .iter()
            .all(|range| wide.contains(range) || wide.addr().is_ipv4() != range.addr().is_ipv4())
    };
    [ipv4(ranges), ipv6(ranges)]
        .into_iter()
        .filter_map(|first| upwards(*first?).find(covers))
        .collect()
}
