//! Finds the containers whose networks or labels do not mean what their owners expect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::attach::{AttachRequest, Attachment};
use weft_api::container::{ALL_LABELS, Membership, PROJECT_LABEL, REPLICA_LABEL, Runtime};
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::error::ErrorBody;
use weft_api::problem::{Code, Problem};
use weft_gossip::Node;
use weft_policy::{Cluster, Isolation, NetworkPolicy, Peer, Pod, PolicyRef, Selector, TierPolicy};

use super::{Policy, names};
use crate::errors::conflict;
use crate::pods::forms::isolation_of;
use crate::pods::is_bookkeeping;

/// The maximum number of warnings of one kind.
const MAX_WARNINGS: usize = 8;

const ALIKE: &str = "create the network with `-o isolate=true` on all hosts, with `--internal` on all or none, and start its containers again";

/// Returns the networks in which a Pod has its addresses, each with its isolation.
fn own_networks(pod: &Pod) -> impl Iterator<Item = (&str, Isolation)> {
    let own = pod.networks.iter().filter(|it| it.is_own && !it.network.is_empty());
    own.map(|it| (it.network.as_str(), it.isolation))
}

/// Describes the difference, if a Pod has a network with an isolation for which `differs` is true.
fn difference(
    cluster: &Cluster,
    node: &Node,
    (network, here): (&str, Isolation),
    differs: fn(&Isolation, &Isolation) -> bool,
) -> Option<Diagnosis> {
    let (other, there) = cluster.all_pods().find_map(|pod| {
        Some((
            pod,
            own_networks(pod).find(|(name, there)| *name == network && differs(&here, there))?.1,
        ))
    })?;
    let (here, there, other) = (here.as_str(), there.as_str(), describe(other, node));
    Some(
        Diagnosis::new(format!("the network {network} is {here} here, but {there} for {other}"))
            .advise(ALIKE),
    )
}

/// Returns a Pod's name with its node.
fn describe(pod: &Pod, node: &Node) -> String {
    let place = pod.node.as_ref().and_then(|it| it.parse().ok()).map(|it| node.label(it));
    format!("{} on {}", pod.full_name(), place.unwrap_or_default())
}

impl Policy {
    /// Refuses a Pod that other nodes would not accept in its networks, or whose network is stricter on another node.
    pub(crate) fn check_networks<'a>(
        &self,
        request: &AttachRequest,
        siblings: impl Iterator<Item = &'a Attachment>,
        node: &Node,
    ) -> Result<(), ErrorBody> {
        // The owner of such a container expects that its networks are apart.
        let is_undecided = |it: &Membership| it.isolation.is_none();
        let mut others =
            siblings.filter(|it| it.network != request.network).flat_map(Attachment::memberships);
        if Runtime::of(request.network.as_deref()) == Some(Runtime::Docker)
            && request.networks.iter().any(is_undecided)
            && others.any(|it| is_undecided(&it))
        {
            return Err(conflict(format!(
                "{} is on a network of Weft already, and all that are not isolated are one: create them with \
                 `-o isolate=true`, which `weft compose` does for a project",
                request.pod.as_ref().unwrap_or(&request.container)
            )));
        }
        for network in &request.networks {
            let name = &network.name;
            let forbidden = names::refusal(node, name).filter(|_| !network.is_open());
            let own = (name.as_str(), isolation_of(network.isolation));
            let refusal =
                forbidden.or_else(|| difference(&self.ordered.cluster, node, own, Isolation::lt));
            refusal.map_or(Ok(()), |why| Err(conflict(why.to_string())))?;
        }
        Ok(())
    }

    /// Lets a request spare the subnets of all running containers, except those around the addresses that it may get.
    pub(crate) fn spare_subnets(&self, request: &mut AttachRequest, ranges: &[IpNet]) {
        let known = self.ordered.cluster.all_pods().flat_map(|pod| &pod.subnets);
        let mut all: BTreeSet<_> = known.chain(&request.spared).copied().collect();
        all.retain(|it| !request.subnets.iter().chain(ranges).any(|own| it.contains(own)));
        request.spared = Vec::from_iter(all);
    }

    /// Returns the warnings about the containers among these Pods of this node.
    pub(crate) fn container_warnings<'a>(
        &self,
        own: impl Iterator<Item = &'a Attachment>,
        node: &Node,
    ) -> Vec<Problem> {
        let (cluster, own): (_, Vec<_>) = (&self.ordered.cluster, own.collect());
        let mut all: Vec<_> = Code::NetworksDiffer.each(differences(cluster, node)).collect();
        all.extend(Code::OpenNetworks.each(unseparated(cluster, &own)));
        all.extend(Code::SameContainer.each(twins(cluster, node)));
        let lost = own.iter().flat_map(|pod| [lost_name(pod), lost_label(cluster, pod)]).flatten();
        all.extend(Code::InvalidPod.each(lost.take(MAX_WARNINGS)));
        all
    }
}

/// Returns a warning for each network of this node's Pods that another Pod has with another isolation.
fn differences(cluster: &Cluster, node: &Node) -> Vec<Diagnosis> {
    let own: BTreeSet<_> = cluster.pods.iter().flat_map(|pod| own_networks(pod)).collect();
    let differing = own.into_iter().filter_map(|it| difference(cluster, node, it, Isolation::ne));
    let confined = cluster.pods.iter().filter(|pod| pod.is_confined());
    let projects: BTreeSet<_> = confined.filter_map(|pod| pod.labels.get(PROJECT_LABEL)).collect();
    let is_left_out = |pod: &&Pod| {
        pod.networks.is_empty()
            && pod.labels.get(PROJECT_LABEL).is_some_and(|it| projects.contains(it))
    };
    let left_out = cluster.all_pods().find(is_left_out).map(|pod| {
        let pod = describe(pod, node);
        Diagnosis::new(format!(
            "{pod} is on no network, so it does not reach the isolated containers of its project"
        ))
        .advise("upgrade Weft on that host if it has 0.3.0 or earlier")
        .advise(ALIKE)
    });
    differing.chain(left_out).take(MAX_WARNINGS).collect()
}

