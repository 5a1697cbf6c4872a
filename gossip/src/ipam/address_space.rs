//! The address space. IPv4 and IPv6 addresses are 128-bit numbers, with IPv4 in its IPv4-mapped form.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use super::{error::IpamRestoreError, limits::*, wire::RawPool};

/// Converts an address to a number.
pub(super) fn number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(v4) => u128::from(v4.to_ipv6_mapped()),
        IpAddr::V6(v6) => u128::from(v6),
    }
}

/// Converts a number to an address.
pub(super) fn address(number: u128) -> IpAddr {
    let v6 = Ipv6Addr::from(number);
    v6.to_ipv4_mapped().map_or(IpAddr::V6(v6), IpAddr::V4)
}

/// One pool of the address space. Invariant: it has at least four and at most 2^120 addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    /// The configured pool, without host bits.
    pub(super) net: IpNet,
    /// The first address, which is never assigned.
    pub(super) start: u128,
    /// The last address, which is never assigned.
    pub(super) end: u128,
}

impl Pool {
    fn new(net: IpNet) -> Result<Self, IpamRestoreError> {
        let bad = |why| Err(IpamRestoreError::BadRange { pool: net.to_string(), why });
        let net = net.trunc();
        let start = number(net.network());
        let host_bits = match net {
            IpNet::V4(v4) => {
                if v4.prefix_len() > 30 {
                    return bad("it has no room for Pods; use a /30 or larger");
                }
                32 - v4.prefix_len()
            }
            IpNet::V6(v6) => {
                if v6.prefix_len() > 126 {
                    return bad("it has no room for Pods; use a /126 or larger");
                }
                if v6.prefix_len() < 8 || start < 1 << 120 {
                    return bad(
                        "it is not inside one usable /8; use a ULA prefix such as fd00::/48",
                    );
                }
                128 - v6.prefix_len()
            }
        };
        Ok(Self { net, start, end: start + ((1_u128 << host_bits) - 1) })
    }

    /// Returns the number of addresses.
    pub(super) fn size(&self) -> u128 {
        self.end - self.start + 1
    }

    /// Returns whether an address may be assigned.
    pub(super) fn usable(&self, number: u128) -> bool {
        number > self.start && number < self.end
    }

    /// Returns the first and the last address that may be assigned.
    pub(super) fn bounds(&self) -> (u128, u128) {
        (self.start + 1, self.end - 1)
    }

    /// Returns the first and the last address of `subnet` that may be assigned. These are not the subnet's own first
    /// and last address, unless it has no others. Returns `None` if there are none. `subnet` must lie inside the pool.
    pub(super) fn bounds_of(&self, subnet: &IpNet) -> Option<(u128, u128)> {
        let (first, last) = (number(subnet.network()), number(subnet.broadcast()));
        let edge = u128::from(last - first > 1);
        let (low, high) = self.bounds();
        let bounds = (low.max(first + edge), high.min(last - edge));
        (bounds.0 <= bounds.1).then_some(bounds)
    }

    /// Returns how many of the addresses `start` to `end` may be assigned. They must lie inside the pool.
    pub(super) fn usable_in(&self, start: u128, end: u128) -> u128 {
        (end - start + 1) - u128::from(start == self.start) - u128::from(end == self.end)
    }

    /// Returns the number of free addresses below which a node requests more.
    pub(super) fn low_water(&self, is_ephemeral: bool) -> u128 {
        (self.size() / LOW_WATER_PART)
            .min(LOW_WATER)
            .min(u128::from(self.first_request(is_ephemeral) / 4))
    }

    /// Returns the number of free addresses that a node keeps while no Pod of the requester waits.
    pub(super) fn reserve(&self, is_ephemeral: bool) -> u128 {
        2 * self.low_water(is_ephemeral)
    }

    /// Returns the number of addresses in a node's first request.
    pub(super) fn first_request(&self, is_ephemeral: bool) -> u64 {
        let part = u64::try_from(self.size() / EPHEMERAL_PART).ok().filter(|_| is_ephemeral);
        part.unwrap_or(u64::MAX).clamp(SMALLEST_REQUEST, self.first_block())
    }

    /// Returns the maximum number of addresses in the first grant to a node.
    pub(super) fn first_block(&self) -> u64 {
        match self.net {
            IpNet::V4(_) => FIRST_BLOCK_V4,
            IpNet::V6(_) => FIRST_BLOCK_V6,
        }
    }
}

/// The address space: one or two pools, in the order of the configuration. Invariant: pools are disjoint and not
/// adjacent, so consecutive addresses are always in the same pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AddressSpace {
    pools: Vec<Pool>,
}

impl AddressSpace {
    pub(super) fn new(nets: &[IpNet]) -> Result<Self, IpamRestoreError> {
        let bad = |pool: String, why| Err(IpamRestoreError::BadRange { pool, why });
        if nets.is_empty() {
            return bad("(none)".into(), "a mesh needs a range, for example 10.32.0.0/12");
        }
        if nets.len() > MAX_POOLS {
            return bad(join(nets.iter()), "use at most one IPv4 and one IPv6 range");
        }
        let mut pools = Vec::with_capacity(nets.len());
        for net in nets {
            let pool = Pool::new(*net)?;
            let same_family =
                |other: &Pool| other.net.addr().is_ipv4() == pool.net.addr().is_ipv4();
            if pools.iter().any(same_family) {
                return bad(join(nets.iter()), "use at most one IPv4 and one IPv6 range");
            }
            pools.push(pool);
        }
        Ok(Self { pools })
    }

    pub(super) fn len(&self) -> usize {
        self.pools.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &Pool)> {
        self.pools.iter().enumerate()
    }

    pub(super) fn get(&self, index: usize) -> Option<&Pool> {
        self.pools.get(index)
    }

    /// Returns the index and the pool that contains all of `start` to `end`. Returns `None` also if `end` is before
    /// `start`.
    pub(super) fn pool_of(&self, start: u128, end: u128) -> Option<(usize, &Pool)> {
        self.iter().find(|(_, pool)| pool.start <= start && start <= end && end <= pool.end)
    }

    /// Returns the index and the pool that contains a subnet.
    pub(super) fn pool_around(&self, subnet: &IpNet) -> Option<(usize, &Pool)> {
        self.pool_of(number(subnet.network()), number(subnet.broadcast()))
    }

    /// Returns the address with the prefix length of its pool, or a host address if it is in none.
    pub(super) fn with_prefix(&self, number: u128) -> IpNet {
        let ip = address(number);
        let prefix_len = self.pool_of(number, number).map(|(_, pool)| pool.net.prefix_len());
        prefix_len.and_then(|len| IpNet::new(ip, len).ok()).unwrap_or_else(|| IpNet::from(ip))
    }

    pub(super) fn raw(&self) -> Vec<RawPool> {
        self.pools
            .iter()
            .map(|pool| RawPool { start: pool.start, prefix_len: pool.net.prefix_len() })
            .collect()
    }
}

impl std::fmt::Display for AddressSpace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&join(self.pools.iter().map(|pool| &pool.net)))
    }
}

/// Formats the address space of another node.
pub(super) fn show_pools(pools: &[RawPool]) -> String {
    let show = |pool: &RawPool| format!("{}/{}", address(pool.start), pool.prefix_len);
    join(pools.iter().take(MAX_POOLS).map(show))
}

fn join<T: ToString>(items: impl Iterator<Item = T>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
