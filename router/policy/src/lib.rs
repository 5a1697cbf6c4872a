//! NetworkPolicy and ClusterNetworkPolicy: reads manifests and decides which connections are allowed.
//!
//! [`parse()`] reads these policies, `Namespace` and `Pod` from YAML or JSON, with the validation of the Kubernetes
//! API. A [`Cluster`] holds these objects. [`Cluster::evaluate`] decides whether one [`Connection`] may be opened, and
//! names the policy and rule that decided. [`Matrix`] does that for every pair of Pods, and [`differences`]
//! compares two sets of policies. [`nft::Ruleset`] makes the
//! kernel of a node decide in the same way, with nftables.
//!
//! The crate is pure: it uses no files, no sockets and no clock. A policy that cannot be understood never
//! allows more: see [`Fault`].
//!
//! ```
//! use weft_policy::{Cluster, Matrix, PortSpec, parse};
//!
//! let manifests = "
//! {apiVersion: v1, kind: Pod, metadata: {name: a}}
//! ---
//! {apiVersion: v1, kind: Pod, metadata: {name: b, labels: {app: web}}}
//! ---
//! apiVersion: networking.k8s.io/v1
//! kind: NetworkPolicy
//! metadata: {name: closed}
//! spec: {podSelector: {matchLabels: {app: web}}}
//! ";
//! let mut cluster = Cluster::default();
//! cluster.add(parse("manifests.yaml", manifests)?.objects)?;
//! let port: PortSpec = "80/tcp".parse()?;
//! assert_eq!(Matrix::new(&cluster, &port).rows(), [".I", ".I"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod decision;
mod delta;
mod difference;
mod evaluate;
mod matrix;
mod membership;
mod model;
pub mod nft;
mod object;
mod parse;
mod port;
mod port_set;
mod report;
mod selector;
mod tier;

pub use decision::{Decision, PolicyRef, Reason, RuleRef, Verdict};
pub use delta::Delta;
pub use difference::{Destination, Difference, differences};
pub use evaluate::{Connection, Endpoint, Family, FlowState, Traffic};
pub use matrix::{Cell, Decided, Matrix};
pub use membership::{Isolation, Membership, MeshAddresses};
pub use model::{Cluster, Duplicate, Namespaces, Object, PodGroup, Policies};
pub use object::{
    Direction, IpBlock, NamedPort, Namespace, NetworkPolicy, Peer, Pod, PortMatch, Protocol, Rule,
    RulePort, link_local,
};
pub use parse::{
    CLUSTER_POLICY, Fault, MAX_LIST, MAX_OBJECTS, Manifest, Parsed, Severity, SyntaxError,
    is_workload, manifests, normalize, parse, parse_value,
};
pub use port::{InvalidPort, PortSpec};
pub use port_set::Ports;
pub use selector::{Expression, Labels, Operator, Selector};
pub use tier::{Host, Tier, TierAction, TierPolicy, TierRule, Tiers};
