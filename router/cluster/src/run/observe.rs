//! Reads the state of a cluster. A request that fails is an error, and never counts as an empty answer.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use weft_config::overrides::{self, Overrides};
use weft_diagnosis::Diagnosis;
use weft_kubernetes::{RANGES_ANNOTATION, setting};

use super::session::{
    APPS, MOVE, NODES, OVERRIDES, PROXY, STOPPED, Session, condition, each, name_of, pod_spec, text,
};
use crate::plan::{Goal, all_answer};
use crate::state::{Cluster, Daemons, Health, Name, Node, Owner, Pod, Proxy};
use crate::task::{Dirs, Network, Task};
use crate::{Outcome, ranges};

impl Session {
    /// Returns the whole state. This also shows that each node can run a task.
    pub(super) async fn examine(&self, goal: &Goal) -> Outcome<Cluster> {
        all_answer(&self.observe().await?)?;
        self.delete_helpers().await?;
        self.await_no_helpers().await?;
        let mut cluster = self.observe().await?;
        let (nodes, (udp, _, tcp)) =
            (Vec::from_iter(cluster.nodes.keys().cloned()), cluster.ports());
        (self.say)(&format!("Looking at {}", weft_diagnosis::few(&nodes)));
        let answers = self.on_nodes(&nodes, &Task::Inspect { udp, tcp }).await?;
        for ((name, node), answer) in cluster.nodes.iter_mut().zip(answers) {
            node.facts = serde_json::from_str(&answer).map_err(|error| {
                Diagnosis::new(format!("cannot read the answer of {name} ({error})"))
                    .advise("use the release that the cluster runs")
            })?;
        }
        if matches!(goal, Goal::Migrate(_)) && cluster.moving.is_none() {
            let budgets = self.api.list("/apis/policy/v1/poddisruptionbudgets").await?;
            let is_spent = |budget: &&Value| budget["status"]["disruptionsAllowed"] == 0;
            for pod in &mut cluster.pods {
                if budgets
                    .iter()
                    .filter(is_spent)
                    .any(|budget| budget["metadata"]["namespace"] == pod.name.namespace)
                {
                    pod.is_protected = !self.evict(pod, "?dryRun=All").await?;
                }
            }
        }
        Ok(cluster)
    }

    /// Returns what the API alone tells.
    pub(super) async fn observe(&self) -> Outcome<Cluster> {
        let weft = self.api.get(&self.daemon_set()).await?;
        let all = self.api.list(NODES).await?;
        let (nodes, others): (Vec<_>, Vec<_>) = all.iter().partition(|node| selects(&weft, node));
        let configured = self.api.cluster_ranges().await?;
        let services = self.api.list("/api/v1/services").await?;
        let services = services
            .iter()
            .flat_map(|service| each(&service["spec"]["clusterIPs"]).filter_map(address));
        let policies = self.api.list("/apis/networking.k8s.io/v1/networkpolicies").await?;
        let daemon_sets = self.api.list(&format!("{APPS}/daemonsets")).await?;
        let moving = self.api.get(&self.config_map(MOVE)).await?;
        let (declared, overrides) = self.settings().await?;
        let proxy = &self.api.get(PROXY).await?["data"]["config.conf"];
        Ok(Cluster {
            weft: self.daemons(&weft),
            nodes: nodes
                .into_iter()
                .map(|object| (name_of(object).to_owned(), node(object)))
                .collect(),
            unselected: others.into_iter().map(|object| name_of(object).to_owned()).collect(),
            pods: self.pods().await?,
            declared,
            overrides,
            moving: serde_json::from_value(moving["data"].clone())
                .map_err(|error| format!("the ConfigMap {MOVE} is invalid: {error}"))?,
            pod_ranges: configured.pods,
            services: configured.services.into_iter().chain(services).collect(),
            proxy: proxy.is_string().then(|| Proxy {
                ranges: ranges::parse(setting(proxy, "clusterCIDR")),
                has_other_mode: !matches!(setting(proxy, "detectLocalMode"), "" | "ClusterCIDR"),
            }),
            policies: policies
                .iter()
                .map(|policy| (name(policy), blocks(&policy["spec"])))
                .collect(),
            old_daemons: daemon_sets
                .iter()
                .filter_map(|object| Some((network(name_of(object))?, name(object))))
                .collect(),
        })
    }

