//! The hello, which each node sends when it has admitted the other.
//!
//! ```text
//!  0               8               16      20      22          24     26
//! +---------------+---------------+-------+-------+-----------+------+
//! | boot id       | dial number   | index | offer | supported | used |   all little endian
//! +---------------+---------------+-------+-------+-----------+------+
//! ```
//!
//! The last two fields are feature levels; the first release sends none. Further bytes are reserved for later versions and ignored.

use weft_crypto::{Offer, ReceiverIndex};
use weft_gossip::{Level, Levels};

/// The first frame after the proofs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hello {
    /// A number that is higher after each start of the daemon. It shows peers that the daemon has restarted.
    pub(super) boot_id: u64,
    /// The number of this dial among those of the dialling node. It shows which of two connections is newer. The other
    /// node sends 0.
    pub(super) dial_number: u64,
    /// The index that data packets to the sender of this hello must carry.
    pub(super) receiver: ReceiverIndex,
    /// The cipher suites for data packets that the sender accepts and prefers.
    pub(super) offer: Offer,
    /// The feature levels of the sender.
    pub(super) levels: Levels,
}

/// The length of an encoded hello, in bytes.
const LEN: usize = 20 + Offer::LEN + 4;

impl Hello {
    pub(super) fn encode(&self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&self.boot_id.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.dial_number.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.receiver.0.to_le_bytes());
        bytes[20..22].copy_from_slice(&self.offer.encode());
        bytes[22..24].copy_from_slice(&self.levels.supported.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.levels.used.0.to_le_bytes());
        bytes
    }

    /// Decodes a hello. Returns `None` if it is too short. The offer and the levels may be missing.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (boot_id, rest) = bytes.split_first_chunk::<8>()?;
        let (dial_number, rest) = rest.split_first_chunk::<8>()?;
        let (receiver, rest) = rest.split_first_chunk::<4>()?;
        let level = |low, high| Level(u16::from_le_bytes([low, high]));
        let levels = match rest.get(Offer::LEN..) {
            Some(&[a, b, c, d, ..]) => Levels { supported: level(a, b), used: level(c, d) },
            _ => Levels::default(),
        };
        Some(Self {
            boot_id: u64::from_le_bytes(*boot_id),
            dial_number: u64::from_le_bytes(*dial_number),
            receiver: ReceiverIndex(u32::from_le_bytes(*receiver)),
            offer: Offer::decode(rest),
            levels,
        })
    }
}

#[cfg(test)]
mod tests {
    use weft_crypto::SuitePolicy;

    use super::*;

    #[test]
    fn hello_round_trips_and_tolerates_extra_bytes_and_a_missing_offer() {
        let hello = Hello {
            boot_id: 1 << 63 | 7,
            dial_number: 3,
            receiver: ReceiverIndex(9),
            offer: SuitePolicy::Auto.offer_on(true),
            levels: Levels { supported: Level(0x0304), used: Level(2) },
        };
        let mut bytes = hello.encode().to_vec();
        assert_eq!(Hello::decode(&bytes), Some(hello));
        bytes.push(0xff);
        assert_eq!(Hello::decode(&bytes), Some(hello));
        for cut in 0..20 {
            assert_eq!(Hello::decode(&bytes[..cut]), None);
        }
        let first_release = Hello { levels: Levels::default(), ..hello };
        assert_eq!(Hello::decode(&bytes[..22]), Some(first_release));
        let without = Hello { offer: Offer::ABSENT, ..first_release };
        assert_eq!(Hello::decode(&bytes[..20]), Some(without));
    }
}
