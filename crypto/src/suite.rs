//! The cipher suites for data packets, and their negotiation.
//!
//! Negotiation is a symmetric function of two offers. Both ends compute the same suite from the offers in their hello
//! messages, and need no further message. The hellos travel over the authenticated TLS connection, so nobody in between
//! can change an offer.

use std::fmt;
use std::str::FromStr;

use crate::cpu::has_aes;

/// A cipher suite for data packets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Suite {
    /// ChaCha20-Poly1305 (RFC 8439), which every node supports.
    ChaCha20Poly1305,
    /// AES-256-GCM (NIST SP 800-38D), faster where the CPU has instructions for it.
    Aes256Gcm,
}

impl Suite {
    /// All suites, in the order of their bits in [`Suites`].
    pub const ALL: [Self; 2] = [Self::ChaCha20Poly1305, Self::Aes256Gcm];

    /// Returns the name that `--cipher` uses. It is also part of the key schedule.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ChaCha20Poly1305 => "chacha20-poly1305",
            Self::Aes256Gcm => "aes-256-gcm",
        }
    }

    const fn bit(self) -> u8 {
        match self {
            Self::ChaCha20Poly1305 => 1 << 0,
            Self::Aes256Gcm => 1 << 1,
        }
    }
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Suite {
    type Err = UnknownSuite;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|suite| suite.name() == text).ok_or(UnknownSuite)
    }
}

/// A set of suites: one byte on the wire, a bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Suites(u8);

impl Suites {
    /// No suite.
    pub const NONE: Self = Self(0);

    /// Every suite that this version knows.
    pub const ALL: Self = Self::NONE.with(Suite::ChaCha20Poly1305).with(Suite::Aes256Gcm);

    /// Reads a set from its byte. Bits of unknown suites are ignored.
    pub const fn from_byte(byte: u8) -> Self {
        Self(byte & Self::ALL.0)
    }

    /// Returns the set as a byte.
    pub const fn to_byte(self) -> u8 {
        self.0
    }

    /// Returns this set with `suite` added.
    #[must_use]
    pub const fn with(self, suite: Suite) -> Self {
        Self(self.0 | suite.bit())
    }

    /// Returns the suites that are in both sets.
    #[must_use]
    pub const fn common(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns whether `suite` is in the set.
    pub const fn contains(self, suite: Suite) -> bool {
        self.0 & suite.bit() != 0
    }
}

impl fmt::Display for Suites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for suite in Suite::ALL.into_iter().filter(|suite| self.contains(*suite)) {
            write!(f, "{separator}{suite}")?;
            separator = " and ";
        }
        if separator.is_empty() { f.write_str("no known cipher") } else { Ok(()) }
    }
}

impl fmt::Debug for Suites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(Suite::ALL.into_iter().filter(|suite| self.contains(*suite))).finish()
    }
}

/// The operator's choice of a cipher: a value of `--cipher`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SuitePolicy {
    /// AES-256-GCM if it is fast on this CPU and on the peer's, else ChaCha20-Poly1305.
    #[default]
    Auto,
    /// This suite with every peer. Peers that do not allow it get no data packets.
    Force(Suite),
}

impl SuitePolicy {
    /// Returns the offer that this node sends to its peers. It depends on the CPU and never changes while the process
    /// runs.
    ///
    /// In every measurement of `docs/dev/decisions/0004-aead-backends.md`, AES-256-GCM was the faster suite on CPUs with
    /// instructions for AES, and the slower one on others.
    pub fn offer(self) -> Offer {
        self.offer_on(has_aes())
    }

    /// Returns the offer of a CPU on which AES-256-GCM is (`fast_aes`) or is not the faster suite.
    pub const fn offer_on(self, fast_aes: bool) -> Offer {
        match self {
            Self::Auto => Offer {
                supported: Suites::ALL,
                preferred: if fast_aes {
                    Suites::ALL
                } else {
                    Suites::NONE.with(Suite::ChaCha20Poly1305)
                },
            },
            Self::Force(suite) => {
                let only = Suites::NONE.with(suite);
                Offer { supported: only, preferred: only }
            }
        }
    }
}

impl fmt::Display for SuitePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Force(suite) => suite.fmt(f),
        }
    }
}

impl FromStr for SuitePolicy {
    type Err = UnknownSuite;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Force) }
    }
}

/// A node's suites, as its hello message lists them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Offer {
    /// The suites that the node accepts.
    pub supported: Suites,
    /// The suites among them that the node prefers. Only the bit for AES-256-GCM has an effect.
    pub preferred: Suites,
}

impl Offer {
    /// The length in bytes on the wire.
    pub const LEN: usize = 2;

    /// The offer of a peer that sends none: only ChaCha20-Poly1305.
    pub const ABSENT: Self = Self {
        supported: Suites::NONE.with(Suite::ChaCha20Poly1305),
        preferred: Suites::NONE.with(Suite::ChaCha20Poly1305),
    };

    /// Returns the bytes on the wire: the supported and the preferred suites.
    pub const fn encode(self) -> [u8; Self::LEN] {
        [self.supported.to_byte(), self.preferred.to_byte()]
    }

    /// Reads the offer at the start of `bytes`, which is the rest of a hello. Fewer than [`Self::LEN`] bytes mean
    /// [`Self::ABSENT`]. Further bytes are ignored.
    pub fn decode(bytes: &[u8]) -> Self {
        bytes.first_chunk().map_or(Self::ABSENT, |[supported, preferred]| Self {
            supported: Suites::from_byte(*supported),
            preferred: Suites::from_byte(*preferred),
        })
    }
}

/// Chooses the suite for data packets between two nodes. Both ends get the same result.
///
/// The result is AES-256-GCM if both nodes prefer it, or if it is the only suite that both support. Otherwise it is
/// ChaCha20-Poly1305.
///
/// # Errors
/// [`NoCommonSuite`] if the nodes have no suite in common, for example because `--cipher` forces different ones. No
/// session is possible.
pub fn negotiate(ours: Offer, theirs: Offer) -> Result<Suite, NoCommonSuite> {
    let common = ours.supported.common(theirs.supported);
    let chacha = common.contains(Suite::ChaCha20Poly1305);
    let aes = common.contains(Suite::Aes256Gcm);
    let prefer_aes = ours.preferred.common(theirs.preferred).contains(Suite::Aes256Gcm);
    match (chacha, aes) {
        (_, true) if prefer_aes || !chacha => Ok(Suite::Aes256Gcm),
        (true, _) => Ok(Suite::ChaCha20Poly1305),
        (false, _) => Err(NoCommonSuite { ours: ours.supported, theirs: theirs.supported }),
    }
}

/// Two nodes have no common cipher for data packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "no common cipher: this node allows {ours}, the peer {theirs}; give both the same --cipher, or auto"
)]
pub struct NoCommonSuite {
    /// The ciphers that this node allows.
    pub ours: Suites,
    /// The ciphers that the peer allows.
    pub theirs: Suites,
}

/// A text is not the name of a cipher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a cipher: expected auto, aes-256-gcm or chacha20-poly1305")]
pub struct UnknownSuite;

#[cfg(test)]
mod tests;
