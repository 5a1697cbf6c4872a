//! The desired state of the host and of the node's Kubernetes objects, and the reports that come back.
//!
//! The engine decides and `weft-host` and `weft-kubernetes` act. Neither side depends on the other: they share only these
//! types. The crate is pure.

pub mod evidence;
pub mod host;
pub mod kernel_paths;
pub mod kubernetes;
pub mod network;
pub mod networks;
pub mod policy;
