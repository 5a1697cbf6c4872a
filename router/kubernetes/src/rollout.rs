//! The state of a rollout of Weft's DaemonSet, as a new Pod sees it.
//!
//! With `maxSurge`, the controller goes on as soon as the old Pod of a node is gone, whatever becomes of the new one. So the
//! next new Pod has to stop the rollout, by not becoming ready.

use std::collections::BTreeMap;

use serde_json::Value;

/// The state of the other Pods with the same template.
#[derive(Debug, PartialEq, Eq)]
pub enum Rollout {
    /// All that have taken over a node are ready, and have shown that they work.
    Healthy,
    /// One has not shown yet that it works. The text is for the operator.
    Waiting(String),
}

impl Rollout {
    /// `proven` has the Pod that each Node names as working.
    pub(crate) fn of(pods: &[Value], own: &str, proven: &BTreeMap<&str, String>) -> Self {
        let Some(own) = pods.iter().find(|pod| name(pod) == own) else {
            return Self::Waiting(format!(
                "the API server has no Pod {own} with the label app.kubernetes.io/name=weft"
            ));
        };
        let siblings =
            || pods.iter().filter(|pod| owner(pod) == owner(own) && node(pod) != node(own));
        for pod in siblings().filter(|pod| revision(pod) == revision(own) && !is_ending(pod)) {
            // A Pod that was never started waits for a node that is off.
            let Some(containers) = pod["status"]["containerStatuses"].as_array() else { continue };
            let is_ready = containers.iter().all(|container| container["ready"] == true);
            let older =
                siblings().find(|it| node(it) == node(pod) && revision(it) != revision(own));
            let state = match (older, is_ready) {
                (None, true) if proven.get(node(pod)).is_some_and(|it| it == name(pod)) => continue,
                // Until its probes have failed, it is still ready from the time when it stood by.
                (None, true) => "has yet to show that it works",
                // It waits like this one.
                (Some(older), false) if !is_ending(older) => continue,
                (Some(_), true) => "is taking over",
                (_, false) => "is not ready",
            };
            return Self::Waiting(format!("the new Pod {} on {} {state}", name(pod), node(pod)));
        }
        Self::Healthy
    }
}

fn name(pod: &Value) -> &str {
    pod["metadata"]["name"].as_str().unwrap_or_default()
}

fn node(pod: &Value) -> &str {
    pod["spec"]["nodeName"].as_str().unwrap_or_default()
}

fn owner(pod: &Value) -> &Value {
    &pod["metadata"]["ownerReferences"][0]["uid"]
}

fn revision(pod: &Value) -> &Value {
    &pod["metadata"]["labels"]["controller-revision-hash"]
}

fn is_ending(pod: &Value) -> bool {
    !pod["metadata"]["deletionTimestamp"].is_null()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Judges Pods like `n1 new ready`, for the new Pod of the node `own`.
    fn judge(others: &[&str]) -> Rollout {
        let pod = |text: &&str| {
            let words: Vec<_> = text.split(' ').collect();
            let containers =
                json!([{"ready": true}, {"ready": matches!(words[2], "ready" | "proven")}]);
            json!({
                "metadata": {
                    "name": format!("{}-{}", words[1], words[0]),
                    "labels": {"controller-revision-hash": words[1]},
                    "deletionTimestamp": (words[2] == "ending").then_some("now"),
                },
                "spec": {"nodeName": words[0]},
                "status": {"containerStatuses": (words[2] != "pending").then_some(containers)},
            })
        };
        let pods: Vec<_> =
            ["own new unready", "own old ready"].iter().chain(others).map(pod).collect();
        let proven = others.iter().filter_map(|it| it.strip_suffix(" proven")?.split_once(' '));
        let proven = proven.map(|(node, revision)| (node, format!("{revision}-{node}")));
        Rollout::of(&pods, "new-own", &proven.collect())
    }

    #[test]
    fn new_pod_waits_for_those_that_have_taken_over() {
        let waiting = |state| Rollout::Waiting(format!("the new Pod new-n1 on n1 {state}"));
        assert_eq!(judge(&["n1 old unready"]), Rollout::Healthy);
        assert_eq!(judge(&["n1 old ready", "n1 new unready", "n2 new pending"]), Rollout::Healthy);
        assert_eq!(judge(&["n1 old ready", "n1 new ready"]), waiting("is taking over"));
        assert_eq!(judge(&["n1 old ending", "n1 new unready"]), waiting("is not ready"));
        assert_eq!(judge(&["n2 new proven", "n1 new unready"]), waiting("is not ready"));
        assert_eq!(judge(&["n1 new ready"]), waiting("has yet to show that it works"));
        assert_eq!(judge(&["n1 new proven", "n2 old unready"]), Rollout::Healthy);
    }
}
