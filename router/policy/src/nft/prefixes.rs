//! Blocks of addresses as prefixes, with the exceptions left out.

use std::collections::BTreeSet;

use ipnet::IpNet;

use crate::IpBlock;

/// Returns the smallest set of prefixes that covers the block without its exceptions.
pub(crate) fn of(block: &IpBlock) -> BTreeSet<IpNet> {
    let mut prefixes = block.aliases.iter().copied().map(IpNet::from).collect();
    subtract(block.cidr, &block.except, &mut prefixes);
    prefixes
}

/// Splits the prefix in halves until each half is completely inside or outside of the holes. The depth is at most
/// 128, the length of an IPv6 address.
fn subtract(prefix: IpNet, holes: &[IpNet], prefixes: &mut BTreeSet<IpNet>) {
    if holes.iter().any(|hole| hole.contains(&prefix)) {
        return;
    }
    let inside: Vec<_> = holes.iter().filter(|hole| prefix.contains(*hole)).copied().collect();
    if inside.is_empty() {
        prefixes.insert(prefix);
        return;
    }
    // The prefix contains a longer one, so it can be split.
    for half in prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten() {
        subtract(half, &inside, prefixes);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn exceptions_are_left_out() {
        let cut = |cidr: &str, except: &[&str]| {
            let except = except.iter().map(|hole| hole.parse().unwrap()).collect();
            let block = IpBlock::new(cidr.parse().unwrap(), except);
            of(&block).iter().map(IpNet::to_string).collect::<Vec<_>>()
        };
        assert_eq!(cut("10.0.0.0/8", &[]), ["10.0.0.0/8"]);
        assert_eq!(cut("10.0.0.0/30", &["10.0.0.1/32"]), ["10.0.0.0/32", "10.0.0.2/31"]);
        assert_eq!(cut("10.0.0.0/31", &["10.0.0.0/32", "10.0.0.1/32"]), [""; 0]);
        assert_eq!(cut("0.0.0.0/0", &["10.0.0.0/8", "10.1.0.0/16"]).len(), 8);
        assert_eq!(cut("::/0", &["::1/128"]).len(), 128);
    }

    proptest! {
        #[test]
        fn prefixes_cover_exactly_the_block(
            length in 24u8..=32,
            holes in prop::collection::vec((any::<u8>(), 24u8..=32), 0..5),
            address in any::<u8>(),
        ) {
            let network = |last: u8, length| {
                IpNet::new([10, 0, 0, last].into(), length).unwrap().trunc()
            };
            let except = holes.iter().map(|&(last, length)| network(last, length)).collect();
            let block = IpBlock::new(network(0, length), except);
            let prefixes = of(&block);
            let address = [10, 0, 0, address].into();
            let holding = prefixes.iter().filter(|prefix| prefix.contains(&address)).count();
            prop_assert_eq!(holding, usize::from(block.contains(address)));
        }
    }
}
