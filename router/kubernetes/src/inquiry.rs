//! Single requests to the API server, for data that a node needs before it starts, or that rarely changes.

use std::collections::BTreeMap;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value;
use tokio::sync::mpsc;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Code;

use crate::access::{self, Access, Dial};
use crate::node::{PROOF_ANNOTATION, RANGES_ANNOTATION, annotation, labels};
use crate::publish::{self, send};
use crate::{ClusterRanges, Event, PEER_ANNOTATION, Rollout, failure};

/// The time after which the cluster's ranges are read again, and the same after a failure.
const RANGES_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The media types of whole objects, and of lists with only the metadata of each.
const WHOLE: &str = "application/json";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

pub(crate) const KUBEADM: &str = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";
pub(crate) const SERVICE_RANGES: &str = "/apis/networking.k8s.io/v1/servicecidrs";

/// A client for single requests to the API server.
pub struct Inquiry {
    pub(crate) dial: Dial,
}

/// The ranges of the mesh according to the other Nodes.
#[derive(Debug, PartialEq, Eq)]
pub enum MeshRanges {
    /// No other Node has a daemon that knows a ring.
    NoMesh,
    /// The daemons are of a release that does not publish its ranges.
    Unpublished,
    /// Most daemons use these ranges.
    Published(String),
}

impl Inquiry {
    /// Checks the credentials, and sends nothing. It must be called on a tokio runtime.
    ///
    /// # Errors
    /// The configuration or the credentials cannot be used.
    pub fn new(access: Access, server: Option<String>) -> Result<Self, Diagnosis> {
        Ok(Self { dial: access::dial(access, server)? })
    }

    /// Returns the ranges with which the cluster was configured.
    ///
    /// # Errors
    /// The API server does not answer.
    pub async fn cluster_ranges(&self) -> Result<ClusterRanges, Diagnosis> {
        let kubeadm = self.get_optional(KUBEADM).await?;
        let proxy =
            self.get_optional("/api/v1/namespaces/kube-system/configmaps/kube-proxy").await?;
        let services = self.get_optional(SERVICE_RANGES).await?;
        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        let api = self.get_optional(&format!("{slices}/kubernetes")).await?;
        let ports = api["ports"].as_array().into_iter().flatten();
        let api_ports = ports.filter_map(|it| it["port"].as_u64()?.try_into().ok()).collect();
        let mut ranges = cluster_ranges(&kubeadm, &proxy, &services);
        let nodes = self.get_optional("/api/v1/nodes?limit=1").await?;
        if proxy["data"]["config.conf"].is_null() {
            let answer = crate::proxy_ranges().await;
            let has_range = nodes["items"][0]["spec"]["podCIDR"].is_string();
            ranges.awaits_proxy = answer.is_none() && ranges.pods.is_empty() && has_range;
            ranges.proxy = answer.unwrap_or_default();
        }
        Ok(ClusterRanges { api_ports, boot_ports: boot_ports(&nodes["items"][0]), ..ranges })
    }

    /// Returns the identity of the cluster: the UID of the namespace `kube-system`.
    ///
    /// # Errors
    /// The API server does not answer, or refuses.
    pub async fn cluster(&self) -> Result<Option<String>, Diagnosis> {
        let path = "/api/v1/namespaces?fieldSelector=metadata.name%3Dkube-system";
        let list = self.list(path, "namespaces", WHOLE).await?;
        Ok(list["items"][0]["metadata"]["uid"].as_str().map(str::to_owned))
    }

    /// Returns the ranges that the daemons on Nodes other than `own` use.
    ///
    /// # Errors
    /// The API server does not answer, or refuses.
    pub async fn mesh_ranges(&self, own: &str) -> Result<MeshRanges, Diagnosis> {
        Ok(mesh_ranges(&self.list("/api/v1/nodes", "nodes", METADATA).await?, own))
    }

    /// Returns the labels of a Node.
    ///
    /// # Errors
    /// The API server does not answer, refuses, or has no such Node.
    pub async fn node_labels(&self, name: &str) -> Result<BTreeMap<String, String>, Diagnosis> {
        self.node(name, METADATA).await.map(|node| labels(&node))
    }

