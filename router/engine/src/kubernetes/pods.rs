//! Adds data from the Kubernetes API to attached Pods: labels, named ports, and whether the Pod has finished.
//!
//! An attachment belongs to a Pod in the API if namespace, name and UID match. Then the labels and ports from the API
//! count. Otherwise those from the runtime do. If a Pod is deleted from the API, its data is kept until it is detached,
//! so that policies apply to it until its end.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tracing::warn;
use weft_api::attach::{Attachment, NamedPort};
use weft_api::networks::{ADDRESSES_ANNOTATION, parse_prefix};
use weft_desired::kubernetes::{Object, ObjectId};
use weft_policy::{Pod, parse_value};

use super::ApiMode;
use crate::Settings;
use crate::pods::check_prefixes;
use crate::pods::forms::local_pod;

/// The annotation with the UID that the runtime uses for a static Pod. The kubelet creates such a Pod itself, and the
/// API assigns another UID to it.
const STATIC_UID: &str = "kubernetes.io/config.hash";

/// The identity of a Pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PodKey {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

/// The data of a Pod in the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownPod {
    labels: BTreeMap<String, String>,
    ports: Vec<NamedPort>,
    /// Whether the Pod has finished. Policies no longer select it as a peer.
    finished: bool,
    /// The UID that the runtime uses, if it differs from the one in the API.
    static_uid: Option<String>,
    /// The annotation with further addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    allowed_addresses: Option<String>,
    /// Its Node, and the addresses in its status.
    #[serde(default)]
    place: (String, Vec<IpAddr>),
    /// Whether the Pod was deleted from the API.
    pub(super) gone: bool,
}

impl PodKey {
    pub(super) fn of(object: &Object) -> Self {
        let (id, uid) = (object.id.clone(), object.uid.clone());
        Self { namespace: id.namespace, name: id.name, uid }
    }
}

impl KnownPod {
    /// Reads the relevant data of a Pod. Returns `None` if the Pod uses the host's network or is invalid.
    pub(super) fn parse(object: &Object) -> Option<Self> {
        let parsed = parse_value("Pod", &object.value);
        let (ObjectId { namespace, name }, fault) = (&object.id, parsed.faults.first());
        let Some(weft_policy::Object::Pod(pod)) = parsed.objects.into_iter().next() else {
            let why = fault.map_or("it is not a Pod", |fault| fault.message.as_str());
            warn!(namespace, name, why, "ignoring an invalid Pod from the Kubernetes API");
            return None;
        };
        let port = |port: weft_policy::NamedPort| NamedPort {
            name: port.name,
            port: port.number,
            protocol: port.protocol.as_str().to_owned(),
        };
        let annotations = &object.value["metadata"]["annotations"];
        (!pod.host_network).then(|| Self {
            labels: std::sync::Arc::unwrap_or_clone(pod.labels),
            ports: pod.ports.into_iter().map(port).collect(),
            finished: pod.finished,
            static_uid: annotations[STATIC_UID].as_str().map(str::to_owned),
            allowed_addresses: annotations[ADDRESSES_ANNOTATION].as_str().map(str::to_owned),
            place: (
                object.value["spec"]["nodeName"].as_str().unwrap_or_default().to_owned(),
                pod.addresses,
            ),
            gone: false,
        })
    }

    /// Returns the Node and the addresses of a Pod that has not ended.
    pub(super) fn place(&self) -> Option<(&str, &[IpAddr])> {
        (!self.gone && !self.finished).then_some((&self.place.0, &self.place.1))
    }

    /// Returns the Pod in the form that policies use, without what only its attachment could tell.
    pub(super) fn unattached(&self, key: &PodKey) -> Pod {
        let (namespace, pod) = (Some(key.namespace.clone()), Some(key.name.clone()));
        local_pod(
            &with_known_pod(&Attachment { namespace, pod, ..Attachment::default() }, self),
            "",
        )
    }

    /// Returns whether an attachment belongs to this Pod.
    pub(super) fn matches(&self, key: &PodKey, attachment: &Attachment) -> bool {
        attachment.namespace.as_ref() == Some(&key.namespace)
            && attachment.pod.as_ref() == Some(&key.name)
            && self.has_uid(key, attachment.uid.as_deref())
    }

    /// Returns whether this Pod has the UID that the runtime provided. Without a UID, the Pod matches if it still
    /// exists in the API.
    fn has_uid(&self, key: &PodKey, uid: Option<&str>) -> bool {
        match uid {
            Some(uid) => uid == key.uid || Some(uid) == self.static_uid.as_deref(),
            None => !self.gone,
        }
    }
}

impl ApiMode {
    /// Returns the data of the Pod that the runtime identifies in this way.
    pub(super) fn pod(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<&KnownPod> {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let first = PodKey { namespace, name, uid: String::new() };
        let same = |key: &PodKey| key.namespace == first.namespace && key.name == first.name;
        let pods = self.cache.pods.range(&first..).take_while(|(key, _)| same(key));
        pods.filter(|(key, pod)| pod.has_uid(key, uid)).map(|(_, pod)| pod).next()
    }

    fn pod_of(&self, attachment: &Attachment) -> Option<&KnownPod> {
        let (namespace, name) = (attachment.namespace.as_ref()?, attachment.pod.as_ref()?);
        self.pod(namespace, name, attachment.uid.as_deref())
    }

    /// Converts an attachment to the form that policies use, if the API has data about its Pod.
    pub(crate) fn own_pod(&self, attachment: &Attachment, node: &str) -> Option<Pod> {
        let known = self.pod_of(attachment)?;
        let pod = local_pod(&with_known_pod(attachment, known), node);
        Some(Pod { finished: known.finished, ..pod })
    }

    /// Returns the further addresses that a Pod has by its annotation, or the warning why it has none.
    pub(crate) fn annotated(
        &self,
        attachment: &Attachment,
        settings: &Settings,
    ) -> (Vec<IpNet>, Option<String>) {
        let text = self.pod_of(attachment).and_then(|pod| pod.allowed_addresses.as_deref());
        let parse = |text: &str| {
            let prefix = parse_prefix(text)
                .map_err(|why| format!("\"{:.60}\": {why}", text.escape_debug().to_string()))?;
            let is_allowed = settings.annotated_addresses.iter().any(|it| it.contains(&prefix));
            is_allowed
                .then_some(prefix)
                .ok_or(format!("{prefix} is not within the setting annotated-addresses"))
        };
        let items = text.unwrap_or_default().split(',').map(str::trim).filter(|it| !it.is_empty());
        let prefixes = items.map(parse).collect::<Result<Vec<_>, String>>();
        match prefixes.and_then(|all| check_prefixes(&all, &settings.ranges).map(|()| all)) {
            Ok(prefixes) => (prefixes, None),
            Err(why) => {
                let pod = attachment.full_name();
                let warning =
                    format!("the annotation {ADDRESSES_ANNOTATION} of {pod} is ignored: {why}");
                (Vec::new(), Some(warning))
            }
        }
    }

    /// Returns the attachment with the Pod's labels and ports from the API.
    pub(crate) fn with_api_data(&self, attachment: Attachment) -> Attachment {
        match self.pod_of(&attachment) {
            Some(known) => with_known_pod(&attachment, known),
            None => attachment,
        }
    }
}

fn with_known_pod(attachment: &Attachment, known: &KnownPod) -> Attachment {
    let (labels, ports) = (known.labels.clone(), known.ports.clone());
    Attachment { labels, ports, ..attachment.clone() }
}
