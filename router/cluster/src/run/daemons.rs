//! Stops, starts and restarts the DaemonSets of Weft and kube-proxy. It changes only fields that Weft's chart does not set.

use itertools::Itertools;
use serde_json::{Value, json};
use weft_diagnosis::few;

use super::session::{
    APPS, MOVE, NODES, PROXY, STOPPED, Session, condition, name_of, pod_spec, text,
};
use crate::Outcome;

impl Session {
    async fn change_template(&self, path: &str, change: Value) -> Outcome {
        self.api.patch(path, &json!({"spec": {"template": change}})).await?;
        Ok(())
    }

    /// Begins a rollout, unless the last one had this reason.
    async fn restart(&self, path: &str, reason: String) -> Outcome {
        self.change_template(
            path,
            json!({"metadata": {"annotations": {"weft.network/migration": reason}}}),
        )
        .await
    }

    async fn await_rollout(&self, path: &str) -> Outcome {
        self.wait(async || {
            let found = self.api.get(path).await?;
            let count = |key: &str| found["status"][key].as_u64().unwrap_or_default();
            let (desired, updated) =
                (count("desiredNumberScheduled"), count("updatedNumberScheduled"));
            let available = count("numberAvailable");
            let is_done = found["metadata"]["generation"] == count("observedGeneration")
                && updated.min(available) >= desired;
            let why = format!(
                "of {desired} Pods of {}, {updated} are new and {available} are ready",
                name_of(&found)
            );
            Ok(is_done.then_some(()).ok_or(why.into()))
        })
        .await
    }

    pub(super) async fn await_daemons(&self) -> Outcome {
        let Err(why) = self.await_rollout(&self.daemon_set()).await else { return Ok(()) };
        for node in self.api.list(NODES).await? {
            let problem = condition(&node, "WeftProblem");
            if problem["status"] == "True" {
                (self.say)(&format!("{}: {}", name_of(&node), text(&problem["message"])));
            }
        }
        Err(why.advise(
            "mend the problems above, and check that Weft's UDP port is open between the nodes",
        ))
    }

    pub(super) async fn restart_daemons(&self) -> Outcome {
        let moving = self.api.get(&self.config_map(MOVE)).await?;
        let reason =
            format!("{} {}", text(&moving["metadata"]["uid"]), text(&moving["data"]["phase"]));
        self.restart(&self.daemon_set(), reason).await?;
        self.await_daemons().await?;
        // A Pod that stands by is ready too. The new settings hold only when its predecessor has gone.
        self.wait(async || {
            let pods = self.api.list(&self.pods_of("weft")).await?;
            let ending = pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_string());
            let ending = few(ending.map(name_of));
            Ok(ending.is_empty().then_some(()).ok_or(format!("{ending} does not end").into()))
        })
        .await
    }

    pub(super) async fn stop_daemons(&self) -> Outcome {
        let weft = self.api.get(&self.daemon_set()).await?;
        let nowhere = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": STOPPED, "operator": "Exists"}]}]});
        let affinity =
            json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": nowhere}});
        // An edited manifest may have an affinity of its own.
        let change = match [&Value::Null, &affinity].contains(&&pod_spec(&weft)["affinity"]) {
            true => json!({"affinity": affinity}),
            false => json!({"nodeSelector": {STOPPED: "true"}}),
        };
        self.change_template(&self.daemon_set(), json!({"spec": change})).await?;
        self.await_no_pods("weft").await
    }

    pub(super) async fn start_daemons(&self) -> Outcome {
        let weft = self.api.get(&self.daemon_set()).await?;
        for (key, value) in [("affinity", Value::Null), ("nodeSelector", json!({STOPPED: null}))] {
            if pod_spec(&weft)[key].to_string().contains(STOPPED) {
                self.change_template(&self.daemon_set(), json!({"spec": {key: value}})).await?;
            }
        }
        Ok(())
    }

    /// Tells kube-proxy which sources are Pods. It masquerades all others.
    pub(super) async fn set_proxy(&self, ranges: &str) -> Outcome {
        let (found, new) = (self.api.get(PROXY).await?, format!("clusterCIDR: \"{ranges}\""));
        let lines = text(&found["data"]["config.conf"]).split('\n');
        let config =
            lines.map(|line| if line.starts_with("clusterCIDR:") { &new } else { line }).join("\n");
        self.api.patch(PROXY, &json!({"data": {"config.conf": config}})).await?;
        let path = format!("{APPS}/namespaces/kube-system/daemonsets/kube-proxy");
        self.restart(&path, format!("clusterCIDR={ranges}")).await?;
        self.await_rollout(&path)
            .await
            .map_err(|why| why.advise("look at the events of that DaemonSet"))
    }
}
