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

/// The type of a frame. Frames of unknown types are ignored and counted, so that later versions can add types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameType(pub(super) u8);

impl FrameType {
    /// The certificates that make the sender a member.
    pub(super) const CERTIFICATES: Self = Self(1);
    /// A [`super::hello::Hello`].
    pub(super) const HELLO: Self = Self(2);
    /// A gossip message.
    pub(super) const GOSSIP: Self = Self(3);
    /// A message about new session keys.
    pub(super) const REKEY: Self = Self(4);
    /// A request to start hole punching now. The body is empty.
    pub(super) const PUNCH: Self = Self(5);
    /// A request of a new node for a certificate: the key of its join token, and a signature with it.
    pub(super) const REDEEM: Self = Self(6);
    /// Whether the sender wants to exchange gossip: one byte, 0 or 1.
    pub(super) const NEIGHBOUR: Self = Self(7);
    /// A frame without a body that only makes the peer's QUIC reply.
    pub(super) const PING: Self = Self(8);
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
    Ok((FrameType(kind[0]), body.freeze()))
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
    frame.put_u8(kind.0);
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
        assert_eq!(encode(FrameType::GOSSIP, b"ab")[..], [3, 0, 0, 0, 3, b'a', b'b']);
        assert_eq!(encode(FrameType::CERTIFICATES, b"")[..], [1, 0, 0, 0, 1]);
    }

    #[test]
    fn numbers_of_types_are_unchanged() {
        let types = [
            FrameType::CERTIFICATES,
            FrameType::HELLO,
            FrameType::GOSSIP,
            FrameType::REKEY,
            FrameType::PUNCH,
            FrameType::REDEEM,
            FrameType::NEIGHBOUR,
            FrameType::PING,
        ];
        assert_eq!(types.map(|kind| kind.0), [1, 2, 3, 4, 5, 6, 7, 8]);
    }
}