    /// Returns whether the runtime of a Node has a network.
    ///
    /// # Errors
    /// The API server does not answer, refuses, or has no such Node. Or the kubelet does not tell at the moment.
    pub async fn has_network(&self, name: &str) -> Result<bool, Diagnosis> {
        crate::node::has_network(&self.node(name, WHOLE).await?)
            .map_err(|why| format!("its Node is not Ready ({why})").into())
    }

    /// Shows on a Node why its daemon cannot start. `is_alone` is false if another daemon runs there.
    ///
    /// # Errors
    /// The API server does not answer, refuses, or has no such Node.
    pub async fn report_failure(
        &self,
        name: &str,
        why: Diagnosis,
        is_alone: bool,
    ) -> Result<(), Diagnosis> {
        let node = self.node(name, WHOLE).await?;
        publish::failure(self.dial.clone(), &node, Code::CannotStart.with(why), is_alone).await
    }

    async fn node(&self, name: &str, form: &str) -> Result<Value, Diagnosis> {
        let path = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}");
        let list = self.list(&path, "nodes", form).await?;
        items(&list).first().cloned().ok_or_else(|| format!("Node {name} does not exist").into())
    }

    /// Returns the state of the rollout to which a Pod of Weft belongs.
    ///
    /// # Errors
    /// The API server does not answer, or refuses.
    pub async fn rollout(&self, namespace: &str, pod: &str) -> Result<Rollout, Diagnosis> {
        let selector = "labelSelector=app.kubernetes.io%2Fname%3Dweft";
        let path = format!("/api/v1/namespaces/{namespace}/pods?{selector}");
        let pods = self.list(&path, "pods", WHOLE).await?;
        let nodes = self.list("/api/v1/nodes", "nodes", METADATA).await?;
        let proven = items(&nodes).iter().filter_map(|it| {
            Some((it["metadata"]["name"].as_str()?, annotation(it, PROOF_ANNOTATION)?))
        });
        Ok(Rollout::of(items(&pods), pod, &proven.collect()))
    }

    /// Reports the cluster's ranges until the receiver is dropped. The watches report failures.
    pub(crate) async fn poll_ranges(self, events: mpsc::Sender<Event>) {
        let mut reported = ClusterRanges::default();
        loop {
            let found = self.cluster_ranges().await;
            let pause = if found.is_ok() { RANGES_INTERVAL } else { RETRY_INTERVAL };
            if let Some(ranges) = found.ok().filter(|ranges| *ranges != reported) {
                reported = ranges.clone();
                if events.send(Event::Ranges(ranges)).await.is_err() {
                    return;
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn list(&self, path: &str, resource: &str, form: &str) -> Result<Value, Diagnosis> {
        self.get(path, form)
            .await?
            .map_err(|error| failure::from_request(&error, "list", resource).diagnosis)
    }

    /// Returns an object, or `null` if it does not exist or the daemon may not read it.
    async fn get_optional(&self, path: &str) -> Result<Value, Diagnosis> {
        match self.get(path, WHOLE).await? {
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => Ok(Value::Null),
            found => found.map_err(|error| failure::from_request(&error, "get", path).diagnosis),
        }
    }

    async fn get(&self, path: &str, form: &str) -> Result<kube::Result<Value>, Diagnosis> {
        let client = (self.dial)()?;
        let request = http::Request::get(path).header(http::header::ACCEPT, form);
        let request = request.body(Vec::new()).map_err(|error| error.to_string())?;
        send(client.request(request)).await
    }
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the ports of Talos's apid and trustd, or of MicroK8s's cluster agent. In other clusters, other programs use them.
fn boot_ports(node: &Value) -> Vec<u16> {
    match node["status"]["nodeInfo"]["osImage"].as_str() {
        Some(system) if system.starts_with("Talos") => vec![50_000, 50_001],
        _ if labels(node).contains_key("microk8s.io/cluster") => vec![25_000],
        _ => Vec::new(),
    }
}

fn mesh_ranges(nodes: &Value, own: &str) -> MeshRanges {
    let is_member = |node: &&Value| {
        node["metadata"]["name"] != own && annotation(node, PEER_ANNOTATION).is_some()
    };
    let mut votes = BTreeMap::<_, usize>::new();
    for node in items(nodes).iter().filter(is_member) {
        *votes.entry(annotation(node, RANGES_ANNOTATION)).or_default() += 1;
    }
    match votes.into_iter().max_by_key(|(ranges, count)| (ranges.is_some(), *count)) {
        None => MeshRanges::NoMesh,
        Some((None, _)) => MeshRanges::Unpublished,
        Some((Some(ranges), _)) => MeshRanges::Published(ranges),
    }
}

pub(crate) fn cluster_ranges(kubeadm: &Value, proxy: &Value, services: &Value) -> ClusterRanges {
    let (kubeadm, proxy) =
        (&kubeadm["data"]["ClusterConfiguration"], &proxy["data"]["config.conf"]);
    let parse = |range: &str| Some(range.trim().parse::<IpNet>().ok()?.trunc());
    let ranges = |text: &str| text.split(',').filter_map(parse).collect();
    let listed = items(services).iter().filter_map(|it| it["spec"]["cidrs"].as_array()).flatten();
    let listed: Vec<IpNet> = listed.filter_map(|it| it.as_str()?.parse().ok()).collect();
    let goes_by_range = matches!(setting(proxy, "detectLocalMode"), "" | "ClusterCIDR");
    ClusterRanges {
        pods: ranges(setting(kubeadm, "podSubnet")),
        proxy: ranges(if goes_by_range { setting(proxy, "clusterCIDR") } else { "" }),
        services: if listed.is_empty() {
            ranges(setting(kubeadm, "serviceSubnet"))
        } else {
            listed
        },
        ..ClusterRanges::default()
    }
}

/// Returns a value of a YAML document that kubeadm wrote, which has one key per line.
pub fn setting<'a>(document: &'a Value, key: &str) -> &'a str {
    let mut lines = document.as_str().unwrap_or_default().lines();
    let value =
        lines.find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(':')).unwrap_or_default();
    value.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\''])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn ranges_of_the_cluster_are_read_where_they_count() {
        let text =
            "networking:\n  podSubnet: 10.244.0.0/16,fd00::/56\n  serviceSubnet: 10.96.0.0/12\n";
        let kubeadm = json!({"data": {"ClusterConfiguration": text}});
        let proxy = |mode| {
            let text = format!("clusterCIDR: '10.1.0.0/16' # Pods\ndetectLocalMode: \"{mode}\"\n");
            json!({"data": {"config.conf": text}})
        };
        let found = cluster_ranges(&kubeadm, &proxy(""), &Value::Null);
        assert_eq!(found.pods, nets(&["10.244.0.0/16", "fd00::/56"]));
        assert_eq!(
            (found.proxy, found.services),
            (nets(&["10.1.0.0/16"]), nets(&["10.96.0.0/12"]))
        );
        let services = json!({"items": [{"spec": {"cidrs": ["10.7.0.0/24"]}}]});
        let found = cluster_ranges(&kubeadm, &proxy("BridgeInterface"), &services);
        assert_eq!((found.proxy, found.services), (Vec::new(), nets(&["10.7.0.0/24"])));
        assert_eq!(
            cluster_ranges(&json!(7), &json!([]), &json!({"items": [1]})),
            ClusterRanges::default()
        );
    }

    #[test]
    fn ports_of_a_distribution_count_only_there() {
        let on = |system| boot_ports(&json!({"status": {"nodeInfo": {"osImage": system}}}));
        assert_eq!((on("Talos (v1.12.0)"), on("Debian")), (vec![50_000, 50_001], Vec::new()));
        assert_eq!(
            boot_ports(&json!({"metadata": {"labels": {"microk8s.io/cluster": "true"}}})),
            [25_000]
        );
    }

    #[test]
    fn ranges_of_the_mesh_are_those_of_most_other_daemons() {
        let found = |all: &[(&str, Option<&str>)]| {
            let node = |(name, ranges): &(&str, Option<&str>)| json!({"metadata": {"name": name, "annotations": {PEER_ANNOTATION: "p", RANGES_ANNOTATION: ranges}}});
            mesh_ranges(&json!({"items": all.iter().map(node).collect::<Vec<_>>()}), "own")
        };
        assert_eq!(found(&[("own", Some("a"))]), MeshRanges::NoMesh);
        assert_eq!(found(&[("n1", None)]), MeshRanges::Unpublished);
        assert_eq!(
            found(&[("n1", None), ("n2", None), ("n3", Some("a"))]),
            MeshRanges::Published("a".into())
        );
        assert_eq!(
            found(&[("n1", Some("a")), ("n2", Some("a")), ("n3", Some("b"))]),
            MeshRanges::Published("a".into())
        );
    }
}
