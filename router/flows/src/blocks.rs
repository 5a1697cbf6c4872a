//! The blocks in which outside addresses are summed when there are many.

use std::net::IpAddr;
use std::sync::LazyLock;

use ipnet::IpNet;

/// The blocks that are not the Internet. In a record, a prefix of length 0 stands for all other addresses.
pub(crate) static PRIVATE: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let all =
        "10.0.0.0/8 100.64.0.0/10 169.254.0.0/16 172.16.0.0/12 192.168.0.0/16 fc00::/7 fe80::/10";
    all.split(' ').flat_map(str::parse).collect()
});

/// Returns the address itself, its subnet, and its private block. For a public address, the last two are the Internet.
pub(crate) fn around(address: IpAddr) -> [IpNet; 3] {
    let with = |length| IpNet::new(address, length).map_or(address.into(), |block| block.trunc());
    match PRIVATE.iter().find(|block| block.contains(&address)) {
        Some(block) => [address.into(), with(if address.is_ipv4() { 24 } else { 64 }), *block],
        None => [address.into(), with(0), with(0)],
    }
}

/// Returns the parts of a recorded block for which it does not stand. `ranges` are those of the mesh.
pub(crate) fn exceptions(block: IpNet, ranges: &[IpNet]) -> Vec<IpNet> {
    let inner =
        PRIVATE.iter().chain(ranges).filter(|part| **part != block && block.contains(*part));
    IpNet::aggregate(&inner.copied().collect())
}

/// Returns whether a recorded block stands for these addresses.
pub(crate) fn covers(block: IpNet, addresses: IpNet, ranges: &[IpNet]) -> bool {
    block.contains(&addresses)
        && !exceptions(block, ranges).iter().any(|part| part.contains(&addresses))
}

pub(crate) fn is_single(block: IpNet) -> bool {
    block.prefix_len() == block.max_prefix_len()
}
