//! The frames of a control connection: `length u32 LE | type u8 | body`. The length includes the type and the body. See
//! `docs/dev/protocol/control.md`.

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{ReadExactError, RecvStream, SendStream, WriteError};
use tokio::time::Instant;
use weft_rate::{Allowance, Rate};

/// The maximum length of a frame during the handshake, in bytes: certificates and the type.
pub(super) const MAX_BEFORE_ADMISSION: usize = weft_gossip::MAX_CERTIFICATES_LEN + 1;

/// The maximum length of a frame after the handshake, in bytes: a gossip message and the type.
pub(super) const MAX_FRAME: usize = weft_gossip::limits::MAX_MESSAGE + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameType {
    /// The certificates that make the sender a member.
    Certificates,
    /// A [`super::hello::Hello`].
    Hello,
    /// A gossip message.
    Gossip,
    /// A message about new session keys.
    Rekey,
    /// A request to start hole punching now. The body is empty.
    Punch,
    /// A request of a new node for a certificate: the key of its join token, and a signature with it.
    Redeem,
    /// Whether the sender wants to exchange gossip: one byte, 0 or 1.
    Neighbour,
    /// A frame without a body that only makes the peer's QUIC reply.
    Ping,
    /// Any other type. Such frames are ignored and counted, so that later versions can add types.
    Unknown(u8),
}

impl From<u8> for FrameType {
    fn from(value: u8) -> Self {
        match value {
            1 => Self::Certificates,
            2 => Self::Hello,
            3 => Self::Gossip,
            4 => Self::Rekey,
            5 => Self::Punch,
            6 => Self::Redeem,
            7 => Self::Neighbour,
            8 => Self::Ping,
            other => Self::Unknown(other),
        }
    }
}

impl From<FrameType> for u8 {
    fn from(value: FrameType) -> Self {
        match value {
            FrameType::Certificates => 1,
            FrameType::Hello => 2,
            FrameType::Gossip => 3,
            FrameType::Rekey => 4,
            FrameType::Punch => 5,
            FrameType::Redeem => 6,
            FrameType::Neighbour => 7,
            FrameType::Ping => 8,
            FrameType::Unknown(other) => other,
        }
    }
}

/// A frame could not be read. The connection must then be closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    /// The length is zero or exceeds the limit.
    #[error("a frame of {length} bytes exceeds the limit of {limit}")]
    Length {
        /// The length that the peer announced.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// The stream ended.
    #[error("the peer closed the stream")]
    Closed,
    /// The connection failed.
    #[error(transparent)]
    Read(#[from] quinn::ReadError),
}

/// Reads one frame of at most `limit` bytes. Allocates memory only after it has checked the length.
pub(super) async fn read(
    stream: &mut RecvStream,
    limit: usize,
) -> Result<(FrameType, Bytes), FrameError> {
    let closed = |e| match e {
        ReadExactError::FinishedEarly(_) => FrameError::Closed,
        ReadExactError::ReadError(e) => FrameError::Read(e),
    };
    let mut length = [0; 4];
    stream.read_exact(&mut length).await.map_err(closed)?;
    let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
    if length == 0 || length > limit {
        return Err(FrameError::Length { length, limit });
    }
    let mut kind = [0];
    stream.read_exact(&mut kind).await.map_err(closed)?;
    let mut body = BytesMut::zeroed(length - 1);
    stream.read_exact(&mut body).await.map_err(closed)?;
    Ok((FrameType::from(kind[0]), body.freeze()))
}

pub(super) async fn write(
    stream: &mut SendStream,
    kind: FrameType,
    body: &[u8],
) -> Result<(), WriteError> {
    stream.write_all(&encode(kind, body)).await
}

fn encode(kind: FrameType, body: &[u8]) -> Bytes {
    // All bodies are far shorter than 4 GiB.
    let length = u32::try_from(body.len() + 1).unwrap_or(u32::MAX);
    let mut frame = BytesMut::with_capacity(body.len() + 5);
    frame.put_u32_le(length);
    frame.put_u8(kind.into());
    frame.put_slice(body);
    frame.freeze()
}

/// The maximum data rate of a peer, in bytes.
///
/// Together with [`FRAME_COST`], this limits the load that one peer can cause. The limits are far above the needs of
/// gossip, even after a start, and far below the capacity of a processor core. If a peer exceeds them, QUIC's flow control
/// slows it down, and nothing is lost.
const RATE: Rate = Rate { per_second: 16 << 20, burst: 32 << 20 };

/// The bytes that are added to the length of each frame. This allows 1,000 frames a second.
const FRAME_COST: usize = (16 << 20) / 1000;

/// Slows down the reading of a peer's frames to [`RATE`].
pub(super) struct Throttle {
    allowance: Allowance,
    started: Instant,
}

impl Default for Throttle {
    fn default() -> Self {
        Self { allowance: Allowance::default(), started: Instant::now() }
    }
}

impl Throttle {
    /// Adds a frame of that length, in bytes. Waits while the rate exceeds the limit.
    pub(super) async fn wait_for(&mut self, bytes: usize) {
        let now = self.started.elapsed();
        self.allowance.take(RATE, bytes.saturating_add(FRAME_COST), now);
        let debt = self.allowance.debt(RATE, now);
        if !debt.is_zero() {
            tokio::time::sleep(debt).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_of_frames_is_unchanged() {
        assert_eq!(encode(FrameType::Gossip, b"ab")[..], [3, 0, 0, 0, 3, b'a', b'b']);
        assert_eq!(encode(FrameType::Certificates, b"")[..], [1, 0, 0, 0, 1]);
    }

    #[test]
    fn types_round_trip() {
        for value in 0..=u8::MAX {
            assert_eq!(u8::from(FrameType::from(value)), value);
        }
    }
}
