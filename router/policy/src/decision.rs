//! The decisions about a connection, and their reasons in words.

use std::fmt;

use serde::Serialize;

use crate::{NetworkPolicy, Tier, TierPolicy};

/// The decisions of both ends. A connection needs both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The decision at the source.
    pub egress: Decision,
    /// The decision at the destination.
    pub ingress: Decision,
}

impl Verdict {
    /// Returns whether both ends allow the connection.
    pub const fn is_allowed(&self) -> bool {
        self.egress.allowed && self.ingress.allowed
    }
}

/// The decision of one end.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Decision {
    /// Whether the connection is allowed.
    pub allowed: bool,
    /// The reason.
    #[serde(flatten)]
    pub reason: Reason,
    /// The rules that passed the decision on to the next tier.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub passed: Vec<RuleRef>,
}

/// The reason for a decision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
pub enum Reason {
    /// Policies do not apply to this end: an address, a node, or a Pod on its node's network.
    NotAPod,
    /// The packet belongs to an allowed connection.
    Established,
    /// Neighbour discovery, ARP, IGMP and MLD always pass.
    Neighbour,
    /// The other end is the Pod's own node.
    OwnNode,
    /// The other end is outside the Pod's networks.
    NoNetwork {
        /// The Pod's isolated networks.
        networks: Vec<String>,
    },
    /// No policy isolates the Pod in this direction.
    NotIsolated,
    /// A rule matched.
    Rule(RuleRef),
    /// A rule denies everything, because it was not understood.
    NotUnderstood(RuleRef),
    /// The other end has an address of the mesh, but is not known. This rule might deny it.
    UnknownPeer(RuleRef),
    /// Policies isolate the Pod, and none of their rules matches.
    NoRule {
        /// These policies, ordered by name.
        policies: Vec<PolicyRef>,
    },
}

/// The place of a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct RuleRef {
    /// The tier of the policy.
    pub tier: Tier,
    /// The policy.
    pub policy: PolicyRef,
    /// The index of the rule among the policy's rules for this direction, from 0.
    pub rule: usize,
    /// The name of the rule, which may be empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
}

/// The name of a policy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct PolicyRef {
    /// Its namespace; `None` for a policy for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Its name.
    pub name: String,
}

impl From<&NetworkPolicy> for PolicyRef {
    fn from(policy: &NetworkPolicy) -> Self {
        Self { namespace: Some(policy.namespace.clone()), name: policy.name.clone() }
    }
}

impl From<&TierPolicy> for PolicyRef {
    fn from(policy: &TierPolicy) -> Self {
        Self { namespace: None, name: policy.name.clone() }
    }
}

impl Decision {
    pub(crate) const fn allow(reason: Reason) -> Self {
        Self { allowed: true, reason, passed: Vec::new() }
    }

    pub(crate) const fn deny(reason: Reason) -> Self {
        Self { allowed: false, reason, passed: Vec::new() }
    }

    /// Returns the rule that decided, if one did.
    pub fn rule(&self) -> Option<&RuleRef> {
        match &self.reason {
            Reason::Rule(rule) | Reason::NotUnderstood(rule) | Reason::UnknownPeer(rule) => {
                Some(rule)
            }
            _ => None,
        }
    }

    /// Returns whether any policy took part in it.
    pub fn is_by_policy(&self) -> bool {
        self.rule().is_some()
            || matches!(self.reason, Reason::NoRule { .. })
            || !self.passed.is_empty()
    }

    /// Returns whether a ClusterNetworkPolicy took part in it.
    pub fn is_by_tier(&self) -> bool {
        self.rule().is_some_and(|it| it.tier != Tier::Namespace) || !self.passed.is_empty()
    }
}

impl fmt::Display for Decision {
    /// Writes the reason, without the verdict.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.reason)?;
        self.passed.iter().try_for_each(|rule| write!(f, "; passed on by {rule}"))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAPod => f.write_str("not a Pod, so no policy applies"),
            Self::Established => f.write_str("part of an allowed connection"),
            Self::Neighbour => f.write_str("neighbour discovery is always allowed"),
            Self::OwnNode => f.write_str("the other end is the Pod's own node"),
            Self::NoNetwork { networks } if networks.is_empty() => {
                f.write_str("the other end is on isolated networks, and the Pod is on none")
            }
            Self::NoNetwork { networks } => {
                write!(f, "the other end is not on the network {}", networks.join(" or "))
            }
            Self::NotIsolated => f.write_str("no policy isolates the Pod"),
            Self::Rule(rule) => write!(f, "{rule}"),
            Self::NotUnderstood(rule) => {
                write!(f, "{rule} is not understood, so it denies everything")
            }
            Self::UnknownPeer(rule) => {
                write!(
                    f,
                    "{rule} cannot decide, because no known Pod or host has the other address"
                )
            }
            Self::NoRule { policies } => {
                let names: Vec<_> = policies.iter().map(ToString::to_string).collect();
                write!(f, "no rule of {} allows it", names.join(", "))
            }
        }
    }
}

impl fmt::Display for RuleRef {
    /// Writes `rule 0 of default/web`, or `rule 1 (dns) of Admin policy hosts`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tier, policy, rule, name } = self;
        let name = if name.is_empty() { String::new() } else { format!(" ({name})") };
        match tier {
            Tier::Namespace => write!(f, "rule {rule}{name} of {policy}"),
            _ => write!(f, "rule {rule}{name} of {} policy {policy}", tier.as_str()),
        }
    }
}

impl fmt::Display for PolicyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}
