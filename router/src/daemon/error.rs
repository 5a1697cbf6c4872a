//! The errors of `weft launch`. Each text is one line with the cause and a remedy.

use std::net::SocketAddr;

use weft_api::diagnosis::Diagnosis;
use weft_host::HostError;

use super::api::SocketError;
use super::links::{EndpointError, JoinError};
use super::store::StoreError;

/// The daemon could not start, or failed while it stopped.
#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    /// The runtime or a thread could not be started.
    #[error("cannot start the runtime: {0}")]
    Runtime(std::io::Error),
    /// The host does not meet the requirements.
    #[error(transparent)]
    Preflight(#[from] Diagnosis),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The saved state does not match the configuration, or is invalid.
    #[error("{0}")]
    Restore(#[from] weft_gossip::RestoreError),
    /// The node has neither the secret of the mesh nor a certificate.
    #[error(
        "this host is not a member of a mesh: set --secret-file FILE, or --join TOKEN with a token from \
         `weft token new` on a member"
    )]
    NotAMember,
    /// The node was reset, and its new identity cannot become a member by itself.
    #[error("{}", weft_api::reset::LEFT_MESH)]
    Left,
    /// The data directory was a copy of that of a running node. It has a new identity now.
    #[error(
        "the data directory was a copy of that of {former}, which runs on another host: this host is no longer a member \
         of the mesh. Start it with --join TOKEN, with a new token from `weft token new` on a member"
    )]
    Copy {
        /// The other node.
        former: String,
    },
    /// The join token could not be redeemed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The UDP port cannot be bound.
    #[error(transparent)]
    Bind(#[from] weft_netio::udp::BindError),
    /// The QUIC endpoint cannot be created.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The port for streams cannot be bound.
    #[error(
        "cannot listen on TCP {address}: {source}: change tcp-listen. A port below 1024 needs the capability NET_BIND_SERVICE. To share a port with a web server, let that \
         forward a path to 127.0.0.1:8443, and set tcp-announce"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The reason.
        source: std::io::Error,
    },
    /// The status port cannot be bound.
    #[error("cannot serve metrics on {address}: {source}: set another address with --status-addr")]
    Status {
        /// The address.
        address: SocketAddr,
        /// The reason.
        source: std::io::Error,
    },
    /// The control socket cannot be created.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The host's network cannot be configured.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The TAP cannot be created.
    #[error(transparent)]
    Tap(#[from] weft_netio::tap::TapError),
    /// The data plane did not start.
    #[error("cannot start the data plane: {0}")]
    Dataplane(std::io::Error),
    /// The configuration of the Kubernetes API is invalid.
    #[error(transparent)]
    Kubernetes(#[from] weft_kubernetes::StartError),
    /// The cluster's range for Pods is not one that Weft can use.
    #[error("the cluster's address range {text} cannot be used ({why}): set ipalloc-range")]
    ClusterRange {
        /// The range.
        text: String,
        /// The reason.
        why: String,
    },
    /// The daemon that runs has other ranges.
    #[error(
        "this node uses the range {used}, but --ipalloc-range is {given}: keep the range, or change it on all nodes as \
         docs/howto/change-the-address-range.md describes"
    )]
    RangeChanged {
        /// The ranges of the daemon that runs.
        used: String,
        /// The configured ranges.
        given: String,
    },
    /// SIGTERM arrived while this daemon waited for the previous one to end.
    #[error("stopped while standing by: nothing was started")]
    StoodBy,
    /// The signal handlers cannot be installed.
    #[error("cannot wait for signals: {0}")]
    Signal(std::io::Error),
}
