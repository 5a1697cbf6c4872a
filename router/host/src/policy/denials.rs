//! Reads the numbers of packets that policies have denied.
//!
//! All denials of one reason end in one chain. Changes of policies leave it alone, so its counter only grows.

use weft_layout::rules::POLICIES;

use crate::netfilter::compare::counters;
use crate::netfilter::netlink::Netfilter;

const REASONS: [(&str, &str); 3] = [
    ("ingress", "To a Pod: denied by a policy; see `weft policy drops`"),
    ("egress", "From a Pod: denied by a policy; see `weft policy drops`"),
    ("network", "Between containers: denied, because the two share no network"),
];

/// The packets that were denied for one reason since the table of policies was created.
#[derive(Debug, Clone, Copy)]
pub struct Denials {
    /// The reason, as a label of metrics.
    pub reason: &'static str,
    /// The reason in plain words.
    pub meaning: &'static str,
    /// The number of packets.
    pub packets: u64,
}

/// Returns the denials of each reason whose counter can be read. It may block while nftables is being changed.
pub fn read_denials() -> Vec<Denials> {
    let mut netlink = Netfilter::default();
    let read = |(reason, meaning)| {
        let counts = counters(&mut netlink, &POLICIES, &format!("drop_{reason}")).ok()?;
        Some(Denials { reason, meaning, packets: counts.iter().sum() })
    };
    REASONS.into_iter().filter_map(read).collect()
}
