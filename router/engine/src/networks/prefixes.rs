//! Arithmetic with prefixes. All of them are without host bits.

use std::collections::BTreeSet;

use ipnet::IpNet;

/// Returns a prefix and all that contain it, the longest first.
pub(super) fn around(prefix: IpNet) -> impl Iterator<Item = IpNet> {
    std::iter::successors(Some(prefix), IpNet::supernet)
}

/// Returns whether one of the prefixes contains another one.
pub(super) fn covers(prefixes: &BTreeSet<IpNet>, prefix: IpNet) -> bool {
    around(prefix).any(|it| prefixes.contains(&it))
}

/// Returns the fewest prefixes with the addresses of `prefix` that are in none of the longer `holes`.
pub(super) fn without_longer(prefix: IpNet, holes: &BTreeSet<IpNet>) -> Vec<IpNet> {
    let mut inside = holes.range(prefix..=IpNet::from(prefix.broadcast()));
    if inside.all(|hole| *hole == prefix) {
        return vec![prefix];
    }
    let halves = prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten();
    halves
        .filter(|half| !holes.contains(half))
        .flat_map(|half| without_longer(half, holes))
        .collect()
}

/// Returns the fewest prefixes with the addresses of `prefixes` that are in none of the `holes`.
pub(super) fn without(prefixes: &[IpNet], holes: &BTreeSet<IpNet>) -> Vec<IpNet> {
    let left = prefixes.iter().filter(|it| !covers(holes, **it));
    merged(left.flat_map(|prefix| without_longer(*prefix, holes)))
}

/// Returns the fewest prefixes with the same addresses.
pub(super) fn merged(prefixes: impl IntoIterator<Item = IpNet>) -> Vec<IpNet> {
    IpNet::aggregate(&prefixes.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn pieces_have_exactly_the_addresses_outside_the_holes() {
        let whole: IpNet = "192.0.2.0/28".parse().unwrap();
        let all: Vec<IpNet> = (28..=32).flat_map(|len| whole.subnets(len).unwrap()).collect();
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (*one, *other))) {
            let holes = BTreeSet::from([
                one,
                other,
                "192.0.0.0/16".parse().unwrap(),
                "fd00::/8".parse().unwrap(),
            ]);
            let pieces = without_longer(whole, &holes);
            for address in (0..16).map(|last| IpAddr::from([192, 0, 2, last])) {
                let is_cut =
                    [one, other].iter().any(|hole| *hole != whole && hole.contains(&address));
                assert_eq!(
                    pieces.iter().filter(|it| it.contains(&address)).count(),
                    usize::from(!is_cut),
                    "{holes:?}"
                );
            }
            assert_eq!(merged(pieces.clone()), pieces);
        }
    }
}
