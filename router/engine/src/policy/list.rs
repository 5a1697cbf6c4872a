//! The rows of `weft status policy`.

use weft_api::enforcement::PolicyStatus;
use weft_policy::{Direction, Pod};

use super::Policy;

impl Policy {
    /// Returns the ClusterNetworkPolicies in the order of evaluation, and then the others by namespace and name. The packet counters
    /// are added later.
    pub fn list(&self) -> Vec<PolicyStatus> {
        let cluster = &self.ordered.cluster;
        let tiers = cluster.tiers.policies().iter().map(|policy| PolicyStatus {
            tier: Some(policy.tier.as_str().to_owned()),
            priority: Some(policy.priority),
            ..self.row(
                ["", &policy.name],
                |pod| cluster.is_subject(policy, pod),
                |direction| !policy.rules(direction).is_empty(),
            )
        });
        let others = cluster.policies.values().map(|policy| {
            let names = [&policy.namespace, &policy.name].map(String::as_str);
            self.row(
                names,
                |pod| policy.selects(pod),
                |direction| policy.rules(direction).is_some(),
            )
        });
        tiers.chain(others).collect()
    }

    fn row(
        &self,
        [namespace, name]: [&str; 2],
        selects: impl Fn(&Pod) -> bool,
        has: impl Fn(Direction) -> bool,
    ) -> PolicyStatus {
        let own = Some(self.ordered.node.as_str());
        let selected =
            self.ordered.cluster.all_pods().filter(|it| it.is_selectable() && selects(it));
        let (pods, local_pods) = selected.fold((0, 0), |(all, local), pod| {
            (all + 1, local + usize::from(pod.node.as_deref() == own))
        });
        let directions = [Direction::Ingress, Direction::Egress].into_iter().filter(|it| has(*it));
        PolicyStatus {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            tier: None,
            priority: None,
            directions: directions.map(|it| it.as_str().to_owned()).collect(),
            local_pods,
            pods,
            allowed_packets: 0,
            denied_packets: 0,
        }
    }
}
