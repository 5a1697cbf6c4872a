//! Decisions in the form of the control API.

use weft_api::enforcement::{self as api, DirectionVerdict, MatrixDecision};
use weft_api::policy::{ConnectionChange, PodSample};
use weft_api::states::PolicyVerdict;

use crate::{
    Cluster, Decided, Decision, Destination, Difference, Family, Matrix, Pod, PortSpec, Reason,
    Tier,
};

impl From<&Decision> for DirectionVerdict {
    fn from(decision: &Decision) -> Self {
        let rule = decision.rule();
        let tier = rule.map(|it| it.tier).filter(|it| *it != Tier::Namespace);
        Self {
            verdict: if decision.allowed { PolicyVerdict::Allowed } else { PolicyVerdict::Denied },
            reason: decision.to_string(),
            tier: tier.map(|it| it.as_str().to_owned()),
            policy: rule.map(|it| it.policy.to_string()),
            rule: rule.map(|it| it.rule),
            isolated_by: match &decision.reason {
                Reason::NoRule { policies } => policies.iter().map(ToString::to_string).collect(),
                _ => Vec::new(),
            },
        }
    }
}

impl Matrix {
    /// Returns the matrix of this cluster and port as `weft policy matrix --json` prints it.
    pub fn report(&self, cluster: &Cluster, port: &PortSpec) -> api::Matrix {
        let decision = |Decided { direction, decision, from, to }: &Decided| MatrixDecision {
            from: from.clone(),
            to: to.clone(),
            direction: direction.as_str().to_owned(),
            decision: decision.into(),
        };
        api::Matrix {
            port: port.to_string(),
            pods: cluster.all_pods().map(Pod::full_name).collect(),
            matrix: self.rows(),
            decisions: self.decided().iter().map(decision).collect(),
        }
    }
}

impl From<&Difference<'_>> for ConnectionChange {
    fn from(Difference { from, to, family, ports, allowed, by }: &Difference<'_>) -> Self {
        let sample =
            |first: Option<String>, count| PodSample { first: first.unwrap_or_default(), count };
        let pods = |pods: &[&Pod]| sample(pods.first().map(|pod| pod.full_name()), pods.len());
        let family = match family {
            Some(Family::V4) => " over IPv4",
            Some(Family::V6) => " over IPv6",
            None => "",
        };
        let by = by.iter().map(|(direction, by)| format!("{}: {by}", direction.as_str()));
        Self {
            from: pods(from),
            to: match to {
                Destination::Pods(all) => pods(all),
                Destination::OwnNode => sample(Some("own node".to_owned()), 1),
                Destination::Hosts(all) => {
                    sample(all.first().map(|it| format!("node {}", it.name)), all.len())
                }
                Destination::Network(network) => sample(Some(network.to_string()), 1),
            },
            allowed: *allowed,
            traffic: format!("{ports}{family}"),
            reason: by.collect::<Vec<_>>().join("; "),
        }
    }
}
