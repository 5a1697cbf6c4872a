//! Errors of this module.

use std::io;
use std::path::PathBuf;

use weft_layout::InvalidMac;

/// The reason that an attachment failed. After an error of [`super::attach()`] nothing that it
/// created is left, except for [`WireError::NotUndone`].
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The path is not a network namespace, or cannot be opened.
    #[error("cannot enter the network namespace {}: {source}", .netns.display())]
    Namespace {
        /// The path.
        netns: PathBuf,
        /// The error of opening or entering it.
        source: io::Error,
    },
    /// The path is the caller's own namespace instead of a Pod's.
    #[error("{} is the network namespace of the host, not of a Pod", .netns.display())]
    OwnNamespace {
        /// The path.
        netns: PathBuf,
    },
    /// The Pod already has an interface of that name. Nothing was changed.
    #[error("interface \"{ifname}\" already exists in {}", .netns.display())]
    InterfaceExists {
        /// The interface.
        ifname: String,
        /// The Pod's namespace.
        netns: PathBuf,
    },
    /// The veth's host end exists, because the same key is attached in another namespace. Nothing
    /// was changed.
    #[error(
        "interface \"{name}\" already exists on the host: run `weft detach` for this container \
         first"
    )]
    HostInterfaceExists {
        /// The host end.
        name: String,
    },
    /// The bridge does not exist. Nothing was changed.
    #[error("bridge \"{bridge}\" does not exist: start the weft daemon, which creates it")]
    NoBridge {
        /// The bridge.
        bridge: String,
    },
    /// The bridge has as many ports as Linux allows. Nothing was changed.
    #[error(
        "bridge \"{bridge}\" has all of its 1,023 ports, so a node has room for 1,022 Pods, or a few less with \
         trusted-subnets: remove a Pod, or use another node"
    )]
    BridgeFull {
        /// The bridge.
        bridge: String,
    },
    /// A check found something missing or different.
    #[error("{0}")]
    Missing(String),
    /// The plan contains a value that no interface can have. Nothing was changed.
    #[error("{0}")]
    Invalid(String),
    /// The kernel refused a step.
    #[error("cannot {step}: {source}")]
    Kernel {
        /// The step, as in "cannot {step}".
        step: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// A step failed, and then removing the result of the previous steps failed too.
    #[error("{cause}; removing interface \"{host_ifname}\" failed too: {undo}")]
    NotUndone {
        /// The reason that the setup failed.
        cause: Box<WireError>,
        /// The interface that is left on the host.
        host_ifname: String,
        /// The reason that it could not be removed.
        undo: Box<WireError>,
    },
}

impl From<InvalidMac> for WireError {
    fn from(error: InvalidMac) -> Self {
        Self::Invalid(error.to_string())
    }
}
