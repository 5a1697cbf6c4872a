//! Runs Pods from Weft's image on single nodes. Their answers come through the API, so it need not reach any kubelet.

use futures_util::future::try_join_all;
use ipnet::IpNet;
use serde_json::{Value, json};
use weft_diagnosis::Diagnosis;

use super::observe;
use super::session::{APPS, CORE, Session, name_of, pod_spec, text};
use crate::task::{HOST, Order, Task, VOLUMES};
use crate::{Outcome, ranges};

const HELPER: &str = "weft-task";

/// The number of nodes that work at once.
const AT_ONCE: usize = 32;

impl Session {
    /// Deletes the Pods of all runs, and the helpers of release 0.4.0.
    pub(super) async fn delete_helpers(&self) -> Outcome {
        for (group, rest) in [
            (APPS, "daemonsets/weft-migrate"),
            (APPS, "daemonsets/weft-uninstall"),
            (CORE, "pods/weft-migrate-test"),
        ] {
            self.api.delete(&self.path(group, rest)).await?;
        }
        self.api.delete(&self.pods_of(HELPER)).await
    }

    pub(super) async fn await_no_helpers(&self) -> Outcome {
        self.await_no_pods(HELPER).await
    }

    /// Gives nodes a task, and returns their answers in their order.
    pub(super) async fn on_nodes(&self, nodes: &[String], task: &Task) -> Outcome<Vec<String>> {
        let settings = self.api.get(&self.config_map("weft")).await?;
        let bridge = Some(text(&settings["data"]["bridge"]).trim()).filter(|name| !name.is_empty());
        let order = Order {
            task: task.clone(),
            dirs: self.dirs(),
            bridge: bridge.unwrap_or("weft").to_owned(),
        };
        let mut answers = Vec::new();
        for some in nodes.chunks(AT_ONCE) {
            answers.extend(try_join_all(some.iter().map(|node| self.on_node(node, &order))).await?);
        }
        Ok(answers)
    }

    async fn on_node(&self, node: &str, order: &Order) -> Outcome<String> {
        let mut spec = self.spec(node, &["weft", "cluster", "on-node", &json!(order).to_string()]);
        let host = json!({"name": "host", "hostPath": {"path": "/"}});
        let mounts = VOLUMES
            .iter()
            .chain(&[("host", HOST)])
            .map(|(name, path)| json!({"name": name, "mountPath": path}));
        spec["hostNetwork"] = true.into();
        spec["terminationGracePeriodSeconds"] = 1.into();
        spec["volumes"] =
            VOLUMES.iter().map(|(name, _)| self.volume(name).clone()).chain([host]).collect();
        spec["containers"][0]["volumeMounts"] = mounts.collect();
        spec["containers"][0]["securityContext"] =
            json!({"capabilities": {"add": ["NET_ADMIN", "NET_RAW", "SYS_CHROOT"]}});
        let end =
            |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["terminated"].clone();
        let end = end(&self.run_pod(spec, |pod| end(pod).is_object()).await?);
        let message = text(&end["message"]).trim();
        let fails = |why: &str| Diagnosis::new(format!("a task has failed on {node}: {why}"));
        match end["exitCode"].as_i64() {
            Some(0) => Ok(message.to_owned()),
            Some(2) => Err(fails("Weft's image does not know it")
                .advise("upgrade the cluster to this release first")),
            _ if message.is_empty() => Err(fails(text(&end["reason"]))),
            _ => Err(fails(message.trim_start_matches("weft: "))),
        }
    }

    /// Waits until a new Pod on a node gets an address in some ranges. The runtime may take a moment to read its configuration.
    pub(super) async fn try_pod(&self, node: &str, ranges: &[IpNet]) -> Outcome {
        self.wait(async || {
            let pod = self
                .run_pod(self.spec(node, &["sleep", "600"]), |pod| {
                    pod["status"]["podIP"].is_string()
                })
                .await?;
            let why = Diagnosis::new(format!(
                "new Pods get no address in {} there",
                ranges::listed(ranges)
            ));
            Ok(observe::pod(&pod)
                .is_in(ranges)
                .then_some(())
                .ok_or(why.advise("check cniConfDir and cniBinDir")))
        })
        .await
    }

    fn spec(&self, node: &str, command: &[&str]) -> Value {
        let weft = pod_spec(&self.weft);
        json!({
            "nodeName": node,
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
            "priorityClassName": weft["priorityClassName"],
            "imagePullSecrets": weft["imagePullSecrets"],
            "securityContext": weft["securityContext"],
            "containers": [{
                "name": "task",
                "image": weft["containers"][0]["image"],
                "imagePullPolicy": "IfNotPresent",
                "command": command,
                "terminationMessagePolicy": "FallbackToLogsOnError",
            }],
        })
    }

    /// Creates a Pod, waits until it `is_done`, deletes it, and returns its last state.
    async fn run_pod(&self, spec: Value, is_done: impl Fn(&Value) -> bool) -> Outcome<Value> {
        let metadata = json!({"generateName": format!("{HELPER}-"), "labels": {"app.kubernetes.io/name": HELPER}});
        let created = self
            .api
            .post(&self.path(CORE, "pods"), &json!({"metadata": metadata, "spec": spec}))
            .await?;
        let (name, node) = (name_of(&created), text(&spec["nodeName"]));
        let path = self.path(CORE, &format!("pods/{name}"));
        let outcome = self.wait(async || match self.api.get(&path).await? {
            pod if is_done(&pod) => Ok(Ok(pod)),
            pod if pod.is_null() || pod["status"]["phase"] == "Failed" => {
                Err(format!("{node} has ended the Pod {name}").into())
            }
            _ => Ok(Err(Diagnosis::new(format!("the Pod {name} does not run on {node}"))
                .advise("check that node"))),
        });
        let outcome = outcome.await;
        if outcome.is_err() {
            let events = self.path(
                CORE,
                &format!("events?fieldSelector=type%3DWarning,involvedObject.name%3D{name}"),
            );
            self.api
                .list(&events)
                .await?
                .iter()
                .take(3)
                .for_each(|event| (self.say)(text(&event["message"])));
        }
        self.api.delete(&path).await?;
        outcome
    }
}
