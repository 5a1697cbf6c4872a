//! Changes of connected Pods: their labels, their published ports, and their names. Names are stored as labels, so they
//! reach the other nodes with the record of the Pod.

use weft_api::attach::{AttachReply, Attachment, ChangeRequest};
use weft_api::dns::NameRequest;
use weft_api::error::ErrorBody;

use super::attachments::key_of;
use super::container::{apply_state, name_labels};
use super::forms::check_attachment;
use super::request::WaitingReply;
use super::syntax::{check_label, name_label};
use super::{Caller, Output, Pods};
use crate::errors::{conflict, invalid, not_found};
use crate::naming::find_pod;

/// The advice if this node does not have the Pod that a request names.
const ON_OTHER_NODE: &str = "run the command on the Pod's node, where `weft ps` lists it";

impl Pods {
    /// Returns the attachment with the changed name.
    pub(crate) fn renamed(&self, request: &NameRequest) -> Result<Attachment, ErrorBody> {
        let NameRequest { name, address, remove } = request;
        let label = name_label(name, self.settings.dns_domain.as_ref())?;
        if self.settings.kubernetes.is_some() {
            return Err(conflict(format!(
                "this node takes the labels of Pods from the Kubernetes API: run `kubectl label pod POD {label}=`"
            )));
        }
        let has_address = |pod: &&Attachment| pod.ips.iter().any(|ip| ip.addr() == *address);
        let mut pod = self.connected().find(has_address).cloned().ok_or_else(|| {
            not_found(format!(
                "{address} is not the address of a Pod on this node: {ON_OTHER_NODE}"
            ))
        })?;
        if *remove {
            pod.labels.remove(&label);
        } else {
            pod.labels.insert(label, String::new());
        }
        Ok(pod)
    }

    /// Changes a Pod. The reply follows when the change is on disk and in force.
    pub fn change(&mut self, caller: Caller<AttachReply>, request: &ChangeRequest) {
        let mut changed = match self.changed(request) {
            Ok(changed) => changed,
            Err(body) => return self.outputs.push_back(Output::reply(caller, Err(body))),
        };
        let reply = Box::new(self.reply_for(changed.first().cloned().unwrap_or_default()));
        changed.retain(|pod| self.attachments.get(&key_of(pod)) != Some(pod));
        changed.into_iter().for_each(|pod| self.attachments.insert(pod));
        self.update_host();
        self.reply_when_written(WaitingReply::Update(caller, reply));
    }

    /// Returns the attachments that a request changes, in their new state. There is at least one.
    fn changed(&self, request: &ChangeRequest) -> Result<Vec<Attachment>, ErrorBody> {
        if self.settings.kubernetes.is_some() && !request.labels.is_empty() {
            let message = "this node takes the labels of Pods from the Kubernetes API: use `kubectl label pod`";
            return Err(conflict(message));
        }
        let mut all = self.interfaces_of(&request.pod)?;
        for pod in &mut all {
            for (key, value) in &request.labels {
                let Some(value) = value else {
                    pod.labels.remove(key);
                    continue;
                };
                check_label(key, value).map_err(invalid)?;
                pod.labels.insert(key.clone(), value.clone());
            }
            let names = name_labels(&request.aliases, pod.namespace.as_deref(), &pod.container);
            pod.labels.extend(names);
            request.state.iter().for_each(|state| apply_state(pod, state));
            if let Some(ports) = &request.published {
                self.check_published(&pod.container, ports, !pod.gateways.is_empty())?;
                pod.published.clone_from(ports);
            }
            check_attachment(pod)?;
        }
        Ok(all)
    }

    /// Returns the attachments that [`ChangeRequest::pod`] names.
    fn interfaces_of(&self, text: &str) -> Result<Vec<Attachment>, ErrorBody> {
        let found = if let Some(ifname) = text.strip_prefix(':') {
            self.connected().find(|pod| pod.ifname == ifname)
        } else if let Ok(address) = text.parse::<std::net::IpAddr>() {
            self.connected().find(|pod| pod.ips.iter().any(|ip| ip.addr() == address))
        } else {
            let pods = self.connected().map(|pod| {
                let name = pod.pod.as_deref().unwrap_or(&pod.container);
                (pod.namespace(), name, pod.labels.keys(), pod)
            });
            find_pod(text, pods)?
        };
        let found = found
            .ok_or_else(|| not_found(format!("this node has no Pod {text:?}: {ON_OTHER_NODE}")))?;
        let is_meant = |pod: &&Attachment| {
            pod.container == found.container
                && (pod.ifname == found.ifname || !text.starts_with(':'))
        };
        Ok(self.connected().filter(is_meant).cloned().collect())
    }
}
