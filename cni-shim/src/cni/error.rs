//! Errors in the format of section 5, "Error".

use serde_json::{Value, json};
use weft_api::error::ErrorCode;
use weft_client::ClientError;
use weft_wiring::WireError;

/// An error code of the specification. Codes from 100 on are Weft's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Code(pub u32);

impl Code {
    /// The version is not supported, or does not have this command.
    pub const VERSION: Self = Self(1);
    /// The configuration has a field that the plugin does not support.
    pub const FIELD: Self = Self(2);
    /// An environment variable is missing or invalid.
    pub const ENVIRONMENT: Self = Self(4);
    /// The kernel or a file operation failed.
    pub const IO: Self = Self(5);
    /// The configuration is not JSON.
    pub const DECODE: Self = Self(6);
    /// The configuration is invalid.
    pub const CONFIG: Self = Self(7);
    /// The same call may succeed later.
    pub const TRY_AGAIN: Self = Self(11);
    /// STATUS: an ADD would fail.
    pub const UNAVAILABLE: Self = Self(50);
    /// STATUS: an ADD would fail, and existing Pods may not reach all others.
    pub const IMPAIRED: Self = Self(51);
    /// Weft's own: the daemon refused the request or failed. The message is the daemon's.
    pub const DAEMON: Self = Self(100);
    /// Weft's own: the interface already exists.
    pub const EXISTS: Self = Self(101);
    /// Weft's own: CHECK found something missing or different.
    pub const CHECK: Self = Self(102);

    /// Creates an error with this code and without details.
    pub fn with(self, msg: impl Into<String>) -> CniError {
        CniError { code: self, msg: msg.into(), details: String::new() }
    }
}

/// An error in the form that the plugin prints.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{msg}")]
pub struct CniError {
    /// The code.
    pub code: Code,
    /// The error in one line.
    pub msg: String,
    /// More information, or empty.
    pub details: String,
}

impl CniError {
    /// Appends to the details.
    #[must_use]
    pub fn details(mut self, details: impl AsRef<str>) -> Self {
        if !self.details.is_empty() {
            self.details.push_str("; ");
        }
        self.details.push_str(details.as_ref());
        self
    }

    /// Returns the JSON document to print.
    pub fn to_json(&self, version: &str) -> Value {
        let mut document = json!({"cniVersion": version, "code": self.code.0, "msg": self.msg});
        if !self.details.is_empty() {
            document["details"] = Value::from(self.details.as_str());
        }
        document
    }
}

impl From<WireError> for CniError {
    fn from(error: WireError) -> Self {
        let code = match &error {
            WireError::Namespace { .. } | WireError::OwnNamespace { .. } => {
                return Code::ENVIRONMENT.with(format!("invalid CNI_NETNS: {error}"));
            }
            WireError::InterfaceExists { .. } | WireError::HostInterfaceExists { .. } => {
                Code::EXISTS
            }
            WireError::NoBridge { .. } => Code::TRY_AGAIN,
            WireError::Missing(_) => Code::CHECK,
            WireError::Invalid(_) => Code::CONFIG,
            WireError::Kernel { .. }
            | WireError::BridgeFull { .. }
            | WireError::NotUndone { .. } => Code::IO,
        };
        code.with(error.to_string())
    }
}

impl From<ClientError> for CniError {
    fn from(error: ClientError) -> Self {
        let code = match &error {
            ClientError::Unreachable { .. }
            | ClientError::Interrupted(_)
            | ClientError::Timeout(_) => Code::TRY_AGAIN,
            ClientError::Protocol(_) => Code::DAEMON,
            ClientError::Api(body) => match body.code {
                ErrorCode::NotReady => Code::TRY_AGAIN,
                ErrorCode::Invalid => Code::CONFIG,
                ErrorCode::NotFound | ErrorCode::Conflict | ErrorCode::Internal => Code::DAEMON,
            },
        };
        code.with(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use weft_api::error::ErrorBody;

    #[test]
    fn error_document_follows_the_specification() {
        let error = Code::ENVIRONMENT.with("CNI_IFNAME is missing");
        assert_eq!(
            error.to_json("1.0.0"),
            json!({"cniVersion": "1.0.0", "code": 4, "msg": "CNI_IFNAME is missing"})
        );
        let error = error.details("one").details("two");
        assert_eq!(error.to_json("0.3.1")["details"], "one; two");
    }

    #[test]
    fn daemon_error_codes_map_to_cni_codes() {
        let code =
            |code| CniError::from(ClientError::Api(ErrorBody { code, message: "why".into() })).code;
        assert_eq!(code(ErrorCode::NotReady), Code::TRY_AGAIN);
        assert_eq!(code(ErrorCode::Invalid), Code::CONFIG);
        assert_eq!(code(ErrorCode::Conflict), Code::DAEMON);
    }
}
