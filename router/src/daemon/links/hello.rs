//! The hello, which each node sends when it has admitted the other.
//!
//! ```text
//!  0         8             16      20      22          24     26    28       29
//! +---------+-------------+-------+-------+-----------+------+-----+--------+------------+-------+-----------+
//! | boot id | dial number | index | offer | supported | used | MTU | length | DNS domain | flags | key share |
//! +---------+-------------+-------+-------+-----------+------+-----+--------+------------+-------+-----------+
//! ```
//!
//! Numbers are little endian. 0.1.0 ends it after the offer, 0.2.0 after the two feature levels, and 0.4.0 after the
//! flags. Further bytes are reserved for later versions and ignored.

use weft_crypto::{Offer, ReceiverIndex};
use weft_engine::SharedSettings;
use weft_gossip::{Level, Levels};

/// The first frame after the proofs.
#[derive(Debug, Clone, PartialEq, Eq)]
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
    pub(super) settings: SharedSettings,
    /// The sender's part of the [`weft_crypto::FirstExchange`].
    pub(super) key_share: Option<[u8; 32]>,
}

/// The length of an encoded hello without the settings, in bytes.
const LEN: usize = 20 + Offer::LEN + 4;

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&self.boot_id.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.dial_number.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.receiver.0.to_le_bytes());
        bytes[20..22].copy_from_slice(&self.offer.encode());
        bytes[22..24].copy_from_slice(&self.levels.supported.0.to_le_bytes());
        bytes[24..].copy_from_slice(&self.levels.used.0.to_le_bytes());
        let SharedSettings { mtu, dns_domain, knows_uplinks, resolves_for_exits, reads_compact } =
            &self.settings;
        let mtu = mtu.and_then(|mtu| u16::try_from(mtu).ok()).unwrap_or(0);
        let domain = dns_domain.as_ref().map(ToString::to_string).unwrap_or_default();
        let len = u8::try_from(domain.len()).unwrap_or(0);
        let flags = u8::from(*knows_uplinks)
            | u8::from(*resolves_for_exits) << 1
            | u8::from(*reads_compact) << 2;
        let share = self.key_share.as_slice().as_flattened();
        [&bytes[..], &mtu.to_le_bytes(), &[len], domain.as_bytes(), &[flags], share].concat()
    }

    /// Decodes a hello. Returns `None` if it is too short. Everything from the offer on may be missing.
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
            settings: bytes.get(LEN..).and_then(settings).unwrap_or_default(),
            key_share: bytes.get(LEN..).and_then(key_share),
        })
    }
}

fn settings(bytes: &[u8]) -> Option<SharedSettings> {
    let (&[low, high, len], rest) = bytes.split_first_chunk()?;
    let mtu = Some(u16::from_le_bytes([low, high]).into()).filter(|mtu| *mtu > 0);
    let domain = str::from_utf8(rest.get(..len.into())?).ok()?;
    let flags = rest.get(usize::from(len)).copied().unwrap_or(0);
    let [knows_uplinks, resolves_for_exits, reads_compact] = [1, 2, 4].map(|bit| flags & bit != 0);
    Some(SharedSettings {
        mtu,
        dns_domain: domain.parse().ok(),
        knows_uplinks,
        resolves_for_exits,
        reads_compact,
    })
}

/// Returns the key share that follows the settings.
fn key_share(settings: &[u8]) -> Option<[u8; 32]> {
    let (&[_, _, domain_len], rest) = settings.split_first_chunk()?;
    rest.get(usize::from(domain_len) + 1..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use weft_crypto::SuitePolicy;

    use super::*;

    #[test]
    fn hello_round_trips_and_tolerates_extra_bytes_and_a_missing_offer() {
        let hello = Hello {
            boot_id: 1 << 63 | 7,
            key_share: Some([5; 32]),
            dial_number: 3,
            receiver: ReceiverIndex(9),
            offer: SuitePolicy::Auto.offer_on(true),
            levels: Levels { supported: Level(0x0304), used: Level(2) },
            settings: SharedSettings {
                mtu: Some(1395),
                dns_domain: "weft.internal".parse().ok(),
                knows_uplinks: true,
                resolves_for_exits: true,
                reads_compact: true,
            },
        };
        let mut bytes = hello.encode();
        assert_eq!(Hello::decode(&bytes), Some(hello.clone()));
        bytes.push(0xff);
        assert_eq!(Hello::decode(&bytes), Some(hello.clone()));
        let hello = Hello { key_share: None, ..hello };
        bytes.truncate(bytes.len() - 32);
        assert_eq!(Hello::decode(&bytes), Some(hello.clone()));
        for cut in 0..20 {
            assert_eq!(Hello::decode(&bytes[..cut]), None);
        }
        assert!(!Hello::decode(&bytes[..bytes.len() - 2]).unwrap().settings.knows_uplinks);
        let hello = Hello { settings: SharedSettings::default(), ..hello };
        for cut in LEN..bytes.len() - 2 {
            assert_eq!(Hello::decode(&bytes[..cut]).as_ref(), Some(&hello));
        }
        let first_release = Hello { levels: Levels::default(), ..hello };
        assert_eq!(Hello::decode(&bytes[..22]), Some(first_release.clone()));
        let without = Hello { offer: Offer::ABSENT, ..first_release };
        assert_eq!(Hello::decode(&bytes[..20]), Some(without));
    }
}
