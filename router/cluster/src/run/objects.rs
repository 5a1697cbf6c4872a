//! Deletes what a network has in the API. Its DaemonSet goes last, because the next run finds the rest by it.

use serde_json::{Map, Value, json};

use super::session::{APPS, CORE, NODES, OVERRIDES, Session, name_of};
use crate::Outcome;
use crate::state::Name;
use crate::task::Network;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const MONITORING: &str = "/apis/monitoring.coreos.com/v1";

/// Returns the paths of a network's ConfigMap, and of its account with the permissions.
fn usual_objects(namespace: &str, account: &str, config: &str) -> Vec<String> {
    let mut paths = vec![
        format!("{CORE}/namespaces/{namespace}/configmaps/{config}"),
        format!("{CORE}/namespaces/{namespace}/serviceaccounts/{account}"),
    ];
    for kind in ["rolebindings", "roles"] {
        paths.extend([
            format!("{RBAC}/cluster{kind}/{account}"),
            format!("{RBAC}/namespaces/{namespace}/{kind}/{account}"),
        ]);
    }
    paths
}

impl Session {
    pub(super) async fn delete_old(&self, network: Network, daemons: &[Name]) -> Outcome {
        let [account, config] = if network == Network::Weave {
            ["weave-net"; 2]
        } else {
            ["flannel", "kube-flannel-cfg"]
        };
        for Name { namespace, name } in daemons {
            for path in usual_objects(namespace, account, config) {
                self.api.delete(&path).await?;
            }
            let path = format!("{APPS}/namespaces/{namespace}/daemonsets/{name}");
            self.api.delete(&format!("{path}?propagationPolicy=Foreground")).await?;
            let why = weft_diagnosis::Diagnosis::new(format!(
                "the DaemonSet {namespace}/{name} does not go"
            ));
            let why = why.advise("remove it from the tool that has installed it");
            self.wait(async || {
                Ok(self.api.get(&path).await?.is_null().then_some(()).ok_or(why.clone()))
            })
            .await?;
        }
        match network {
            Network::Flannel => self.clear("flannel.alpha.coreos.com/", json!({})).await,
            Network::Weave => Ok(()),
        }
    }

    pub(super) async fn clear_nodes(&self) -> Outcome {
        let conditions = ["NetworkUnavailable", "WeftProblem"]
            .map(|kind| json!({"type": kind, "$patch": "delete"}));
        self.clear("weft.network/", json!({"conditions": conditions})).await
    }

    /// Removes the annotations with a prefix from all Nodes, and patches their status.
    async fn clear(&self, prefix: &str, status: Value) -> Outcome {
        for node in self.api.list(NODES).await? {
            let keys = node["metadata"]["annotations"].as_object().into_iter().flat_map(Map::keys);
            let gone: Map<_, _> = keys
                .filter(|key| key.starts_with(prefix))
                .map(|key| (key.clone(), Value::Null))
                .collect();
            let patch = json!({"metadata": {"annotations": gone}, "status": status});
            self.api.patch(&format!("{NODES}/{}/status", name_of(&node)), &patch).await?;
        }
        Ok(())
    }

    pub(super) async fn delete_weft(&self) -> Outcome {
        let mut paths = usual_objects(&self.namespace, "weft", "weft");
        paths.extend(
            ["policybindings", "policies"]
                .map(|kind| format!("{ADMISSION}/validatingadmission{kind}/weft-own-node")),
        );
        if let Some(release) =
            self.weft["metadata"]["annotations"]["meta.helm.sh/release-name"].as_str()
        {
            paths.extend(
                ["podmonitors/weft", "prometheusrules/weft"]
                    .map(|rest| self.path(MONITORING, rest)),
            );
            // Helm keeps the history of a release in these.
            paths.push(
                self.path(CORE, &format!("secrets?labelSelector=owner%3Dhelm,name%3D{release}")),
            );
        }
        for path in paths.into_iter().chain([self.config_map(OVERRIDES), self.daemon_set()]) {
            self.api.delete(&path).await?;
        }
        Ok(())
    }
}
