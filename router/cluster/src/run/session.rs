//! The connection to a cluster that has Weft, and the paths of its objects.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_diagnosis::{Diagnosis, few};
use weft_kubernetes::Admin;

use crate::Outcome;

/// The ConfigMaps that belong to no manifest or chart.
pub(super) const MOVE: &str = "weft-migration";
pub(super) const OVERRIDES: &str = "weft-overrides";

pub(super) const CORE: &str = "/api/v1";
pub(super) const APPS: &str = "/apis/apps/v1";
pub(super) const NODES: &str = "/api/v1/nodes";
pub(super) const PROXY: &str = "/api/v1/namespaces/kube-system/configmaps/kube-proxy";

/// The label that a stopped DaemonSet asks for, and no node has.
pub(super) const STOPPED: &str = "weft.network/stopped";

/// The time between two looks at the cluster.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Session {
    pub(super) api: Admin,
    /// The DaemonSet at the start, and its namespace.
    pub(super) weft: Value,
    pub(super) namespace: String,
    pub(super) timeout: Duration,
    pub(super) say: fn(&str),
}

impl Session {
    pub(super) async fn open(api: Admin, timeout: Duration, say: fn(&str)) -> Outcome<Self> {
        let found =
            api.list(&format!("{APPS}/daemonsets?fieldSelector=metadata.name%3Dweft")).await?;
        let namespace = |weft: &Value| text(&weft["metadata"]["namespace"]).to_owned();
        match &found[..] {
            [weft] => {
                Ok(Self { api, weft: weft.clone(), namespace: namespace(weft), timeout, say })
            }
            [] => Err(Diagnosis::new("this cluster has no DaemonSet weft")
                .advise("check the context, or install Weft if nodes are to be moved or cleaned")),
            _ => {
                let cause = format!(
                    "several namespaces have a DaemonSet weft ({})",
                    few(found.iter().map(namespace))
                );
                Err(Diagnosis::new(cause).advise("delete all but one"))
            }
        }
    }

    /// Returns a path in Weft's namespace.
    pub(super) fn path(&self, group: &str, rest: &str) -> String {
        format!("{group}/namespaces/{}/{rest}", self.namespace)
    }

    pub(super) fn config_map(&self, name: &str) -> String {
        self.path(CORE, &format!("configmaps/{name}"))
    }

    pub(super) fn daemon_set(&self) -> String {
        self.path(APPS, "daemonsets/weft")
    }

    pub(super) fn pods_of(&self, application: &str) -> String {
        self.path(CORE, &format!("pods?labelSelector=app.kubernetes.io%2Fname%3D{application}"))
    }

    /// Returns a volume of the DaemonSet, or `null`.
    pub(super) fn volume(&self, name: &str) -> &Value {
        each(&pod_spec(&self.weft)["volumes"])
            .find(|volume| volume["name"] == name)
            .unwrap_or(&Value::Null)
    }

    /// Creates a ConfigMap, or changes its keys.
    pub(super) async fn save(&self, name: &str, data: Value) -> Outcome {
        let object = json!({"metadata": {"name": name}, "data": data});
        match self.api.post(&self.path(CORE, "configmaps"), &object).await {
            Err(refusal) if refusal.is_conflict() => {
                self.api.patch(&self.config_map(name), &object).await?
            }
            outcome => outcome?,
        };
        Ok(())
    }

    /// Repeats `look` until its inner result is one. That error says what is awaited, and is returned if it stays the same for too long.
    pub(super) async fn wait<T>(&self, look: impl AsyncFn() -> Outcome<Outcome<T>>) -> Outcome<T> {
        let (mut seen, mut since) = (Vec::new(), Instant::now());
        loop {
            match look().await? {
                Ok(result) => return Ok(result),
                Err(why) if !seen.contains(&why) => {
                    seen.push(why);
                    since = Instant::now();
                }
                Err(why) if since.elapsed() >= self.timeout => return Err(why),
                Err(_) => {}
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn await_no_pods(&self, application: &str) -> Outcome {
        self.wait(async || {
            let pods = self.api.list(&self.pods_of(application)).await?;
            let nodes = few(pods.iter().map(|pod| text(&pod["spec"]["nodeName"])));
            let why = Diagnosis::new(format!("the Pods of {application} do not end on {nodes}"));
            Ok(pods.is_empty().then_some(()).ok_or(why.advise("check these nodes")))
        })
        .await
    }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(super) fn pod_spec(daemon_set: &Value) -> &Value {
    &daemon_set["spec"]["template"]["spec"]
}

/// Returns a condition of an object, or `null`.
pub(super) fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    each(&object["status"]["conditions"])
        .find(|condition| condition["type"] == kind)
        .unwrap_or(&Value::Null)
}