    async fn settings(&self) -> Outcome<(weft_config::Pairs, Overrides)> {
        let declared = self.api.get(&self.config_map("weft")).await?;
        let saved = self.api.get(&self.config_map(OVERRIDES)).await?;
        let overrides = Overrides::parse(text(&saved["data"][overrides::KEY]))?;
        Ok((serde_json::from_value(declared["data"].clone()).unwrap_or_default(), overrides))
    }

    pub(super) async fn pods(&self) -> Outcome<Vec<Pod>> {
        let path =
            "/api/v1/pods?fieldSelector=status.phase%21%3DSucceeded,status.phase%21%3DFailed";
        self.api
            .list_with(path, |object| (object["spec"]["hostNetwork"] != true).then(|| pod(&object)))
            .await
    }

    pub(super) fn dirs(&self) -> Dirs {
        let [conf, bin] =
            ["cni-conf", "cni-bin"].map(|name| text(&self.volume(name)["hostPath"]["path"]).into());
        Dirs { conf, bin }
    }

    fn daemons(&self, weft: &Value) -> Daemons {
        let secret = text(&self.volume("secret")["secret"]["secretName"]).to_owned();
        Daemons {
            uid: text(&weft["metadata"]["uid"]).to_owned(),
            dirs: self.dirs(),
            secret: Name { namespace: self.namespace.clone(), name: secret },
            reads_overrides: !self.volume(overrides::DIR).is_null(),
            is_stopped: pod_spec(weft).to_string().contains(STOPPED),
            desired: serde_json::from_value(weft["status"]["desiredNumberScheduled"].clone())
                .unwrap_or_default(),
        }
    }
}

fn selects(weft: &Value, node: &Value) -> bool {
    let mut wanted = pod_spec(weft)["nodeSelector"].as_object().into_iter().flatten();
    wanted.all(|(key, value)| key == STOPPED || node["metadata"]["labels"][key] == *value)
}

fn network(daemon_set: &str) -> Option<Network> {
    let flannel = daemon_set.starts_with("kube-flannel").then_some(Network::Flannel);
    flannel.or((daemon_set == "weave-net").then_some(Network::Weave))
}

fn name(object: &Value) -> Name {
    Name {
        namespace: text(&object["metadata"]["namespace"]).to_owned(),
        name: name_of(object).to_owned(),
    }
}

fn address(value: &Value) -> Option<IpNet> {
    text(value).parse::<IpAddr>().ok().map(IpNet::from)
}

fn blocks(policy: &Value) -> Vec<IpNet> {
    let rules = each(&policy["ingress"]).chain(each(&policy["egress"]));
    let blocks = rules
        .flat_map(|rule| each(&rule["from"]).chain(each(&rule["to"])))
        .map(|peer| &peer["ipBlock"]);
    let all = blocks.flat_map(|block| each(&block["except"]).chain([&block["cidr"]]));
    all.filter_map(|range| text(range).parse().ok()).collect()
}

fn node(object: &Value) -> Node {
    Node {
        is_silent: !matches!(text(&condition(object, "Ready")["status"]), "True" | "False"),
        addresses: each(&object["status"]["addresses"])
            .filter_map(|entry| address(&entry["address"]))
            .collect(),
        ranges: ranges::parse(text(&object["metadata"]["annotations"][RANGES_ANNOTATION])),
        ..Node::default()
    }
}

pub(super) fn pod(object: &Value) -> Pod {
    let metadata = &object["metadata"];
    let controller = each(&metadata["ownerReferences"]).find(|owner| owner["controller"] == true);
    Pod {
        name: name(object),
        uid: text(&metadata["uid"]).to_owned(),
        node: text(&object["spec"]["nodeName"]).to_owned(),
        owner: match controller.map(|owner| text(&owner["kind"])) {
            None => Owner::Nobody,
            Some("Node") => Owner::Kubelet,
            Some("Job") => Owner::Job,
            Some(_) => Owner::Controller,
        },
        group: text(&controller.unwrap_or(metadata)["uid"]).to_owned(),
        addresses: each(&object["status"]["podIPs"])
            .filter_map(|entry| address(&entry["ip"]))
            .collect(),
        health: match text(&condition(object, "Ready")["status"]) {
            _ if metadata["deletionTimestamp"].is_string() => Health::Ending,
            "True" => Health::Ready,
            _ => Health::Unready,
        },
        has_empty_dir: each(&object["spec"]["volumes"])
            .any(|volume| volume["emptyDir"].is_object()),
        is_protected: false,
    }
}
