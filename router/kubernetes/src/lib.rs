//! The Kubernetes API, as far as a node of Weft needs it. The crate watches Nodes, Namespaces,
//! policies and this node's own Pods, and publishes the node's status.
//!
//! The crate knows nothing about address rings or policy rules. Changes are delivered as
//! [`Event`]s; for each [`Resource`] they keep the API server's order. The daemon publishes with
//! [`StatusUpdate`]s. Neither direction ever blocks Pods: if the API server is not reachable, that
//! is just another [`Event`].
//!
//! # Permissions
//!
//! The service account needs these cluster-wide permissions and no others.
//! `deploy/kubernetes/weft.yaml` grants them, and the tests run with exactly these:
//!
//! | group | resources | verbs | for |
//! |---|---|---|---|
//! | core | `nodes`, `namespaces`, `pods` | `list`, `watch` | [`Event`] |
//! | `networking.k8s.io` | `networkpolicies` | `list`, `watch` | [`Event`] |
//! | `policy.networking.k8s.io` | `clusternetworkpolicies` | `list`, `watch` | [`Event`] |
//! | `apiextensions.k8s.io` | the one of the `customresourcedefinitions` for these | `list`, `watch` | noticing it at once |
//! | core | `configmaps` named `kubeadm-config` and `kube-proxy` | `get` | [`ClusterRanges`] |
//! | `networking.k8s.io` | `servicecidrs` | `list` | [`ClusterRanges`] |
//! | `discovery.k8s.io` | `endpointslices` named `kubernetes` | `get` | [`ClusterRanges`] |
//! | core | `nodes/status` | `patch` | [`StatusUpdate::Node`]: annotation and condition |
//! | core | `events` | `create` | [`StatusUpdate::Warning`] |
//!
//! # Failures
//!
//! Each watch is a task with its own connection and a [`kube::runtime::watcher()`]. After a failure
//! it resumes from the last version that it received. If the API server no longer has that version,
//! or sent something unreadable, it lists all objects again.
//!
//! Retries have random delays of at most five seconds. So a recovered API server is in use within
//! ten seconds. A dead connection is detected within a minute: the API server is asked to end an
//! idle watch after 40 to 48 s, and the connection times out a few seconds later. A new connection
//! must be established within five seconds, including TLS. Tokens and CA certificates are read from
//! their files again every minute, and all credentials after a refusal.
//!
//! The log messages that kube writes for each attempt are suppressed. This crate logs only changes.

mod access;
mod admin;
mod backoff;
mod definition;
mod failure;
#[cfg(test)]
mod fake;
mod inquiry;
mod kubernetes;
mod node;
mod objects;
mod pending;
mod proxy;
mod publish;
mod rollout;
mod watch;
mod watch_counter;

pub use access::{Access, Settings};
pub use admin::{Admin, Refusal};
pub use inquiry::{Inquiry, MeshRanges, setting};
pub use kubernetes::Kubernetes;
pub use node::RANGES_ANNOTATION;
pub use proxy::proxy_ranges;
pub use rollout::Rollout;
pub use weft_desired::kubernetes::{
    ClusterRanges, Event, NodeInfo, Object, ObjectId, PEER_ANNOTATION, Resource, StatusUpdate,
};