/// Returns a warning if a container is on a network without the option `isolate`, while other open ones are in use.
fn unseparated(cluster: &Cluster, own: &[&Attachment]) -> Option<Diagnosis> {
    own.iter().flat_map(|pod| pod.memberships()).find(|it| it.isolation.is_none())?;
    let networks = cluster.all_pods().flat_map(own_networks);
    let open: BTreeSet<_> =
        networks.filter(|(_, it)| *it == Isolation::Open).map(|(it, _)| it).collect();
    let cause = format!(
        "the networks {} are not isolated, so all their containers reach each other",
        few(&open)
    );
    (open.len() > 1).then(|| {
        Diagnosis::new(cause)
            .advise("create them with `-o isolate=true`, which `weft compose` does for a project")
            .advise("create them with `-o isolate=false` if that is intended")
    })
}

/// Returns a warning for each container of this node whose name another node has in the same network.
fn twins(cluster: &Cluster, node: &Node) -> Vec<Diagnosis> {
    fn names(pod: &Pod) -> impl Iterator<Item = (&str, &str)> {
        let is_single = !pod.aliases.is_empty() && !pod.labels.contains_key(REPLICA_LABEL);
        own_networks(pod)
            .filter(move |_| is_single)
            .map(|(network, _)| (pod.name.as_str(), network))
    }
    let own: BTreeSet<_> = cluster.pods.iter().flat_map(|pod| names(pod)).collect();
    let others = cluster.others.iter().flat_map(|it| it.iter()).take_while(|_| !own.is_empty());
    let found: BTreeMap<_, _> = others
        .filter(|pod| names(pod).any(|it| own.contains(&it)))
        .map(|it| (&it.name, it))
        .collect();
    let warning = |(name, other): (_, &Arc<Pod>)| {
        Diagnosis::new(format!(
            "the container {name} runs here and as {}, so its names lead to both",
            describe(other, node)
        ))
        .advise("remove or rename one of them")
        .advise(format!("if they are replicas, give them the label {REPLICA_LABEL}"))
    };
    found.into_iter().take(MAX_WARNINGS).map(warning).collect()
}

fn lost_name(pod: &Attachment) -> Option<Diagnosis> {
    let names = &pod.profile.unmapped_names;
    let cause = format!("other hosts cannot resolve {} of {}", few(names), pod.full_name());
    (!names.is_empty()).then(|| {
        Diagnosis::new(cause)
            .advise("use fewer names, with at most 63 letters, digits, hyphens and underscores in each part")
    })
}

/// Returns a warning if a policy selects by a label that a container has, but its Pod lacks.
fn lost_label(cluster: &Cluster, pod: &Attachment) -> Option<Diagnosis> {
    let (lost, name) = (&pod.profile.unmapped_labels, pod.full_name());
    if lost.iter().any(|it| it == ALL_LABELS) {
        let cause =
            format!("policies may miss {name}, because its runtime does not tell its labels");
        return Some(Diagnosis::new(cause).advise("use Podman 4.3 or later"));
    }
    let is_container = !pod.profile.aliases.is_empty();
    let is_lost = |key: &&String| {
        lost.contains(key) || is_container && is_bookkeeping(key) && !pod.labels.contains_key(*key)
    };
    if !is_container && lost.is_empty() {
        return None;
    }
    let own = cluster.policies.values().filter_map(|it| {
        Some((keys(it, pod.namespace()).find(is_lost)?, PolicyRef::from(it.as_ref())))
    });
    let tiers = cluster.tiers.policies().iter();
    let tiers = tiers.filter_map(|it| Some((tier_keys(it).find(is_lost)?, it.as_ref().into())));
    let (key, policy) = own.chain(tiers).next()?;
    let cause = format!(
        "the policy {policy} may miss {name}, because it selects by the label {key}, which Weft cannot carry"
    );
    Some(
        Diagnosis::new(cause)
            .advise("select by a label of your own, with a value that Kubernetes would accept"),
    )
}

/// Returns the keys of the labels by which a policy may select Pods of a namespace.
fn keys<'a>(policy: &'a NetworkPolicy, namespace: &str) -> impl Iterator<Item = &'a String> {
    let is_own = policy.namespace == namespace;
    let rules = policy.ingress.iter().chain(&policy.egress).flatten();
    let peers = rules.flat_map(|rule| &rule.peers).filter_map(move |peer| match peer {
        Peer::Pods { namespaces, pods } => (is_own || namespaces.is_some()).then_some(pods),
        Peer::Block(_) | Peer::Nodes(_) => None,
    });
    peers.chain(is_own.then_some(&policy.subjects)).flat_map(Selector::keys)
}

/// Returns the keys of the labels by which a ClusterNetworkPolicy may select Pods.
fn tier_keys(policy: &TierPolicy) -> impl Iterator<Item = &String> {
    let peers = policy.peers().filter_map(|peer| match peer {
        Peer::Pods { pods, .. } => Some(pods),
        Peer::Block(_) | Peer::Nodes(_) => None,
    });
    peers.chain([&policy.pods]).flat_map(Selector::keys)
}
