//! The identity that the replicas of a service share, and that outlasts each of them.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};
use weft_policy::{Labels, Pod};

const COMPOSE_SERVICE: &str = "com.docker.compose.service";

/// The labels that usually name a service, the best first.
const NAMING: [&str; 8] = [
    COMPOSE_SERVICE,
    "app.kubernetes.io/name",
    "app",
    "k8s-app",
    "app.kubernetes.io/component",
    "app.kubernetes.io/instance",
    "name",
    "run",
];

/// The endings of the keys that controllers give to each revision, run or replica.
const FLEETING: [&str; 7] = [
    "-hash",
    "-uid",
    "pod-index",
    "job-completion-index",
    "job-name",
    "pod-name",
    "pod-template-generation",
];

/// The maximum length of all labels, in bytes. Each counts a little more than its text, for its place in memory.
const MAX_LABELS: usize = 1024;
const LABEL_OVERHEAD: usize = 24;

/// A workload of Kubernetes, a service of Compose, or a single Pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// A hash of the other fields.
    pub(crate) id: u64,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The labels that its next Pod will have too.
    pub(crate) labels: Labels,
}

impl Workload {
    /// Returns the workload of a Pod.
    pub fn of(pod: &Pod) -> Self {
        let name = name_of(pod);
        let is_lasting = |key: &str| match key.strip_prefix(weft_api::dns::NAME_LABEL) {
            Some(host) => host.split('.').next() == Some(name),
            None => !FLEETING.iter().any(|end| key.ends_with(end)),
        };
        let mut lasting = Vec::from_iter(pod.labels.iter().filter(|(key, _)| is_lasting(key)));
        lasting.sort_by_key(|(key, _)| rank(key));
        let (mut labels, mut length) = (Labels::new(), 0);
        for (key, value) in lasting {
            length += key.len() + value.len() + LABEL_OVERHEAD;
            labels.extend((length <= MAX_LABELS).then(|| (key.clone(), value.clone())));
        }
        let mut hasher = DefaultHasher::new();
        (&pod.namespace, name, &labels).hash(&mut hasher);
        Self {
            id: hasher.finish(),
            namespace: pod.namespace.clone(),
            name: name.to_owned(),
            labels,
        }
    }

    pub(crate) fn title(&self) -> Title<'_> {
        (&self.namespace, &self.name)
    }
}

/// The namespace and the name of a workload.
pub(crate) type Title<'a> = (&'a str, &'a str);

/// Returns the place of a label in the order in which selectors use them.
pub(crate) fn rank(key: &str) -> usize {
    NAMING.iter().position(|known| *known == key).unwrap_or(NAMING.len())
}

/// Returns the name of a Pod's workload. Gossip does not carry the owners of Pods, but each controller leaves its labels.
pub(crate) fn name_of(pod: &Pod) -> &str {
    let label = |key| pod.labels.get(key).map(String::as_str).filter(|value| !value.is_empty());
    if let Some(service) = label(COMPOSE_SERVICE) {
        return service;
    }
    if let Some(job) = label("batch.kubernetes.io/job-name").or(label("job-name")) {
        // A CronJob appends the minutes since 1970.
        return without_number(job, 8).unwrap_or(job);
    }
    let stem = pod.name.rsplit_once('-').map_or(&*pod.name, |(stem, _)| stem);
    if let Some(hash) = label("pod-template-hash").or(label("rollouts-pod-template-hash")) {
        return stem.strip_suffix(hash).map_or(stem, |rest| rest.trim_end_matches('-'));
    }
    let is_numbered =
        without_number(&pod.name, 1).is_some() && pod.labels.values().any(|value| value == stem);
    if is_numbered || label("controller-revision-hash").is_some() { stem } else { &pod.name }
}

fn without_number(name: &str, digits: usize) -> Option<&str> {
    let (stem, number) = name.rsplit_once('-')?;
    (number.len() >= digits && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(stem)
}
