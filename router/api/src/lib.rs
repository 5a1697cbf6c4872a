//! The types of the daemon's control API: HTTP and JSON on `/run/weft/weft.sock`.
//!
//! The daemon, the command line and the CNI plugins share them. Fields may be added but never
//! renamed, because programs outside this project read this JSON. There is no I/O and no async code
//! here: the client is in `weft-client`, the server in `weft-router`.
//!
//! Client and daemon may be of different releases. So an added field needs a default, and every
//! enum in a reply has a variant for unknown values.
//!
//! Reading order: [`status`], [`nodes`], [`states`] and [`upgrade`] (the output of `weft status --json`), [`attach`]
//! (connecting Pods), [`peers`] (targets, removals, merges), [`reset`], [`secret`], [`policy`]
//! (objects shared by gossip), [`enforcement`] (policies in force and dropped packets), [`error`]
//! (the body of a failed call), [`members`] (membership), [`dns`] (names of Pods), [`ping`], [`hop`], [`trace`],
//! [`flows`], [`traffic`], [`settings`] and [`check`] (inspection), [`diagnosis`] and [`problem`] (causes and fixes), [`path`], [`cni`] (keys of the plugins), [`redact`] (hides secrets in
//! output), [`hex`] and [`utc`] (bytes and times as text).

pub mod attach;
pub mod check;
pub mod cni;
pub mod container;
pub use weft_diagnosis as diagnosis;
pub mod dns;
pub mod enforcement;
pub mod error;
pub mod flows;
pub mod hex;
pub mod hop;
pub mod members;
pub mod networks;
pub mod nodes;
pub mod path;
pub mod peers;
pub mod ping;
pub mod policy;
pub mod problem;
pub mod progress;
pub mod publish;
pub mod redact;
pub mod reset;
pub mod secret;
pub mod settings;
pub mod states;
pub mod status;
pub mod trace;
pub mod traffic;
pub mod upgrade;
pub mod utc;

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn unknown<T: DeserializeOwned>() -> T {
        serde_json::from_str(r#""of_a_newer_daemon""#).unwrap()
    }

    #[test]
    fn new_values_of_enums_are_read() {
        assert_eq!(unknown::<error::ErrorCode>(), error::ErrorCode::Internal);
        assert_eq!(unknown::<networks::GatewayState>(), networks::GatewayState::Unknown);
        assert_eq!(unknown::<nodes::NodeState>(), nodes::NodeState::Unknown);
        assert_eq!(unknown::<policy::Outcome>(), policy::Outcome::Unknown);
        assert_eq!(unknown::<states::Carrier>(), states::Carrier::Unknown);
        assert_eq!(unknown::<status::ConnectionState>(), status::ConnectionState::Unknown);
        assert_eq!(unknown::<status::Direction>(), status::Direction::Unknown);
        assert_eq!(unknown::<status::KubernetesState>(), status::KubernetesState::Unknown);
    }
}
