//! Creates the errors of calls. [`ErrorCode`] describes each kind.

use weft_api::error::{ErrorBody, ErrorCode};

pub(crate) fn invalid(message: impl Into<String>) -> ErrorBody {
    ErrorBody { code: ErrorCode::Invalid, message: message.into() }
}

pub(crate) fn not_found(message: impl Into<String>) -> ErrorBody {
    ErrorBody { code: ErrorCode::NotFound, message: message.into() }
}

pub(crate) fn conflict(message: impl Into<String>) -> ErrorBody {
    ErrorBody { code: ErrorCode::Conflict, message: message.into() }
}

pub(crate) fn not_ready(message: impl Into<String>) -> ErrorBody {
    ErrorBody { code: ErrorCode::NotReady, message: message.into() }
}
