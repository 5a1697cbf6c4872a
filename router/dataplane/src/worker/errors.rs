//! The drop reasons for errors of sealing and sending.

use std::io;

use weft_crypto::SealError;
use weft_netio::udp::MESSAGE_TOO_LONG;

use crate::DropReason;

/// Returns the drop reason for a packet that could not be sealed.
pub(super) fn seal_error_reason(error: SealError) -> DropReason {
    match error {
        SealError::TooLong { .. } => DropReason::TooBig,
        SealError::Exhausted | _ => DropReason::KeyExhausted,
    }
}

/// Returns the drop reason for a packet that the kernel did not send.
pub(super) fn send_error_reason(error: &io::Error) -> DropReason {
    if error.raw_os_error() == Some(MESSAGE_TOO_LONG) {
        DropReason::TooBig
    } else {
        DropReason::SendFailed
    }
}
